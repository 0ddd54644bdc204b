/**
 * The near cache: a value that is read again is then read in this process. A change anywhere invalidates the entry: within
 * milliseconds by gossip, and within two seconds without it. The member that makes the change drops its own entry at once.
 */
import { describe, expect, it } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import {
  errorOf,
  formed,
  keyOf,
  keysOf,
  mesh,
  orOurError,
  times,
  weighing,
  withProducts
} from '../../support/scenario.ts'

type Product = { readonly name: string; readonly parts: readonly string[] }
const PRODUCT: Product = { name: 'bolt', parts: ['head', 'shaft'] }

interface Terms {
  readonly seed: number
  readonly cache?: Partial<Omit<CacheOptions<unknown, string>, 'load' | 'loadMany'>>
  readonly faults?: ClusterOptions['faults']
}

/** Starts three members. Member 0 is the primary of `key`. */
async function startMesh({ seed, cache, faults = {} }: Terms): Promise<{ t: Cluster; key: string }> {
  const t = await withProducts(3, seed, { backups: 0, near: {}, ...cache }, { faults })
  return { t, key: keyOf(t, 0) }
}

const products = <V = Product>(t: Cluster, by: number) => mesh(t, by).cache<V>('products')
const entry = (t: Cluster, by: number, key: string) => t.until(products(t, by).getEntry(key))
const sourceOf = async (t: Cluster, by: number, key: string) => (await entry(t, by, key))?.from

describe("a value of the reader's own key", () => {
  it('is decoded once for all callers, and still comes from the store', async () => {
    const { t, key } = await startMesh({ seed: 9020 })
    const cache = products(t, 0)
    await t.until(cache.set(key, PRODUCT, { tags: ['bolts'] }))
    const shared = await t.until(cache.get(key))
    expect(cache.peek(key)).toBe(shared)
    expect(await t.until(cache.getOrSet(key, () => PRODUCT))).toBe(shared)
    expect((await t.until(cache.getMany([key])))[0]).toBe(shared)
    expect(mesh(t, 0).stats().readsNearTotal).toBe(0)
    await t.until(products(t, 1).invalidateTag('bolts'))
    expect(cache.peek(key)).toBeUndefined()
  })
})

describe('a read of many keys', () => {
  /** Member 1 has read 40 keys of member 0, in several parts. The second key is absent, and the third has a large value. */
  async function readMany(seed: number) {
    const { t } = await startMesh({ seed })
    const keys = keysOf(t, 0, 40) as [string, ...string[]]
    const values = keys.map((key, i) => (i === 1 ? undefined : key.padEnd(i === 2 ? 60_000 : 4_000)))
    for (const [i, key] of keys.entries())
      if (i !== 1)
        await t.until(products<unknown>(t, 0).set(key, values[i], { tags: [key], ttl: i === 5 ? '1s' : '1h' }))
    expect(await t.until(products(t, 1).getMany(keys))).toEqual(values)
    const notNear = () => keys.flatMap((key, i) => (products(t, 1).peek(key) === undefined ? [i] : []))
    return { t, keys, values, notNear }
  }

  it('makes near entries, and renews them', async () => {
    const { t, keys, values, notNear } = await readMany(9030)
    expect(keys.map(key => products(t, 1).peek(key))).toEqual(values)
    await t.run('2s')
    expect(notNear()).toHaveLength(40)
    await t.until(products(t, 1).getMany(keys))
    expect(notNear()).toEqual([1, 5])
  })

  it('makes entries that are invalidated by a change, a tag and the TTL', async () => {
    const { t, keys, notNear } = await readMany(9031)
    await t.until(products<string>(t, 2).set(keys[0], 'new'))
    await t.until(products(t, 2).invalidateTag(keys[30] as string))
    await t.run('1s')
    expect(notNear()).toEqual([0, 1, 5, 30])
  })

  it('keeps no value that its own member has overwritten meanwhile', async () => {
    const { t, keys } = await readMany(9032)
    const cache = products<string>(t, 2)
    await t.until(Promise.all([cache.getMany(keys), cache.set(keys[0], 'new')]))
    expect(await t.until(cache.getMany([keys[0]]))).toEqual(['new'])
  })

  it.each([0, 2])('makes none for entries and hasMany in member %i', async by => {
    const { t, keys } = await readMany(9033)
    await t.until(products(t, by).entries()[Symbol.asyncIterator]().next())
    await t.until(products(t, by).hasMany(keys))
    expect(mesh(t, by).stats().nearEntries).toBe(0)
  })
})

