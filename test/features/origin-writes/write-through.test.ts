import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, it, vi } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { MeshError } from '../../../lib/base/errors.ts'
import { ReadCoalescer } from '../../../lib/cache/client/read-coalescer.ts'
import { WriteClient } from '../../../lib/cache/client/write.ts'
import { FencingTokens } from '../../../lib/features/origin-writes/fencing-tokens.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { loseLinksTo } from '../../support/copied.ts'
import { Rows } from '../../support/rows.ts'
import {
  errorOf,
  formed,
  keyOf,
  keysOf,
  mesh,
  orOurError,
  primaryOfKey,
  products,
  times,
  watch,
  withProducts
} from '../../support/scenario.ts'
import { withSeeds } from '../../support/seeds.ts'

async function startMesh(
  seed: number,
  options: Partial<Omit<CacheOptions<unknown, string>, 'load' | 'loadMany' | 'keyFilter'>> & {
    members?: number
    withoutWriter?: readonly number[]
  } = {}
): Promise<{ t: Cluster; origin: Rows }> {
  const { members = 3, withoutWriter = [], ...rest } = options
  const origin = new Rows()
  const t = await formed(members, {
    seed,
    start: (member, index) => {
      const writer = withoutWriter.includes(index) ? undefined : origin.writer(index)
      member.cache<unknown, string>('products', { ttl: '1h', jitter: 0, load: origin.load(), writer, ...rest })
    }
  })
  origin.within(t)
  return { t, origin }
}

const cached = (t: Cluster, key: string) => t.until(products(t, 0).get(key, { load: false }))
const contestedWrites = (t: Cluster): number =>
  t.meshes.reduce((sum, member) => sum + member.stats().originWritesContestedTotal, 0)

describe('a write that waits for a busy key', () => {
  async function withBusyKey() {
    const { t, origin } = await startMesh(1996)
    const key = keyOf(t, 0)
    origin.beforeMs = () => 3_000
    const first = products(t, 2).update(key, () => 'first')
    await t.run('100ms')
    return { t, origin, key, first }
  }

  it('does not call the writer after its caller has aborted it', async () => {
    const { t, origin, key, first } = await withBusyKey()
    const aborter = new AbortController()
    void t.sleep('1s').then(() => aborter.abort(new Error('gone')))
    await expect(t.until(products(t, 1).set(key, 'second', { signal: aborter.signal }))).rejects.toThrow('gone')
    await t.until(first)
    await t.run('1s')
    expect(origin.calls).toBe(1)
  })

  it('times out as a conflict, and does not blame the primary', async () => {
    const { t, key } = await withBusyKey()
    const codeOf = (timeout: number) =>
      products(t, 1)
        .set(key, 'second', { timeout })
        .catch(({ code }) => code)
    const codes = await t.until(Promise.all(times(300, i => codeOf(20 + i))))
    expect(new Set(codes)).toEqual(new Set(['ERR_MESH_CONFLICT']))
  })
})

