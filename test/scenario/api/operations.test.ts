import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { isMeshError, type PartialError } from '../../../lib/base/errors.ts'
import type { LoadContext, Version } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

/** The remaining TTL. Wall clocks differ by seconds, so this compares with an entry whose TTL is known. */
async function remainingTtlMs(t: Cluster, index: number, expiresAt = Number.NaN): Promise<number> {
  const version = await t.until(products(t, index).set('a minute from now', 1, { ttl: '1m' }))
  const reference = await t.until(products(t, index).getEntry('a minute from now'))
  expect(reference?.version).toBe(version)
  return expiresAt - (reference?.expiresAt as number) + 60_000
}

async function expectTtl(t: Cluster, index: number, expiresAt: number | undefined, ms: number): Promise<void> {
  expect(Math.abs((await remainingTtlMs(t, index, expiresAt)) - ms)).toBeLessThan(50)
}

it('a read sees the writes that the same process has begun before it, even if nobody waits for them', async () => {
  const t = await withProducts(3, 999)
  const key = keyOf(t, 0)
  await t.until(products(t, 1).set(key, 'old'))
  const written = products(t, 1).set(key, 'new')
  expect(await t.until(products(t, 1).get(key))).toBe('new')
  await t.until(written)
})

it('a value whose expiresAt has passed is gone at once, also at its primary', async () => {
  const t = await withProducts(1, 998)
  await t.until(products(t, 0).set('k', 1, { expiresAt: 0 }))
  expect(products(t, 0).peek('k')).toBeUndefined()
})

it('the ttl or expiresAt of an entry of setMany replaces both options of the call', async () => {
  const t = await withProducts(1, 997)
  const cache = products(t, 0)
  await t.until(cache.setMany([['a', 1, { expiresAt: Number.POSITIVE_INFINITY }]], { ttl: '1s' }))
  await t.until(cache.setMany([['b', 1, { ttl: '1h' }]], { expiresAt: 0 }))
  await t.until(cache.setMany([['c', 1, { ttl: undefined }]], { ttl: '1s' }))
  await t.run('2s')
  expect(await t.until(cache.hasMany(['a', 'b', 'c']))).toEqual([true, true, false])
})

it('an undefined option of an entry of setMany leaves that of the call', async () => {
  const t = await withProducts(1, 998)
  const cache = products(t, 0)
  await t.until(cache.setMany([['a', 1, { tags: undefined }]], { tags: ['summer'] }))
  expect((await t.until(cache.getEntry('a')))?.tags).toEqual(['summer'])
  await errorOf(t, cache.setMany([['b', 1, { signal: undefined }]], { signal: AbortSignal.abort() }))
  expect(await t.until(cache.has('b'))).toBe(false)
})

