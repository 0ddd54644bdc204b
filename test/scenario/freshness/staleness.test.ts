import { describe, expect, it } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

type Options = Partial<CacheOptions<unknown, string>>

/** Starts three members. The origin returns the number of its call after `origin.ms`, or throws if `origin.down`. */
async function startMesh(seed: number, options: Options) {
  const origin = { calls: 0, ms: 10, down: false, contexts: [] as Pick<LoadContext, 'reason' | 'previous'>[] }
  const t: Cluster = await withProducts(3, seed, {
    ttl: '10s',
    jitter: 0,
    ...options,
    load: async (_key: string, { reason, previous }: LoadContext) => {
      const call = ++origin.calls
      origin.contexts.push({ reason, previous })
      await t.sleep(origin.ms)
      if (origin.down) throw new Error('down')
      return call
    }
  })
  const get = (key: string, by = 1, o = {}) => t.until(products<number>(t, by).get(key, o))
  return { t, origin, get, key: keyOf(t, 0) }
}

describe('staleWhileRevalidate', () => {
  it('returns the stale value at once, while one load refreshes it', async () => {
    const { t, origin, get, key } = await startMesh(900, { staleWhileRevalidate: '30s' })
    expect(await get(key)).toBe(1)
    await t.run('11s')
    const before = t.now
    const stale = await t.until(Promise.all([0, 1, 2].map(by => products(t, by).getEntry(key))))
    expect(t.now - before).toBeLessThan(origin.ms)
    expect(stale.map(entry => [entry?.value, entry?.stale])).toEqual(times(3, () => [1, true]))
    await t.run('100ms')
    expect([await get(key), origin.calls]).toEqual([2, 2])
    expect(origin.contexts[1]).toMatchObject({ reason: 'stale', previous: { value: 1, stale: true } })
    expect(t.meshes.map(member => member.stats().readsStaleTotal)).toEqual([1, 1, 1])
  })

  it('never makes the readers of a busy key wait', async () => {
    const { t, origin, get, key } = await startMesh(901, { ttl: '1s', staleWhileRevalidate: '1s' })
    await get(key)
    origin.ms = 200
    let waitedMs = 0
    for (let i = 0; i < 300; i++) {
      const before = t.now
      await get(key, i % 3)
      waitedMs = Math.max(waitedMs, t.now - before)
      await t.run('100ms')
    }
    expect(waitedMs).toBeLessThan(20)
    expect(origin.calls).toBeGreaterThan(20)
  })

  it('expires with its window, so that a read waits for a load again', async () => {
    const { t, origin, get, key } = await startMesh(902, { staleWhileRevalidate: '5s' })
    await get(key)
    await t.run('15s')
    expect([await get(key), origin.calls]).toEqual([2, 2])
  })

  it('does not apply to a caller with allowStale: false', async () => {
    const { t, get, key } = await startMesh(903, { staleWhileRevalidate: '30s' })
    await get(key)
    await t.run('11s')
    expect(await get(key, 2, { allowStale: false, load: false })).toBeUndefined()
    expect(await get(key, 2, { load: false })).toBe(1)
    expect(await get(key, 2, { allowStale: false })).toBe(2)
  })

  it.each(['delete', 'set', 'clear'] as const)('never returns a value from before a %s', async how => {
    const { t, get, key } = await startMesh(904, { staleWhileRevalidate: '30s' })
    await get(key)
    await t.run('11s')
    const cache = mesh(t, 2).cache<number>('products')
    if (how === 'delete') await t.until(cache.delete(key))
    else if (how === 'set') await t.until(cache.set(key, 77))
    else await t.until(cache.clear())
    expect(await get(key)).toBe(how === 'set' ? 77 : 2)
  })

  it('refreshes with the function of getOrSet if the cache has no loader', async () => {
    const t = await withProducts(3, 905, { ttl: '10s', jitter: 0, staleWhileRevalidate: '30s' })
    const key = keyOf(t, 0)
    const read = (row: string) => t.until(products<string>(t, 1).getOrSet(key, () => row))
    expect(await read('old')).toBe('old')
    await t.run('11s')
    expect(await read('new')).toBe('old')
    await t.run('1s')
    expect(await read('newer')).toBe('new')
  })

  it.each(['5s', 'forever'] as const)('keeps its window after compareAndSet and touch (%s)', async ttl => {
    const { t, get, key } = await startMesh(906, { staleWhileRevalidate: '30s' })
    await get(key)
    const cache = mesh(t, 1).cache<number>('products')
    const entry = await t.until(cache.getEntry(key))
    await t.until(cache.compareAndSet(key, entry?.version as never, 5))
    await t.until(cache.touch(key, ttl))
    await t.until(cache.touch(key, '20s'))
    await t.run('21s')
    expect(await t.until(cache.getEntry(key))).toMatchObject({ value: 5, stale: true })
  })
})