describe('write-through', () => {
  it('lets a set in between the updates of a loop at the primary', async () => {
    const t: Cluster = await withProducts(2, 1997, { load: () => 0, writer: () => t.sleep(10) })
    const key = keyOf(t, 0)
    const loop = async (): Promise<void> => {
      for (let i = 0; i < 100; i++) await products<number>(t, 0).update(key, (now = 0) => now + 1)
    }
    const updates = loop()
    await t.run('100ms')
    await t.until(products(t, 1).set(key, 1_000, { timeout: '200ms' }))
    await t.until(updates)
    expect(await cached(t, key)).toBeGreaterThan(1_000)
  })

  it('does not make a row that another program has made since it was cached as missing', async () => {
    let row: unknown
    const writer = async (_: string, value: unknown): Promise<void> => {
      row = value
    }
    const t = await withProducts(2, 1998, { load: () => row, writer })
    await t.until(products(t, 0).get('key'))
    row = 'theirs'
    expect([await t.until(products(t, 0).compareAndSet('key', null, 'mine')), row]).toEqual([false, 'theirs'])
  })

  it('tells a caller with a near entry that its own delete has dropped it', async () => {
    const { t } = await startMesh(1999)
    const key = keyOf(t, 1)
    const events = [] as unknown[]
    products(t, 0).on('invalidate', event => void events.push(event))
    await t.until(products(t, 0).set(key, 'a'))
    await t.run('50ms')
    await cached(t, key)
    expect(products(t, 0).peek(key)).toBe('a')
    await t.until(products(t, 0).delete(key))
    await t.run('50ms')
    expect(events).toEqual([{ key }])
  })

  it('resolves when origin and cache have the value, and calls the writer of the caller', async () => {
    const { t, origin } = await startMesh(2000)
    for (const primary of [0, 1]) {
      const key = keyOf(t, primary)
      const version = await t.until(products(t, 1).set(key, { n: 1 }))
      expect(origin.rows.get(key)).toEqual({ n: 1 })
      expect(await t.until(products(t, 2).getEntry(key, { load: false }))).toMatchObject({ value: { n: 1 }, version })
    }
    expect(origin.stored.map(({ member }) => member)).toEqual([1, 1])
    expect(mesh(t, 1).stats()).toMatchObject({
      originWritesTotal: 2,
      originWritesFailedTotal: 0,
      originWritesContestedTotal: 0
    })
  })

  it('calls the writer for each kind of write, but not for touch, getOrSet and clear', async () => {
    const { t, origin } = await startMesh(2001)
    const cache = products(t, 1)
    await t.until(cache.setMany([['a', 1], ['b', 2]])) // biome-ignore format: short
    await t.until(cache.update('a', now => (now as number) + 10))
    const version = await t.until(cache.set('c', 3))
    expect(await t.until(cache.compareAndSet('c', version, 4))).not.toBe(false)
    expect(await t.until(cache.compareAndSet('c', version, 5))).toBe(false)
    expect(await t.until(cache.delete('b'))).toBe(true)
    expect(await t.until(cache.deleteMany(['c', 'd']))).toEqual([true, false])
    expect(['a', 'b', 'c', 'd'].map(key => origin.valuesOf(key))).toEqual([
      [1, 11],
      [2, undefined],
      [3, 4, undefined],
      [undefined]
    ])
    const calls = origin.calls
    await t.until(cache.touch('a', '1m'))
    await t.until(cache.getOrSet('e', () => 5))
    await t.until(cache.clear())
    expect(origin.calls).toBe(calls)
  })

  it('writes the value as it was at the call, with rising versions', async () => {
    const { t, origin } = await startMesh(2002)
    const row = { n: 1 }
    const writing = products(t, 1).set('k', row)
    row.n = 2
    await t.until(writing)
    await t.until(products(t, 2).set('k', row))
    expect(origin.valuesOf('k')).toEqual([{ n: 1 }, { n: 2 }])
    const [first, second] = origin.stored.map(({ version }) => version) as [string, string]
    expect(first < second).toBe(true)
  })

  it('calls the writer in the async context of the write', async () => {
    const requests = new AsyncLocalStorage<string>()
    const seen: unknown[] = []
    const { t } = await startMesh(2003, { writer: () => void seen.push(requests.getStore()) })
    const key = keyOf(t, 0)
    await t.until(requests.run('request 7', () => products(t, 1).set(key, 1)))
    expect(seen).toEqual(['request 7'])
  })

  it('does not apply to a member that has not declared the writer', async () => {
    const { t, origin } = await startMesh(2004, { withoutWriter: [2] })
    await t.until(products(t, 2).set('k', 1))
    expect(origin.calls).toBe(0)
    expect(await cached(t, 'k')).toBe(1)
  })

  it('calls the writer for 32 keys of a setMany at a time', async () => {
    const { t, origin } = await startMesh(2005)
    let running = 0
    let runningMax = 0
    origin.beforeMs = () => {
      runningMax = Math.max(runningMax, ++running)
      return 5
    }
    origin.afterMs = () => {
      running--
      return 0
    }
    await t.until(products(t, 1).setMany(times(100, i => [`k${i}`, i] as const)))
    expect(origin.rows.size).toBe(100)
    expect(runningMax).toBe(32)
  })

  it('deletes all rows of a deleteMany if the caller empties its array meanwhile', async () => {
    const { t, origin } = await startMesh(2007)
    const keys = times(40, i => `k${i}`)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 1] as const)))
    const deleting = products(t, 1).deleteMany(keys)
    keys.length = 0
    expect(await t.until(deleting)).toHaveLength(40)
    expect(origin.rows.size).toBe(0)
  })

  it('writes the last entry of a key that a setMany has twice', async () => {
    const { t, origin } = await startMesh(2006)
    let calls = 0
    origin.beforeMs = () => (++calls === 1 ? 50 : 5)
    await t.until(products(t, 1).setMany(times(2, i => ['k', i] as const)))
    expect(await t.until(products(t, 1).get('k'))).toBe(1)
  })
})

