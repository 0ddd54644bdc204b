/**
 * A soft delete makes a value stale instead of removing it. Otherwise it is a normal write: it has a version, goes to
 * the backups, and discards results of earlier loads.
 */
import { describe, expect, it } from 'vitest'
import type { Cache, LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Key } from '../../../lib/base/codec/keys.ts'
import { Store } from '../../../lib/store/store.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { plant } from '../../support/plant.ts'
import {
  errorOf,
  formed,
  keyOf,
  keysOf,
  mesh,
  primaryOfKey,
  products,
  times,
  watch,
  withProducts
} from '../../support/scenario.ts'
import { withSeeds } from '../../support/seeds.ts'

type Options = Partial<CacheOptions<unknown, string>>

/** Starts three members. 0 is the primary of `key`. The origin returns the number of its call, or throws if `down`. */
async function startMesh(seed: number, options: Options, faults: ClusterOptions['faults'] = {}) {
  const origin = { calls: 0, ms: 10, down: false }
  const load = async () => {
    const call = ++origin.calls
    await t.sleep(origin.ms)
    if (origin.down) throw new Error('down')
    return call
  }
  const start: ClusterOptions['start'] = member =>
    void member.cache('products', { ttl: '1h', jitter: 0, ...options, load } as never)
  const t: Cluster = await formed(3, { seed, faults, start })
  const cache = (by: number) => mesh(t, by).cache('products') as unknown as LoadingCache<number>
  const get = (key: string, by = 1, o = {}) => t.until(cache(by).get(key, o))
  const softDelete = (key: string, by = 2) => t.until(cache(by).delete(key, { soft: true }))
  return { t, origin, cache, get, softDelete, key: keyOf(t, 0) }
}