describe('a near entry', () => {
  it('stays if its member clears another prefix, and is invalidated at once by its own', async () => {
    const { t, key } = await startMesh({ seed: 9034 })
    await t.until(products(t, 0).set(key, PRODUCT))
    await t.until(products(t, 1).get(key))
    await t.until(products(t, 1).clear({ prefix: 'other' }))
    expect(products(t, 1).peek(key)).toEqual(PRODUCT)
    await t.until(products(t, 1).clear({ prefix: key }))
    expect(products(t, 1).peek(key)).toBeUndefined()
  })

  it('answers reads in this process, with one frozen value for all callers', async () => {
    const { t, key } = await startMesh({ seed: 9001 })
    await t.until(products(t, 0).set(key, PRODUCT))
    await t.until(products(t, 1).get(key))
    const servedBefore = mesh(t, 0).stats().requestsServedTotal
    const [a, b] = [await t.until(products(t, 1).get(key)), await t.until(products(t, 1).get(key))]
    expect(a).toEqual(PRODUCT)
    expect(b).toBe(a)
    expect(Object.isFrozen(a?.parts)).toBe(true)
    expect(await entry(t, 1, key)).toMatchObject({ from: 'near', stale: false, value: PRODUCT })
    expect(await t.until(products(t, 1).has(key))).toBe(true)
    expect(mesh(t, 0).stats().requestsServedTotal).toBe(servedBefore)
    expect(mesh(t, 1).stats()).toMatchObject({ nearEntries: 1, readsNearTotal: 4 })
    expect(mesh(t, 2).stats().nearEntries).toBe(0)
  })

  it("is copied for each caller with values: 'copy', and if it cannot be frozen", async () => {
    const copies = await startMesh({ seed: 9002, cache: { values: 'copy' } })
    await copies.t.until(products(copies.t, 0).set(copies.key, PRODUCT))
    await copies.t.until(products(copies.t, 1).get(copies.key))
    const [a, b] = [await entry(copies.t, 1, copies.key), await entry(copies.t, 1, copies.key)]
    expect([a?.from, b?.from, a?.value]).toEqual(['near', 'near', PRODUCT])
    expect(a?.value).not.toBe(b?.value)
    expect(Object.isFrozen(a?.value)).toBe(false)

    const { t, key } = await startMesh({ seed: 9003 })
    await t.until(products<unknown>(t, 0).set(key, { at: new Date(7), tags: new Set(['a']) }))
    await t.until(products(t, 1).get(key))
    const [c, d] = [await entry(t, 1, key), await entry(t, 1, key)]
    expect([c?.from, c?.value]).toEqual(['near', { at: new Date(7), tags: new Set(['a']) }])
    expect(c?.value).not.toBe(d?.value)
  })

  it('is copied for each caller if a codec returns an object with private fields', async () => {
    const codec = {
      encode: (url: unknown) => Buffer.from(String(url)),
      decode: (bytes: Uint8Array) => new URL(Buffer.from(bytes).toString())
    }
    const { t, key } = await startMesh({ seed: 9004, cache: { codec } })
    await t.until(products<URL>(t, 0).set(key, new URL('https://shop.example/')))
    await t.until(products(t, 1).get(key))
    const own = await t.until(products<URL>(t, 1).get(key))
    own?.searchParams.set('user', 'ada')
    const other = await entry(t, 1, key)
    expect([other?.from, String(other?.value)]).toEqual(['near', 'https://shop.example/'])
  })

  it('does not freeze an instance from a codec, nor the objects of the application that it refers to', async () => {
    const euro = { rate: 2 }
    class Price {
      readonly currency = euro
      known: number | undefined
      get dollars(): number {
        this.known ??= 7 * this.currency.rate
        return this.known
      }
    }
    const codec = { encode: () => Buffer.from('7'), decode: () => new Price() }
    const { t, key } = await startMesh({ seed: 9006, cache: { codec } })
    await t.until(products<Price>(t, 0).set(key, new Price()))
    const price = await t.until(products<Price>(t, 1).get(key))
    expect([price?.dollars, Object.isFrozen(euro)]).toEqual([14, false])
  })

  it('counts for the maxBytes of getMany', async () => {
    const { t, key } = await startMesh({ seed: 9005 })
    await t.until(products<string>(t, 0).set(key, 'x'.repeat(600)))
    await t.until(products(t, 1).get(key))
    expect(await t.until(products(t, 1).getMany([key], { maxBytes: 1_000 }))).toHaveLength(1)
    const error = await errorOf(t, products(t, 1).getMany([key, key], { maxBytes: 1_000 }))
    expect(error).toMatchObject({ code: 'ERR_MESH_VALUE_TOO_LARGE' })
    expect(mesh(t, 1).stats().readsNearTotal).toBe(3)
  })

  it('can be read with peek, like a record whose primary is this member', async () => {
    const { t, key } = await startMesh({ seed: 9004 })
    await t.until(products(t, 0).set(key, PRODUCT))
    expect(products(t, 1).peek(key)).toBeUndefined()
    await t.until(products(t, 1).get(key))
    expect(products(t, 1).peek(key)).toEqual(PRODUCT)
    expect(products(t, 0).peek(key)).toEqual(PRODUCT)
    expect(products(t, 2).peek(key)).toBeUndefined()
  })

  it('also answers a handle that is older than the declaration of the cache', async () => {
    const t = await formed(2, { seed: 9013 })
    const key = keyOf(t, 0, { cache: 'products' })
    const olderHandle = mesh(t, 1).cache<Product>('products')
    expect([olderHandle.peek(key), await t.until(olderHandle.get(key))]).toEqual([undefined, undefined])
    for (const member of [0, 1]) mesh(t, member).cache('products', { ttl: '1h', backups: 0, near: {} })
    await t.until(products(t, 0).set(key, PRODUCT))
    await t.until(products(t, 1).get(key))
    expect(olderHandle.peek(key)).toEqual(PRODUCT)
    expect((await t.until(olderHandle.getEntry(key)))?.from).toBe('near')
  })

  it('still lets an invalid, aborted or late get reject instead of throw', async () => {
    const { t, key } = await startMesh({ seed: 9014 })
    await t.until(products(t, 0).set(key, PRODUCT))
    await t.until(products(t, 1).get(key))
    const cache = products(t, 1)
    await expect(cache.get(key, { from: 'here' as never })).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
    await expect(cache.get(key, 5 as never)).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
    await expect(cache.get(7 as never)).rejects.toMatchObject({ code: 'ERR_MESH_KEY' })
    const reason = new Error('enough')
    await expect(cache.get(key, { signal: AbortSignal.abort(reason) })).rejects.toBe(reason)
    await t.until(mesh(t, 1).leave())
    await expect(cache.get(key)).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
    expect(() => cache.peek(key)).toThrow('has left')
  })

  it("is not used with from: 'primary', and does not exist with near: false", async () => {
    const { t, key } = await startMesh({ seed: 9005 })
    await t.until(products(t, 0).set(key, PRODUCT))
    await t.until(products(t, 1).get(key))
    expect(await t.until(products(t, 1).getEntry(key, { from: 'primary' }))).toMatchObject({ from: 'primary' })
    const withoutNear = await startMesh({ seed: 9006, cache: { near: false } })
    await withoutNear.t.until(products(withoutNear.t, 0).set(withoutNear.key, PRODUCT))
    await withoutNear.t.until(products(withoutNear.t, 1).get(withoutNear.key))
    expect(await sourceOf(withoutNear.t, 1, withoutNear.key)).toBe('primary')
  })

  it('expires with the TTL of the value', async () => {
    const { t, key } = await startMesh({ seed: 9007 })
    await t.until(products<string>(t, 0).set(key, 'v', { ttl: '1s' }))
    await t.until(products(t, 1).get(key))
    expect(await sourceOf(t, 1, key)).toBe('near')
    await t.run('1s')
    expect(await entry(t, 1, key)).toBeUndefined()
  })
})