describe('a writer that fails', () => {
  it.each(['before', 'after'] as const)(
    'with an error %s its commit rejects the write, and drops the cached value',
    async when => {
      const { t, origin } = await startMesh(2010)
      const key = keyOf(t, 0)
      await t.until(products(t, 1).set(key, 'old'))
      origin.fails = (_key, _value, at) => at === when
      const error = (await errorOf(t, products(t, 1).set(key, 'new'))) as MeshError
      expect(error).toMatchObject({ code: 'ERR_MESH_WRITER', retryable: true, cache: 'products' })
      expect((error.cause as Error).message).toContain('connection')
      expect(error.outcome).toBeUndefined()
      expect(await cached(t, key)).toBeUndefined()
      expect(await t.until(products(t, 2).get(key))).toBe(when === 'before' ? 'old' : 'new')
      expect(mesh(t, 1).stats()).toMatchObject({ originWritesTotal: 2, originWritesFailedTotal: 1 })
    }
  )

  it('is aborted after writerTimeout, and the outcome is unknown', async () => {
    const signals: AbortSignal[] = []
    const { t } = await startMesh(2011, {
      writerTimeout: '300ms',
      writer: (_key, _value, { signal }) => new Promise<void>(() => void signals.push(signal))
    })
    const beganMs = t.now
    const error = (await errorOf(t, products(t, 1).set('k', 1))) as MeshError
    expect(error).toMatchObject({ code: 'ERR_MESH_WRITER', outcome: 'unknown', retryable: true })
    expect(error.message).toContain('300 ms')
    expect(t.now - beganMs).toBeLessThan(400)
    expect(signals[0]?.aborted).toBe(true)
  })

  it('is not awaited longer than the timeout of the call', async () => {
    const { t } = await startMesh(2012, { writer: () => new Promise<void>(() => {}) })
    const beganMs = t.now
    expect((await errorOf(t, products(t, 1).set('k', 1, { timeout: '200ms' }))).code).toBe('ERR_MESH_WRITER')
    expect(t.now - beganMs).toBeLessThan(300)
  })

  it.each(['resolves', 'rejects'])('by its timeout, but commits and %s later, leaves no old row', async end => {
    const { t, origin } = await startMesh(2014)
    const key = keyOf(t, 0)
    origin.rows.set(key, 'old')
    origin.beforeMs = () => 2_000
    origin.fails = (_key, _value, at) => at === 'after' && end === 'rejects'
    const error = await errorOf(t, products(t, 1).set(key, 'new', { timeout: '500ms' }))
    expect(error).toMatchObject({ code: 'ERR_MESH_WRITER', outcome: 'unknown' })
    await t.run('100ms')
    expect(await t.until(products(t, 2).get(key))).toBe('old')
    await t.run('2s')
    expect([origin.rows.get(key), await t.until(products(t, 2).get(key))]).toEqual(['new', 'new'])
  })

  it.each([
    ['a plain object', { code: '23505', message: 'duplicate key' }, 'duplicate key'],
    ['an object without a prototype', Object.create(null), 'it threw a value without a message'],
    ['an error with only a code', Object.assign(new AggregateError([]), { code: 'ECONNREFUSED' }), 'ECONNREFUSED'],
    ['a whole page', new Error('x'.repeat(100_000)), 'x'.repeat(1_000)]
  ])('with %s gets a short message that says why', async (_, thrown: unknown, why) => {
    const { t } = await startMesh(2015, { writer: () => Promise.reject(thrown) })
    const { message, cause } = await errorOf(t, products(t, 1).set('k', 1))
    expect(message).toContain(`failed: ${why}`)
    expect(message.length).toBeLessThan(3_000)
    expect(cause).toBe(thrown)
  })

  it('in a compareAndSet does not block the next one', async () => {
    const { t, origin } = await startMesh(2013)
    origin.fails = () => true
    expect((await errorOf(t, products(t, 1).compareAndSet('k', null, 1))).code).toBe('ERR_MESH_WRITER')
    origin.fails = () => false
    expect(await t.until(products(t, 2).compareAndSet('k', null, 2))).not.toBe(false)
    expect(origin.rows.get('k')).toBe(2)
  })
})

describe('two writes of one key', () => {
  it('leave the key empty if they overlap, and the next read loads it', async () => {
    const { t, origin } = await startMesh(2020)
    const key = keyOf(t, 0)
    await t.until(products(t, 1).set(key, 'before'))
    // The origin commits A first, but the cache hears of A last.
    origin.beforeMs = (_key, value) => (value === 'A' ? 10 : 20)
    origin.afterMs = (_key, value) => (value === 'A' ? 50 : 0)
    await t.until(Promise.all([products(t, 1).set(key, 'A'), products(t, 2).set(key, 'B')]))
    expect(origin.rows.get(key)).toBe('B')
    expect(await cached(t, key)).toBeUndefined()
    expect(contestedWrites(t)).toBe(2)
    expect(await t.until(products(t, 1).get(key))).toBe('B')
  })

  it('do not keep a value that was loaded meanwhile', async () => {
    const { t, origin } = await startMesh(2022)
    const key = keyOf(t, 0)
    origin.beforeMs = (_key, value) => (value === 'A' ? 5 : 60)
    const writes = Promise.all([products(t, 1).set(key, 'A'), products(t, 2).set(key, 'B')])
    await t.run('20ms')
    expect(await t.until(products(t, 1).get(key))).toBe('A')
    await t.until(writes)
    expect(await cached(t, key)).toBeUndefined()
    expect(await t.until(products(t, 1).get(key))).toBe('B')
  })

  it('leave no value in the cache that one of them has deleted', async () => {
    const { t, origin } = await startMesh(2023)
    const key = keyOf(t, 0)
    origin.beforeMs = (_key, value) => (value === undefined ? 20 : 10)
    origin.afterMs = (_key, value) => (value === undefined ? 0 : 50)
    await t.until(Promise.all([products(t, 1).set(key, 'A'), products(t, 2).delete(key)]))
    expect(origin.rows.has(key)).toBe(false)
    expect(await t.until(products(t, 1).get(key))).toBeUndefined()
  })

  it('keep the value of the origin if the other caller has no writer', async () => {
    const { t, origin } = await startMesh(2024, { withoutWriter: [2] })
    const key = keyOf(t, 0)
    origin.beforeMs = () => 50
    const writing = products(t, 1).set(key, 'stored')
    await t.run('20ms')
    await t.until(products(t, 2).set(key, 'cached only'))
    await t.until(writing)
    expect(await cached(t, key)).toBe('stored')
  })
})

