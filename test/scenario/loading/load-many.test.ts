import { describe, expect, it } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import { isMeshError, PartialError } from '../../../lib/base/errors.ts'
import type { LoadManyContext } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import {
  errorOf,
  formed,
  keysOf,
  mesh,
  products,
  replicasOf,
  times,
  watch,
  withProducts
} from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

type LoadMany = (keys: readonly string[], context: LoadManyContext<string>) => unknown

/** Three members with `load` and `loadMany`. `calls` has the keys of each call of `loadMany`. */
async function meshWithLoadMany(
  seed: number,
  loadMany: LoadMany = keys => keys.map(key => `many ${key}`),
  options = {}
) {
  const calls: (readonly string[])[] = []
  let singleLoads = 0
  const t: Cluster = await withProducts(3, seed, {
    ...options,
    load: async (key: string) => {
      singleLoads++
      await t.sleep('20ms')
      return `one ${key}`
    },
    loadMany: async (keys: readonly string[], context: LoadManyContext<string>) => {
      calls.push(keys)
      await t.sleep('20ms')
      return (await loadMany(keys, context)) as readonly unknown[]
    }
  })
  const cache = (by: number) => mesh(t, by).cache<string>('products') as unknown as LoadingCache<string>
  return { t, calls, singleLoads: () => singleLoads, cache }
}

const KEYS = times(500, i => `k${i}`)

describe('keys that are loaded together', () => {
  it('need one call of `loadMany` at each primary, and are stored there', async () => {
    assumeWorkingLoaders()
    const { t, calls, singleLoads, cache } = await meshWithLoadMany(960)
    expect(await t.until(cache(1).getMany(KEYS))).toEqual(KEYS.map(key => `many ${key}`))
    expect([calls.length, singleLoads()]).toEqual([3, 0])
    const primaries = replicasOf(t, KEYS)
    for (const keys of calls) expect(new Set(keys.map(key => primaries[KEYS.indexOf(key)])).size).toBe(1)
    expect(calls.flat().sort()).toEqual([...KEYS].sort())
    expect(await t.until(cache(2).get('k7'))).toBe('many k7')
    expect(calls).toHaveLength(3)
    expect(t.meshes.map(member => member.stats().loadsTotal)).toEqual([1, 1, 1])
  })

  it('share their load with a `get` of one key, whether it comes earlier or later', async () => {
    const { t, calls, cache } = await meshWithLoadMany(961)
    const before = watch(t, cache(2).get('k0'))
    await t.run('10ms')
    const many = watch(t, cache(1).getMany(['k0', 'k1', 'k2', 'k3']))
    await t.run('10ms')
    const after = watch(t, cache(0).get('k3'))
    await t.run('200ms')
    expect(many.value).toEqual(['many k0', 'many k1', 'many k2', 'many k3'])
    expect([before.value, after.value]).toEqual(['many k0', 'many k3'])
    expect(calls.flat().sort()).toEqual(['k0', 'k1', 'k2', 'k3'])
  })

  it('fail if `loadMany` sorts its list, instead of getting the rows of each other', async () => {
    const { t, cache } = await meshWithLoadMany(9621, keys => (keys as string[]).sort().map(key => `row of ${key}`))
    const keys = keysOf(t, 0, 2).sort().reverse()
    expect(await errorOf(t, cache(1).getMany(keys))).toMatchObject({ code: 'ERR_MESH_PARTIAL' })
  })

  it('have their own results, errors, TTLs and tags', async () => {
    const { t, cache, calls } = await meshWithLoadMany(962, (keys, { store }) =>
      keys.map(key => {
        if (key === 'k1') return undefined
        if (key === 'k2') return new Error('no k2')
        if (key === 'k3') store(key, { ttl: '1s', tags: ['short'] })
        if (key === 'k4') store(key, false)
        return key
      })
    )
    const failed = (await errorOf(t, cache(1).getMany(['k0', 'k1', 'k2', 'k3', 'k4']))) as PartialError
    expect(failed).toBeInstanceOf(PartialError)
    expect(failed.values).toEqual(['k0', undefined, undefined, 'k3', 'k4'])
    expect([...failed.errors.keys()]).toEqual([2])
    expect(isMeshError(failed.errors.get(2), 'ERR_MESH_LOAD')).toBe(true)
    expect(failed.errors.get(2)?.cause).toMatchObject({ message: 'no k2' })
    const entry = await t.until(cache(0).getEntry('k3'))
    expect(entry?.tags).toEqual(['short'])
    const loaded = calls.flat().length
    await t.until(cache(1).get('k4'))
    await t.run('1100ms')
    await t.until(cache(1).get('k3'))
    await t.until(cache(1).get('k0'))
    expect(calls.flat().slice(loaded).sort()).toEqual(['k3', 'k4'])
  })

  it.each([
    ['throws', () => Promise.reject(new Error('down')), 'down'],
    ['returns too few values', (keys: readonly string[]) => keys.slice(1), 'array of'],
    ['returns no array', () => 'rows', 'array of']
  ])('each get an error if `loadMany` %s', async (_, loadMany, message) => {
    const { t, cache } = await meshWithLoadMany(963, loadMany as LoadMany, { errorBackoff: 0 })
    const error = (await errorOf(t, cache(1).getMany(['k0', 'k1', 'k2']))) as PartialError
    expect([...error.errors.values()].map(keyError => (keyError.cause as Error).message)).toEqual(
      times(3, () => expect.stringContaining(message))
    )
  })

  it('are aborted only when no caller waits for any of them', async () => {
    assumeWorkingLoaders()
    const signals: AbortSignal[] = []
    const { t, cache } = await meshWithLoadMany(964, async (keys, { signal }) => {
      signals.push(signal)
      await t.sleep('5s')
      return keys
    })
    const firstAbort = new AbortController()
    const secondAbort = new AbortController()
    const [firstKey, secondKey] = keysOf(t, 0, 2) as [string, string]
    const reads = [
      watch(t, cache(1).get(firstKey, { signal: firstAbort.signal })),
      watch(t, cache(2).get(secondKey, { signal: secondAbort.signal }))
    ]
    await t.run('100ms')
    firstAbort.abort()
    await t.run('100ms')
    expect(signals.map(({ aborted }) => aborted)).toEqual([false])
    secondAbort.abort()
    await t.run('100ms')
    expect(signals.map(({ aborted }) => aborted)).toEqual([true])
    expect(reads.map(({ state }) => state)).toEqual(['rejected', 'rejected'])
  })

  it('share one `timeout`, even if they are loaded one by one', async () => {
    const t = await withProducts(1, 966, { loadConcurrency: 1, load: () => t.sleep('50ms').then(() => 'row') })
    const beganMs = t.now
    const error = (await errorOf(t, products(t, 0).getMany(KEYS, { timeout: '200ms' }))) as PartialError
    expect(t.now - beganMs).toBeLessThan(300)
    expect(error.errors.size).toBeGreaterThan(490)
    for (const keyError of error.errors.values()) expect(keyError).toMatchObject({ code: 'ERR_MESH_TIMEOUT' })
  })
})