describe('staleIfError', () => {
  it('returns the stale value if the load fails, and during errorBackoff', async () => {
    const { t, origin, get, key } = await startMesh(910, { staleIfError: '1m', errorBackoff: '2s' })
    await get(key)
    await t.run('11s')
    origin.down = true
    expect(await t.until(Promise.all([0, 1, 2].map(by => products(t, by).get(key))))).toEqual([1, 1, 1])
    expect(await get(key)).toBe(1)
    expect(origin.calls).toBe(2)
    origin.down = false
    await t.run('2s')
    expect([await get(key), origin.calls]).toEqual([3, 3])
  })

  it('expires with its window, and does not apply with allowStale: false', async () => {
    const { t, origin, get, key } = await startMesh(911, { staleIfError: '30s', errorBackoff: 0 })
    await get(key)
    await t.run('11s')
    origin.down = true
    expect((await errorOf(t, products(t, 1).get(key, { allowStale: false }))).code).toBe('ERR_MESH_LOAD')
    expect(await get(key)).toBe(1)
    await t.run('30s')
    expect((await errorOf(t, products(t, 1).get(key))).code).toBe('ERR_MESH_LOAD')
  })

  it('returns the stale value in the process of the backup, just after the primary has crashed', async () => {
    const { t, origin, get, key } = await startMesh(914, { staleIfError: '1m' })
    await get(key)
    await t.run('11s')
    Object.assign(origin, { down: true, ms: 0 })
    t.crash(0)
    expect(await t.until(Promise.all([1, 2].map(by => products(t, by).get(key))))).toEqual([1, 1])
  })

  it('returns the stale value of a backup if the primary hangs and the own load fails', async () => {
    const { t, origin, get, key } = await startMesh(961, { staleIfError: '1h' })
    await get(key)
    await t.run('11s')
    origin.down = true
    t.pause(0)
    const reads = [1, 2].map(by => watch(t, products(t, by).get(key)))
    await t.run('1s')
    expect(reads.map(({ value }) => value)).toEqual([1, 1])
  })

  it('returns the stale value if the primary hands the key over during the load', async () => {
    const { t, origin, get, key } = await startMesh(918, { staleIfError: '1m' })
    await get(key)
    await t.run('11s')
    Object.assign(origin, { down: true, ms: 2_000 })
    const waiting = watch(t, products(t, 1).get(key))
    await t.run('10ms')
    await t.until(mesh(t, 0).leave())
    expect(await t.until(waiting.promise)).toBe(1)
  })

  it('never returns a deleted value, even if the load fails', async () => {
    const { t, origin, get, key } = await startMesh(912, { staleIfError: '1m', errorBackoff: 0 })
    await get(key)
    await t.run('11s')
    origin.down = true
    const waiting = watch(t, products(t, 1).get(key))
    await t.run('3ms')
    await t.until(products(t, 2).delete(key))
    await t.run('1s')
    expect(waiting.state).toBe('rejected')
    expect((await errorOf(t, products(t, 1).get(key))).code).toBe('ERR_MESH_LOAD')
  })
})

it('the holder of a lease gets the stale value if its own load fails or takes long', async () => {
  const t = await withProducts(3, 913, {
    ttl: '10s',
    jitter: 0,
    staleIfError: '1m',
    errorBackoff: 0,
    softTimeout: '50ms'
  })
  const key = keyOf(t, 0)
  const cache = (by: number) => mesh(t, by).cache<string>('products')
  await t.until(cache(1).getOrSet(key, () => 'old'))
  await t.run('11s')
  const fails = () => Promise.reject(new Error('down'))
  for (const by of [0, 1, 2]) expect(await t.until(cache(by).getOrSet(key, fails)), `member ${by}`).toBe('old')
  const before = t.now
  const slow = () => t.sleep('1s').then(() => 'new')
  expect(await t.until(cache(2).getOrSet(key, slow))).toBe('old')
  expect(t.now - before).toBeLessThan(100)
  await t.run('2s')
  expect(await t.until(cache(1).getOrSet(key, fails))).toBe('new')
  // A value that is deleted during a failing load is not returned.
  await t.run('11s')
  const failsLater = () => t.sleep('40ms').then(fails)
  const failing = watch(t, cache(1).getOrSet(key, failsLater))
  await t.run('20ms')
  await t.until(cache(2).delete(key))
  await t.run('1s')
  expect(failing.state).toBe('rejected')
})

