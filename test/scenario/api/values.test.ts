import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { MeshError } from '../../../lib/base/errors.ts'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import {
  errorOf,
  formed,
  keyOf,
  keysOf,
  mesh,
  orOurError,
  products,
  times,
  withProducts
} from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

describe('values', () => {
  it('come back unchanged in every member, even if they are falsy', async () => {
    const t = await withProducts(3, 400)
    for (const [i, value] of [0, '', false, null, Number.NaN, -0].entries()) {
      await t.until(products(t, i % 3).set(`k${i}`, value))
      for (const index of [0, 1, 2]) {
        expect(await t.until(products(t, index).get(`k${i}`))).toStrictEqual(value)
        expect(await t.until(products(t, index).has(`k${i}`))).toBe(true)
      }
    }
  })

  it('may have a Date while a test runner fakes the timers', async () => {
    const t = await withProducts(2, 401)
    vi.useFakeTimers({ toFake: ['Date'] })
    onTestFinished(() => void vi.useRealTimers())
    await t.until(products(t, 0).set('k', { at: new Date(7) }))
    expect(await t.until(products(t, 1).get('k'))).toStrictEqual({ at: new Date(7) })
    class Day extends Date {}
    expect(await errorOf(t, products(t, 0).set('k', new Day(7)))).toMatchObject({ code: 'ERR_MESH_VALUE' })
  })

  it('are separate copies, so callers may change them', async () => {
    const loaded = { tags: ['a'] }
    const t = await withProducts(3, 402, { load: () => loaded })
    const key = keyOf(t, 0)
    const read = (index: number) => products<{ tags: string[] }>(t, index).get(key)
    const together = times(4, i => read(i % 2))
    for (const copy of await t.until(Promise.all(together))) copy?.tags.push('changed')
    for (const index of [0, 1, 2, 0]) {
      const copy = await t.until(read(index))
      expect(copy).toEqual({ tags: ['a'] })
      copy?.tags.push('changed')
    }
    expect(loaded).toEqual({ tags: ['a'] })
  })

  it('are copied when set is called, so later changes have no effect', async () => {
    const t = await withProducts(3, 403)
    const value = { n: 1 }
    const written = products(t, 0).set('k', value)
    value.n = 2
    await t.until(written)
    expect(await t.until(products(t, 1).get('k'))).toEqual({ n: 1 })
  })

  it('over maxValueBytes are refused by set, and the old value stays', async () => {
    const t = await withProducts(3, 404, { maxValueBytes: '1kb' })
    await t.until(products(t, 0).set('k', 'small'))
    const error = await errorOf(t, products(t, 1).set('k', 'x'.repeat(1025)))
    expect(error.code).toBe('ERR_MESH_VALUE_TOO_LARGE')
    expect(error.message).toMatch(/at most 1024 bytes, got 10\d\d\. Raise maxValueBytes of cache 'products'/)
    expect(await t.until(products(t, 2).get('k'))).toBe('small')
  })

  it('over maxValueBytes are returned from a loader, but not stored', async () => {
    assumeWorkingLoaders()
    let calls = 0
    const t = await formed(3, {
      seed: 405,
      start: member =>
        member.cache('pages', { ttl: '1h', maxValueBytes: '1kb', load: () => `${++calls}`.padEnd(5_000, '.') })
    })
    const key = keyOf(t, 0, { cache: 'pages' })
    expect(await t.until(mesh(t, 1).cache('pages').get(key))).toHaveLength(5_000)
    expect(await t.until(mesh(t, 2).cache('pages').get(key))).toHaveLength(5_000)
    expect(calls).toBe(2)
    expect(mesh(t, 0).stats()).toMatchObject({ valuesTooLargeTotal: 2, records: 0, memoryBytes: 0 })
  })

  it.each(['maxValueBytes', 'maxBytes'])('from a loader remove the old value if they are over %s', async limit => {
    let row = 'old'
    const t = await withProducts(2, 407, { [limit]: '2kb', staleWhileRevalidate: '1h', load: () => row })
    const key = keyOf(t, 0)
    await t.until(products(t, 1).get(key))
    await t.run('1s')
    row = 'x'.repeat(3_000)
    await t.until((products(t, 1) as LoadingCache<unknown>).refresh(key))
    expect(await t.until(products(t, 1).get(key))).toBe(row)
    await t.run('100ms')
    t.crash(0)
    expect(await t.until(products(t, 1).get(key))).toBe(row)
  })

  it('over maxValueBytes leave the old value after store(false)', async () => {
    const load = (_key: string, { store }: LoadContext): string => {
      store(false)
      return 'x'.repeat(3_000)
    }
    const t = await withProducts(1, 408, { maxValueBytes: '2kb', load })
    await t.until(products(t, 0).set('a', 'old'))
    await t.until((products(t, 0) as LoadingCache<unknown>).refresh('a'))
    expect(await t.until(products(t, 0).get('a'))).toBe('old')
  })

  it('just below maxBytes replace a value with a longer ttl, or are refused', async () => {
    const t = await withProducts(1, 409, { maxBytes: '2kb' })
    const cache = products(t, 0)
    for (let size = 1_880; size < 2_050; size += 10) {
      const value = 'x'.repeat(size)
      await t.until(cache.set('a', 'old'))
      const version = await t.until(orOurError(cache.set('a', value, { ttl: '1m' })))
      expect(await t.until(cache.get('a')), `${size} bytes`).toBe(version === undefined ? 'old' : value)
    }
  })

  it('over maxValueBytes cause one warning a minute, however often they are loaded', async () => {
    const t = await formed(1, { seed: 406 })
    const pages = mesh(t, 0).cache('pages', { ttl: '1h', maxValueBytes: 100, load: () => 'x'.repeat(200) })
    for (let i = 0; i < 5; i++) await t.until(pages.get('home'))
    const { warnings, stats } = mesh(t, 0).memberStats()
    expect(warnings.map(({ code }) => code)).toEqual(['CACHEMESH_VALUE_TOO_LARGE'])
    expect(stats.valuesTooLargeTotal).toBe(5)
  })

  it.each([15.5, 17])('with %f MiB from a loader fail the read, but close no link', async mebibytes => {
    const bytes = new Uint8Array(mebibytes * 1024 ** 2)
    const codec = { encode: () => bytes, decode: () => 'large' }
    const t = await formed(3, {
      seed: 406,
      start: member => member.cache('pages', { ttl: '1h', codec, load: () => 'large' })
    })
    const read = mesh(t, 1)
      .cache('pages')
      .get(keyOf(t, 0, { cache: 'pages' }))
    const outcome = await t.until(read.catch((error: MeshError) => error.code ?? String(error)))
    expect(outcome).toBe('ERR_MESH_VALUE_TOO_LARGE')
    expect(t.meshes.map(member => member.stats().linksRefusedTotal)).toEqual([0, 0, 0])
  })

  describe.each([
    ['maxBytes of the cache', { maxBytes: '8kb' }, {}],
    // The store gets seven eighths of it.
    ['memory of the member', {}, { memory: '9362b' }]
  ] as const)('over the %s', (_, options, memberOptions) => {
    const startSmall = () =>
      formed(2, {
        seed: 409,
        options: memberOptions,
        start: member => member.cache('few', { ttl: '1h', ...options } as never)
      })
    const TOO_LARGE = 'x'.repeat(8 * 1024 - 50)

    it.each([
      ['this member', 0],
      ['another member', 1]
    ])('are refused if %s is the primary, and the old value stays', async (__, caller) => {
      const t = await startSmall()
      const key = keyOf(t, 0, { cache: 'few' })
      const cache = mesh(t, caller).cache('few')
      const version = await t.until(cache.set(key, 'small'))
      const refused = [
        () => cache.set(key, TOO_LARGE),
        () => cache.compareAndSet(key, version, TOO_LARGE),
        () => cache.update(key, () => TOO_LARGE)
      ]
      for (const call of refused) {
        const error = await errorOf(t, call())
        expect(error).toMatchObject({ code: 'ERR_MESH_VALUE_TOO_LARGE', retryable: false })
        expect(error.message).toMatch(
          /takes at most 8192 bytes, .* got one that takes 8\d\d\d with its key and overhead\. Nothing was done/
        )
      }
      expect(await t.until(cache.compareAndSet(key, null, TOO_LARGE))).toBe(false)
      expect(await t.until(cache.get(key))).toBe('small')
      await t.until(cache.set(key, TOO_LARGE.slice(300)))
      expect(await t.until(cache.get(key))).toBe(TOO_LARGE.slice(300))
    })
  })

  it('may be hundreds of kilobytes large', async () => {
    const t = await withProducts(3, 407)
    const large = 'é'.repeat(400_000)
    await t.until(products(t, 0).set('k', large))
    expect(await t.until(products(t, 1).get('k'))).toBe(large)
    expect(await t.until(products(t, 2).get('k'))).toBe(large)
  })

  it('with another codec cause an error that says what to do', async () => {
    const codec = { encode: (value: unknown) => new TextEncoder().encode(String(value)), decode: () => 'decoded' }
    const t = await formed(2, {
      seed: 408,
      start: (member, index) => member.cache<unknown>('products', { ttl: '1h', codec: index === 0 ? codec : undefined })
    })
    await t.until(products(t, 0).set('k', 'v'))
    expect(await t.until(products(t, 0).get('k'))).toBe('decoded')
    expect((await errorOf(t, products(t, 1).get('k'))).message).toContain('declare the cache alike')
  })
})