describe('getEntry', () => {
  it('returns value, version and expiry, at the primary and at other members', async () => {
    const t = await withProducts(3, 1000)
    const key = keyOf(t, 0)
    const version = await t.until(products(t, 1).set(key, { n: 1 }, { ttl: '10s' }))
    for (const index of [0, 1, 2]) {
      const entry = await t.until(products(t, index).getEntry(key))
      expect(entry).toMatchObject({ value: { n: 1 }, version, stale: false, tags: [] })
      expect(entry?.from).toBe(index === 0 ? 'local' : 'primary')
      await expectTtl(t, index, entry?.expiresAt, 10_000)
    }
  })

  it("returns Infinity as expiry for ttl: 'forever', and undefined for a missing key", async () => {
    const t = await withProducts(3, 1001)
    await t.until(products(t, 0).set('k', null, { ttl: 'forever' }))
    const entry = await t.until(products(t, 1).getEntry('k'))
    expect(entry).toMatchObject({ value: null, expiresAt: Number.POSITIVE_INFINITY })
    expect(await t.until(products(t, 1).getEntry('absent'))).toBeUndefined()
    await t.until(products(t, 2).delete('k'))
    expect(await t.until(products(t, 1).getEntry('k'))).toBeUndefined()
  })

  it('loads a missing key, and returns the version that is stored', async () => {
    const t = await withProducts(3, 1002, { load: (id: string) => `${id}!`, jitter: 0 })
    const key = keyOf(t, 0)
    const [loaded, waited] = await t.until(Promise.all([products(t, 1).getEntry(key), products(t, 2).getEntry(key)]))
    expect([loaded?.value, waited?.value]).toEqual([`${key}!`, `${key}!`])
    // The request that comes first begins the load.
    expect([loaded?.from, waited?.from]).toContain('load')
    expect(waited?.version).toBe(loaded?.version)
    const stored = await t.until(products(t, 0).getEntry(key))
    expect(stored).toMatchObject({ value: `${key}!`, version: loaded?.version, from: 'local' })
    expect(await t.until(products(t, 2).getEntry('other', { load: false }))).toBeUndefined()
  })

  it('returns the stored version of a value that was loaded under a lease', async () => {
    // The primary has not declared the cache, so the caller loads.
    const t = await formed(2, {
      seed: 1003,
      start: (member, index) => index === 1 && member.cache('products', { ttl: '1h', load: () => 'mine', jitter: 0 })
    })
    const key = keyOf(t, 0)
    const entry = await t.until(products(t, 1).getEntry(key))
    expect(entry).toMatchObject({ value: 'mine', from: 'load' })
    await t.run('10ms')
    expect(await t.until(products(t, 1).getEntry(key))).toMatchObject({ version: entry?.version, from: 'primary' })
    await expectTtl(t, 1, entry?.expiresAt, 3_600_000)
  })

  it.each([null, undefined])('returns undefined if the loader returned %s', async nothing => {
    const t = await withProducts(3, 1004, { load: () => nothing })
    for (const index of [0, 1, 2, 1]) expect(await t.until(products(t, index).getEntry('k'))).toBeUndefined()
  })

  it('returns an expired entry for a loaded value that is not stored', async () => {
    const load = (_key: string, { store }: LoadContext): string => {
      store(false)
      return 'passing'
    }
    const t = await withProducts(3, 1005, { load })
    const key = keyOf(t, 0)
    const entry = await t.until(products(t, 1).getEntry(key))
    expect(entry?.value).toBe('passing')
    await expectTtl(t, 1, entry?.expiresAt, 0)
    expect(await t.until(products(t, 1).compareAndSet(key, entry?.version as Version, 'next'))).toBe(false)
  })
})

describe('compareAndSet', () => {
  it('sets the value only if the key has the given version', async () => {
    const t = await withProducts(3, 1010)
    const key = keyOf(t, 0)
    const first = await t.until(products(t, 1).set(key, 'a'))
    const second = (await t.until(products(t, 2).compareAndSet(key, first, 'b'))) as Version
    expect(second > first).toBe(true)
    for (const index of [0, 1, 2]) expect(await t.until(products(t, index).compareAndSet(key, first, 'c'))).toBe(false)
    expect(await t.until(products(t, 1).getEntry(key))).toMatchObject({ value: 'b', version: second })
  })

  it('with null sets a key that is missing, expired, deleted, or unknown to the loader', async () => {
    const t = await withProducts(3, 1011, { load: () => null })
    const set = (expected: Version | null, value: unknown) =>
      t.until(products(t, 1).compareAndSet('k', expected, value, { ttl: '1s' }))
    expect(await set(null, 1)).toBeTypeOf('string')
    expect(await set(null, 2)).toBe(false)
    await t.run('1100ms')
    expect(await set(null, 3)).toBeTypeOf('string')
    await t.until(products(t, 2).delete('k'))
    expect(await set(null, 4)).toBeTypeOf('string')
    await t.until(products(t, 2).delete('k'))
    expect(await t.until(products(t, 2).get('k'))).toBeNull()
    expect(await set(null, 5)).toBeTypeOf('string')
    expect(await t.until(products(t, 0).get('k'))).toBe(5)
  })

  it('keeps the running TTL, unless the call has another', async () => {
    const t = await withProducts(3, 1012)
    const version = await t.until(products(t, 1).set('k', 1, { ttl: '10s' }))
    await t.run('4s')
    const kept = (await t.until(products(t, 2).compareAndSet('k', version, 2))) as Version
    const entry = await t.until(products(t, 2).getEntry('k'))
    await expectTtl(t, 2, entry?.expiresAt, 6_000)
    await t.until(products(t, 2).compareAndSet('k', kept, 3, { ttl: '1m' }))
    await t.run('20s')
    expect(await t.until(products(t, 1).get('k'))).toBe(3)
  })

  it('keeps a running load from storing its value', async () => {
    const t: Cluster = await withProducts(3, 1014, { load: () => t.sleep('1s').then(() => 'old') })
    const loading = watch(t, products(t, 1).get('k'))
    await t.run('100ms')
    expect(await t.until(products(t, 2).compareAndSet('k', null, 'new'))).toBeTypeOf('string')
    await t.run('2s')
    expect(loading.value).toBe('old')
    expect(await t.until(products(t, 0).get('k'))).toBe('new')
  })

  it('needs a ttl for a new key if this member has not declared the cache', async () => {
    const t = await formed(2, {
      seed: 1015,
      start: (member, index) => index === 0 && member.cache('products', { ttl: '1h' })
    })
    const version = await t.until(products(t, 0).set('k', 1))
    expect(await t.until(products(t, 1).compareAndSet('k', version, 2))).toBeTypeOf('string')
    expect((await errorOf(t, products(t, 1).compareAndSet('new', null, 2))).message).toContain('its ttl is not known')
    expect(await t.until(products(t, 1).compareAndSet('new', null, 2, { ttl: '1m' }))).toBeTypeOf('string')
  })
})