describe('a row that changes again before its writer has returned', () => {
  const DROPS: Record<string, (cache: Cache<unknown>, name: string) => Promise<unknown>> = {
    clear: (cache, prefix) => cache.clear({ prefix }),
    'soft clear': (cache, prefix) => cache.clear({ prefix, soft: true }),
    tag: (cache, tag) => cache.invalidateTag(tag),
    'soft tag': (cache, tag) => cache.invalidateTag(tag, { soft: true })
  }

  it.each(Object.entries(DROPS))('is loaded after a %s, and other rows stay cached', async (_, drop) => {
    const { t, origin } = await startMesh(2025, { staleIfError: '1h' })
    origin.afterMs = () => 300
    const writing = Promise.all(['lamp', 'desk'].map(key => products(t, 1).set(key, 'old', { tags: [key] })))
    await t.run('100ms')
    origin.rows.set('lamp', 'new')
    await t.until(drop(products(t, 2), 'lamp'))
    await t.until(writing)
    expect([await t.until(products(t, 0).get('lamp')), await cached(t, 'desk')]).toEqual(['new', 'old'])
  })

  it('is loaded if the writer returns between the two rounds of a clear', { tags: ['long'] }, async () => {
    for (const afterMs of times(12, i => 100 + i)) {
      const { t, origin } = await startMesh(2026)
      const key = keyOf(t, 0)
      origin.afterMs = () => afterMs
      const writing = products(t, 0).set(key, 'old')
      await t.run('100ms')
      origin.rows.set(key, 'new')
      await t.until(Promise.all([products(t, 2).clear(), writing]))
      expect(await t.until(products(t, 0).get(key))).toBe('new')
    }
  })
})

