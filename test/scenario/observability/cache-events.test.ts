/**
 * Events of a cache. Each member tells its own listeners, once for each event. A listener never runs in the middle of a
 * change.
 */
import { describe, expect, it } from 'vitest'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Key } from '../../../lib/base/codec/keys.ts'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, orOurError, times, withProducts } from '../../support/scenario.ts'

type Name = 'load' | 'invalidate' | 'evict'
type Options = Omit<CacheOptions<unknown, string>, 'load' | 'loadMany' | 'ttl' | 'keyFilter'>

const products = (t: Cluster, by: number) => mesh(t, by).cache<unknown, Key>('products')

/** Listens in all members, and collects the events as `[member, event]`. */
function collectEvents(t: Cluster, name: Name): [number, unknown][] {
  const events: [number, unknown][] = []
  for (const i of t.meshes.keys()) products(t, i).on(name, event => void events.push([i, event]))
  return events
}

/** Starts three members with a loader that takes 30 ms. The primary of `key` is member 0. */
async function startWithLoader(
  seed: number,
  o: { load?: (key: string) => unknown; options?: Options; declaredBy?: (index: number) => boolean } = {}
): Promise<{ t: Cluster; key: string }> {
  const { load = key => `loaded ${key}`, options = {}, declaredBy = () => true } = o
  const t = await formed(3, {
    seed,
    start: (member, i) => {
      if (!declaredBy(i)) return
      const slowLoad = async (key: string): Promise<unknown> => {
        await t.sleep(30)
        return load(key)
      }
      member.cache('products', { ttl: '1h', backups: 0, jitter: 0, ...options, load: slowLoad })
    }
  })
  return { t, key: keyOf(t, 0) }
}

/** The first read loads the value, and the second one keeps a near copy. */
async function keepNear(t: Cluster, key: string, ...readers: readonly number[]): Promise<void> {
  for (const by of [...readers, ...readers]) await t.until(products(t, by).get(key))
  for (const by of readers) expect(mesh(t, by).stats().nearEntries).toBe(1)
}

describe('the load event', () => {
  it('comes once, in the member that ran the load, with the time that the loader took', async () => {
    const { t, key } = await startWithLoader(7101)
    const events = collectEvents(t, 'load')
    await t.until(Promise.all(times(9, i => products(t, i % 3).get(key))))
    await t.run(50)
    expect(events).toEqual([[0, { key, ms: expect.any(Number) }]])
    const [ms] = events.map(([, event]) => (event as { ms: number }).ms)
    expect(ms).toBeGreaterThanOrEqual(30)
    expect(ms).toBeLessThan(40)
    await t.until(products(t, 2).get(key))
    await t.run(50)
    expect(events).toHaveLength(1)
  })

  it('comes in a member that loads under a lease, with the key as the caller wrote it', async () => {
    const { t } = await startWithLoader(7102)
    const events = collectEvents(t, 'load')
    const key = ['berlin', 42, true]
    for (const by of [0, 1, 2]) await t.until(products(t, by).getOrSet([...key, by], () => 'made here'))
    await t.run(50)
    expect(events.map(([by, event]) => [by, (event as { key: Key }).key]).sort()).toEqual(
      times(3, by => [by, [...key, by]])
    )
  })

  it('comes for each key of a `getOrSetMany`', async () => {
    const { t } = await startWithLoader(7103)
    const events = collectEvents(t, 'load')
    const keys = times(5, i => `key ${i}`)
    await t.until(products(t, 1).getOrSetMany(keys, async missing => missing.map(key => `made of ${String(key)}`)))
    await t.run(50)
    expect(events.map(([by, event]) => [by, (event as { key: Key }).key]).sort()).toEqual(keys.map(key => [1, key]))
  })

  it('does not come if the load fails, finds nothing, or is not stored', async () => {
    const answers: Record<string, () => unknown> = {
      failing: () => {
        throw new Error('no')
      },
      nothing: () => undefined
    }
    const { t, key } = await startWithLoader(7104, { load: loadedKey => (answers[loadedKey] ?? (() => 'there'))() })
    const events = collectEvents(t, 'load')
    for (const loadedKey of ['failing', 'nothing']) await t.until(orOurError(products(t, 1).get(loadedKey)))
    const loadUnstored = ({ store }: LoadContext): string => {
      store(false)
      return 'x'
    }
    await t.until(products(t, 1).getOrSet('thrown away', loadUnstored))
    // The key is deleted during its load, so only the waiting caller gets the value.
    const waiting = products(t, 1).get(key)
    await t.run(15)
    await t.until(products(t, 2).delete(key))
    expect(await t.until(waiting)).toBe('there')
    await t.run(100)
    expect(events).toEqual([])
    await t.until(products(t, 1).get(key))
    await t.run(50)
    expect(events).toHaveLength(1)
  })
})

