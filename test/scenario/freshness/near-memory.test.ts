/** The option `memory` is one budget. Near copies use what the store leaves, and a reserve. */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { createLocks } from '../../../lib/integrations/lock.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { hold, sourceOf } from '../../support/near.ts'
import { formed, keyOf, keysOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

const KB = 1024
const MEMORY = 1024 * KB
const LARGE = 0
const SMALL = 1

/** Starts two members. One has room for all keys, and the other has `MEMORY`. */
function startMesh(seed: number, cache: Parameters<typeof withProducts>[2] = {}): Promise<Cluster> {
  const options = (index: number) => (index === SMALL ? { memory: MEMORY } : {})
  return withProducts(2, seed, { backups: 0, ...cache }, { options })
}

async function write(t: Cluster, cache: Cache<unknown>, keys: readonly string[], bytes: number): Promise<void> {
  await t.until(cache.setMany(keys.map(key => [key, 'x'.repeat(bytes)] as const)))
}

/** The small member reads values of the large one. Returns their keys. */
async function readCopies(t: Cluster, count: number, bytes: number, name = 'products'): Promise<string[]> {
  const keys = keysOf(t, LARGE, count, { cache: name })
  await write(t, mesh(t, LARGE).cache(name), keys, bytes)
  await t.until(mesh(t, SMALL).cache(name).getMany(keys))
  return keys
}

function usedBytes(member: Mesh): number {
  const { memoryBytes, nearBytes } = member.stats()
  return memoryBytes + nearBytes
}

describe('near copies', () => {
  it('of all caches use the memory that the store leaves', async () => {
    const t = await startMesh(12_200)
    for (const member of t.meshes) member.cache('pages', { ttl: '1h', backups: 0 })
    for (const name of ['pages', 'products']) await readCopies(t, 100, 7 * KB, name)
    expect(mesh(t, SMALL).stats().nearBytes).toBeGreaterThan(0.8 * MEMORY)
    expect(usedBytes(mesh(t, SMALL))).toBeLessThanOrEqual(MEMORY)
  })

  it('make room when the store grows, down to their reserve', async () => {
    const t = await startMesh(12_201)
    await readCopies(t, 200, 7 * KB)
    for (const key of keysOf(t, SMALL, 150)) {
      await write(t, products(t, SMALL), [key], 7 * KB)
      expect(usedBytes(mesh(t, SMALL))).toBeLessThanOrEqual(MEMORY)
    }
    const { nearBytes, memoryBytes, memoryLimitBytes } = mesh(t, SMALL).stats()
    expect(memoryLimitBytes).toBe((MEMORY * 7) / 8)
    expect(memoryBytes).toBeGreaterThan(0.98 * memoryLimitBytes)
    expect(nearBytes).toBeGreaterThan(MEMORY / 16)
  })

  it('evict no session and no lock of a full member, however many they are', async () => {
    const start = (member: Mesh): void => {
      for (const name of ['products', 'sessions']) member.cache(name, { ttl: '1h', backups: 0 })
    }
    const options = (index: number) => (index === SMALL ? { memory: MEMORY } : {})
    const t = await formed(2, { seed: 12_202, start, options })
    const locks = createLocks(mesh(t, SMALL))
    const names = times(10, i => `job ${i}`)
    const held = await t.until(Promise.all(names.map(name => locks.tryAcquire(name, { ttl: '1m' }))))
    expect(held).not.toContain(undefined)
    const sessions = mesh(t, SMALL).cache('sessions')
    const ids = keysOf(t, SMALL, 217, { cache: 'sessions' })
    await write(t, sessions, ids, 4 * KB)
    const before = mesh(t, SMALL).stats()
    expect(before.memoryBytes).toBeGreaterThan(0.99 * before.memoryLimitBytes)

    await readCopies(t, 400, 4 * KB)
    await t.until(mesh(t, LARGE).cache('sessions').getMany(ids))
    expect(mesh(t, SMALL).stats().nearEntries).toBeGreaterThan(10)
    expect(mesh(t, SMALL).stats()).toMatchObject({ records: before.records, evictionsTotal: 0 })
    expect(ids.filter(id => sessions.peek(id) === undefined)).toEqual([])
    expect(usedBytes(mesh(t, SMALL))).toBeLessThanOrEqual(MEMORY)
    // A lock is renewed in real time, which would disturb later tests.
    await t.until(Promise.all(held.map(lock => lock?.release())))
  })

  it('that are read again outlast those that were read once', async () => {
    const t = await startMesh(12_203)
    const [popular, ...others] = keysOf(t, LARGE, 300) as [string, ...string[]]
    await write(t, products(t, LARGE), [popular, ...others], 7 * KB)
    await hold(t, SMALL, popular)
    for (let from = 0; from < others.length; from += 50)
      await t.until(products(t, SMALL).getMany([popular, ...others.slice(from, from + 50)]))
    expect([await sourceOf(t, SMALL, popular), await sourceOf(t, SMALL, others[0] as string)]).toEqual([
      'near',
      'primary'
    ])
  })

  it('have no room for a value that would evict most others', async () => {
    const t = await startMesh(12_204)
    const [key] = await readCopies(t, 1, MEMORY / 4)
    expect(await sourceOf(t, SMALL, key as string)).toBe('primary')
  })

  it('do not pile up after they have expired, although there is room', { tags: ['long'] }, async () => {
    const t = await withProducts(2, 12_205, { backups: 0, ttl: '1s' })
    const keys = times(6_000, i => `key ${i}`)
    for (let from = 0; from < keys.length; from += 200) {
      await write(t, products(t, LARGE), keys.slice(from, from + 200), 10)
      await t.until(products(t, SMALL).getMany(keys.slice(from, from + 200)))
      await t.run('1s')
    }
    expect(mesh(t, SMALL).stats().nearEntries).toBeLessThan(500)
  })

  it('keep their bytes for a read that has yet to decode them', async () => {
    const t = await startMesh(12_206)
    const cache = products(t, SMALL)
    const [key] = (await readCopies(t, 1, 20 * KB)) as [string]
    const reading = cache.getEntry(key)
    const writes = keysOf(t, SMALL, 9).map(own => cache.set(own, 'y'.repeat(MEMORY / 11)))
    await t.until(Promise.all([...writes, cache.getEntry(key, { from: 'primary' })]))
    expect(await reading).toMatchObject({ from: 'near', value: 'x'.repeat(20 * KB) })
  })
})

describe('frozen values', () => {
  const pairs = times(1_000, () => [1, 2])

  it('count with their objects, which take more memory than their bytes', async () => {
    const t = await startMesh(12_210, { values: 'frozen' })
    const key = keyOf(t, LARGE)
    await t.until(products(t, LARGE).set(key, pairs))
    await hold(t, SMALL, key)
    expect(mesh(t, SMALL).stats().nearBytes).toBeGreaterThan(50 * pairs.length)
  })

  it('make room when the store grows', async () => {
    const t = await startMesh(12_211, { values: 'frozen' })
    const [key, ...others] = keysOf(t, SMALL, 150) as [string, ...string[]]
    await t.until(products(t, SMALL).set(key, pairs))
    expect(products(t, SMALL).peek(key)).toBe(products(t, SMALL).peek(key))
    await write(t, products(t, SMALL), others, 7 * KB)
    expect(mesh(t, SMALL).stats().nearBytes).toBe(0)
  })
})

it('an own key has no second copy', async () => {
  const t = await startMesh(12_220)
  const key = keyOf(t, SMALL)
  await t.until(products(t, SMALL).set(key, { name: 'bolt' }))
  for (const _ of times(3, i => i)) await t.until(products(t, SMALL).get(key))
  expect(mesh(t, SMALL).stats()).toMatchObject({ nearEntries: 0, nearBytes: 0 })
})

describe('the table of holders', () => {
  /** The large member has read so many keys of the small one. Each takes about 1 KB of the table. */
  async function withHeldKeys(seed: number, count: number) {
    const options = (index: number) => (index === SMALL ? { memory: MEMORY } : { weight: 0 })
    const t = await withProducts(2, seed, {}, { options })
    const keys = times(count, i => `${i}`.padEnd(400))
    await write(t, products(t, SMALL), keys, 2)
    for (const key of keys) await t.until(products(t, LARGE).get(key))
    await t.run(10)
    const countCopies = (some = keys) => some.filter(key => products(t, LARGE).peek(key) !== undefined).length
    return { t, keys, countCopies }
  }

  it('is limited, and the copies of the keys that it evicts are dropped', async () => {
    const { keys, countCopies } = await withHeldKeys(12_230, 200)
    expect(countCopies(keys.slice(0, 50))).toBe(0)
    expect(countCopies()).toBeGreaterThan(100)
  })

  it('makes room when the store grows', async () => {
    const { t, countCopies } = await withHeldKeys(12_231, 100)
    expect(countCopies()).toBe(100)
    await write(
      t,
      products(t, SMALL),
      times(115, i => `other ${i}`),
      7 * KB
    )
    await t.run(10)
    expect(mesh(t, SMALL).stats().evictionsTotal).toBe(0)
    expect(countCopies()).toBeLessThan(40)
    expect(usedBytes(mesh(t, SMALL))).toBeLessThanOrEqual(MEMORY)
  })
})