describe('softTimeout', () => {
  it('returns the stale value if the load takes longer, and the load goes on', async () => {
    const { t, origin, get, key } = await startMesh(915, { staleIfError: '1m', softTimeout: '50ms' })
    await get(key)
    await t.run('11s')
    origin.ms = 1_000
    const before = t.now
    expect(await get(key)).toBe(1)
    expect(t.now - before).toBeGreaterThanOrEqual(50)
    expect(t.now - before).toBeLessThan(100)
    expect(t.meshes.map(member => member.stats().softTimeoutsTotal)).toEqual([0, 1, 0])
    await t.run('1s')
    expect([await get(key), origin.calls]).toEqual([2, 2])
  })

  it('returns the stale value of a backup while the primary hangs', async () => {
    const { t, origin, get, key } = await startMesh(917, { staleIfError: '1m', softTimeout: '200ms' })
    await get(key)
    await t.run('11s')
    origin.ms = 1_000
    t.pause(0)
    expect(await t.until(Promise.all([1, 2].map(by => products(t, by).get(key))))).toEqual([1, 1])
  })

  it('loads under a lease that comes after the stale value of a backup', async () => {
    const options = { ttl: '10s', staleIfError: '1m', softTimeout: '20ms' } as const
    const t = await withProducts(2, 920, options)
    const key = keyOf(t, 0)
    const get = (row: number) => t.until(products(t, 1).getOrSet(key, () => row))
    await get(1)
    await t.run('11s')
    t.pause(0)
    expect(await get(2)).toBe(1)
    t.resume(0)
    await t.run('1s')
    expect(await get(3)).toBe(2)
  })

  it('leaves no call open, however long the load takes', async () => {
    assumeWorkingLoaders()
    const { t, origin, get, key } = await startMesh(919, { staleIfError: '1m', softTimeout: '50ms' })
    await get(key)
    await t.run('11s')
    origin.ms = 5_000
    expect([await get(key), await get(key, 2)]).toEqual([1, 1])
    await t.run('10ms')
    expect(await t.until(products(t, 1).explain(key))).toMatchObject({ load: { waiters: 0 } })
  })

  it('has no effect if there is no stale value', async () => {
    const { origin, get, key } = await startMesh(916, { softTimeout: '50ms' })
    origin.ms = 300
    expect(await get(key)).toBe(1)
  })
})

describe('a refresh before the expiry', () => {
  it('saves the readers of a busy key all misses for ten minutes', { tags: ['long'] }, async () => {
    const { t, origin, get, key } = await startMesh(920, { ttl: '30s', refreshAhead: 0.2 })
    origin.ms = 100
    await get(key)
    const before = t.meshes.reduce((sum, member) => sum + member.stats().readsLoadTotal, 0)
    for (let i = 0; i < 6_700; i++) {
      await t.run('90ms')
      await get(key, i % 3)
    }
    const loads = t.meshes.reduce((sum, member) => sum + member.stats().readsLoadTotal, 0)
    expect(loads - before).toBe(0)
    expect(origin.calls).toBeGreaterThanOrEqual(25)
    expect(origin.calls).toBeLessThan(28)
    expect(origin.contexts.at(-1)?.reason).toBe('early')
  })

  it('waits for the last part of the new TTL after a touch', async () => {
    assumeWorkingLoaders()
    const { t, origin, get, key } = await startMesh(922, { ttl: '1h', refreshAhead: 0.2, near: false })
    await get(key)
    await t.until(products(t, 1).touch(key, '10s'))
    await t.run('7900ms')
    expect([await get(key), origin.calls]).toEqual([1, 1])
    await t.run('200ms')
    expect([await get(key), origin.calls]).toEqual([1, 2])
  })

  it('begins at the first read in the last part of the TTL', async () => {
    const { t, origin, get, key } = await startMesh(921, { refreshAhead: 0.2 })
    await get(key)
    await t.run('7900ms')
    expect([await get(key), origin.calls]).toEqual([1, 1])
    await t.run('200ms')
    expect(await t.until(Promise.all([0, 1, 2].map(by => products(t, by).get(key))))).toEqual([1, 1, 1])
    await t.run('100ms')
    expect([await get(key), origin.calls, origin.contexts[1]?.reason]).toEqual([2, 2, 'early'])
  })
})