describe('the invalidate event', () => {
  it('comes in the primary when a member deletes a key, but not when it replaces a value', async () => {
    const { t, key } = await startWithLoader(7105)
    const events = collectEvents(t, 'invalidate')
    await t.until(products(t, 1).set(key, 1))
    await t.until(products(t, 1).set(key, 2))
    await t.run(50)
    expect(events).toEqual([])
    await t.until(products(t, 2).delete(key))
    await t.run(50)
    expect(events).toEqual([[0, { key }]])
  })

  it('comes once in the primary and in each member with a near entry, the caller included', async () => {
    const { t, key } = await startWithLoader(7106)
    await keepNear(t, key, 1, 2)
    const events = collectEvents(t, 'invalidate')
    await t.until(products(t, 1).delete(key))
    await t.run('3s')
    expect(events.sort()).toEqual([0, 1, 2].map(by => [by, { key }]))
  })

  it('does not come when a write replaces the value of a near entry', async () => {
    const { t, key } = await startWithLoader(7107)
    await keepNear(t, key, 1)
    const events = collectEvents(t, 'invalidate')
    await t.until(products(t, 2).set(key, 'new'))
    expect(products(t, 1).peek(key)).toBe('new')
    await t.until(products(t, 1).set(key, 'newer'))
    await t.run('3s')
    expect(events).toEqual([])
  })

  it('comes once in each member when a tag is invalidated in this cache or in all', async () => {
    const { t } = await startWithLoader(7109)
    const events = collectEvents(t, 'invalidate')
    await t.until(products(t, 2).invalidateTag('red'))
    await t.until(mesh(t, 1).invalidateTag('blue'))
    await t.until(mesh(t, 1).cache('others', { ttl: '1h' }).invalidateTag('green'))
    await t.run('3s')
    const told = events.map(([by, event]) => `${by} ${JSON.stringify(event)}`)
    expect(told.sort()).toEqual([0, 1, 2].flatMap(by => [`${by} {"tag":"blue"}`, `${by} {"tag":"red"}`]))
  })

  it('comes once in each member when the cache is cleared', async () => {
    const { t, key } = await startWithLoader(7108)
    await keepNear(t, key, 1)
    const events = collectEvents(t, 'invalidate')
    await t.until(products(t, 2).clear())
    await t.run('3s')
    expect(events.sort()).toEqual([0, 1, 2].map(by => [by, { clear: true }]))
  })
})

