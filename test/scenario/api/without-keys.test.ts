/** Members that hold no keys: clients, members of weight 0, and newcomers that still get their copies. */
import { describe, expect, it, vi } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { makeClient } from '../../support/client.ts'
import { errorOf, formed, mesh, products, times, watch, weighing, withProducts } from '../../support/scenario.ts'

const idsAt = (t: Cluster, index: number): string[] => mesh(t, index).members.map(({ id }) => id)

describe('a client that a newcomer knows only from others', () => {
  const OLD = 0
  const NEW = 1
  const CLIENT = 2

  async function beforeJoin(seed: number): Promise<Cluster> {
    makeClient(CLIENT)
    const t = await formed(3, { seed, seeds: [OLD], options: weighing([1, 1, 0]) })
    t.crash(NEW)
    await t.run('5s')
    return t
  }

  it('is found dead, although the member that knew it has exited first', async () => {
    const t = await beforeJoin(9100)
    t.losePower(CLIENT)
    t.restart(NEW)
    await t.run('200ms')
    expect(idsAt(t, NEW)).toContain('member-2')
    t.crash(OLD)
    await t.until(mesh(t, NEW).ready())
    expect(idsAt(t, NEW)).toEqual(['member-1'])
  })

  it('stays while others hear it', async () => {
    const t = await beforeJoin(9101)
    t.cut([CLIENT], [NEW])
    t.restart(NEW)
    await t.run('20s')
    expect(idsAt(t, NEW)).toContain('member-2')
    expect(mesh(t, CLIENT).stats().deathsRefutedTotal).toBe(0)
  })

  it('stays without a link to the newcomer, although no other client hears it', { tags: ['long'] }, async () => {
    const clients = times(20, i => CLIENT + i)
    makeClient(...clients)
    const t = await formed(22, { seed: 9103, seeds: [OLD], options: index => ({ weight: index < CLIENT ? 1 : 0 }) })
    t.crash(NEW)
    await t.run('5s')
    t.cut([CLIENT], [NEW])
    vi.spyOn(t.network, 'connectThrough').mockRejectedValue(new Error('no relay'))
    t.restart(NEW)
    await t.run('15s')
    expect(mesh(t, CLIENT).stats().deathsRefutedTotal).toBe(0)
  })

  it('has the time to find a relay, although the other newcomers do not hear it either', {
    tags: ['long']
  }, async () => {
    const newcomers = times(10, i => CLIENT + 1 + i)
    makeClient(CLIENT)
    const options = (index: number) => ({ weight: index === CLIENT ? 0 : 1 })
    const t = await formed(13, { seed: 9102, seeds: [OLD], options })
    for (const index of newcomers) t.crash(index)
    await t.run('5s')
    t.cut([CLIENT], newcomers)
    for (const index of newcomers) t.restart(index)
    await t.run('10s')
    expect(mesh(t, CLIENT).stats().deathsRefutedTotal).toBe(0)
  })
})

it('a client soon finds the only data member again, which cannot dial it after a restart', async () => {
  makeClient(1)
  // Real gossip needs a link.
  const t = await formed(2, { seed: 9105, seeds: [0], options: weighing([1, 0]), faults: { gossipLoss: 1 } })
  for (let restarts = 0; restarts < 5; restarts++) {
    await t.run('20s')
    await t.until(mesh(t, 0).leave())
    await t.run('2s')
    t.restart(0)
    await t.until(mesh(t, 1).cache('products', { ttl: '1h' }).set('key', 'value', { timeout: '1500ms' }))
  }
})

it('calls without a data member say so, and do not blame a primary', async () => {
  const t = await withProducts(1, 9108, {}, { options: weighing([0]) })
  const cache = products(t, 0)
  for (const call of [() => cache.set('k', 1), () => cache.get('k'), () => cache.explain('k'), () => cache.clear()])
    expect((await errorOf(t, call())).message).toContain('No member with keys is here')
})

describe('warm without a data member', () => {
  const keys = times(3_000, i => `key-${i}`)

  async function withoutDataMember(seed: number) {
    const t = await formed(2, { seed, options: weighing([1, 0]) })
    await t.until(mesh(t, 0).leave())
    return { t, cache: mesh(t, 1).cache('products', { ttl: '1h', load: (id: string) => id }) }
  }

  it('fails with its first key, and says why', async () => {
    const { t, cache } = await withoutDataMember(9106)
    const warming = watch(t, cache.warm(keys))
    await t.run('6s')
    expect(warming.error).toMatchObject({
      code: 'ERR_MESH_UNAVAILABLE',
      message: expect.stringContaining('No member with keys is here')
    })
  })

  it('goes on if one joins in time', async () => {
    const { t, cache } = await withoutDataMember(9107)
    const warming = cache.warm(keys.slice(0, 200))
    await t.run('1s')
    t.restart(0)
    expect(await t.until(warming)).toEqual({ loaded: 200, present: 0, failed: 0 })
  })
})

describe('while a newcomer gets its copies slowly', () => {
  /** The last member is the newcomer. */
  async function duringJoin(seed: number, weights: readonly number[]): Promise<Cluster> {
    const options = (index: number) => ({ weight: weights[index], transferRate: '64kb' as const })
    const t = await withProducts(weights.length, seed, { backups: 0 }, { options })
    t.crash(weights.length - 1)
    await t.run('5s')
    await t.until(products(t, 0).setMany(times(2_000, i => [`key-${i}`, 'x'.repeat(2_000)] as const)))
    t.restart(weights.length - 1)
    await t.run('2s')
    expect(mesh(t, weights.length - 1).stats().primaryPartitions).toBe(0)
    return t
  }

  it('a member without keys leaves, and does not wait for them', { tags: ['long'] }, async () => {
    const t = await duringJoin(9110, [1, 1, 0, 1])
    await t.until(mesh(t, 2).leave({ timeout: '1m' }), '1s')
  })

  it('the newcomer may be stopped, because the only data member has all of its values', async () => {
    const t = await duringJoin(9111, [1, 1])
    expect(mesh(t, 1).stats().records).toBeGreaterThan(0)
    expect(t.meshes.map(member => member.health().safeToStop.ok)).toEqual([false, true])
  })
})

it('a read has its own time, although an older one of its key waits for a data member too', async () => {
  const t = await withProducts(2, 9112, {}, { options: weighing([1, 0]) })
  t.crash(0)
  await t.run('10s')
  const first = watch(t, products(t, 1).get('lamp'))
  await t.run('4900ms')
  const second = products(t, 1).get('lamp')
  await t.run('200ms')
  t.restart(0)
  expect(first.state).toBe('rejected')
  expect(await t.until(second)).toBeUndefined()
})