describe('compareAndSet or update', () => {
  const addSlowly = (t: Cluster) => (now: unknown) => t.sleep('20ms').then(() => (now as number) + 1)

  it('does not lose each try against the refresh that its own read has begun', async () => {
    const { t, origin } = await startMesh(2095, { refreshAhead: 1 })
    await t.until(products(t, 0).set('k', 1))
    expect(await t.until(products(t, 1).update('k', addSlowly(t)))).toBe(2)
    expect(origin.rows.get('k')).toBe(2)
  })

  it('says that the cache does not keep the loaded row', async () => {
    const { t, origin } = await startMesh(2096, { maxValueBytes: 100 })
    origin.rows.set('k', 'x'.repeat(200))
    const updating = products(t, 1).update('k', () => 'short')
    expect((await errorOf(t, updating)).message).toMatch(/did not keep the loaded row.*maxValueBytes/)
    expect(origin.stored).toEqual([])
  })

  it('calls the writer for only one of six callers with the same version', async () => {
    const { t, origin } = await startMesh(2030)
    const key = keyOf(t, 0)
    const version = await t.until(products(t, 0).set(key, 0))
    origin.beforeMs = () => 30
    const compares = times(6, i => products(t, i % 3).compareAndSet(key, version, i + 1))
    const done = (await t.until(Promise.all(compares))).filter(result => result !== false)
    expect(done).toHaveLength(1)
    expect(origin.calls).toBe(2)
    expect(await cached(t, key)).toBe(origin.rows.get(key))
  })

  it('loses no change, even if only the origin had the old value', async () => {
    const { t, origin } = await startMesh(2031)
    const key = keyOf(t, 0)
    origin.rows.set(key, 100)
    origin.beforeMs = () => 3
    const adding = times(9, i => products(t, i % 3).update(key, now => (now as number) + 1))
    await t.until(Promise.all(adding))
    expect(origin.rows.get(key)).toBe(109)
    expect(await cached(t, key)).toBe(109)
  })

  it('does not take a key for missing if the origin has its row', async () => {
    const { t, origin } = await startMesh(2035)
    origin.rows.set('k', 1)
    expect(await t.until(products(t, 1).compareAndSet('k', null, 2))).toBe(false)
    expect(origin.calls).toBe(0)
    expect(await t.until(products(t, 2).update('k', addSlowly(t), { timeout: '1s' }))).toBe(2)
  })

  it.each([false, true])(
    'is refused without load if it could replace a row, with writeBehind: %s',
    async writeBehind => {
      const { t, origin } = await startMesh(2036, { members: 1 })
      const cache = mesh(t, 0).cache<number>('unloaded', { ttl: '1h', writer: origin.writer(0), writeBehind })
      origin.rows.set('k', 100)
      const refusal = { code: 'ERR_MESH_OPTION', message: expect.stringContaining('Declare it with load') }
      const addOne = (now = 0): number => now + 1
      expect(await errorOf(t, cache.update('k', addOne))).toMatchObject(refusal)
      expect(await errorOf(t, cache.compareAndSet('k', null, 1))).toMatchObject(refusal)
      await t.run('1s')
      expect(origin.rows.get('k')).toBe(100)
      // The mistake must show on the first day, and not only when the cache has dropped a key.
      const version = await t.until(cache.set('k', 1))
      expect(await errorOf(t, cache.update('k', addOne))).toMatchObject(refusal)
      expect(await t.until(cache.compareAndSet('k', version, 2))).not.toBe(false)
    }
  )

  it('reaches the origin before a set that comes later', async () => {
    const { t, origin } = await startMesh(2032)
    const key = keyOf(t, 0)
    const version = await t.until(products(t, 0).set(key, 'before'))
    origin.beforeMs = (_key, value) => (value === 'slow' ? 100 : 1)
    const compare = watch(t, products(t, 1).compareAndSet(key, version, 'slow'))
    await t.run('10ms')
    const set = watch(t, products(t, 2).set(key, 'set'))
    await t.run('600ms')
    expect(compare.value).not.toBe(false)
    expect(set.state).toBe('fulfilled')
    expect(origin.valuesOf(key)).toEqual(['before', 'slow', 'set'])
    expect(await cached(t, key)).toBe('set')
    expect(contestedWrites(t)).toBe(0)
  })

  it('rejects with ERR_MESH_CONFLICT if another write blocks the key, and writes nothing', async () => {
    const { t, origin } = await startMesh(2033)
    const key = keyOf(t, 0)
    origin.beforeMs = () => 5_000
    const first = watch(t, products(t, 1).compareAndSet(key, null, 1))
    await t.run('10ms')
    const error = await errorOf(t, products(t, 2).compareAndSet(key, null, 2, { timeout: '400ms' }))
    expect(error).toMatchObject({ code: 'ERR_MESH_CONFLICT', retryable: true })
    await t.run('6s')
    expect(first.state).toBe('fulfilled')
    expect(origin.valuesOf(key)).toEqual([1])
  })

  it('keeps the TTL of a touch that comes while its writer runs', async () => {
    const { t, origin } = await startMesh(2091)
    await t.until(products(t, 1).set('k', 1, { ttl: '10s' }))
    origin.beforeMs = () => 100
    const update = products(t, 1).update('k', () => 2)
    await t.run('50ms')
    expect(await t.until(products(t, 2).touch('k', '1h'))).toBe(true)
    await t.until(update)
    await t.run('20s')
    expect(await cached(t, 'k')).toBe(2)
  })

  it('with null waits for the next primary, if its own crashes after the token', async () => {
    const { t, origin } = await startMesh(2092, { members: 2 })
    const key = keyOf(t, 1)
    const made = products(t, 0).compareAndSet(key, null, 'first')
    while (origin.loads === 0) await t.world.run(0.1)
    t.crash(1)
    expect(await t.until(made)).not.toBe(false)
    expect(origin.valuesOf(key)).toEqual(['first'])
  })

  it('with null does not make a get of the same turn wait for a frozen primary', async () => {
    const { t, origin } = await startMesh(2093, { members: 2 })
    await t.run('6s')
    const key = keyOf(t, 1)
    origin.rows.set(key, 1)
    const { read } = ReadCoalescer.prototype
    let got: unknown
    // The get begins just after the comparison has asked for the row.
    vi.spyOn(ReadCoalescer.prototype, 'read').mockImplementationOnce(function (this: ReadCoalescer, ...request) {
      const row = read.apply(this, request)
      t.pause(1)
      void products(t, 0)
        .get(key, { allowStale: false })
        .then(value => {
          got = value
        })
      return row
    })
    const compared = products(t, 0).compareAndSet(key, null, 2)
    await t.run('500ms')
    expect(got).toBe(1)
    t.resume(1)
    expect(await t.until(compared)).toBe(false)
  })

  it('keeps the running TTL', async () => {
    const { t } = await startMesh(2034)
    const version = await t.until(products(t, 1).set('k', 1, { ttl: '10s' }))
    await t.run('2s')
    await t.until(products(t, 1).compareAndSet('k', version, 2))
    await t.run('7s')
    expect(await cached(t, 'k')).toBe(2)
    await t.run('2s')
    expect(await cached(t, 'k')).toBeUndefined()
  })
})

