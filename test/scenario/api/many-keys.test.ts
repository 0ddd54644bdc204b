/** A call with many keys keeps the promises of a call with one, although its keys wait for each other. */
import { describe, expect, it } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, keyOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

const keys = (count: number, name = 'key') => times(count, i => `${name} ${i}`)
const entries = (of: readonly string[], value: unknown = 'v') => of.map(key => [key, value] as const)

/** The origin takes 100 ms for each key, and 10 keys at a time. */
async function withOrigin(seed: number, options: Parameters<typeof withProducts>[2] = {}) {
  const loaded: string[] = []
  const load = async (key: string): Promise<string> => {
    loaded.push(key)
    await t.sleep('100ms')
    return key
  }
  const t: Cluster = await withProducts(3, seed, { load, loadConcurrency: 10, ...options } as never)
  await t.run('10s')
  return { t, loaded, cache: products(t, 0) as LoadingCache<unknown> }
}

describe('getMany', () => {
  it('loads its keys side by side, however many callers ask for the same ones', async () => {
    const { t, loaded, cache } = await withOrigin(9700)
    await t.until(Promise.all(times(20, () => cache.getMany(keys(10)))), '400ms')
    expect(loaded).toHaveLength(10)
  })

  it('does not load its keys one at a time beside a large call', async () => {
    const { t, cache } = await withOrigin(9701)
    watch(t, cache.getMany(keys(500)))
    await t.run('50ms')
    expect(await t.until(cache.getMany(keys(10, 'few')), '600ms')).toEqual(keys(10, 'few'))
  })

  it('names its own timeout in the error of a key, and not the part that was left for that key', async () => {
    const { t, cache } = await withOrigin(9799)
    const error = await errorOf(t, cache.getMany(keys(20), { timeout: '150ms' }))
    expect(error.message).toContain('No answer within the 150 ms that this call allowed')
  })

  it('has its stale values when the loads of other keys time out', async () => {
    const { t, cache } = await withOrigin(9702, { staleWhileRevalidate: '1h' })
    await t.until(cache.set('stale', 'old', { ttl: '1s' }))
    await t.run('2s')
    const error = await errorOf(t, cache.getMany([...keys(10), 'stale'], { timeout: '50ms' }))
    expect(error).toMatchObject({ values: [...times(10, () => undefined), 'old'] })
  })

  it('still loads missing keys together if it has maxBytes and a large value', async () => {
    assumeWorkingLoaders()
    const { t, cache } = await withOrigin(9703, { loadMany: async missing => [...missing] })
    await t.until(cache.set(keyOf(t, 1), new Uint8Array(100_000)))
    await t.until(cache.getMany([keyOf(t, 1), ...keys(100, 'missing')], { maxBytes: '1mb' }))
    expect(t.meshes.map(member => member.stats().loadsTotal)).toEqual([1, 1, 1])
  })

  it('loads small stale values side by side, also with maxBytes', async () => {
    const { t, cache } = await withOrigin(9707, { staleIfError: '1h', loadConcurrency: 100 })
    await t.until(cache.setMany(entries(keys(60)), { ttl: '1s' }))
    await t.run('2s')
    expect(await t.until(cache.getMany(keys(60), { maxBytes: '1mb' }), '300ms')).toEqual(keys(60))
  })

  it('fetches few large values beyond its maxBytes, also with a loader', async () => {
    const { t, cache } = await withOrigin(9704)
    await t.until(cache.setMany(entries(keysOf(t, 1, 10), new Uint8Array(100_000))))
    await errorOf(t, cache.getMany(keysOf(t, 1, 10), { maxBytes: '50kb' }))
    await t.run('1s')
    expect(cache.stats().reads.primary).toBe(4)
  })

  it('counts the items of lists for its maxBytes', async () => {
    const { t, cache } = await withOrigin(9704)
    await t.until(cache.setMany(entries(keys(2), new Array(1_000).fill(0))))
    expect(await t.until(cache.getMany(keys(1), { maxBytes: '50kb' }))).toHaveLength(1)
    expect(await errorOf(t, cache.getMany(keys(2), { maxBytes: '50kb' }))).toMatchObject({
      code: 'ERR_MESH_VALUE_TOO_LARGE'
    })
  })

  it('asks for no further values after an abort', async () => {
    const { t, cache } = await withOrigin(9705)
    await t.until(cache.setMany(entries(keysOf(t, 1, 40), new Uint8Array(40_000))))
    const aborter = new AbortController()
    watch(t, cache.getMany(keysOf(t, 1, 40), { signal: aborter.signal }))
    aborter.abort()
    await t.run('1s')
    expect(cache.stats().reads.primary).toBeLessThan(40)
  })

  it('completes before leave() does, so that no load meets a closed database', async () => {
    const { t, cache } = await withOrigin(9706)
    const read = watch(t, cache.getMany(keys(100)))
    await t.until(mesh(t, 0).leave())
    expect(read.value).toEqual(keys(100))
  })
})