it.each([
  ['entries', { maxEntries: 3 }, 3],
  ['bytes', { maxBytes: 10_000 }, 10]
])('a near cache is limited in %s, and takes in new keys when it is full', async (_, near, entriesMax) => {
  const { t } = await startMesh({ seed: 9010, cache: { near } })
  const keys = keysOf(t, 0, 12)
  for (const key of keys) {
    await t.until(products<string>(t, 0).set(key, 'x'.repeat(1_000)))
    await t.until(products(t, 1).get(key))
  }
  expect(mesh(t, 1).stats().nearEntries).toBeGreaterThanOrEqual(3)
  expect(mesh(t, 1).stats().nearEntries).toBeLessThanOrEqual(entriesMax)
  expect(await entry(t, 1, keys.at(-1) as string)).toMatchObject({ from: 'near' })
})

it.each([
  ['keeps fewer of them', 200_000, 11],
  ['still shares a few that are too large', 10_000, 3]
])('a near cache counts the objects of values with many tiny parts, and %s', async (_, maxBytes, entries) => {
  const { t } = await startMesh({ seed: 9010, cache: { near: { maxBytes } } })
  const pairs = Array.from({ length: 1_000 }, () => [1, 2])
  for (const key of keysOf(t, 0, 15)) {
    await t.until(products<unknown>(t, 0).set(key, pairs))
    await t.until(products(t, 1).get(key))
    const first = products(t, 1).peek(key)
    expect([first, products(t, 1).peek(key) === first]).toEqual([pairs, true])
  }
  expect(mesh(t, 1).stats().nearEntries).toBe(entries)
})