it('refresh loads even if a value is stored, and only once for concurrent callers', async () => {
  const { t, origin, get, key } = await startMesh(925, {})
  await get(key)
  const refreshed = [0, 1, 2].map(by => (mesh(t, by).cache('products') as LoadingCache<unknown>).refresh(key))
  expect(await t.until(Promise.all(refreshed))).toEqual([2, 2, 2])
  expect([await get(key), origin.calls]).toEqual([2, 2])
  expect(origin.contexts[1]).toMatchObject({ previous: { value: 1, stale: false } })
})

it('a loader can wrap and copy its context', async () => {
  const copies: LoadContext[] = []
  const load = (_: string, context: LoadContext) => copies.push({ ...new Proxy(context, {}) })
  const t = await withProducts(1, 926, { ttl: '10s', load })
  const cache = mesh(t, 0).cache('products') as LoadingCache<unknown>
  await t.until(cache.get('lamp'))
  await t.until(cache.refresh('lamp'))
  expect(copies[1]).toEqual({
    reason: 'stale',
    previous: expect.objectContaining({ value: 1 }),
    signal: expect.any(AbortSignal),
    store: expect.any(Function)
  })
})

it('jitter spreads the expiry of 2,000 values over ten seconds or more', { tags: ['long'] }, async () => {
  const t = await withProducts(3, 930, { ttl: '60s', jitter: 0.2, backups: 0, load: (key: string) => key })
  const cache = mesh(t, 0).cache<string>('products')
  const keys = times(2_000, i => `k${i}`)
  const beganMs = t.now
  for (let i = 0; i < 10; i++) await t.until(cache.getMany(keys.slice(i * 1_000, (i + 1) * 1_000)))
  expect(t.now - beganMs).toBeLessThan(1_000)
  const recordCounts: number[] = []
  for (let second = 0; second < 70; second++) {
    const stored = t.meshes.reduce((sum, member) => sum + member.stats().records, 0)
    recordCounts.push(stored)
    await t.run('1s')
  }
  const drops = recordCounts.slice(1).map((stored, i) => (recordCounts[i] as number) - stored)
  expect(drops.filter(drop => drop > 0).length).toBeGreaterThanOrEqual(10)
  expect(recordCounts.at(-1)).toBe(0)
  // Expiry spreads over 12 s, and no second gets much more than a twelfth.
  expect(Math.max(...drops)).toBeLessThan(2_000 / 8)
})

it('tags come from the call or the loader, and otherwise from the tags function of the cache', async () => {
  const t = await withProducts(3, 935, {
    load: (id: string, { store }) => {
      if (id.endsWith('own')) store({ tags: ['by the loader'] })
      return { id }
    },
    tags: ({ id }: { id: string }) => [`of ${id}`, `of ${id}`]
  })
  const cache = mesh(t, 1).cache<{ id: string }>('products')
  const tags = async (key: string) => (await t.until(cache.getEntry(key)))?.tags
  const key = keyOf(t, 0)
  expect(await tags(key)).toEqual([`of ${key}`])
  expect(await tags(key)).toEqual([`of ${key}`])
  expect(await tags('its own')).toEqual(['by the loader'])
  await t.until(cache.set(key, { id: 'x' }, { tags: ['b', 'a'] }))
  expect(await tags(key)).toEqual(['a', 'b'])
  const refused = await errorOf(t, cache.set(key, { id: 'x' }, { tags: ['', 'a'] }))
  expect([refused.code, refused.message]).toEqual(['ERR_MESH_OPTION', expect.stringContaining("tags: ['user:42']")])
})

it('refresh and warm under a lease resolve when the primary has the value', async () => {
  const t = await formed(2, { seed: 960 })
  let calls = 0
  // Only member 1 has the loader, as with `thread: true`. Small messages overtake a value of this size.
  const load = (_: string) => ({ call: ++calls, padding: new Uint8Array(900_000) })
  const cache = mesh(t, 1).cache('products', { ttl: '1h', load })
  const key = keyOf(t, 0)
  const stored = () => products<{ call: number }>(t, 0).peek(key)?.call
  expect(await t.until(cache.warm([key]).then(stored))).toBe(1)
  expect(await t.until(cache.refresh(key).then(stored))).toBe(2)
})
