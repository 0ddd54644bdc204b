/**
 * The two members of a process with `thread: true`. The application has declared the caches and has no keys. The thread
 * has keys, and knows of the caches only by the messages of the mesh.
 */
import { describe, expect, it } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster, MemberOptions } from '../../../lib/testing.ts'
import { formed, keyOf, keysOf, mesh, times } from '../../support/scenario.ts'

const PROCESSES = 3
/** The members of process 0. Each process has two, in this order. */
const APPLICATION = 0
const THREAD = 1

interface Calls {
  /** Which application has called the origin for which key. */
  readonly loads: string[]
  readonly writes: unknown[]
}

async function startMesh(
  seed: number,
  cache: Partial<CacheOptions<unknown, string>> = {},
  options: MemberOptions = {}
): Promise<{ t: Cluster; calls: Calls }> {
  const calls: Calls = { loads: [], writes: [] }
  const load = (by: number, key: string): string => {
    calls.loads.push(`${by} ${key}`)
    return `loaded ${key}`
  }
  const writer = (key: string, value: unknown): void => void calls.writes.push([key, value])
  const declare = (member: Mesh, index: number): unknown =>
    index % 2 === APPLICATION &&
    member.cache('products', {
      ttl: '1h',
      load: (key: string) => load(index, key),
      ...cache,
      ...(cache.writeBehind && { writer })
    } as never)
  const t = await formed(PROCESSES * 2, {
    seed,
    start: declare,
    options: index => ({ ...options, host: `host-${index >> 1}`, weight: index % 2 === APPLICATION ? 0 : 1 })
  })
  return { t, calls }
}

const products = (t: Cluster, process: number) =>
  mesh(t, process * 2 + APPLICATION).cache('products') as LoadingCache<unknown>

describe('an application whose keys have a thread', () => {
  it('shares one load with all others, and the process that asks first calls its loader', async () => {
    const { t, calls } = await startMesh(1, { near: false })
    const keys = times(30, i => `k${i}`)
    const reads = [0, 1, 2].map(process => products(t, process).getMany(keys))
    for (const values of await t.until(Promise.all(reads))) expect(values).toEqual(keys.map(key => `loaded ${key}`))
    expect(calls.loads).toHaveLength(keys.length)
    expect(await t.until(products(t, 2).getEntry('k0'))).toMatchObject({ from: 'primary' })
  })

  it('loads only keys that exist, if the cache has `keyFilter`', async () => {
    const { t, calls } = await startMesh(7, { keyFilter: { keys: 100 } })
    await t.until(products(t, 0).keyFilter.fill(['known']))
    expect(await t.until(products(t, 1).getMany(['known', 'unknown']))).toEqual(['loaded known', undefined])
    expect(calls.loads).toHaveLength(1)
  })

  it('shares a load also while the process with the key has just crashed', async () => {
    const { t, calls } = await startMesh(6)
    await t.until(products(t, 1).get('first'))
    const key = keyOf(t, THREAD)
    for (const index of [APPLICATION, THREAD]) t.crash(index)
    const reads = [1, 2, 1, 2].map(process => products(t, process).get(key))
    expect(await t.until(Promise.all(reads))).toEqual(times(4, () => `loaded ${key}`))
    expect(calls.loads.filter(load => load.endsWith(` ${key}`))).toHaveLength(1)
  })

  it('may block for ten seconds, and others read, load and write its keys meanwhile', async () => {
    const { t } = await startMesh(4)
    await t.until(products(t, 1).get('first'))
    const keys = keysOf(t, THREAD, 50)
    t.pause(APPLICATION)
    for (const key of keys) {
      const beganMs = t.now
      expect(await t.until(products(t, 1).get(key))).toBe(`loaded ${key}`)
      await t.until(products(t, 1).set(key, 'written'))
      expect(await t.until(products(t, 2).get(key))).toBe('written')
      expect(t.now - beganMs).toBeLessThan(20)
      await t.run(200 - (t.now - beganMs))
    }
    t.resume(APPLICATION)
    await t.run('3s')
    expect(mesh(t, THREAD).members).toHaveLength(2 * PROCESSES)
    expect(await t.until(products(t, 0).getMany(keys))).toEqual(keys.map(() => 'written'))
  })

  it('writes through instead of behind, because the thread has no `writer`', async () => {
    const { t, calls } = await startMesh(5, { writeBehind: { delay: '1s' } })
    const key = keyOf(t, THREAD)
    await t.until(products(t, 1).set(key, { n: 1, at: new Date(5) }))
    expect(calls.writes).toEqual([[key, { n: 1, at: new Date(5) }]])
  })
})

describe('a thread with keys', () => {
  it('keeps to maxBytes of a cache that only applications have declared', async () => {
    const { t } = await startMesh(2, { maxBytes: '64kb', backups: 0 })
    const keys = keysOf(t, THREAD, 100)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'x'.repeat(2_000)] as const)))
    expect(mesh(t, THREAD).stats().memoryBytes).toBeLessThanOrEqual(64 * 1024)
    expect(mesh(t, THREAD).stats().evictionsTotal).toBeGreaterThan(0)
  })

  it('reports the records of a cache that only applications have declared', async () => {
    const { t } = await startMesh(8, { backups: 0, keyFilter: { keys: 100 } })
    await t.until(products(t, 1).keyFilter.add('known'))
    await t.until(mesh(t, APPLICATION).counter('hits', { ttl: '1h' }).add('a'))
    await t.until(products(t, 1).setMany(keysOf(t, THREAD, 7).map(key => [key, 'value'] as const)))
    const sizes = t.meshes.flatMap(member => Object.entries(member.memberStats().caches))
    expect(sizes.filter(([, { records }]) => records > 0)).toMatchObject([['products', { records: 7 }]])
  })

  it.each([
    [true, 'value'],
    [false, undefined]
  ])(
    'writes the cache to its disk if the applications declare it with persist: %s',
    { tags: ['long'] },
    async (persist, value) => {
      const { t } = await startMesh(3, { persist, load: undefined } as never, { persist: 'cache' })
      const key = keyOf(t, THREAD)
      await t.until(products(t, 0).set(key, 'value'))
      await t.run('2s')
      for (const index of t.meshes.keys()) t.crash(index)
      for (const index of t.meshes.keys()) t.restart(index)
      await t.run('8s')
      expect(await t.until(products(t, 1).get(key))).toBe(value)
    }
  )
})