describe('a value that a process cannot decode', () => {
  const codec = { encode: (text: string) => Buffer.from(text), decode: (bytes: Uint8Array) => `${Buffer.from(bytes)}` }

  /** Member 0 lacks the codec, like an older release or the command line. */
  async function mixed(seed: number, near: boolean) {
    const loads = [] as string[]
    const warnings = [] as string[]
    const load = (key: string, { previous }: LoadContext): string => {
      loads.push(key)
      return `${previous?.value ?? 'row'}`
    }
    const t = await formed(2, {
      seed,
      start: (member, index) => {
        member.on('warning', ({ code }) => warnings.push(code))
        member.cache<string>('products', { ttl: '1h', near, load, codec: index === 1 ? codec : undefined })
      }
    })
    return { t, loads, warnings, cache: products(t, 1) }
  }

  it.each([0, 1])('is loaded by each kind of read, with member %s as the primary', async primary => {
    const { t, cache, warnings } = await mixed(420, false)
    const reads: ((key: string) => Promise<unknown>)[] = [
      key => cache.get(key),
      async key => (await cache.getEntry(key))?.value,
      async key => (await cache.getMany([key]))[0],
      key => cache.getOrSet(key, () => 'row'),
      async key => (await cache.getOrSetMany([key], () => ['row']))[0]
    ]
    for (const [i, key] of keysOf(t, primary, reads.length).entries()) {
      await t.until(products(t, 0).set(key, 'foreign'))
      expect(await t.until(reads[i]?.(key) as Promise<unknown>)).toBe('row')
      expect((await errorOf(t, cache.get(key, { load: false }))).code).toBe('ERR_MESH_VALUE')
      await t.until(cache.invalidate(key))
      expect(await t.until(cache.get(key, { load: false }))).toBeUndefined()
    }
    expect(warnings).toEqual(['CACHEMESH_UNDECODABLE'])
  })

  it.each(['get', 'getEntry', 'getOrSet'] as const)('is loaded within the one timeout of %s', async call => {
    const { t } = await mixed(422, false)
    const load = () => t.sleep('700ms').then(() => 'row')
    mesh(t, 0).cache('slow', { ttl: '1h', load })
    const cache = mesh(t, 1).cache<string>('slow', { ttl: '1h', load, codec })
    void mesh(t, 0).cache('slow').getOrSet('key', load)
    await t.run('50ms')
    const options = { timeout: '1s' } as const
    const read = call === 'getOrSet' ? cache.getOrSet('key', load, options) : cache[call]('key', options)
    expect((await errorOf(t, read)).message).toContain('within the 1000 ms')
  })

  it.each([false, true])('stays for the others, and costs a load in 2 s, with near: %j', async near => {
    const { t, cache, loads } = await mixed(421, near)
    const key = keyOf(t, 0)
    await t.until(products(t, 0).set(key, 'foreign'))
    for (let i = 0; i < 30; i++) {
      expect(await t.until(Promise.all([products(t, 0).get(key), cache.get(key)]))).toEqual(['foreign', 'row'])
      await t.run('100ms')
    }
    expect(loads).toHaveLength(2)
  })
})