describe('a soft delete', () => {
  it('leaves a stale value that all members return while one load refreshes it', async () => {
    const { t, origin, cache, get, softDelete, key } = await startMesh(1100, { staleWhileRevalidate: '30s' })
    expect(await get(key)).toBe(1)
    const before = await t.until(cache(1).getEntry(key))
    expect(await softDelete(key)).toBe(true)
    const read = await t.until(Promise.all([0, 1, 2].map(by => cache(by).getEntry(key))))
    expect(read.map(entry => [entry?.value, entry?.stale])).toEqual(times(3, () => [1, true]))
    for (const entry of read) expect(String(entry?.version) > String(before?.version)).toBe(true)
    await t.run('100ms')
    expect([await get(key), origin.calls]).toEqual([2, 2])
    expect(await t.until(cache(1).getEntry(key))).toMatchObject({ value: 2, stale: false })
  })

  it('begins the stale window at once, and not at the end of the TTL', async () => {
    const { t, origin, cache, get, softDelete, key } = await startMesh(1101, { staleWhileRevalidate: '5s' })
    await get(key)
    await softDelete(key)
    const explained = (await t.until(cache(0).explain(key))).entry
    expect((explained?.overAt as number) - (explained?.expiresAt as number)).toBe(5_000)
    await t.run('5001ms')
    expect(await t.until(cache(1).has(key))).toBe(false)
    expect([await get(key), origin.calls]).toEqual([2, 2])
  })

  it('returns false for a value that is already stale, and does not extend its window', async () => {
    const { t, get, softDelete, cache, key } = await startMesh(1102, { ttl: '10s', staleIfError: '20s' })
    await get(key)
    await t.run('25s')
    expect(await softDelete(key)).toBe(false)
    expect(await t.until(cache(1).has(key))).toBe(true)
    await t.run('5100ms')
    expect(await t.until(cache(1).has(key))).toBe(false)
  })

  it('with staleIfError lets reads return the old value only if the load fails', async () => {
    const { t, origin, get, softDelete, key } = await startMesh(1103, { staleIfError: '30s', errorBackoff: 0 })
    await get(key)
    await softDelete(key)
    origin.down = true
    expect(await get(key)).toBe(1)
    origin.down = false
    expect(await get(key)).toBe(3)
    await softDelete(key)
    origin.down = true
    await t.run('31s')
    expect((await errorOf(t, get(key))).message).toContain('down')
  })

  it('is a normal delete if the cache has no stale window', async () => {
    const { t, origin, cache, get, softDelete, key } = await startMesh(1104, {})
    await get(key)
    expect([await softDelete(key), await softDelete(key)]).toEqual([true, false])
    expect(await t.until(cache(0).has(key))).toBe(false)
    expect((await t.until(cache(1).explain(key))).deletedAt).toBeGreaterThan(0)
    expect([await get(key), origin.calls]).toEqual([2, 2])
  })

  it("begins the declared stale window of a value with ttl: 'forever'", async () => {
    const { t, get, softDelete, cache, key } = await startMesh(1105, { ttl: 'forever', staleWhileRevalidate: '5s' })
    await get(key)
    await softDelete(key)
    expect(await t.until(cache(1).getEntry(key, { load: false }))).toMatchObject({ value: 1, stale: true })
    await t.run('5001ms')
    expect(await t.until(cache(1).has(key))).toBe(false)
  })

  it.each([true, false])('keeps an earlier load from storing its value (the key had a value: %s)', async hadValue => {
    const { t, origin, cache, get, softDelete, key } = await startMesh(1106, { staleWhileRevalidate: '30s' })
    if (hadValue) await get(key)
    origin.ms = 1_000
    const loading = watch(t, cache(1).refresh(key))
    await t.run('500ms')
    expect(await softDelete(key)).toBe(hadValue)
    await t.run('1s')
    expect(loading.value).toBe(origin.calls)
    const stored = await t.until(cache(1).getEntry(key, { load: false }))
    expect([stored?.value, stored?.stale]).toEqual(hadValue ? [1, true] : [undefined, undefined])
  })

  it('is known to the backups, so it outlasts a crash of the primary', async () => {
    const { t, origin, get, softDelete, cache, key } = await startMesh(1108, { staleIfError: '10m' })
    await get(key)
    await softDelete(key)
    t.crash(0)
    await t.run('10s')
    expect(primaryOfKey(t, key, { by: 1 })).not.toBe(0)
    const entry = await t.until(cache(1).getEntry(key, { load: false }))
    expect(entry).toMatchObject({ value: 1, stale: true })
    expect([await get(key), origin.calls]).toEqual([2, 2])
  })

  it('invalidates near entries, and the stale value does not become one', async () => {
    const { t, origin, get, cache, softDelete, key } = await startMesh(1109, { staleIfError: '10m' })
    for (let i = 0; i < 3; i++) {
      await get(key)
      await t.run(20)
    }
    expect((await t.until(cache(1).getEntry(key)))?.from).toBe('near')
    await softDelete(key)
    await t.run(20)
    origin.down = true
    for (let i = 0; i < 2; i++)
      expect(await t.until(cache(1).getEntry(key))).toMatchObject({ value: 1, stale: true, from: 'primary' })
  })

  it('makes a compareAndSet with the earlier version return false', async () => {
    const { t, cache, get, softDelete, key } = await startMesh(1110, { staleWhileRevalidate: '30s' })
    await get(key)
    const before = await t.until(cache(1).getEntry(key))
    await softDelete(key)
    expect(await t.until(cache(1).compareAndSet(key, before?.version as never, 7))).toBe(false)
  })

  it('keeps the tags of the value', async () => {
    const { t, cache, softDelete, key } = await startMesh(1111, { staleWhileRevalidate: '30s' })
    await t.until(cache(1).set(key, 5, { tags: ['red'] }))
    await softDelete(key)
    expect(await t.until(cache(1).getEntry(key, { load: false }))).toMatchObject({ tags: ['red'], stale: true })
  })

  it('with many keys returns which ones were fresh', async () => {
    const { t, cache, get, key } = await startMesh(1112, { staleWhileRevalidate: '30s' })
    await get(key)
    await get('other')
    const softDelete = () => t.until(cache(1).deleteMany([key, 'other', 'absent'], { soft: true }))
    expect(await softDelete()).toEqual([true, true, false])
    expect(await softDelete()).toEqual([false, false, false])
    expect(await t.until(cache(2).getMany([key, 'other', 'absent'], { load: false }))).toEqual([1, 2, undefined])
  })

  it('is refused if soft is not true or false', async () => {
    const { t, cache, key } = await startMesh(1114, {})
    const error = await errorOf(t, cache(1).delete(key, { soft: 'yes' as never }))
    expect(error.message).toContain("Expected soft of delete of cache 'products' to be true or false, got 'yes'")
  })
})