describe('a change', () => {
  const CHANGES: Record<string, (cache: ReturnType<typeof products<string>>, key: string) => Promise<unknown>> = {
    set: (cache, key) => cache.set(key, 'v2'),
    delete: (cache, key) => cache.delete(key),
    update: (cache, key) => cache.update(key, () => 'v2'),
    clear: cache => cache.clear(),
    'clear of a prefix': cache => cache.clear({ prefix: 'key-' }),
    touch: (cache, key) => cache.touch(key, '1m')
  }

  describe.each(Object.keys(CHANGES))('by %s', name => {
    const change = CHANGES[name] as (typeof CHANGES)[string]
    it.each([0, 1, 2])('at member %i invalidates all near entries, and its own at once', async by => {
      const { t, key } = await startMesh({ seed: 9100 + by })
      await t.until(products<string>(t, 0).set(key, 'v1'))
      for (const reader of [1, 2]) await t.until(products(t, reader).get(key))
      expect([await sourceOf(t, 1, key), await sourceOf(t, 2, key)]).toEqual(['near', 'near'])
      const before = (await entry(t, 0, key))?.expiresAt
      await t.until(change(products<string>(t, by), key))
      const expected = name === 'touch' ? 'v1' : ['set', 'update'].includes(name) ? 'v2' : undefined
      expect(await t.until(products<string>(t, by).get(key))).toBe(expected)
      await t.run(20)
      for (const reader of [1, 2]) {
        const now = await entry(t, reader, key)
        expect(now?.value).toBe(expected)
        if (name === 'touch') expect(now?.expiresAt).toBeLessThan(before as number)
      }
    })
  })

  it('reaches near entries within two seconds if all gossip is lost', async () => {
    const { t, key } = await startMesh({ seed: 9200, faults: { gossipLoss: 1 } })
    for (const round of times(20, i => i)) {
      await t.until(products<string>(t, 0).set(key, `v${round}`))
      const setAtMs = t.now
      for (;;) {
        const value = await t.until(products<string>(t, 1).get(key))
        if (value === `v${round}`) break
        expect(t.now - setAtMs).toBeLessThan(2_000)
        await t.run(17)
      }
      await t.run(round * 37)
    }
    expect(mesh(t, 1).stats().readsNearTotal).toBeGreaterThan(20)
  })

  it('keeps the old value out of the near cache if it overtakes a read', { tags: ['long'] }, async () => {
    for (const delayMs of times(12, i => i / 3)) {
      const { t, key } = await startMesh({ seed: 9210 })
      await t.until(products<string>(t, 0).set(key, 'v1'))
      await t.until(products<string>(t, 1).get(keyOf(t, 0)))
      await t.run(20)
      const read = products<string>(t, 1).get(key)
      await t.run(delayMs)
      await t.until(Promise.all([products<string>(t, 0).set(key, 'v2'), read]))
      await t.run(30)
      expect(await t.until(products<string>(t, 1).get(key)), `after ${delayMs} ms`).toBe('v2')
    }
  })
})

