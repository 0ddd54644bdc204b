import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, primaryOfKey, products, times, watch, withProducts } from '../../support/scenario.ts'

const declareProducts = (member: Mesh): unknown => member.cache('products', { ttl: '1h' })

/** A loader that takes `ms` and counts its calls. */
function slowOrigin(t: () => Cluster, ms: number): { load: () => Promise<string>; calls: () => number } {
  let calls = 0
  const load = async (): Promise<string> => {
    calls++
    await t().sleep(ms)
    return 'row'
  }
  return { load, calls: () => calls }
}

describe('a `getOrSet` caller that has the lease of a load', () => {
  it('lets another caller load if it crashes, and all waiting callers get the value', { tags: ['long'] }, async () => {
    for (const atMs of [1, 3, 10, 100, 400, 900]) {
      const t: Cluster = await formed(4, { seed: 200, start: declareProducts })
      const { load, calls } = slowOrigin(() => t, 1_000)
      const key = keyOf(t, 0)
      watch(t, products<string>(t, 1).getOrSet(key, load))
      await t.run(atMs)
      const waiting = [0, 2, 3].map(index => watch(t, products<string>(t, index).getOrSet(key, load)))
      await t.run(2)
      t.crash(1)
      await t.run('12s')
      expect(waiting.map(({ value }) => value)).toEqual(['row', 'row', 'row'])
      expect(calls()).toBeLessThanOrEqual(2)
    }
  })

  it('causes no errors for other callers, even if it crashes late in a long load', async () => {
    const t: Cluster = await formed(4, { seed: 201, start: declareProducts })
    const { load } = slowOrigin(() => t, 8_000)
    const key = keyOf(t, 0)
    watch(t, products<string>(t, 1).getOrSet(key, load))
    await t.run('50ms')
    const waiting: ReturnType<typeof watch<string>>[] = []
    for (const index of [2, 3]) {
      waiting.push(watch(t, products<string>(t, index).getOrSet(key, load)))
      await t.run('50ms')
    }
    await t.run('7s')
    t.crash(1)
    await t.run('30s')
    expect(waiting.map(({ state }) => state)).toEqual(['fulfilled', 'fulfilled'])
  })

  it('loses the lease if it pauses, and its late result is not stored', async () => {
    const t: Cluster = await formed(3, { seed: 202, start: declareProducts })
    const key = keyOf(t, 0)
    const slowLoad = () => t.sleep('500ms').then(() => 'old')
    const paused = watch(t, products<string>(t, 1).getOrSet(key, slowLoad))
    await t.run('100ms')
    const nextRead = products<string>(t, 2).getOrSet(key, () => 'new')
    const next = watch(t, nextRead)
    t.pause(1)
    await t.run('20s')
    expect(next.value).toBe('new')
    t.resume(1)
    await t.run('20s')
    expect(paused.state).not.toBe('pending')
    expect(await t.until(products(t, 2).get(key))).toBe('new')
  })

  it('gives the lease back if its signal aborts while the lease is on the way', async () => {
    const t = await formed(3, { seed: 203, start: declareProducts, faults: { delayMsMin: 20, delayMsMax: 20 } })
    const key = keyOf(t, 0)
    const aborter = new AbortController()
    const abortedRead = products(t, 1).getOrSet(key, () => 'a', { signal: aborter.signal })
    watch(t, abortedRead)
    // The request has arrived and the lease is on its way back.
    await t.run('25ms')
    const nextRead = products(t, 2).getOrSet(key, () => 'b')
    const next = watch(t, nextRead)
    const beganMs = t.now
    aborter.abort()
    await t.run('10s')
    expect(next.value).toBe('b')
    expect(next.atMs - beganMs).toBeLessThan(500)
  })
})

