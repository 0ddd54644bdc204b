/**
 * A split that begins while keys move. The serving side may still have the copies of earlier replicas, which lack what
 * the smaller side has confirmed in its last 2.5 s (requests.md Q8).
 */
import { describe, expect, it, vi } from 'vitest'
import type { KeyFilter } from '../../../lib/api/key-filter.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { NAMESPACE, rankedMembers } from '../../support/copied.ts'
import { errorOf, mesh, orOurError, products, times, withProducts } from '../../support/scenario.ts'
import { withWitness } from './witness-mesh.ts'

const LONG = { tags: ['long'] }
const KEYS = times(200, i => `cart-${i}`)

const append = (t: Cluster, by: number, key: string, item: string) =>
  products<string[]>(t, by).update(key, (items = []) => [...items, item])

const fill = (t: Cluster) => t.until(products(t, 0).setMany(KEYS.map(key => [key, ['old']])))

describe('a split just after a member has resigned', LONG, () => {
  /** Member 4 leaves. Returns the keys that have moved from it to 0 and 1, which are then cut off. */
  async function cutAfterResignation(t: Cluster): Promise<string[]> {
    const membersOf = rankedMembers(t)
    const moved = KEYS.filter(
      key =>
        membersOf(key)[0] === 4 &&
        membersOf(key)
          .slice(1, 3)
          .every(index => index < 2)
    )
    expect(moved).not.toEqual([])
    void mesh(t, 4).leave()
    while (t.partsOf(4).membership.self.status === 'alive') await t.world.step()
    await t.run(50)
    t.cut([0, 1], [2, 3, 4])
    return moved
  }

  /** The smaller side changes the keys that have moved. */
  async function splitInLeave(): Promise<{ t: Cluster; moved: string[] }> {
    const t = await withWitness(5, 15_940)
    await fill(t)
    const moved = await cutAfterResignation(t)
    await t.until(Promise.all(moved.map(key => append(t, 0, key, 'confirmed'))))
    await t.run('6s')
    const { store } = t.partsOf(2)
    expect(moved.filter(key => store.stampOf(NAMESPACE, encodeKey(key, 'products')) > 0)).toEqual(moved)
    return { t, moved }
  }

  it('lets no read return its leftover, and no update build on it', async () => {
    const { t, moved } = await splitInLeave()
    const cache = products(t, 2)
    expect(await t.until(cache.getMany(moved))).toEqual(moved.map(() => undefined))
    for (const key of moved) {
      expect([await t.until(cache.get(key)), await t.until(cache.touch(key, '1m'))]).toEqual([undefined, false])
      expect(await errorOf(t, append(t, 2, key, 'lost'))).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE' })
    }
    t.heal()
    await t.run('8s')
    expect(await t.until(cache.getMany(moved))).toEqual(moved.map(() => ['old', 'confirmed']))
  })

  it('lets no leftover of a key filter reject the ids that the smaller side has added', async () => {
    const options = { keyFilter: { keys: 10_000 }, load: async (id: string) => id }
    const t = await withProducts(5, 15_940, options, { witness: true, seeds: [], newIds: true })
    const filterOf = (index: number) => (products(t, index) as unknown as { keyFilter: KeyFilter<string> }).keyFilter
    await t.until(filterOf(0).fill(['old']))
    const moved = await cutAfterResignation(t)
    await t.until(filterOf(0).add(moved))
    await t.run('15s')
    expect(await t.until(products(t, 2).getMany(moved))).toEqual(moved)
  })

  it('lets a load replace its leftover', async () => {
    const { t, moved } = await splitInLeave()
    const [key] = moved as [string]
    expect(await t.until(products(t, 2).getOrSet(key, async () => ['loaded']))).toEqual(['loaded'])
    // The result may still be on its way to the primary, where only a read with a loader waits for it.
    expect(await t.until(products(t, 3).getOrSet(key, async () => ['loaded again']))).toEqual(['loaded'])
  })
})