describe('getOrSetMany', () => {
  it('loads missing keys with one call for each primary, and shares the results', async () => {
    const t = await withProducts(3, 970)
    const cache = (by: number) => mesh(t, by).cache<string>('products')
    await t.until(cache(0).set('k1', 'there'))
    const calls: (readonly string[])[] = []
    const load = async (keys: readonly string[]) => {
      calls.push(keys)
      await t.sleep('50ms')
      return keys.map(key => `row ${key}`)
    }
    const first = watch(t, cache(1).getOrSetMany(KEYS, load))
    const second = watch(t, cache(2).getOrSetMany(KEYS, load))
    await t.run('1s')
    const rows = KEYS.map(key => (key === 'k1' ? 'there' : `row ${key}`))
    expect([first.value, second.value]).toEqual([rows, rows])
    expect(calls.flat().sort()).toEqual(KEYS.filter(key => key !== 'k1').sort())
    // Each caller may be first at some primaries, and then loads once for each of them.
    expect(calls.length).toBeLessThanOrEqual(6)
    expect(await t.until(cache(0).getMany(KEYS))).toEqual(rows)
  })

  it('loads in the calling process if there is no data member', async () => {
    const t = await withProducts(2, 971, {}, { options: { weight: 0 } })
    const rows = products<string>(t, 0).getOrSetMany(['a', 'b'], () => ['row a', new Error('no b')])
    const error = (await errorOf(t, rows)) as PartialError
    expect(error.values).toEqual(['row a', undefined])
  })

  it('refuses an invalid loader or key before it loads anything', async () => {
    const t = await withProducts(1, 972)
    const cache = mesh(t, 0).cache('products')
    expect((await errorOf(t, cache.getOrSetMany(['a'], 'rows' as never))).code).toBe('ERR_MESH_OPTION')
    const withWrongKey = cache.getOrSetMany(['a', 7 as never], () => [])
    expect((await errorOf(t, withWrongKey)).code).toBe('ERR_MESH_KEY')
  })
})