it('a soft delete does not call the writer, and a running write leaves no fresh value', async () => {
  const stored: unknown[] = []
  let writerMs = 0
  const writer = async (key: Key, value: unknown) => {
    if (writerMs > 0) await t.sleep(writerMs)
    stored.push([key, value])
  }
  const { t, cache, softDelete, get, key } = await startMesh(1115, { staleWhileRevalidate: '30s', writer } as never)
  await t.until(cache(1).set(key, 50))
  await softDelete(key)
  expect(stored).toEqual([[key, 50]])
  expect(await t.until(cache(1).getEntry(key, { load: false }))).toMatchObject({ value: 50, stale: true })
  writerMs = 500
  const writing = watch(t, cache(1).set(key, 51))
  await t.run('200ms')
  await softDelete(key)
  await t.run('1s')
  expect([writing.state, stored.length]).toEqual(['fulfilled', 2])
  expect(await t.until(cache(1).has(key))).toBe(false)
  expect(await get(key)).toBe(1)
})

async function staleKeys(t: Cluster, keys: readonly string[]): Promise<string[]> {
  const entries = await t.until(Promise.all(keys.map(key => products(t, 0).getEntry(key, { load: false }))))
  return keys.filter((_, i) => entries[i]?.stale)
}

describe('a soft clear', () => {
  const KEYS = times(300, i => (i % 2 === 0 ? `even:${i}` : `odd:${i}`))

  it('makes the values of all members stale, and causes one load for each key', async () => {
    const { t, origin, cache } = await startMesh(1120, { staleWhileRevalidate: '30s' })
    await t.until(cache(1).getMany(KEYS))
    await t.until(cache(2).clear({ soft: true }))
    const entries = await t.until(Promise.all(KEYS.map((key, i) => cache(i % 3).getEntry(key))))
    expect(entries.filter(entry => entry?.stale !== true)).toEqual([])
    await t.run('1s')
    expect(origin.calls).toBe(2 * KEYS.length)
    const after = await t.until(Promise.all(KEYS.map((key, i) => cache(i % 3).getEntry(key))))
    expect(after.filter(entry => entry?.stale !== false)).toEqual([])
  })

  it('does not affect keys outside its prefix', async () => {
    const { t, cache } = await startMesh(1121, { staleWhileRevalidate: '30s' })
    await t.until(cache(1).getMany(KEYS))
    await t.until(cache(1).clear({ soft: true, prefix: 'even:' }))
    const entries = await t.until(Promise.all(KEYS.map(key => cache(0).getEntry(key, { load: false }))))
    expect(entries.map(entry => entry?.stale)).toEqual(KEYS.map(key => key.startsWith('even:')))
  })

  it('discards results of earlier loads, and forgets which keys the loader did not find', async () => {
    const { t, origin, cache, get, key } = await startMesh(1122, { staleWhileRevalidate: '30s', negativeTtl: '1h' })
    origin.ms = 1_000
    const loading = watch(t, cache(1).get(key))
    await t.until(cache(1).getOrSet('none', () => undefined as never))
    await t.run('500ms')
    await t.until(cache(2).clear({ soft: true }))
    await t.run('1s')
    expect([loading.value, await t.until(cache(1).has(key))]).toEqual([1, false])
    expect([await get('none'), await get(key)]).toEqual([2, 3])
  })

  it('is known to the backups, so it outlasts a crash of the primary', async () => {
    const { t, cache } = await startMesh(1123, { staleIfError: '10m' })
    await t.until(cache(1).getMany(KEYS))
    await t.until(cache(1).clear({ soft: true }))
    await t.run('1s')
    t.crash(0)
    await t.run('10s')
    const entries = await t.until(Promise.all(KEYS.map(key => cache(1).getEntry(key, { load: false }))))
    expect(entries.map(entry => entry?.stale)).toEqual(KEYS.map(() => true))
  })

  withSeeds('misses no key while members are replaced', { from: 1140, count: 8, isLong: true }, async seed => {
    const { t, cache } = await startMesh(seed, { staleIfError: '10m' })
    const missed: string[] = []
    const endMs = t.now + 2_000
    const writeAndClear = async (prefix: string): Promise<void> => {
      const keys = times(20, i => `${prefix}${i}`)
      while (t.now < endMs) {
        await cache(1).setMany(keys.map(key => [key, 0]))
        await cache(1).clear({ soft: true, prefix })
        const entries = await Promise.all(keys.map(key => cache(1).getEntry(key, { load: false })))
        missed.push(...keys.filter((_, i) => entries[i]?.stale === false))
        await t.sleep(20)
      }
    }
    const replace = (index: number) =>
      mesh(t, index)
        .leave()
        .then(() => t.restart(index))
    await t.until(Promise.all([...['a:', 'b:', 'c:', 'd:'].map(writeAndClear), replace(0), replace(2)]))
    expect(missed).toEqual([])
  })

  it('fails soon after its timeout while the records of a healed split come slowly', { tags: ['long'] }, async () => {
    const t = await formed(2, { seed: 1150, options: { transferRate: '64kb' } })
    const cache = (by: number) => mesh(t, by).cache('pages', { ttl: '1h', staleIfError: '10m' })
    const own = cache(0)
    const other = cache(1)
    t.cut([0], [1])
    await t.run('5s')
    await t.until(other.setMany(times(3_000, i => [`page${i}`, 'x'.repeat(1_000)])))
    Object.assign(t.network.faults, { delayMsMin: 10, delayMsMax: 10 })
    t.heal()
    await t.until(mesh(t, 0).ready({ members: 2 }))
    const beganMs = t.now
    const error = await errorOf(t, own.clear({ soft: true, timeout: '2s' }))
    expect(error).toMatchObject({ code: 'ERR_MESH_PARTIAL', retryable: true })
    expect(t.now - beganMs).toBeLessThan(4_000)
  })

  it('fails at its timeout while records come to the member of the caller', async () => {
    const start: ClusterOptions['start'] = member => void member.cache('products', { ttl: '1h', staleIfError: '10m' })
    const t = await formed(2, { seed: 1125, start, options: { transferRate: '64kb' } })
    const cache = (by: number) => mesh(t, by).cache('products')
    t.cut([0], [1])
    await t.run('10s')
    await t.until(cache(0).setMany(KEYS.map(key => [key, 'x'.repeat(10_000)])))
    t.heal()
    while (mesh(t, 1).members.length < 2) await t.run('50ms')
    const clearing = watch(t, cache(1).clear({ soft: true, timeout: '300ms' }))
    await t.run('310ms')
    expect(clearing.state).toBe('rejected')
  })

  it('brings no deleted value back if a member pauses between two slices', async () => {
    const { t, cache } = await startMesh(1160, { staleWhileRevalidate: '1h' })
    const keys = keysOf(t, 0, 300)
    await t.until(cache(0).setMany(keys.map(key => [key, 1])))
    const clearing = cache(1).clear({ soft: true })
    while (keys.every(key => cache(0).peek(key) === 1)) await t.run(0.2)
    t.pause(0)
    await t.until(clearing)
    await t.until(cache(1).deleteMany(keys))
    t.resume(0)
    await t.run('2s')
    expect(await t.until(cache(1).getMany(keys, { load: false }))).not.toContain(1)
  })

  it('is a normal clear if the cache has no stale window', async () => {
    const { t, cache } = await startMesh(1124, {})
    await t.until(cache(1).getMany(KEYS))
    await t.until(cache(1).clear({ soft: true }))
    expect(await t.until(cache(2).getMany(KEYS, { load: false }))).toEqual(KEYS.map(() => undefined))
    expect(t.meshes.map(member => member.stats().tombstonesEvictedTotal)).toEqual([0, 0, 0])
  })

  it('shares one walk with the others that run at the same time', async () => {
    const { t, cache } = await startMesh(1126, { staleWhileRevalidate: '30s' })
    await t.until(cache(1).setMany(KEYS.map(key => [key, 1, { tags: [key] }])))
    const { namesIn } = Store.prototype
    let visits = 0
    plant(Store.prototype, 'namesIn', function (this: Store, ...query) {
      visits++
      return namesIn.apply(this, query)
    })
    const tags = KEYS.slice(0, 200)
    const clears = tags.map(tag => cache(1).invalidateTag(tag, { soft: true }))
    await t.until(Promise.all([...clears, cache(1).clear({ soft: true, prefix: 'odd:' })]))
    // A walk for each clear would make 200 visits for each key.
    expect(visits).toBeLessThan(20 * KEYS.length)
    expect(await staleKeys(t, KEYS)).toEqual(KEYS.filter(key => tags.includes(key) || key.startsWith('odd:')))
  })

  it('reaches all values if it joins a walk half way, and no value after its end', { tags: ['long'] }, async () => {
    const { t, cache } = await startMesh(1127, { staleWhileRevalidate: '30s' })
    const keys = times(6_000, i => `k${i}`).filter(key => primaryOfKey(t, key) === 0)
    const first = keys.slice(0, 1_000)
    const second = keys.slice(1_000)
    const fill = (some: string[], tag: string) => cache(0).setMany(some.map(key => [key, 1, { tags: [tag] }]))
    await t.until(Promise.all([fill(first, 'first'), fill(second, 'second')]))
    const refilled = cache(0)
      .invalidateTag('first', { soft: true })
      .then(() => fill(first, 'first'))
    while (first.every(key => cache(0).peek(key) === 1)) await t.run(0.2)
    await t.until(Promise.all([refilled, cache(0).invalidateTag('second', { soft: true })]))
    expect(await staleKeys(t, keys)).toEqual(second)
  })

  it('does not wait for the changes in another cache, and succeeds beside those of many caches', {
    tags: ['long']
  }, async () => {
    const { t, cache } = await startMesh(1128, { staleWhileRevalidate: '30s' })
    await t.until(cache(0).setMany(times(9_000, i => [`k${i}`, 1])))
    const clear = (name: string) => mesh(t, 0).cache(name, { ttl: '1h', staleIfError: '1m' }).clear({ soft: true })
    const large = cache(0).clear({ soft: true })
    expect(
      await t.until(
        Promise.race([
          large,
          clear('empty')
            .then(() => t.sleep(4))
            .then(() => 'empty')
        ])
      )
    ).toBe('empty')
    await t.until(Promise.all([large, ...times(40, i => clear(`other ${i}`))]))
  })

  it('spares other values, however many tags are invalidated at once', { tags: ['long'] }, async () => {
    const t = await withProducts(1, 1129, { staleWhileRevalidate: '30s' })
    await t.until(products(t, 0).set('lamp', 1, { tags: ['kept'] }))
    const lists = times(600, i => times(64, j => `${i} ${j}`))
    await t.until(Promise.all(lists.map(tags => products(t, 0).invalidateTag(tags, { soft: true }))))
    expect(await staleKeys(t, ['lamp'])).toEqual([])
  })

  it('does not block other calls', { tags: ['long'] }, async () => {
    const { t, cache, key } = await startMesh(1125, { staleWhileRevalidate: '30s' })
    const many = times(3_000, i => `k${i}`)
    await t.until(cache(1).setMany(many.map((id, i) => [id, i])))
    await t.until(cache(1).set(key, 7))
    const clearing = watch(t, cache(1).clear({ soft: true }))
    while (clearing.state === 'pending') await t.until(cache(1).has(key))
    const entries = await t.until(Promise.all(many.map(id => cache(0).getEntry(id, { load: false }))))
    expect(entries.every(entry => entry?.stale)).toBe(true)
  })
})