describe('the evict event', () => {
  it('comes once, in the primary, for each value that is dropped to make room', async () => {
    const t = await withProducts(2, 7109, { backups: 1, maxBytes: 20_000 })
    const events = collectEvents(t, 'evict')
    const keys = times(300, i => `key-${i}`)
    for (const key of keys) await t.until(products(t, 0).set(key, 'x'.repeat(100)))
    await t.run('2s')
    const remainingKeys = new Set<Key>()
    const list = async (): Promise<void> => {
      for await (const key of products(t, 0).keys()) remainingKeys.add(key)
    }
    await t.until(list())
    const evictedKeys = events.map(([, event]) => (event as { key: Key }).key)
    expect(evictedKeys.length).toBeGreaterThan(20)
    expect(new Set(evictedKeys).size).toBe(evictedKeys.length)
    expect([...evictedKeys, ...remainingKeys].sort()).toEqual([...keys].sort())
    expect(events.every(([, event]) => (event as { reason: string }).reason === 'size')).toBe(true)
    const evictions = t.meshes.reduce((sum, member) => sum + member.stats().evictionsTotal, 0)
    expect(evictedKeys).toHaveLength(evictions)
  })

  it('comes once, in the primary, for an expired value, but not for a deleted one', async () => {
    const t = await withProducts(2, 7110, { ttl: '2s', backups: 1 }, { options: { tombstoneTtl: '10s' } })
    const events = collectEvents(t, 'evict')
    const key = keyOf(t, 1)
    const deleted = `${keyOf(t, 1)} deleted`
    await t.until(products(t, 0).set(key, 1))
    await t.until(products(t, 0).set(deleted, 1))
    await t.until(products(t, 0).delete(deleted))
    await t.run('30s')
    expect(events).toEqual([[1, { key, reason: 'ttl' }]])
  })

  it('does not come when a loaded undefined expires', async () => {
    const { t, key } = await startWithLoader(7111, { load: () => undefined })
    const events = collectEvents(t, 'evict')
    await t.until(products(t, 1).get(key))
    await t.run('20s')
    expect(events).toEqual([])
  })
})

describe('a listener', () => {
  it('gets no events after its removal, and none of another cache', async () => {
    const { t, key } = await startWithLoader(7112)
    const untilRemoved: unknown[] = []
    const always: unknown[] = []
    const stop = products(t, 0).on('invalidate', event => void untilRemoved.push(event))
    products(t, 0).on('invalidate', event => void always.push(event))
    const orders = mesh(t, 0).cache('orders', { ttl: '1h' })
    orders.on('invalidate', event => void always.push(['orders', event]))
    await t.until(products(t, 0).delete(key))
    await t.run(10)
    stop()
    stop()
    await t.until(products(t, 0).delete(key))
    await t.run(10)
    expect([untilRemoved, always]).toEqual([[{ key }], [{ key }, { key }]])
  })

  it('may be added before the cache is declared with another version', async () => {
    const t = await formed(1, { seed: 7113 })
    const events: unknown[] = []
    products(t, 0).on('invalidate', event => void events.push(event))
    const declared = mesh(t, 0).cache('products', { ttl: '1h', version: 2 })
    await t.until(declared.delete('a'))
    await t.run(10)
    expect(events).toEqual([{ key: 'a' }])
  })

  it('may change the cache, and does not disturb other listeners if it throws', async () => {
    const { t, key } = await startWithLoader(7114)
    const events: unknown[] = []
    const first = keyOf(t, 0)
    const second = `${keyOf(t, 0)} again`
    products(t, 0).on('invalidate', () => {
      throw new Error('mine')
    })
    products(t, 0).on('invalidate', async () => {
      throw new Error('mine too')
    })
    products(t, 0).on('invalidate', event => {
      events.push(event)
      if (events.length === 1) void products(t, 0).delete(second)
    })
    const before = await t.until(products(t, 0).set(key, 'x'))
    expect(await t.until(products(t, 0).delete(first))).toBe(true)
    await t.run('1s')
    expect(before).toBeTypeOf('string')
    expect(events[0]).toEqual({ key: first })
  })

  it('is refused for an unknown event, or if it is no function', async () => {
    const t = await formed(1, { seed: 7115 })
    expect(() => products(t, 0).on('loads' as never, () => {})).toThrow(
      /the event of cache 'products' to be one of load, invalidate, evict, hot, loadError, mismatch, warm, got 'loads'/
    )
    expect(() => products(t, 0).on('load', 7 as never)).toThrow(/the listener of cache 'products' to be a function/)
  })
})