describe('a split that begins as a newcomer takes its keys', LONG, () => {
  /** Member 4 joins. Resolves right after `atTakeover` has run, before any other member knows of its weight. */
  async function joining(atTakeover: (t: Cluster) => void): Promise<Cluster> {
    const t = await withWitness(5, 15_941)
    await t.until(mesh(t, 4).leave())
    await fill(t)
    t.restart(4)
    const { membership } = t.partsOf(4)
    const takeWeight = membership.takeWeight.bind(membership)
    vi.spyOn(membership, 'takeWeight').mockImplementation((...terms) => {
      atTakeover(t)
      takeWeight(...terms)
    })
    while (membership.self.weight === 0) await t.world.step()
    return t
  }

  /** Member 0 is on the smaller side, and member 2 on the larger one. Both append to all carts. */
  async function expectNoLostItem(t: Cluster): Promise<void> {
    await t.run(50)
    const appendAll = (by: number) => t.until(Promise.all(KEYS.map(key => orOurError(append(t, by, key, `by ${by}`)))))
    const onSmallerSide = await appendAll(0)
    await t.run('3s')
    await appendAll(2)
    t.heal()
    await t.run('8s')
    const carts = await t.until(products<string[]>(t, 2).getMany(KEYS))
    expect(KEYS.filter((_, i) => onSmallerSide[i] !== undefined && !carts[i]?.includes('by 0'))).toEqual([])
  }

  it('loses no confirmed item if the newcomer is on the smaller side', async () => {
    await expectNoLostItem(await joining(t => t.cut([0, 4], [1, 2, 3])))
  })

  it('loses no confirmed item if the newcomer is on the larger side', async () => {
    await expectNoLostItem(await joining(t => t.cut([0, 1], [2, 3, 4])))
  })

  it.each([500, 2_000, 4_000])('loses no confirmed item if the cut is one-way for its first %i ms', async ms => {
    const t = await joining(t => t.cutOneWay([2, 3, 4], [0, 1]))
    void t.sleep(ms).then(() => t.cutOneWay([0, 1], [2, 3, 4]))
    await expectNoLostItem(t)
  })

  it('hides no copy of the newcomer if the smaller side had learned of the move', async () => {
    const t = await joining(() => {})
    await t.run('2s')
    const membersOf = rankedMembers(t)
    const moved = KEYS.filter(key => membersOf(key).slice(0, 2).includes(4))
    t.cut([0, 1], [2, 3, 4])
    await t.run('6s')
    expect(await t.until(products(t, 2).getMany(moved))).toEqual(moved.map(() => ['old']))
  })
})

it('the copy of a second member is no leftover if the first one is lost right after the join', async () => {
  const t = await withProducts(2, 16_801, {}, { options: index => ({ host: `host-${index}` }) })
  await t.until(mesh(t, 1).leave())
  t.crash(1)
  await fill(t)
  t.restart(1)
  while (t.partsOf(1).membership.self.weight === 0) await t.world.step()
  await t.run('500ms')
  t.losePower(0)
  await t.run('5s')
  expect(await t.until(products(t, 1).getMany(KEYS))).toEqual(KEYS.map(() => ['old']))
})

it('the copies that a member hands over are no leftovers of a member that it has outlasted', async () => {
  const t = await withProducts(3, 16_802, {}, { newIds: true, options: index => ({ host: `host-${index}` }) })
  for (const index of [1, 2]) {
    await t.until(mesh(t, index).leave())
    t.crash(index)
  }
  await fill(t)
  t.restart(1)
  // A slow join: for some time, member 1 has a table in which member 0 is the only replica.
  while (mesh(t, 1).members.length < 2) await t.world.step()
  t.pause(0)
  await t.run('1800ms')
  t.resume(0)
  await t.run('5s')
  t.losePower(0)
  await t.run('5s')
  t.restart(2)
  while (t.partsOf(2).membership.self.weight === 0) await t.world.step()
  await t.until(mesh(t, 1).leave())
  expect(await t.until(products(t, 2).getMany(KEYS))).toEqual(KEYS.map(() => ['old']))
})

it('a backup that was made between the losses of both replicas is no leftover', LONG, async () => {
  const t = await withWitness(5, 15_942)
  await fill(t)
  for (const index of [0, 1]) {
    t.losePower(index)
    await t.run('5s')
  }
  expect(await t.until(products(t, 2).getMany(KEYS))).toEqual(KEYS.map(() => ['old']))
})