describe('update', () => {
  const inc = (now: unknown): number => ((now as number | undefined) ?? 0) + 1

  it('returns the new value, and loses none of sixty concurrent updates of one key', async () => {
    const t = await withProducts(3, 1021)
    const returned = await t.until(Promise.all(times(60, i => products<number>(t, i % 3).update('k', inc))))
    expect(returned.sort((a, b) => Number(a) - Number(b))).toEqual(times(60, i => i + 1))
    expect(await t.until(products(t, 0).get('k'))).toBe(60)
  })

  it('lets the callers of one process take turns after a conflict, so that none is passed over', async () => {
    const t: Cluster = await withProducts(2, 1026)
    const calls: number[] = []
    const loop = async (caller: number): Promise<void> => {
      const slow = (now: unknown) => t.sleep('5ms').then(() => calls.push(caller) && inc(now))
      for (let i = 0; i < 10; i++) await products(t, 1).update('k', slow)
    }
    await t.until(Promise.all(times(10, loop)))
    expect(await t.until(products(t, 0).get('k'))).toBe(100)
    expect(calls.length).toBeLessThan(115)
    expect(new Set(calls.slice(50, 60)).size).toBe(10)
  })

  it('waits for no other update without a conflict, and not for ever after one', async () => {
    const t = await withProducts(1, 1027)
    const cache = products(t, 0)
    const hang = () => new Promise<never>(() => {})
    void cache.update('k', hang)
    const first = watch(t, cache.update('k', inc))
    void cache.update('k', now => (now === undefined ? 'lost' : hang()))
    await t.run('100ms')
    const patient = watch(t, cache.update('k', inc))
    const hurried = watch(t, cache.update('k', inc, { timeout: '1s' }))
    await t.run('2s')
    expect([first.value, hurried.error, patient.state]).toMatchObject([1, { code: 'ERR_MESH_TIMEOUT' }, 'pending'])
    await t.run('5s')
    expect(patient.value).toBe(2)
  })

  it('ends the queue when updates write nothing any more', async () => {
    const t: Cluster = await withProducts(1, 1029)
    const update = (next?: number) =>
      watch(
        t,
        products(t, 0).update('k', () => t.sleep('20ms').then(() => next))
      )
    const updates = [update(1), update(2)]
    for (let i = 0; i < 100; i++) {
      await t.run('10ms')
      updates.push(update())
    }
    await t.run('30ms')
    expect(updates.filter(({ state }) => state !== 'fulfilled')).toEqual([])
  })

  it('refuses an update if too many of its key wait', { tags: ['long'] }, async () => {
    const t = await withProducts(1, 1019)
    const cache = products(t, 0)
    void cache.update('k', inc)
    void cache.update('k', now => (now === undefined ? 'lost' : new Promise(() => {})))
    await t.run('10ms')
    const updates = times(16_384, () => watch(t, cache.update('k', inc)))
    await t.run('10ms')
    expect(updates.slice(-2)).toMatchObject([{ state: 'pending' }, { error: { code: 'ERR_MESH_OVERLOADED' } }])
  })

  it('works off a long queue in turns, and refuses the updates that have waited for 30 s', async () => {
    const t: Cluster = await withProducts(1, 1028)
    const updates = times(40, () =>
      watch(
        t,
        products(t, 0).update('k', now => t.sleep('990ms').then(() => inc(now)))
      )
    )
    await t.run('35s')
    const refused = times(8, () => ({ code: 'ERR_MESH_TIMEOUT', outcome: undefined }))
    expect(updates.map(({ value, error }) => value ?? error)).toMatchObject([...times(32, i => i + 1), ...refused])
  })

  it('changes nothing if fn returns undefined, and returns the present value', async () => {
    const t = await withProducts(3, 1022)
    const version = await t.until(products(t, 1).set('k', 'kept'))
    expect(await t.until(products(t, 2).update('k', () => undefined))).toBe('kept')
    expect(await t.until(products(t, 2).update('none', () => undefined))).toBeUndefined()
    expect((await t.until(products(t, 0).getEntry('k')))?.version).toBe(version)
  })

  it('keeps the running TTL, waits for a slow fn, and never loads', async () => {
    let loads = 0
    const t: Cluster = await withProducts(3, 1023, { load: () => ++loads })
    await t.until(products(t, 1).set('k', 1, { ttl: '10s' }))
    await t.until(products(t, 1).update('k', now => t.sleep('2s').then(() => inc(now))))
    await t.run('7s')
    expect(await t.until(products(t, 2).get('k', { load: false }))).toBe(2)
    await t.run('2s')
    expect(await t.until(products(t, 2).has('k'))).toBe(false)
    await t.until(products(t, 2).update('absent', inc))
    expect(loads).toBe(0)
  })

  it('rejects with the error of fn, or with ERR_MESH_CONFLICT if others are always faster', async () => {
    const t = await withProducts(3, 1024)
    const failure = new Error('mine')
    const failing = products(t, 1).update('k', () => Promise.reject(failure))
    expect(await errorOf(t, failing)).toBe(failure)
    let tries = 0
    const conflicting = products(t, 1).update('k', async () => {
      await products(t, 2).set('k', ++tries)
      return 'mine'
    })
    expect((await errorOf(t, conflicting)).code).toBe('ERR_MESH_CONFLICT')
    expect(tries).toBe(32)
    expect(await t.until(products(t, 0).get('k'))).toBe(32)
  })

  it('fails at its timeout while its function hangs', async () => {
    const t = await withProducts(1, 1025)
    const hanging = products(t, 0).update('k', () => new Promise(() => {}), { timeout: '1s' })
    expect((await errorOf(t, hanging)).code).toBe('ERR_MESH_TIMEOUT')
  })

  it('names its whole timeout if the read of a later try is late', async () => {
    const t: Cluster = await withProducts(1, 1026, {
      load: () => t.sleep('600ms').then(() => 1),
      writer: async () => {}
    })
    const losing = () => products(t, 0).delete('k')
    const error = await errorOf(t, products(t, 0).update('k', losing, { timeout: '1s' }))
    expect(error.message).toContain('within the 1000 ms that this call allowed')
  })

  it('fails at its timeout if a later try reads the stored value first, and then waits for a load', async () => {
    let loads = 0
    const t: Cluster = await withProducts(2, 1027, {
      load: () => t.sleep(loads++ === 0 ? '1ms' : '10s').then(() => 1),
      writer: async () => {}
    })
    const key = keyOf(t, 1)
    const beganMs = t.now
    const update = products(t, 0).update(key, () => products(t, 0).delete(key), { timeout: '1s' })
    expect(await t.until(update.catch(({ code }) => [code, t.now - beganMs]))).toEqual([
      'ERR_MESH_TIMEOUT',
      expect.closeTo(1_000)
    ])
  })

  it('changes nothing if it times out or is aborted', async () => {
    const t: Cluster = await withProducts(3, 1025)
    const slow = (): Promise<string> => t.sleep('5s').then(() => 'late')
    expect((await errorOf(t, products(t, 1).update('k', slow, { timeout: '1s' }))).code).toBe('ERR_MESH_TIMEOUT')
    const stop = new AbortController()
    const stopped = watch(t, products(t, 1).update('k', slow, { signal: stop.signal }))
    await t.run('100ms')
    stop.abort()
    await t.run('10s')
    expect(stopped.error).toBe(stop.signal.reason)
    expect(await t.until(products(t, 1).has('k'))).toBe(false)
  })
})

