/** The witness waits for no row to expire if a voter has a successor at its address, or has said goodbye at its exit. */
import { describe, expect, it, vi } from 'vitest'
import { SimTransport } from '../../../lib/sim/network.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh, products, times } from '../../support/scenario.ts'
import { changesOf, idsOf, serving, statesOf, votersOf, warningsOf, withWitness } from './witness-mesh.ts'

const LONG = { tags: ['long'] }

describe('a successor at the address of a killed voter', () => {
  it.each([
    [1, 1],
    [2, 3],
    [4, 4]
  ])('serves at once (%i of %i restart)', async (killed, size) => {
    const t = await withWitness(size, 15_930)
    for (const index of times(killed, i => i)) t.restart(index)
    await t.until(Promise.all(t.meshes.map(member => member.ready())), '2s')
    await t.until(products(t, 0).set('k', 1), '2s')
  })

  it('gives no second side the quorum if it starts on the smaller side of a split', LONG, async () => {
    const t = await withWitness(5, 15_931)
    t.cut([0, 1], [2, 3, 4])
    for (const index of [0, 1]) t.restart(index)
    expect(await statesOf(t, 20_000, serving)).toEqual([[2, 3, 4]])
  })
})

describe('a process with the private address of a voter on another machine', LONG, () => {
  /** Two members announce the same address, and cannot reach each other. The second one starts now. */
  async function withTwins(hosts: readonly string[]): Promise<Cluster> {
    const { start } = SimTransport.prototype
    vi.spyOn(SimTransport.prototype, 'start').mockImplementation(async function (this: SimTransport, links) {
      await start.call(this, links)
      return ['172.17.0.2:7700']
    })
    const options = (index: number) => ({ host: hosts[index] })
    const t = cluster(2, { seed: 15_932, witness: true, seeds: [], newIds: true, options })
    t.crash(1)
    await t.run('4s')
    t.restart(1)
    return t
  }

  it('is not taken for its successor', async () => {
    const t = await withTwins(['web, first boot id', 'web, second boot id'])
    expect(await statesOf(t, 20_000, serving)).toEqual([[0]])
  })

  it('takes over once if even the ids of their machines are equal, and both serve for 2.5 s at most', async () => {
    const t = await withTwins(['web', 'web'])
    await t.run('2500ms')
    expect(await statesOf(t, 20_000, serving)).toEqual([[1]])
  })
})

describe('a voter that calls process.exit()', () => {
  it('gives up its vote, so that two of five go on', async () => {
    const t = await withWitness(5, 15_933)
    await t.until(products(t, 0).setMany(times(60, i => [`key-${i}`, i])))
    const changes = [3, 4].map(index => changesOf(mesh(t, index)))
    for (const index of [0, 1, 2]) t.exit(index)
    await t.until(products(t, 3).set('k', 1), '1s')
    await t.run('6s')
    expect([changes.flat(), votersOf(t)]).toEqual([[], idsOf(t, 3, 4)])
    expect(warningsOf(mesh(t, 3), 'CACHEMESH_MEMBERS_LOST')).toEqual([expect.stringContaining('without a handover')])
  })

  it('loses no value, and leaves no stale near copy', async () => {
    const t = await withWitness(3, 15_934)
    const keys = times(60, i => `key-${i}`)
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'])))
    await t.until(products(t, 1).getMany(keys))
    t.exit(0)
    expect(await t.until(products(t, 2).getMany(keys))).toEqual(keys.map(() => 'old'))
    await t.until(products(t, 2).setMany(keys.map(key => [key, 'new'])))
    expect(await t.until(products(t, 1).getMany(keys))).toEqual(keys.map(() => 'new'))
  })

  it.each([
    [
      [0, 1],
      [2, 3, 4],
      [0, 2]
    ],
    [
      [0, 1],
      [2, 3, 4],
      [2, 3]
    ],
    [
      [0, 1, 2],
      [3, 4, 5],
      [0, 1, 3, 4]
    ]
  ])(
    'leaves one serving side if only its own side hears it (%j and %j, of which %j exit)',
    LONG,
    async (a, b, exiting) => {
      const t = await withWitness(a.length + b.length, 15_935)
      t.cut(a, b)
      for (const index of exiting) t.exit(index)
      await t.run('3s')
      const countSides = () => [a, b].filter(side => side.some(index => serving(t).includes(index))).length
      expect(await statesOf(t, 20_000, countSides)).not.toContain(2)
    }
  )
})