it.each(['get', 'getMany'] as const)('%s from the primary invalidates an older near entry', async call => {
  const { t, key } = await startMesh({ seed: 9410, faults: { gossipLoss: 1 } })
  const cache = products<string>(t, 1)
  await t.until(products<string>(t, 0).set(key, 'v1'))
  await t.until(cache.get(key))
  await t.until(products<string>(t, 0).set(key, 'v2'))
  // Without a change during the read, its answer would take the place of the entry.
  const read = call === 'get' ? cache.get(key, { from: 'primary' }) : cache.getMany([key], { from: 'primary' })
  await t.until(Promise.all([read, cache.invalidateTag('any')]))
  expect(await t.until(cache.get(key))).toBe('v2')
})

describe('a primary that does not answer', () => {
  it('leaves its near entries for two seconds', async () => {
    const { t, key } = await startMesh({ seed: 9300 })
    await t.until(products<string>(t, 0).set(key, 'v1'))
    await t.until(products(t, 1).get(key))
    t.pause(0)
    await t.run('1s')
    expect(await t.until(products<string>(t, 1).get(key))).toBe('v1')
    await t.run('1s')
    expect(await t.until(orOurError(products(t, 1).get(key, { timeout: '100ms' })))).toBeUndefined()
  })

  it('leaves no outdated near entries after its crash and its restart', async () => {
    const { t, key } = await startMesh({ seed: 9301, cache: { backups: 1 } })
    await t.until(products<string>(t, 0).set(key, 'v1', { backupAcks: 1 }))
    const reader = [1, 2].find(index => keyOf(t, index) !== key) as number
    await t.until(products(t, reader).get(key))
    expect(mesh(t, reader).stats().nearEntries).toBe(1)
    t.crash(0)
    await t.run('10s')
    const other = [1, 2].find(index => index !== reader) as number
    await t.until(products<string>(t, other).set(key, 'v2'))
    await t.run(10)
    expect(await t.until(products<string>(t, reader).get(key))).toBe('v2')
    t.restart(0)
    await t.run('5s')
    await t.until(products(t, reader).get(key))
    await t.until(products<string>(t, other).set(key, 'v3'))
    await t.run(20)
    expect(await t.until(products<string>(t, reader).get(key))).toBe('v3')
  })
})

it('a change invalidates near entries at once after their key has moved, and the other entries stay', async () => {
  const t = await withProducts(3, 9302, { near: {} }, { options: weighing([1, 0, 1]) })
  const [key, staying] = [keyOf(t, 0), keyOf(t, 2)]
  for (const each of [key, staying]) {
    await t.until(products<string>(t, 2).set(each, 'v1'))
    await t.until(products(t, 1).get(each))
  }
  await t.until(mesh(t, 0).leave())
  await t.until(products<string>(t, 2).set(key, 'v2'))
  await t.run(20)
  expect(await entry(t, 1, key)).toMatchObject({ value: 'v2', from: 'primary' })
  expect(await sourceOf(t, 1, staying)).toBe('near')
})