describe('touch', () => {
  it('extends or shortens the TTL, and keeps the version', async () => {
    const t = await withProducts(3, 1030)
    const version = await t.until(products(t, 1).set('k', 'v', { ttl: '2s' }))
    expect(await t.until(products(t, 2).touch('k', '1m'))).toBe(true)
    await t.run('10s')
    expect(await t.until(products(t, 0).getEntry('k'))).toMatchObject({ value: 'v', version })
    expect(await t.until(products(t, 2).touch('k', '1s'))).toBe(true)
    await t.run('1100ms')
    expect(await t.until(products(t, 0).has('k'))).toBe(false)
    expect(await t.until(products(t, 2).touch('k', 'forever'))).toBe(false)
  })

  it('returns false for a missing key, and for one that the loader did not find', async () => {
    const t = await withProducts(3, 1031, { load: () => null, negativeTtl: '1s' })
    expect(await t.until(products(t, 1).touch('k', '1m'))).toBe(false)
    await t.until(products(t, 1).get('k'))
    expect(await t.until(products(t, 1).touch('k', '1m'))).toBe(false)
  })
})

describe('expiresAt', () => {
  it('expires a value at that time, and deletes one whose time has passed', async () => {
    const t = await withProducts(3, 1040)
    const wallMs = async (): Promise<number> => {
      await t.until(products(t, 1).set('now', 1, { ttl: '1m' }))
      return ((await t.until(products(t, 1).getEntry('now')))?.expiresAt as number) - 60_000
    }
    await t.until(products(t, 1).set('k', 1, { expiresAt: (await wallMs()) + 5_000 }))
    await t.run('4s')
    expect(await t.until(products(t, 2).get('k'))).toBe(1)
    await t.run('2s')
    expect(await t.until(products(t, 2).get('k'))).toBeUndefined()
    await t.until(products(t, 1).set('k', 2))
    await t.until(products(t, 1).set('k', 3, { expiresAt: (await wallMs()) - 1 }))
    expect(await t.until(products(t, 2).get('k'))).toBeUndefined()
  })

  it('may be an Instant or a ZonedDateTime, as a ttl may be a Temporal.Duration', async () => {
    const t = await withProducts(3, 1042)
    const cache = products(t, 1)
    await t.until(cache.set('ttl', 1, { ttl: Temporal.Duration.from({ seconds: 5 }) }))
    const end = Temporal.Instant.fromEpochMilliseconds((await t.until(cache.getEntry('ttl')))?.expiresAt as number)
    await t.until(cache.set('set', 2, { expiresAt: end }))
    await t.until(cache.getOrSet('loaded', () => 3, { expiresAt: end.toZonedDateTimeISO('Asia/Tokyo') }))
    const readAll = () => t.until(products(t, 2).getMany(['ttl', 'set', 'loaded']))
    await t.run('3s')
    expect(await readAll()).toEqual([1, 2, 3])
    await t.run('3s')
    expect(await readAll()).toEqual([undefined, undefined, undefined])
  })

  it('is refused beside a ttl, or if it is no timestamp', async () => {
    const t = await withProducts(3, 1041)
    for (const options of [{ expiresAt: 1, ttl: '1m' }, { expiresAt: 'tomorrow' }, { expiresAt: Number.NaN }])
      expect((await errorOf(t, products(t, 0).set('k', 1, options as never))).code).toBe('ERR_MESH_OPTION')
  })
})