describe('a primary that crashes', () => {
  it.each([50, 1_000, 1_900])('is replaced by one that loads once for all callers (after %i ms)', async atMs => {
    let calls = 0
    const t: Cluster = await withProducts(4, 210, {
      // With backups, one of them would load for the waiting callers (`failover.test.ts`).
      backups: 0,
      load: async () => {
        calls++
        await t.sleep('2s')
        return 'row'
      }
    })
    const key = keyOf(t, 0)
    const waiting = [1, 2, 3].map(index => watch(t, products<string>(t, index).get(key)))
    await t.run(atMs)
    t.crash(0)
    await t.run('12s')
    expect(waiting.map(({ value }) => value)).toEqual(['row', 'row', 'row'])
    expect(calls).toBeLessThanOrEqual(2)
    expect(mesh(t, primaryOfKey(t, key, { by: 1 })).stats().records).toBe(1)
  })

  it('lets no caller wait for longer than its own timeout', async () => {
    const t = await withProducts(3, 211, { load: () => new Promise(() => {}), loadTimeout: '5s' })
    const key = keyOf(t, 0)
    const waiting = times(20, i => watch(t, products(t, 1 + (i % 2)).get(key, { timeout: 1_000 + i * 50 })))
    await t.run('500ms')
    t.crash(0)
    await t.run('3s')
    expect(waiting.map(({ state }) => state)).toEqual(times(20, () => 'rejected'))
  })
})

it('a load whose key moves to another primary gives its one result to all waiting callers', async () => {
  const t: Cluster = await formed(4, { seed: 220, start: declareProducts })
  const moving = keyOf(t, 3)
  t.crash(3)
  await t.run('8s')
  const primary = primaryOfKey(t, moving)
  const readers = [0, 1, 2].filter(index => index !== primary)
  const { load, calls } = slowOrigin(() => t, 2_500)
  const readFrom = (index: number) => watch(t, products<string>(t, index).getOrSet(moving, load))
  const first = readFrom(readers[0] as number)
  await t.run('100ms')
  const waiting = [first, readFrom(readers[1] as number), readFrom(primary)]
  await t.run('100ms')
  t.restart(3)
  await t.run('20s')
  expect(waiting.map(({ value }) => value)).toEqual(['row', 'row', 'row'])
  expect(primaryOfKey(t, moving)).toBe(3)
  expect(calls()).toBe(1)
})

it('a crash costs each remaining member one partition table', async () => {
  const t = await formed(4, { seed: 7_335 })
  const before = t.tablesMade
  t.crash(3)
  await t.run('3s')
  expect(t.tablesMade - before).toBe(3)
})

describe('a member that has not noticed a crash refuses calls until it believes the others (M5)', () => {
  async function crashed(): Promise<Cluster> {
    const t = await withProducts(4, 7_341)
    t.cut([3], [0])
    t.crash(3)
    while (mesh(t, 1).members.length === 4) await t.run('5ms')
    expect(mesh(t, 0).members).toHaveLength(4)
    return t
  }

  it('writes wait for that', async () => {
    const t = await crashed()
    await t.until(products(t, 1).setMany(times(30, i => [`k${i}`, i])))
    expect(mesh(t, 1).stats().writesResentTotal).toBeGreaterThan(0)
  })

  it('a list of keys waits for that, and asks seldom', async () => {
    const t = await crashed()
    expect(await t.until(products(t, 1).size())).toBe(0)
    expect(mesh(t, 0).stats().requestsMisroutedTotal).toBeLessThan(9)
  })
})

it('lists of keys and explanations outlast the detection of a lost machine, as writes do', async () => {
  const t = await withProducts(3, 7_342)
  const key = keyOf(t, 2)
  await t.until(products(t, 0).set(key, 1, { backupAcks: 1 }))
  t.losePower(2)
  const answers = Promise.all([products(t, 0).size(), products(t, 0).scan(0), products(t, 0).explain(key)])
  expect(await t.until(answers)).toMatchObject([1, { keys: [key] }, { primary: expect.stringMatching(/member-[01]/) }])
})
