import { describe, expect, it } from 'vitest'
import { formed, keyOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

describe('a ttl', () => {
  it('passed to set is exact in every member, without jitter', async () => {
    const t = await withProducts(3, 500, { jitter: 1 })
    const keys = times(60, i => `k${i}`)
    await t.until(Promise.all(keys.map((key, i) => products(t, i % 3).set(key, i, { ttl: '10s' }))))
    await t.run(9_900)
    const before = await t.until(products(t, 1).getMany(keys))
    expect(before).toEqual(times(60, i => i))
    await t.run(200)
    expect(await t.until(products(t, 2).getMany(keys))).toEqual(times(60, () => undefined))
  })

  it("lasts for more than a month if it is 'forever'", async () => {
    const t = await formed(1, { seed: 502, start: member => member.cache('plain', { ttl: 'forever' }) })
    await t.until(mesh(t, 0).cache('plain').set('k', 1))
    // A paused member passes the month in one jump, and not in millions of timers.
    t.pause(0)
    await t.run('30d')
    t.resume(0)
    expect(await t.until(mesh(t, 0).cache('plain').get('k'))).toBe(1)
  })

  it('is shortened for a loaded value by at most the jitter, and never extended', async () => {
    const t = await withProducts(3, 503, { ttl: '100s', jitter: 0.2, load: () => 1 })
    const keys = times(200, i => `k${i}`)
    await t.until(products(t, 0).getMany(keys))
    const kept = async (): Promise<number> => {
      const found = await t.until(products(t, 0).getMany(keys, { load: false }))
      return found.filter(value => value !== undefined).length
    }
    await t.run('79s')
    expect(await kept()).toBe(200)
    await t.run('11s')
    const midway = await kept()
    expect(midway).toBeGreaterThan(50)
    expect(midway).toBeLessThan(150)
    await t.run('11s')
    expect(await kept()).toBe(0)
  })

  it('may come from the loader, which may also decide not to store the value', async () => {
    let calls = 0
    const t = await withProducts(2, 504, {
      jitter: 0,
      load: (id: string, { store }) => {
        calls++
        store(id === 'never' ? false : { ttl: '1s' })
        return id
      }
    })
    const cache = mesh(t, 1).cache('products')
    for (let i = 0; i < 3; i++) await t.until(cache.get('never'))
    expect(calls).toBe(3)
    await t.until(cache.get('short'))
    await t.run('900ms')
    await t.until(cache.get('short'))
    expect(calls).toBe(4)
    await t.run('200ms')
    await t.until(cache.get('short'))
    expect(calls).toBe(5)
  })

  it('passed to getOrSet also limits how long a missing row is remembered', async () => {
    const t = await formed(1, { seed: 506 })
    const cache = mesh(t, 0).cache('plain', { ttl: '1h' })
    await t.until(cache.getOrSet('key', () => null, { ttl: '1s' }))
    await t.run('1100ms')
    expect(await t.until(cache.getOrSet('key', () => 'found', { ttl: '1s' }))).toBe('found')
  })

  it('passed to getOrSet also holds at a primary that has not declared the cache', async () => {
    const t = await formed(2, {
      seed: 505,
      start: (member, i) => i === 1 && member.cache('plain', { ttl: '1h', jitter: 0 })
    })
    const key = keyOf(t, 0, { cache: 'plain' })
    const cache = mesh(t, 1).cache('plain')
    await t.until(cache.getOrSet(key, () => 'v', { ttl: '3s' }))
    await t.run('2900ms')
    expect(await t.until(cache.get(key))).toBe('v')
    await t.run('200ms')
    expect(await t.until(cache.get(key))).toBeUndefined()
  })
})

describe('memory', () => {
  it('is limited, so the least recently used records are evicted and counted', async () => {
    const t = await formed(1, {
      seed: 510,
      options: { memory: '64kb' },
      start: member => member.cache('plain', { ttl: '1h' })
    })
    const cache = mesh(t, 0).cache('plain')
    for (let i = 0; i < 100; i++) {
      await t.until(cache.set(`k${i}`, 'x'.repeat(1_000)))
      await t.until(cache.get('k0'))
    }
    const { memoryBytes, memoryLimitBytes, evictionsTotal, records } = mesh(t, 0).stats()
    expect(memoryBytes).toBeLessThanOrEqual(memoryLimitBytes)
    expect(evictionsTotal).toBe(100 - records)
    expect(evictionsTotal).toBeGreaterThan(0)
    expect(await t.until(cache.has('k0'))).toBe(true)
    expect(await t.until(cache.has('k1'))).toBe(false)
  })

  it('is limited by maxBytes for one cache, without effect on the others', { tags: ['long'] }, async () => {
    const t = await formed(2, {
      seed: 86,
      start: member => {
        member.cache<string>('few', { ttl: '1h', maxBytes: '8kb' })
        member.cache<string>('all', { ttl: '1h' })
      }
    })
    const keys = times(300, i => `k${i}`)
    for (const key of keys)
      for (const cache of ['few', 'all']) await t.until(mesh(t, 0).cache<string>(cache).set(key, 'x'.repeat(100)))
    const found = async (cache: string): Promise<number> => {
      const values = await t.until(mesh(t, 1).cache(cache).getMany(keys))
      return values.filter(value => value !== undefined).length
    }
    expect(await found('all')).toBe(300)
    // Each of two members has 8 KB for records of about 190 bytes. Backups take all the memory they can get.
    expect(await found('few')).toBeGreaterThan(25)
    expect(await found('few')).toBeLessThanOrEqual(88)
  })

  it('is freed when values expire, even if no caller reads them', async () => {
    const t = await withProducts(2, 87, { ttl: '10s' })
    // Each record exists twice: at its primary and at its backup.
    await t.until(Promise.all(times(50, i => products<number>(t, 0).set(`k${i}`, i))))
    const sum = (name: 'records' | 'memoryBytes' | 'expirationsTotal'): number =>
      mesh(t, 0).stats()[name] + mesh(t, 1).stats()[name]
    await t.run('9s')
    expect(sum('records')).toBe(100)
    await t.run('3s')
    expect([sum('records'), sum('memoryBytes'), sum('expirationsTotal')]).toEqual([0, 0, 100])
  })

  it('needs no timers after the member has left', async () => {
    const t = await withProducts(1, 88, { ttl: '10s' })
    await t.until(mesh(t, 0).leave())
    await t.run('1s')
    const { steps } = t.world
    await t.run('1m')
    expect(t.world.steps).toBe(steps)
  })
})

describe('an expiresAt of a load', () => {
  it.each([
    ['is not moved by the time of the load', 10_000, [true, false]],
    ['stores nothing if it passes during the load', 2_000, [false, false]]
  ])('%s', async (_, aheadMs, expected) => {
    const t = await withProducts(2, 520, { jitter: 0 })
    const cache = products(t, 0)
    await t.until(cache.set('clock', 0, { ttl: '1s' }))
    const nowMs = ((await t.until(cache.getEntry('clock')))?.expiresAt as number) - 1_000
    const options = { expiresAt: nowMs + aheadMs }
    const load = () => t.sleep('3s').then(() => ['row'])
    const reads = [cache.getOrSet('one', load, options), cache.getOrSetMany(['many'], load, options)]
    expect(await t.until(Promise.all(reads))).toEqual([['row'], ['row']])
    for (const [i, waitMs] of [100, 7_000].entries()) {
      await t.run(waitMs)
      expect(await t.until(cache.hasMany(['one', 'many']))).toEqual([expected[i], expected[i]])
    }
  })
})