describe('entries, size and hasMany', () => {
  it('cover the values of all members, with or without a prefix, and load nothing', async () => {
    let loads = 0
    const t = await withProducts(3, 1042, { load: () => ++loads })
    const entries = times(300, i => [i < 100 ? `a${i}` : `b${i}`, i] as const)
    await t.until(products(t, 0).setMany(entries))
    const read = async (options?: { prefix: string }): Promise<Map<string, unknown>> => {
      const found = new Map<string, unknown>()
      for await (const [key, value] of products(t, 1).entries(options)) found.set(key, value)
      return found
    }
    expect(await t.until(read())).toEqual(new Map(entries))
    expect((await t.until(read({ prefix: 'a' }))).size).toBe(100)
    expect(await t.until(products(t, 2).size())).toBe(300)
    expect(await t.until(products(t, 2).size({ prefix: 'b' }))).toBe(200)
    expect(await t.until(products(t, 1).hasMany(['a1', 'no such key', 'b200']))).toEqual([true, false, true])
    expect(loads).toBe(0)
  })

  it('may have keys as long as a URL', async () => {
    const t = await withProducts(3, 1043)
    const url = `https://shop.example/?q=${'x'.repeat(7_900)}`
    await t.until(products(t, 0).set(url, 1))
    expect(await t.until(products(t, 1).getMany([url, `${url}y`]))).toEqual([1, undefined])
  })
})