describe('during a write-through', () => {
  it('a crash of the caller after the commit leaves no old value in the cache', async () => {
    const { t, origin } = await startMesh(2040, { writerTimeout: '2s' })
    const key = keyOf(t, 0)
    await t.until(products(t, 1).set(key, 'old'))
    origin.beforeMs = () => 10
    origin.afterMs = () => 50
    watch(t, products(t, 1).set(key, 'new'))
    await t.run('30ms')
    t.crash(1)
    await t.run('13s')
    expect(origin.rows.get(key)).toBe('new')
    expect(await t.until(products(t, 2).get(key))).toBe('new')
    expect(mesh(t, 0).stats().originWritesContestedTotal).toBe(1)
  })

  it('a new primary does not know the fencing token, and caches no value', async () => {
    const { t, origin } = await startMesh(2041)
    const key = keyOf(t, 0)
    origin.beforeMs = () => 50
    const writing = watch(t, products(t, 1).set(key, 'new'))
    await t.run('20ms')
    t.crash(0)
    await t.run('8s')
    expect(writing.state).toBe('fulfilled')
    expect(await t.until(products(t, 2).get(key, { load: false }))).toBeUndefined()
    expect(await t.until(products(t, 2).get(key))).toBe('new')
  })

  it('a joining primary may load the old row, but does not keep it', async () => {
    const { t, origin } = await startMesh(2042, { members: 4 })
    const key = keyOf(t, 3)
    origin.rows.set(key, 'old')
    t.crash(3)
    await t.run('8s')
    origin.beforeMs = () => 4_000
    const writing = watch(t, products(t, 1).set(key, 'new'))
    await t.run('50ms')
    t.restart(3)
    await t.run('3s')
    expect(primaryOfKey(t, key)).toBe(3)
    expect(await t.until(products(t, 2).get(key))).toBe('old')
    await t.run('3s')
    expect(writing.state).toBe('fulfilled')
    expect(await t.until(products(t, 2).get(key))).toBe('new')
  })

  it('a lost link does not make the writer run twice', async () => {
    const { t, origin } = await startMesh(2043)
    const key = keyOf(t, 0)
    origin.beforeMs = () => 20
    const writing = watch(t, products(t, 1).set(key, 'new'))
    await t.run('10ms')
    t.disconnect(1, 0)
    await t.run('5s')
    expect(writing.state).toBe('fulfilled')
    expect(origin.valuesOf(key)).toEqual(['new'])
    expect(await cached(t, key)).toBe('new')
  })

  it.each<[string, (t: Cluster) => void]>([
    ['a stall of the primary', t => t.pause(0)],
    ['a lasting loss of the link', t => loseLinksTo(t, 0)]
  ])('%s makes the outcome unknown, because the origin has the value', async (_, fail) => {
    const { t, origin } = await startMesh(2044, { members: 2 })
    const [key, compared] = keysOf(t, 0, 2) as [string, string]
    origin.beforeMs = () => 50
    const writing = watch(t, products(t, 1).set(key, 'new', { timeout: '1s' }))
    const comparing = watch(t, products(t, 1).compareAndSet(compared, null, 'new', { timeout: '1s' }))
    await t.run('20ms')
    fail(t)
    const error = await errorOf(t, comparing.promise)
    const unknown = { code: 'ERR_MESH_TIMEOUT', outcome: 'unknown', retryable: true }
    expect(await errorOf(t, writing.promise)).toMatchObject(unknown)
    expect(error).toMatchObject({ code: 'ERR_MESH_TIMEOUT', outcome: 'unknown', retryable: false })
    expect(error.message).toContain('has taken the write')
    expect([key, compared].map(each => origin.rows.get(each))).toEqual(['new', 'new'])
  })

  it('a mesh without a primary does not call the writer', async () => {
    const origin = new Rows()
    const t = await formed(2, {
      seed: 2045,
      options: { weight: 0 },
      start: (member, index) =>
        member.cache<unknown>('products', { ttl: '1h', load: origin.load(), writer: origin.writer(index) })
    })
    origin.within(t)
    const error = (await errorOf(t, products(t, 1).set('k', 1, { timeout: '1s' }))) as MeshError
    expect(error).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE', outcome: undefined })
    expect(origin.calls).toBe(0)
  })

  // With the second seed, the write completes just before the link to that primary closes.
  it.each([2059, 154_619_000_002_059])('leaves no token at a primary that hangs meanwhile (seed %i)', async seed => {
    const { t, origin } = await startMesh(seed)
    const key = keyOf(t, 1)
    await t.until(products(t, 0).set(key, 1))
    origin.beforeMs = () => 100
    void t.sleep(50).then(() => t.pause(1))
    await t.until(products(t, 0).update(key, () => 2))
    await t.run('1s')
    t.resume(1)
    await t.run('3s')
    await t.until(products(t, 0).set(key, 3, { timeout: '1s' }))
  })

  it('a primary that stalls before it issues a fencing token prevents the call of the writer', async () => {
    const { t, origin } = await startMesh(2046)
    const key = keyOf(t, 0)
    t.pause(0)
    const error = (await errorOf(t, products(t, 1).set(key, 1, { timeout: '500ms' }))) as MeshError
    expect(error).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE', outcome: undefined })
    expect(origin.calls).toBe(0)
  })
})