describe('a soft invalidation of a tag during a load', () => {
  it.each([
    ['the cache', 'red', 2],
    ['the mesh', 'red', 2],
    ['the cache', 'blue', 1]
  ])('by %s, of the tag %s, leaves the value of load %i', async (by, tag, load) => {
    const { t, origin, cache, get, key } = await startMesh(1130, { staleIfError: '1h', tags: () => ['red'] })
    origin.ms = 1_000
    const loading = cache(1).get(key)
    await t.run('500ms')
    await t.until((by === 'the mesh' ? mesh(t, 2) : cache(2)).invalidateTag(tag, { soft: true }))
    expect([await t.until(loading), await get(key)]).toEqual([1, load])
  })
})

describe('a stale value', () => {
  it('does not become fresh again by a touch', async () => {
    const { t, cache, get, softDelete, key } = await startMesh(1131, { staleIfError: '1h' })
    await get(key)
    await softDelete(key)
    expect([await t.until(cache(1).touch(key, '1h')), await get(key)]).toEqual([false, 2])
  })

  it('is not the base of an update that goes to the origin', async () => {
    const { t, cache, get, softDelete, key } = await startMesh(1132, { staleWhileRevalidate: '1h', writer: () => {} })
    await get(key)
    await softDelete(key)
    expect(await t.until(cache(1).update(key, row => 10 * (row as number)))).toBe(20)
  })

  it('is removed if the origin has no row any more, even with a negativeTtl of 0', async () => {
    const { t, cache, get, softDelete, key } = await startMesh(1133, { staleWhileRevalidate: '1h', negativeTtl: 0 })
    await get(key)
    await softDelete(key)
    expect(await t.until(cache(1).getOrSet(key, () => undefined as never))).toBe(1)
    await t.run('100ms')
    expect(await get(key, 2, { load: false })).toBeUndefined()
  })

  it('stays if the loader calls store(false) and returns nothing', async () => {
    const { t, cache, get, softDelete, key } = await startMesh(1136, { staleIfError: '1h' })
    await get(key)
    await softDelete(key)
    expect(await t.until(cache(1).getOrSet(key, ({ store }) => void store(false)))).toBeUndefined()
    await t.run('100ms')
    expect(await get(key, 2, { load: false })).toBe(1)
  })

  it.each([
    ['a soft delete', (cache: Cache<number>) => cache.delete('k', { soft: true })],
    ['a longer touch', (cache: Cache<number>) => cache.touch('k', '2h', { backupAcks: 2 })],
    ['a shorter touch', (cache: Cache<number>) => cache.touch('k', '1m', { backupAcks: 2 })]
  ])('reaches the backups that a deploy has added, after %s', async (_, change) => {
    const start: ClusterOptions['start'] = (member, index) =>
      void member.cache('products', { ttl: '1h', staleIfError: '1h', backups: index === 0 ? 1 : 2 })
    const t = await formed(3, { seed: 1135, start })
    await t.until(mesh(t, 0).cache('products').set('k', 1, { backupAcks: 1 }))
    expect(await t.until<boolean>(change(mesh(t, 1).cache<number>('products')))).toBe(true)
    expect(times(3, index => t.partsOf(index).store.size)).toEqual([1, 1, 1])
  })

  it('is not left by a write whose expiresAt has passed', async () => {
    const { t, cache, get, key } = await startMesh(1134, { staleWhileRevalidate: '1h' })
    await t.until(cache(1).set(key, 7, { expiresAt: 0 }))
    expect(await get(key, 2, { load: false })).toBeUndefined()
  })
})