it('near entries do not hide a short window of refreshAhead from the primary', async () => {
  const t = await withProducts(2, 9420, { near: {}, ttl: '4s', refreshAhead: 0.2, load: () => 'row' })
  const key = keyOf(t, 0)
  const sources = []
  for (const endMs = t.now + 10_000; t.now < endMs; await t.run(50)) sources.push(await sourceOf(t, 1, key))
  expect(sources.lastIndexOf('load')).toBe(0)
  expect(sources.filter(source => source === 'near').length).toBeGreaterThan(0.8 * sources.length)
})

it('a soft invalidateTag of the mesh invalidates the near entries of its caller at once', async () => {
  const { t, key } = await startMesh({ seed: 9421, cache: { staleIfError: '1h' }, faults: { gossipLoss: 1 } })
  await t.until(products(t, 0).set(key, PRODUCT, { tags: ['x'] }))
  expect([await sourceOf(t, 1, key), await sourceOf(t, 1, key)]).toEqual(['primary', 'near'])
  await t.until(mesh(t, 1).invalidateTag('x', { soft: true }))
  expect(await entry(t, 1, key)).toMatchObject({ stale: true })
})

it('refresh invalidates a near entry that its caller has got during the load', async () => {
  let loads = 0
  const load = (): Promise<number> => t.sleep(50).then(() => ++loads)
  const t: Cluster = await withProducts(3, 9422, { near: {}, load }, { faults: { gossipLoss: 1 } })
  const [key, cache] = [keyOf(t, 0), products(t, 1) as LoadingCache<Product>]
  await t.until(cache.get(key))
  const refreshed = cache.refresh(key)
  await t.run(10)
  expect([await sourceOf(t, 1, key), await sourceOf(t, 1, key)]).toEqual(['primary', 'near'])
  expect([await t.until(refreshed), await t.until(cache.get(key))]).toEqual([2, 2])
})

it('near entries expire when their member joins a new mesh with a lower clock', async () => {
  const t = await withProducts(2, 9423, { near: {} }, { options: weighing([0, 1]), newIds: true })
  t.crash(1)
  t.restart(0, { clockAheadMs: 50_000 })
  await t.run('3s')
  t.restart(1, { clockAheadMs: 0 })
  await t.run('5s')
  await t.until(products<string>(t, 1).set('k', 'old'))
  expect([await sourceOf(t, 0, 'k'), await sourceOf(t, 0, 'k')]).toEqual(['primary', 'near'])
  t.cut([0], [1])
  t.restart(1, { clockAheadMs: 0 })
  await t.run('15s')
  await t.until(products<string>(t, 1).set('k', 'new'))
  t.heal()
  await t.run('10s')
  expect(await entry(t, 0, 'k')).toMatchObject({ value: 'new' })
})

it('a primary tells of its changes only while others may have near entries in that partition', async () => {
  const { t } = await startMesh({ seed: 9400 })
  const [read, unread] = keysOf(t, 0, 2) as [string, string]
  const sentAfterSets = async (key: string): Promise<number> => {
    const before = mesh(t, 0).stats().invalidationsSentTotal
    for (const i of times(5, n => n)) await t.until(products<string>(t, 0).set(key, `v${i}`))
    await t.run(20)
    return mesh(t, 0).stats().invalidationsSentTotal - before
  }
  expect(await sentAfterSets(read)).toBe(0)
  await t.until(products(t, 1).get(read))
  expect([await sentAfterSets(read), await sentAfterSets(unread)]).toEqual([5, 0])
  await t.run('2s')
  expect(await sentAfterSets(read)).toBe(0)
})

it.each([
  [{ near: true }, "false, 'hot' or { maxEntries, maxBytes }"],
  [{ near: { size: 3 } }, 'size'],
  [{ near: { maxEntries: 0 } }, 'maxEntries'],
  [{ near: { maxBytes: 'much' } }, 'maxBytes'],
  [{ values: 'shared' }, "'copy' or 'frozen'"]
])('the declaration of a cache refuses %o', async (options, expected) => {
  const { t } = await startMesh({ seed: 9500 })
  const declare = (): unknown => (mesh(t, 0) as Mesh).cache('other', { ttl: '1h', ...options } as never)
  expect(declare).toThrow(expected)
})