describe('a key that moves during a write-through', () => {
  const addOne = (now: unknown): number => ((now as number | undefined) ?? 0) + 1

  /** The key will move to member 3 when that one starts. The origin has 1, and takes 3 s for the next call. */
  async function startMoving(seed: number) {
    const { t, origin } = await startMesh(seed, { members: 4 })
    const key = keyOf(t, 3)
    t.crash(3)
    await t.run('8s')
    origin.rows.set(key, 1)
    origin.beforeMs = () => (origin.calls === 1 ? 3_000 : 0)
    const primary = primaryOfKey(t, key)
    return { t, origin, key, primary, other: (primary + 1) % 3 }
  }

  async function join(t: Cluster, key: string): Promise<void> {
    await t.run('50ms')
    t.restart(3)
    await t.run('2s')
    expect(primaryOfKey(t, key)).toBe(3)
  }

  it.each(['primary', 'other'] as const)('loses no update of the %s member', async writer => {
    const { t, origin, key, ...members } = await startMoving(2050)
    const first = products(t, members[writer]).update(key, addOne)
    await join(t, key)
    expect(await t.until(Promise.all([first, products(t, 3).update(key, addOne, { timeout: '2s' })]))).toEqual([2, 3])
    expect(origin.valuesOf(key)).toEqual([2, 3])
  })

  it('loses no update if its primary leaves', async () => {
    const { t, origin, key, primary, other } = await startMoving(2051)
    const first = products(t, other).update(key, addOne)
    await t.run('50ms')
    const leaving = mesh(t, primary).leave()
    await t.run('1s')
    expect(primaryOfKey(t, key)).not.toBe(primary)
    await t.until(Promise.all([first, products(t, other).update(key, addOne), leaving]))
    expect(origin.valuesOf(key)).toEqual([2, 3])
  })

  it('loses no update that makes the row', async () => {
    const { t, origin, key, other } = await startMoving(2055)
    origin.rows.delete(key)
    const first = products(t, other).update(key, addOne)
    await join(t, key)
    await t.until(Promise.all([first, products(t, 3).update(key, addOne)]))
    expect(origin.valuesOf(key)).toEqual([1, 2])
  })

  it('lets a set wait for an update', async () => {
    const { t, origin, key, other } = await startMoving(2052)
    const first = products(t, other).update(key, addOne)
    await join(t, key)
    await t.until(Promise.all([first, products(t, 3).set(key, 10)]))
    expect(origin.valuesOf(key)).toEqual([2, 10])
  })

  it('leaves no token at a member that joins and leaves meanwhile', async () => {
    const { t, origin, key, other } = await startMoving(2058)
    origin.beforeMs = () => (origin.calls <= 2 ? 3_000 : 0)
    const first = products(t, other).update(key, addOne)
    await t.run('50ms')
    const second = products(t, other).set(key, 10)
    await join(t, key)
    await t.until(first)
    await t.run('500ms')
    watch(t, mesh(t, 3).leave())
    await t.until(second)
    expect(await t.until(products(t, other).update(key, addOne, { timeout: '1s' }))).toBe(11)
  })

  it('lets an update wait for a set', async () => {
    const { t, origin, key, other } = await startMoving(2053)
    const first = products(t, other).set(key, 10)
    await join(t, key)
    await t.until(Promise.all([first, products(t, 3).update(key, addOne)]))
    expect(origin.valuesOf(key)).toEqual([10, 11])
  })

  it('keeps no old value if the caller crashes after the commit', async () => {
    const { t, origin, key, other } = await startMoving(2054)
    watch(t, products(t, other).update(key, addOne))
    await join(t, key)
    t.crash(other)
    await t.run('20s')
    expect(origin.rows.get(key)).toBe(2)
    expect(await t.until(products(t, 3).update(key, addOne))).toBe(3)
  })
})

describe('a member that leaves during a write-through', () => {
  it('finishes its own write, and begins no other', async () => {
    const { t, origin } = await startMesh(2056)
    const key = keyOf(t, 0)
    const cache = products(t, 1)
    origin.beforeMs = () => 1_000
    const writing = cache.set(key, 1)
    await t.run('50ms')
    const leaving = mesh(t, 1).leave()
    await t.run('500ms')
    expect(await errorOf(t, cache.set(key, 2))).toMatchObject({ code: 'ERR_MESH_LEFT', outcome: undefined })
    await t.until(Promise.all([writing, leaving]))
    expect(await t.until(products(t, 2).update(key, now => (now as number) + 10, { timeout: '2s' }))).toBe(11)
  })

  it.each([1, 3])('lets the write complete if all %i members leave', async members => {
    const { t, origin } = await startMesh(2057, { members })
    origin.beforeMs = () => 1_000
    const writing = watch(t, products(t, members - 1).set(keyOf(t, 0), 1))
    await t.run('50ms')
    await t.until(Promise.all(t.meshes.map(member => member.leave())))
    expect(writing.state).toBe('fulfilled')
  })
})

/** Runs random calls for a few keys with a slow and faulty writer, and a member that crashes. */
async function wrongValuesAfterChaos(seed: number): Promise<string[]> {
  const { t, origin } = await startMesh(seed, { members: 4, writerTimeout: '1s' })
  const dice = t.random.fork('writers')
  const keys = [0, 1, 2].map(primary => keyOf(t, primary))
  origin.beforeMs = () => dice.float() * 60
  origin.afterMs = () => dice.float() * 40
  origin.fails = () => dice.float() < 0.05
  const all: Promise<unknown>[] = []
  const wrong: string[] = []
  const checkValues = async (): Promise<void> => {
    for (const key of keys) {
      const value = await cached(t, key)
      if (value !== undefined && value !== origin.rows.get(key))
        wrong.push(`${key} is ${value}, in the origin ${origin.rows.get(key)}`)
    }
  }
  let last = 0
  for (let i = 0; i < 150; i++) {
    const cache = products(t, dice.integer(4))
    const key = keys[dice.integer(3)] as string
    const value = ++last
    const set = () => cache.set(key, value)
    const get = () => cache.get(key)
    const update = (): Promise<unknown> => cache.update(key, () => value)
    const act = [set, set, set, get, get, () => cache.delete(key), update][dice.integer(7)] as () => Promise<unknown>
    // Some of the calls may fail.
    all.push(orOurError(act()))
    // Before the crash, the values are also checked whenever all calls have completed.
    if (i % 10 === 9 && i < 100) await t.until(Promise.all(all)).then(checkValues)
    if (i === 100) t.crash(3)
    if (i === 120) t.restart(3)
    await t.run(dice.integer(30))
  }
  await t.run('25s')
  await checkValues()
  return wrong
}