it('warm begins no more loads than the origin takes', async () => {
  const { t, cache } = await withOrigin(9710, { loadConcurrency: 2, loadTimeout: '1s' })
  expect(await t.until(cache.warm(keys(100)))).toEqual({ loaded: 100, present: 0, failed: 0 })
})

describe('the later batches of a write', () => {
  it('expire their values at expiresAt', async () => {
    const t: Cluster = await withProducts(3, 9720, { writer: () => t.sleep('100ms') })
    const cache = products(t, 0)
    await t.until(cache.set('first', 'v', { ttl: '1m' }))
    const expiresAt = (await t.until(cache.getEntry('first')))?.expiresAt as number
    await t.until(cache.setMany(entries(keys(200)), { expiresAt }))
    expect((await t.until(cache.getEntry('key 199')))?.expiresAt).toBeLessThan(expiresAt + 150)
  })

  it('abort with the signal of the call, also if an entry has its own', async () => {
    const t = await withProducts(1, 9721)
    const entry = ['key', 'v', { signal: new AbortController().signal }] as const
    await errorOf(t, products(t, 0).setMany([entry], { signal: AbortSignal.abort() }))
    expect(await t.until(products(t, 0).has('key'))).toBe(false)
  })

  it('are refused at once below minMembers', async () => {
    const t = await withProducts(3, 9722, { writer: async () => {} }, { options: { minMembers: 2 } })
    t.cut([0], [1, 2])
    const cache = products(t, 0)
    const calls = [watch(t, cache.setMany(entries(keys(200)))), watch(t, cache.deleteMany(keys(200, 'other')))]
    await t.run('30s')
    expect(calls.map(({ error }) => error)).toMatchObject(times(2, () => ({ code: 'ERR_MESH_PARTIAL' })))
  })
})

it('many calls of warm share the keys under way', { tags: ['long'] }, async () => {
  const { t, cache } = await withOrigin(9711, { loadConcurrency: 1_000 })
  let taken = 0
  function* counted(name: string): Iterable<string> {
    for (const key of keys(10, name)) {
      taken++
      yield key
    }
  }
  const calls = Promise.all(times(100, i => cache.warm(counted(`call ${i}`))))
  await t.run('50ms')
  expect(taken).toBe(300)
  expect(await t.until(calls)).toEqual(times(100, () => ({ loaded: 10, present: 0, failed: 0 })))
})

it('many calls of warm do not each make up for a long turn', async () => {
  const t = await withProducts(1, 9712, { load: () => 'v' } as never)
  const cache = products(t, 0) as LoadingCache<unknown>
  await t.until(cache.set('lamp', 'v'))
  const takenAt = new Map<number, number>()
  function* lamps(): Iterable<string> {
    for (let i = 0; i < 100; i++) {
      takenAt.set(t.now, (takenAt.get(t.now) ?? 0) + 1)
      yield 'lamp'
    }
  }
  t.slow(0, '100ms')
  await t.until(Promise.all(times(20, () => cache.warm(lamps()))))
  expect(Math.max(...takenAt.values())).toBeLessThan(200)
})