describe('writes of many keys', () => {
  it('may have a TTL for each entry, and deleteMany tells which keys had a value', async () => {
    const t = await withProducts(3, 1040)
    const keys = times(200, i => `k${i}`)
    const framesBefore = mesh(t, 1).stats().framesSentTotal
    const entries = keys.map((key, i) => [key, i, { ttl: i % 2 === 0 ? '1h' : '1s' }] as const)
    const writing = products(t, 1).setMany(entries)
    await t.run(0)
    // One frame goes to each of the two other members, and at most a ping besides.
    expect(mesh(t, 1).stats().framesSentTotal - framesBefore).toBeLessThanOrEqual(3)
    await t.until(writing)
    expect(await t.until(products(t, 2).getMany(keys))).toEqual(times(200, i => i))
    await t.run('1100ms')
    const deleted = await t.until(products(t, 0).deleteMany([...keys, 'absent']))
    expect([deleted.length, deleted.filter(Boolean).length]).toEqual([keys.length + 1, 100])
    expect(await t.until(products(t, 0).deleteMany([]))).toEqual([])
    expect(mesh(t, 1).stats().writesTotal).toBe(200)
  })

  it('take any iterable of entries, such as a Map', async () => {
    const t = await withProducts(3, 1041)
    await t.until(products(t, 1).setMany(new Map([['a', 1]]), { ttl: '1s' }))
    expect(await t.until(products(t, 2).get('a'))).toBe(1)
    await t.run('1100ms')
    expect(await t.until(products(t, 2).has('a'))).toBe(false)
    await t.until(products(t, 1).setMany([]))
  })

  it('go on if one member does not answer, and name the failed keys by position', async () => {
    const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', backups: 0 })
    const t = await formed(3, { seed: 1042, start })
    const ownKey = keyOf(t, 1)
    const pausedKey = keyOf(t, 0)
    t.pause(0)
    const values = new Map([ownKey, pausedKey].map((key, i) => [key, i]))
    const failedSet = watch(t, products(t, 1).setMany(values, { timeout: '500ms' }))
    const failedDelete = watch(t, products(t, 1).deleteMany([ownKey, pausedKey], { timeout: '500ms' }))
    await t.run('1s')
    const { code, errors, values: versions } = failedSet.error as PartialError
    expect([code, [...errors.keys()]]).toEqual(['ERR_MESH_PARTIAL', [1]])
    expect(isMeshError(errors.get(1), 'ERR_MESH_TIMEOUT')).toBe(true)
    expect(versions[0]).toBeTypeOf('string')
    expect((failedDelete.error as PartialError).values).toEqual([true, undefined])
  })

  it('may have more entries than one member takes at once', { tags: ['long'] }, async () => {
    const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', backups: 0 })
    const t = await formed(2, { seed: 1043, start })
    const entries = times(34_000, i => [`k${i}`, i] as const)
    await t.until(products(t, 1).setMany(entries))
    expect(mesh(t, 0).stats().records + mesh(t, 1).stats().records).toBe(34_000)
    expect(await t.until(products(t, 1).getMany(entries.map(([key]) => key)))).toHaveLength(34_000)
  })
})

it.each([['5s'], [5_000], [{ tll: '5s' }]])('a load fails if its loader calls store(%o)', async choice => {
  const t = await withProducts(1, 1143)
  const error = await errorOf(
    t,
    products(t, 0).getOrSet('hat', ({ store }) => store(choice as never))
  )
  expect(error.message).toContain("Write store({ ttl: '5s' }).")
})

it('setMany writes more bytes than may wait for one member', { tags: ['long'] }, async () => {
  const t = await withProducts(2, 1430, { backups: 0 }, { options: { memory: '200mb' } })
  const page = new Uint8Array(100_000)
  await t.until(products(t, 0).setMany(times(1_000, i => [`page-${i}`, page])))
  expect(await t.until(products(t, 0).size())).toBe(1_000)
})

it('the updates of a key keep one queue, although some of them write nothing', async () => {
  const t = await withProducts(1, 9730)
  let runs = 0
  const update = (i: number) =>
    products<number>(t, 0).update('key', async (now = 0) => {
      runs++
      await t.sleep(20)
      return i % 5 === 0 ? undefined : now + 1
    })
  await t.until(Promise.all(times(200, i => t.sleep(10 * i).then(() => update(i)))))
  expect(await t.until(products(t, 0).get('key'))).toBe(160)
  expect(runs).toBeLessThan(2 * 200)
})