describe('a cache with write-through', () => {
  withSeeds('ends without values that differ from the origin', { from: 2100, count: 12 }, async seed => {
    expect(await wrongValuesAfterChaos(seed)).toEqual([])
  })

  it('would end with such values without fencing tokens', { tags: ['long'] }, async () => {
    const { close } = FencingTokens.prototype
    const spy = vi.spyOn(FencingTokens.prototype, 'close').mockImplementation(function (this: FencingTokens, ...args) {
      return close.apply(this, args) || true
    })
    const wrong: string[] = []
    for (let seed = 2100; seed < 2112 && wrong.length === 0; seed++) wrong.push(...(await wrongValuesAfterChaos(seed)))
    expect(wrong.length).toBeGreaterThan(0)
    spy.mockRestore()
  })
})

it('a call that does not reach `writer` has the time of a plain write', async () => {
  const { t } = await startMesh(2090)
  const run = vi.spyOn(WriteClient.prototype, 'run')
  await t.until(products(t, 0).invalidate('a'))
  const timeouts = run.mock.calls.map(([, , timeoutMs]) => timeoutMs)
  run.mockRestore()
  expect(timeouts).toEqual([5_000])
})

it('the next primary drops the old value if a write outlasts the deadline of leave', async () => {
  const { t, origin } = await startMesh(2090)
  const key = keyOf(t, 1)
  await t.until(products(t, 1).set(key, 'old'))
  origin.afterMs = () => 60_000
  watch(t, products(t, 1).set(key, 'new'))
  await t.run(50)
  await t.until(mesh(t, 1).leave({ timeout: '2s' }))
  t.crash(1)
  await t.run('5s')
  expect(await t.until(products(t, 0).get(key))).toBe('new')
})

it('the last member waits for a write whose token has moved to it', async () => {
  const { t, origin } = await startMesh(2091, { members: 2 })
  origin.beforeMs = () => 2_000
  const writing = products(t, 0).set(keyOf(t, 0), 'new')
  await t.run(5)
  void mesh(t, 0).leave()
  await t.run('1s')
  void mesh(t, 1).leave()
  expect(await t.until(writing)).toEqual(expect.any(String))
})

it.each([
  { minMembers: 1, writerMs: 6_000 },
  { minMembers: 2, writerMs: 300 }
])('the files keep no old value if all members leave during a write: %o', async ({ minMembers, writerMs }) => {
  const origin = new Rows()
  const start = (member: Mesh, index: number): unknown =>
    member.cache('products', { ttl: '1h', load: origin.load(), writer: origin.writer(index) })
  const t = await formed(3, { seed: 2092, start, options: { persist: 'cache', minMembers } })
  origin.within(t)
  await t.until(products(t, 0).set('lamp', 'old'))
  origin.afterMs = () => writerMs
  watch(t, products(t, 0).set('lamp', 'new'))
  await t.run(20)
  await t.until(Promise.all(t.meshes.map(member => member.leave())))
  for (const index of t.meshes.keys()) t.restart(index)
  await t.run('8s')
  expect(await t.until(products(t, 0).get('lamp'))).toBe('new')
})

it('a primary that leaves waits for a slow call of the writer, so that the next update builds on its row', async () => {
  let row = 0
  const writer = async (_: string, value: number | undefined): Promise<void> => {
    await t.sleep('9s')
    row = value ?? 0
  }
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', load: (_: string) => row, writer })
  const t: Cluster = await formed(3, { seed: 9730, start })
  const key = keyOf(t, 0)
  const updates = [1, 2].map(index => products<number>(t, index).update(key, (count = 0) => count + 1))
  await t.run('200ms')
  await t.until(Promise.all([mesh(t, 0).leave(), ...updates]))
  expect(row).toBe(2)
})

it('too many updates of one key time out in their queue, and not in the middle of an origin write', async () => {
  let row = 0
  const writer = async (_: string, value = 0): Promise<void> => {
    await t.sleep('30ms')
    row = value
  }
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', load: (_: string) => row, writer })
  const t: Cluster = await formed(1, { seed: 9731, start })
  const updates: Promise<unknown>[] = []
  for (let i = 0; i < 300; i++) {
    updates.push(orOurError(products<number>(t, 0).update('k', (count = 0) => count + 1, { timeout: '1s' })))
    await t.run('11ms')
  }
  expect((await t.until(Promise.all(updates))).filter(Boolean)).toHaveLength(row)
  expect(row).toBeGreaterThan(100)
})

it('the last member leaves soon, although its application goes on writing', async () => {
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', writer: () => t.sleep('200ms') })
  const t: Cluster = await formed(1, { seed: 9732, start })
  const cache = products(t, 0)
  for (let i = 0; i < 50; i++) {
    void orOurError(cache.set(`key ${i}`, i))
    if (i === 10) void mesh(t, 0).leave()
    await t.run('20ms')
  }
  expect(mesh(t, 0).state).toBe('left')
})