describe('warm', () => {
  it('loads missing keys at the given rate, and reports its progress', async () => {
    const { t, calls, cache } = await meshWithLoadMany(975)
    await t.until(cache(0).getMany(KEYS.slice(0, 100)))
    const reports: { loaded: number; present: number; failed: number; done: boolean }[] = []
    cache(1).on('warm', progress => reports.push(progress))
    const beganMs = t.now
    async function* stream() {
      yield* KEYS
    }
    expect(await t.until(cache(1).warm(stream(), { rate: 200 }))).toEqual({ loaded: 400, present: 100, failed: 0 })
    expect(t.now - beganMs).toBeGreaterThanOrEqual(2_490)
    expect(t.now - beganMs).toBeLessThan(2_700)
    expect(reports.at(-1)).toEqual({ loaded: 400, present: 100, failed: 0, done: true })
    expect(reports.length).toBeGreaterThan(15)
    expect(calls.flat()).toHaveLength(500)
    expect([0, 1, 2].reduce((sum, by) => sum + cache(by).stats().loads.warm.value, 0)).toBe(400)
    expect(await t.until(cache(2).get('k499'))).toBe('many k499')
  })

  it('keeps its rate after the stream of keys has stalled', async () => {
    const { t, cache, calls } = await meshWithLoadMany(980)
    async function* stream() {
      await t.sleep('10s')
      yield* KEYS
    }
    watch(t, cache(1).warm(stream(), { rate: 100 }))
    await t.run('11s')
    expect(calls.flat().length).toBeGreaterThan(90)
    expect(calls.flat().length).toBeLessThan(120)
  })

  it('goes on after a failed load, but stops at an abort or an invalid key', async () => {
    const { t, cache } = await meshWithLoadMany(976, keys => keys.map(key => (key === 'k3' ? new Error('no') : key)))
    expect(await t.until(cache(1).warm(KEYS.slice(0, 10)))).toEqual({ loaded: 9, present: 0, failed: 1 })
    const aborter = new AbortController()
    const warming = watch(t, cache(1).warm(KEYS, { rate: 100, signal: aborter.signal }))
    await t.run('500ms')
    aborter.abort(new Error('enough'))
    await t.run('500ms')
    expect((warming.error as Error).message).toBe('enough')
    expect((await errorOf(t, cache(1).warm([''], {}))).code).toBe('ERR_MESH_KEY')
    expect((await errorOf(t, cache(1).warm(KEYS, { rate: 0 }))).message).toMatch(
      /Write cache.warm\(keys, { rate: 200 }\)/
    )
    expect((await errorOf(t, cache(1).warm(5 as never))).message).toMatch(/to be an iterable of keys/)
  })

  it('stops at once if it is aborted in a pause, or if its member leaves', async () => {
    const { t, cache } = await meshWithLoadMany(978)
    const aborter = new AbortController()
    const paused = watch(t, cache(1).warm(KEYS, { rate: 0.01, signal: aborter.signal }))
    const leaving = watch(t, cache(2).warm(KEYS, { rate: 50 }))
    await t.run('1s')
    aborter.abort(new Error('enough'))
    await t.run('1ms')
    expect((paused.error as Error | undefined)?.message).toBe('enough')
    await t.until(mesh(t, 2).leave())
    await t.run('1s')
    expect(leaving.error).toMatchObject({ code: 'ERR_MESH_LEFT' })
  })

  it('fails with the reason of its abort, and warns if the stream of keys fails to close', async () => {
    const { t, cache } = await meshWithLoadMany(979)
    const warnings: string[] = []
    mesh(t, 1).on('warning', ({ code, message }) => void warnings.push(`${code}: ${message}`))
    const aborter = new AbortController()
    const stream = {
      next: () => new Promise<never>(() => {}),
      return: () => Promise.reject(new Error('the connection is gone')),
      [Symbol.asyncIterator]: () => stream
    }
    const warming = watch(t, cache(1).warm(stream as never, { signal: aborter.signal }))
    await t.run('1s')
    aborter.abort(new Error('enough'))
    await t.run('1ms')
    expect((warming.error as Error | undefined)?.message).toBe('enough')
    expect(warnings).toEqual(["CACHEMESH_WARM_STREAM: the stream of keys to warm 'products' failed to close"])
  })

  it('needs a loader', async () => {
    const t = await withProducts(1, 977)
    const cache = mesh(t, 0).cache('products') as unknown as LoadingCache<string>
    expect((await errorOf(t, cache.refresh('k'))).message).toMatch(/Declare it with load/)
    expect((await errorOf(t, cache.warm(['k']))).message).toMatch(/Declare it with load/)
  })
})