describe('a loader that finds nothing', () => {
  it.each([null, undefined])('returns %s to all callers, and is not called again within negativeTtl', async nothing => {
    let calls = 0
    const t = await withProducts(3, 410, {
      negativeTtl: '2s',
      jitter: 0,
      load: () => {
        calls++
        return nothing
      }
    })
    const key = keyOf(t, 0)
    for (const member of t.meshes) expect(await t.until(member.cache('products').get(key))).toBe(nothing)
    expect(calls).toBe(1)
    expect(await t.until(products(t, 1).has(key))).toBe(false)
    expect(await t.until(products(t, 1).delete(key))).toBe(false)
    await t.until(products(t, 1).get(key))
    await t.run('2100ms')
    await t.until(products(t, 2).get(key))
    expect(calls).toBe(3)
  })

  it('is called each time if negativeTtl is 0', async () => {
    let calls = 0
    const load = (): null => {
      calls++
      return null
    }
    const t = await withProducts(2, 411, { negativeTtl: 0, load })
    for (let i = 0; i < 3; i++) await t.until(products(t, 1).get('k'))
    expect(calls).toBe(3)
  })

  it('is not called again for 5 s by default, or until a shorter ttl expires', async () => {
    for (const [ttl, chosen, keptMs] of [
      ['1h', {}, 5_000],
      ['1s', {}, 1_000],
      ['1h', { ttl: '1h' }, 5_000]
    ] as const) {
      let calls = 0
      const load = (_: string, { store }: LoadContext): undefined => {
        calls++
        store(chosen)
      }
      const t = await withProducts(1, 412, { ttl, jitter: 0, load })
      await t.until(products(t, 0).get('k'))
      await t.run(keptMs - 10)
      await t.until(products(t, 0).get('k'))
      expect(calls).toBe(1)
      await t.run(20)
      await t.until(products(t, 0).get('k'))
      expect(calls).toBe(2)
    }
  })
})