it('getOrSetMany stores the right rows if the caller changes its array meanwhile', async () => {
  const t = await withProducts(3, 1142)
  const keys = ['c', 'a', 'b']
  const reading = products(t, 0).getOrSetMany(keys, missing => missing.map(key => `row ${key}`))
  keys.sort()
  expect(await t.until(reading)).toEqual(['row c', 'row a', 'row b'])
  await t.run('100ms')
  expect(await t.until(products(t, 1).getMany(keys))).toEqual(['row a', 'row b', 'row c'])
})

it('update changes the right value if the caller changes its key meanwhile', async () => {
  const t = await withProducts(3, 1143)
  const cache = mesh(t, 0).cache<string, string[]>('products')
  const key = ['a']
  const updating = cache.update(key, () => 'new')
  key[0] = 'b'
  await t.until(updating)
  expect(await t.until(cache.getMany([['a'], ['b']]))).toEqual(['new', undefined])
})

it('a load under a lease gets the right key if the caller changes its key meanwhile', async () => {
  const t = await formed(3, { seed: 1145 })
  // Only this member has the loader, so the other primaries lease their loads to it.
  const rows = mesh(t, 0).cache('rows', { ttl: '1h', load: ([id]: number[]) => `row ${id}` })
  const ids = [1, 2, 3, 4, 5, 6]
  const key = [0]
  const reads = ids.map(id => rows.get(key.fill(id)))
  expect(await t.until(Promise.all(reads))).toEqual(ids.map(id => `row ${id}`))
})

it('getOrSet stores the right tags if the caller changes them meanwhile', async () => {
  const t = await formed(2, { seed: 1146 })
  const rows = mesh(t, 0).cache<string>('rows', { ttl: '1h' })
  const tags = ['']
  await t.until(Promise.all(['a', 'b'].map(key => rows.getOrSet(key, () => key, { tags: tags.fill(key) }))))
  await t.until(rows.invalidateTag('a'))
  expect(await t.until(rows.getMany(['a', 'b']))).toEqual([undefined, 'b'])
})

it('the error of a batch tells why its first key failed', { tags: ['long'] }, async () => {
  const { t, cache } = await meshWithLoadMany(1144, keys => keys.map(() => new Error('the database is down')))
  expect((await errorOf(t, cache(0).getMany(KEYS))).message).toContain('the database is down')
})

it.each([
  ['list', keys => keys.map(() => Promise.reject(new Error('down')))],
  ['Map', keys => new Map(keys.map(key => [key, Promise.reject(new Error('down'))]))]
] as [string, LoadMany][])('a %s of rejected promises fails the call, and not the process', async (_, loadMany) => {
  const t = await withProducts(1, 1147, { loadMany, load: () => 'one' } as never)
  expect(isMeshError(await errorOf(t, products(t, 0).getMany(['a', 'b'])))).toBe(true)
})

it('a cache with only loadMany loads through it, and infers its types from it', async () => {
  const calls: (readonly string[])[] = []
  const loadMany = async (keys: readonly string[]) => {
    calls.push(keys)
    return keys.map(key => (key === '' ? new Error('no name') : key.length))
  }
  const t = await formed(2, { seed: 1390, start: member => void member.cache('lengths', { ttl: '1h', loadMany }) })
  const lengths: LoadingCache<number> = mesh(t, 1).cache('lengths', { ttl: '1h', loadMany })
  expect(await t.until(lengths.get('lamp'))).toBe(4)
  expect(await t.until(lengths.getMany(['lamp', 'mug', 'chair']))).toEqual([4, 3, 5])
  expect(await t.until(lengths.refresh('mug'))).toBe(3)
  expect(calls.flat().sort()).toEqual(['chair', 'lamp', 'mug', 'mug'])
})
