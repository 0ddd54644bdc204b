import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, it, vi } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions, WriteBehindOptions } from '../../../lib/api/cache-options.ts'
import type { MeshError } from '../../../lib/base/errors.ts'
import { WriteHandler } from '../../../lib/cache/primary/write-handler.ts'
import { FencingTokens } from '../../../lib/features/origin-writes/fencing-tokens.ts'
import { WriteBehind } from '../../../lib/features/origin-writes/write-behind.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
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
  watch
} from '../../support/scenario.ts'
import { withSeeds } from '../../support/seeds.ts'

interface StartOptions
  extends Partial<Omit<CacheOptions<unknown, string>, 'load' | 'loadMany' | 'keyFilter' | 'writeBehind'>> {
  members?: number
  /** Members that have declared the cache without a writer. */
  withoutWriter?: readonly number[]
  writeBehind?: WriteBehindOptions
  faults?: ClusterOptions['faults']
}

async function startMesh(
  seed: number,
  options: StartOptions = {}
): Promise<{ t: Cluster; origin: Rows; warnings: string[] }> {
  const { members = 3, withoutWriter = [], writeBehind = {}, faults = {}, ...rest } = options
  const origin = new Rows()
  const warnings: string[] = []
  const t = await formed(members, {
    seed,
    faults,
    start: (member, index) => {
      member.on('warning', ({ code }) => warnings.push(`${index} ${code}`))
      const withWriter = { writer: origin.writer(index), writeBehind: { delay: '300ms', ...writeBehind } } as const
      const declared = withoutWriter.includes(index) ? {} : withWriter
      member.cache<unknown, string>('products', { ttl: '1h', jitter: 0, load: origin.load(), ...declared, ...rest })
    }
  })
  origin.within(t)
  return { t, origin, warnings }
}

const stats = (t: Cluster, index: number) => mesh(t, index).stats()

describe('write-behind', () => {
  it('resolves when the cache has the value, and writes only the latest one to the origin later', async () => {
    const { t, origin } = await startMesh(3000)
    const key = keyOf(t, 0)
    for (const value of [1, 2, 3]) await t.until(products(t, 1 + (value % 2)).set(key, value))
    expect(origin.calls).toBe(0)
    expect(await t.until(products(t, 2).get(key))).toBe(3)
    expect([0, 1, 2].map(index => stats(t, index).originWritesPending)).toEqual([1, 0, 0])
    await t.run('400ms')
    expect(origin.stored).toMatchObject([{ key, value: 3, member: 0 }])
    expect(stats(t, 0)).toMatchObject({ originWritesPending: 0, originWritesTotal: 1, originWritesLostTotal: 0 })
  })

  it('calls the writer for each kind of write, with undefined for a delete', async () => {
    const { t, origin } = await startMesh(3001)
    const cache = products(t, 1)
    const version = await t.until(cache.set('a', 1))
    await t.until(cache.compareAndSet('a', version, 2))
    expect(await t.until(cache.compareAndSet('a', version, 9))).toBe(false)
    await t.until(cache.update('b', now => ((now as number | undefined) ?? 0) + 1))
    await t.until(cache.setMany([['c', 3]])) // biome-ignore format: short
    await t.until(cache.delete('d'))
    await t.until(cache.getOrSet('e', () => 5))
    await t.run('1s')
    expect(Object.fromEntries(origin.stored.map(({ key, value }) => [key, value]))).toEqual({
      a: 2,
      b: 1,
      c: 3,
      d: undefined
    })
  })

  it('calls the writer outside the async context of the write, with rising versions', async () => {
    const requests = new AsyncLocalStorage<string>()
    const seen: unknown[] = []
    const { t } = await startMesh(3002, {
      writer: (_key, _value, { version }) => void seen.push(requests.getStore(), version)
    })
    const key = keyOf(t, 1)
    const versions: string[] = []
    for (const value of [1, 2]) {
      versions.push(await t.until(requests.run('request', () => products(t, 1).set(key, value))))
      await t.run('1s')
    }
    expect(seen).toEqual([undefined, versions[0], undefined, versions[1]])
    expect((versions[0] as string) < (versions[1] as string)).toBe(true)
  })

  it('calls the writer outside the async context of a read that waits for it', async () => {
    const requests = new AsyncLocalStorage<string>()
    const seen: unknown[] = []
    const { t } = await startMesh(3007, { writer: () => void seen.push(requests.getStore()) })
    const key = keyOf(t, 1)
    await t.until(products(t, 1).delete(key))
    await t.until(requests.run('reader', () => products(t, 1).get(key)))
    expect(seen).toEqual([undefined])
  })

  it('passes a write to the origin at most once if the caller sends it again', async () => {
    const { t, origin } = await startMesh(3003, { faults: { delayMsMin: 10, delayMsMax: 10 } })
    const key = keyOf(t, 0)
    const writing = watch(t, products(t, 1).set(key, 'mine'))
    await t.run('12ms')
    t.disconnect(1, 0)
    await t.run('250ms')
    await t.until(products(t, 2).set(key, 'theirs'))
    await t.run('4s')
    expect(writing.state).toBe('fulfilled')
    expect(stats(t, 0).writesDeduplicatedTotal).toBe(1)
    expect(origin.valuesOf(key).at(-1)).toBe('theirs')
    expect(origin.valuesOf(key).filter(value => value === 'mine').length).toBeLessThanOrEqual(1)
  })

  it('sends a write to the origin although its primary has died before its reply', async () => {
    const { t, origin } = await startMesh(3091, { backupAcks: 1 })
    const keys = keysOf(t, 1, 10)
    t.cutOneWay([1], [0])
    const writing = Promise.all(keys.map(key => products(t, 0).set(key, 1)))
    await t.run('50ms')
    t.crash(1)
    await t.until(writing)
    await t.run('1s')
    expect(stats(t, 2).writesDeduplicatedTotal).toBeGreaterThan(0)
    expect(keys.map(key => origin.valuesOf(key))).toEqual(keys.map(() => [1]))
  })

  it('does not queue such a write at a member that is not the primary', async () => {
    const { t, origin } = await startMesh(3094, { members: 2, backupAcks: 1, writeBehind: { delay: '1s' } })
    const key = keyOf(t, 1)
    const handle = vi.spyOn(WriteHandler.prototype, 'handle')
    await t.until(products(t, 0).delete(keyOf(t, 0)))
    const backup = handle.mock.contexts[0] as WriteHandler
    await t.until(products(t, 0).set(key, 1))
    const [writer, resent] = handle.mock.lastCall!
    handle.mockRestore()
    // A caller with an older view sends the write again, to a member that knows its id as a backup.
    const respond = vi.fn()
    backup.handle(writer, resent, respond)
    await t.until(products(t, 0).set(key, 2))
    await t.run('2s')
    expect(origin.valuesOf(key)).toEqual([2])
    expect(respond.mock.calls).toEqual([[{ type: 'moved' }]])
  })

  it('does not let such a write overwrite a later one that was cleared', async () => {
    const { t, origin } = await startMesh(3093, { writeBehind: { delay: '50ms' } })
    const keys = keysOf(t, 1, 10)
    t.cutOneWay([1], [0])
    const writing = Promise.all(keys.map(key => products(t, 0).set(key, 1)))
    await t.run('100ms')
    await t.until(Promise.all(keys.map(key => products(t, 2).set(key, 2))))
    await t.run('100ms')
    void orOurError(products(t, 2).clear())
    await t.run('100ms')
    t.crash(1)
    await t.until(writing)
    await t.run('1s')
    const repeated = keys.filter(key => primaryOfKey(t, key) === 2)
    expect(new Set(repeated.map(key => origin.valuesOf(key).join()))).toEqual(new Set(['1,2']))
  })

  it('sends a write to the origin although its primary has died, if no primary has a queue', async () => {
    const { t, origin } = await startMesh(3095, { withoutWriter: [1, 2] })
    const key = keysHeldBy(t, 1, 1, 2)[0] as string
    t.cutOneWay([1], [0])
    const writing = products(t, 0).set(key, 1)
    await t.run('50ms')
    t.crash(1)
    await t.until(writing)
    expect(origin.valuesOf(key)).toEqual([1])
  })

  it('sends a write to the origin although its primary has died, when the key is free at the next one', async () => {
    const { t, origin } = await startMesh(3096)
    const key = keysHeldBy(t, 1, 1, 2)[0] as string
    t.pause(1)
    const writing = products(t, 0).set(key, 1)
    await t.run('50ms')
    const refuses = vi.spyOn(FencingTokens.prototype, 'refuses').mockReturnValueOnce(true)
    t.crash(1)
    await t.until(writing).finally(() => refuses.mockRestore())
    await t.run('1s')
    expect(origin.valuesOf(key)).toEqual([1])
  })

  it('says why the outcome is unknown, if only the dead primary had a queue', async () => {
    const { t, origin } = await startMesh(3097, { withoutWriter: [2] })
    t.pause(1)
    const writing = products(t, 0).set(keysHeldBy(t, 1, 1, 2)[0] as string, 1)
    await t.run('50ms')
    t.crash(1)
    expect((await errorOf(t, writing)).message).toContain(
      'has not confirmed the write, and the primary has refused the next try'
    )
    expect(origin.calls).toBe(0)
  })

  it.each(['was paused', 'was cut off from all'])(
    'overwrites no later write in the origin, after its primary %s',
    async fault => {
      const { t, origin } = await startMesh(3098)
      const keys = keysOf(t, 0, 5)
      const [changed, deleted, invalidated, touched] = keys as [string, string, string, string]
      await t.until(products(t, 1).setMany(keys.map(key => [key, 'old'] as const)))
      if (fault === 'was paused') t.pause(0)
      else t.cut([0], [1, 2])
      origin.fails = (_key, value) => value === 'old'
      await t.run('8s')
      await t.until(products(t, 1).set(changed, 'new'))
      await t.until(products(t, 1).delete(deleted))
      await t.until(products(t, 1).invalidate(invalidated))
      await t.until(products(t, 1).touch(touched, '10m'))
      await t.run('1s')
      t.heal()
      if (fault === 'was paused') t.resume(0)
      else await t.run('3s')
      origin.fails = () => false
      await t.run('30s')
      expect(keys.map(key => origin.valuesOf(key))).toEqual([['new'], [undefined], ['old'], ['old'], ['old']])
      expect(await t.until(products(t, 2).getMany(keys))).toEqual(['new', undefined, 'old', 'old', 'old'])
      expect(t.partsOf(0).stats.originWritesLostTotal).toBe(2)
    }
  )

  it.each([
    ['with', [['new'], [undefined], ['old']]],
    ['without', [['old'], ['old'], ['old']]]
  ])('heeds only origin writes of another version %s a writer, after its primary was paused', async (has, written) => {
    const origin = new Rows()
    const terms = { ttl: '1h', staleIfError: '1h', load: origin.load() } as const
    const t = await formed(3, {
      seed: 3097,
      start: (member, index) => {
        const withWriter = index === 0 || has === 'with' ? { writer: origin.writer(index), writeBehind: true } : {}
        member.cache('products', { ...terms, ...withWriter, version: index === 0 ? 1 : 2 })
      }
    })
    origin.within(t)
    const keys = keysOf(t, 0, 3)
    const [changed, deleted, softened] = keys as [string, string, string]
    origin.rows.set(softened, 'first')
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'] as const)))
    t.pause(0)
    await t.run('8s')
    const cache = products(t, 1)
    await t.until(Promise.all([cache.set(changed, 'new'), cache.delete(deleted), cache.get(softened)]))
    await t.until(cache.invalidate(softened, { soft: true }))
    await t.run('1s')
    t.resume(0)
    await t.run('10s')
    expect(keys.map(key => origin.valuesOf(key))).toEqual(written)
  })

  it('sends the writes of a hung primary to the origin if later writes of their keys did not go there', async () => {
    const { t, origin } = await startMesh(3099, { backups: 0 })
    const keys = keysOf(t, 0, 2)
    const [taken, failed] = keys as [string, string]
    origin.rows.set(taken, 'first')
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'confirmed'] as const)))
    t.pause(0)
    origin.fails = (_key, value) => value === 'new'
    await t.run('8s')
    expect(await t.until(products(t, 1).compareAndSet(taken, null, 'new'))).toBe(false)
    expect((await errorOf(t, products(t, 1).compareAndSet(failed, null, 'new'))).code).toBe('ERR_MESH_WRITER')
    t.resume(0)
    await t.run('30s')
    expect(keys.map(key => origin.rows.get(key))).toEqual(['confirmed', 'confirmed'])
  })

  it.each(['invalidated', 'merged'])(
    'sends a write to the origin although its key is %s after a split has healed',
    async change => {
      const { t, origin } = await startMesh(3099, { merge: (a, b) => `${a.value} and ${b.value}` })
      const key = keyOf(t, 0)
      origin.fails = () => true
      t.cut([0], [1, 2])
      await t.run('6s')
      if (change === 'merged') await t.until(products(t, 1).set(key, 'other'))
      await t.until(products(t, 0).set(key, 'value'))
      t.heal()
      await t.run('5s')
      if (change === 'invalidated') await t.until(products(t, 1).invalidate(key))
      origin.fails = () => false
      await t.run('30s')
      expect(origin.valuesOf(key)).toContain('value')
    }
  )

  it('deletes once, however late it writes to the origin', async () => {
    const { t } = await startMesh(3092, { members: 1, writeBehind: { delay: '10s' } })
    let deletes = 0
    products(t, 0).on('invalidate', () => deletes++)
    await t.until(products(t, 0).delete('hat'))
    await t.run('11s')
    expect(deletes).toBe(1)
  })

  it('writes through if the primary has not declared the writer, so the writes of a key keep their order', async () => {
    const { t, origin } = await startMesh(3004, { withoutWriter: [0] })
    const key = keyOf(t, 0)
    for (const [value, by] of [1, 2, 1].entries()) await t.until(products(t, by).set(key, value))
    await t.run('1s')
    expect(origin.stored.map(({ value, member }) => `${value} by ${member}`)).toEqual(['0 by 1', '1 by 2', '2 by 1'])
    await t.until(products(t, 2).delete(key))
    expect(await t.until(products(t, 1).get(key))).toBeUndefined()
    // A member without a writer writes to the cache only.
    await t.until(products(t, 0).set('x', 1))
    await t.run('1s')
    expect(origin.rows.has('x')).toBe(false)
  })

  it('does not cache a slow write-through over a write that was queued meanwhile', async () => {
    const origin = new Rows()
    const t = await formed(2, {
      seed: 3090,
      start: (member, index) =>
        member.cache('products', {
          ttl: '1h',
          load: origin.load(),
          writer: origin.writer(index),
          writeBehind: index === 0
        })
    })
    origin.within(t)
    origin.beforeMs = () => 20
    const key = keyOf(t, 0)
    const slow = products(t, 1).set(key, 'through')
    await t.run('10ms')
    await t.until(Promise.all([slow, products(t, 0).set(key, 'queued')]))
    await t.run('1s')
    expect([origin.rows.get(key), await t.until(products(t, 1).get(key))]).toEqual(['queued', 'queued'])
  })

  it('refuses a write that exceeds maxPending, and does not apply it', async () => {
    const { t, origin } = await startMesh(3005, { members: 1, writeBehind: { maxPending: 3 } })
    const cache = products(t, 0)
    for (const key of ['a', 'b', 'c', 'a']) await t.until(cache.set(key, 1))
    const error = (await errorOf(t, cache.set('d', 1))) as MeshError
    expect(error).toMatchObject({ code: 'ERR_MESH_OVERLOADED', retryable: true })
    expect(await t.until(cache.has('d'))).toBe(false)
    expect(stats(t, 0).originWritesRefusedTotal).toBe(1)
    await t.run('1s')
    await t.until(cache.set('d', 1))
    await t.run('1s')
    expect(origin.rows.size).toBe(4)
  })

  it('refuses a write that exceeds maxPending of the primary', { tags: ['long'] }, async () => {
    const { t } = await startMesh(3006, { writeBehind: { maxPending: 2, delay: '10s' } })
    const keys = keysOf(t, 0, 3)
    await t.until(products(t, 1).setMany(keys.slice(0, 2).map(key => [key, 1] as const)))
    expect((await errorOf(t, products(t, 1).set(keys[2] as string, 1))).code).toBe('ERR_MESH_OVERLOADED')
    expect(await t.until(products(t, 2).has(keys[2] as string))).toBe(false)
  })
})

describe('a comparison that expects no value', () => {
  it('does not overwrite a row that only the origin has', async () => {
    const { t, origin } = await startMesh(2180)
    origin.rows.set('k', 1)
    expect(await t.until(products(t, 1).compareAndSet('k', null, 2))).toBe(false)
  })

  it('loses no update whose value has left the cache', async () => {
    const { t, origin } = await startMesh(2181)
    const addOne = (now: unknown): number => ((now as number | undefined) ?? 0) + 1
    const slow = products(t, 1).update('k', now => t.sleep('100ms').then(() => addOne(now)))
    await t.until(products(t, 2).update('k', addOne))
    await t.until(products(t, 2).invalidate('k'))
    await t.until(slow)
    await t.run('1s')
    expect(origin.valuesOf('k')).toEqual([1, 2])
  })
})

describe('a read of a pending write', () => {
  it('does not return the old row if the new value was evicted', async () => {
    const { t, origin } = await startMesh(3010, { members: 1, maxBytes: 4_000, writeBehind: { delay: '5s' } })
    origin.rows.set('k', 'old')
    await t.until(products(t, 0).set('k', 'new'))
    for (let i = 0; i < 60; i++) await t.until(products(t, 0).set(`other ${i}`, 'x'.repeat(100)))
    expect(await t.until(products(t, 0).get('k', { load: false }))).toBeUndefined()
    expect(stats(t, 0).originWritesPending).toBe(61)
    origin.beforeMs = () => 50
    expect(await t.until(products(t, 0).get('k'))).toBe('new')
    expect(origin.valuesOf('k')).toEqual(['new'])
  })

  it('does not return the old row after a delete, an expiry or a clear', { tags: ['long'] }, async () => {
    const { t, origin } = await startMesh(3011, { writeBehind: { delay: '20s' } })
    const [deleted, over, cleared] = keysOf(t, 0, 3) as [string, string, string]
    for (const key of [deleted, over, cleared]) origin.rows.set(key, 'old')
    await t.until(products(t, 1).set(over, 'new', { ttl: '1s' }))
    await t.until(products(t, 1).set(cleared, 'new'))
    await t.until(products(t, 1).clear())
    await t.until(products(t, 1).delete(deleted))
    await t.run('2s')
    const read = [deleted, over, cleared].map(key => t.until(products(t, 2).get(key)))
    expect(await Promise.all(read)).toEqual([undefined, 'new', 'new'])
    expect(await t.until(products(t, 2).getMany([deleted, over, cleared]))).toEqual([undefined, 'new', 'new'])
  })

  it.each([0, 1])('by member %i fails after loadTimeout if the origin refuses the write', async reader => {
    const { t, origin } = await startMesh(3013, { members: 2 })
    const key = keyOf(t, 0)
    origin.rows.set(key, 'old')
    origin.fails = () => true
    await t.until(products(t, 1).delete(key))
    const reading = watch(t, products(t, reader).get(key))
    await t.run('11s')
    expect(reading.error).toMatchObject({ code: 'ERR_MESH_OVERLOADED', message: expect.stringContaining('write') })
    origin.fails = () => false
    await t.run('31s')
    expect([await t.until(products(t, reader).get(key)), origin.loads]).toEqual([undefined, 1])
  })

  it('gets the written value after loadTimeout if staleIfError allows it', async () => {
    const { t, origin } = await startMesh(3014, { members: 1, staleIfError: '1h' })
    origin.fails = () => true
    await t.until(products(t, 0).set('k', 'new', { ttl: '1s' }))
    await t.run('2s')
    expect(await t.until(products(t, 0).get('k'), '11s')).toBe('new')
  })

  it('asks the new primary if the key moves, or times out', async () => {
    const { t, origin } = await startMesh(3012, { members: 4, writeBehind: { delay: '60s' } })
    const key = keyOf(t, 3)
    t.crash(3)
    await t.run('8s')
    await t.until(products(t, primaryOfKey(t, key)).delete(key))
    origin.rows.set(key, 'old')
    origin.beforeMs = () => 3_000
    const reading = watch(t, products(t, 1).get(key))
    const timedOut = errorOf(t, products(t, 2).get(key, { timeout: '100ms' }))
    expect((await timedOut).code).toBe('ERR_MESH_TIMEOUT')
    t.restart(3)
    await t.run('9s')
    expect(reading.state).toBe('fulfilled')
    expect(await t.until(products(t, 1).get(key))).toBeUndefined()
  })
})

describe('an origin that is down', () => {
  it('gets the latest value when it is back', async () => {
    const { t, origin, warnings } = await startMesh(3020)
    const key = keyOf(t, 0)
    origin.fails = () => true
    for (let i = 1; i <= 5; i++) {
      await t.until(products(t, 1).set(key, i))
      await t.run('5s')
    }
    expect(origin.rows.size).toBe(0)
    expect(stats(t, 0).originWritesPending).toBe(1)
    origin.fails = () => false
    await t.run('31s')
    expect(origin.valuesOf(key)).toEqual([5])
    expect(stats(t, 0)).toMatchObject({ originWritesPending: 0, originWritesLostTotal: 0 })
    expect(warnings).toEqual(['0 CACHEMESH_WRITER'])
  })

  it('gets no values after retryFor, and a warning reports the loss', { tags: ['long'] }, async () => {
    const { t, origin, warnings } = await startMesh(3021, { writeBehind: { retryFor: '10s' } })
    const keys = keysOf(t, 0, 20)
    origin.fails = () => true
    await t.until(products(t, 1).setMany(keys.map(key => [key, 1] as const)))
    await t.run('60s')
    expect(stats(t, 0)).toMatchObject({ originWritesPending: 0, originWritesLostTotal: 20 })
    expect(warnings).toContain('0 CACHEMESH_ORIGIN_WRITES_LOST')
    expect(warnings.length).toBeLessThan(12)
  })
})

describe('a member with pending writes', () => {
  it('sends all of them to the origin before it leaves', async () => {
    const { t, origin } = await startMesh(3030, { writeBehind: { delay: '60s' } })
    const keys = times(200, i => `k${i}`)
    await t.until(products(t, 1).setMany(keys.map(key => [key, `of ${key}`] as const)))
    origin.beforeMs = () => 20
    origin.fails = () => t.random.float() < 0.1
    const pending = stats(t, 0).originWritesPending
    expect(pending).toBeGreaterThan(20)
    await t.until(mesh(t, 0).leave())
    expect(stats(t, 0)).toMatchObject({ originWritesPending: 0, originWritesLostTotal: 0 })
    expect(origin.rows.size).toBe(pending)
    // Each read now returns the written value.
    origin.fails = () => false
    expect(await t.until(products(t, 1).getMany(keys))).toEqual(keys.map(key => `of ${key}`))
  })

  it('sends them at once when it leaves, without the pause after a failure', async () => {
    const { t, origin } = await startMesh(3034)
    const key = keyOf(t, 0)
    origin.fails = () => true
    await t.until(products(t, 1).set(key, 1))
    await t.run('25s')
    origin.fails = () => false
    const beganMs = t.now
    await t.until(mesh(t, 0).leave())
    expect(t.now - beganMs).toBeLessThan(1_000)
    expect(origin.rows.get(key)).toBe(1)
  })

  it('sends them even if it is the only member, and refuses new writes', async () => {
    const { t, origin, warnings } = await startMesh(3031, { members: 1, writeBehind: { delay: '60s' } })
    const cache = products(t, 0)
    await t.until(cache.set('k', 1))
    origin.beforeMs = () => 500
    const leaving = mesh(t, 0).leave()
    expect((await errorOf(t, cache.set('late', 2, { timeout: '100ms' }))).code).toBe('ERR_MESH_UNAVAILABLE')
    await t.until(leaving)
    expect(Object.fromEntries(origin.rows)).toEqual({ k: 1 })
    expect(warnings).not.toContain('0 CACHEMESH_LATE_ORIGIN_WRITE')
    expect((await errorOf(t, cache.set('k', 3))).code).toBe('ERR_MESH_LEFT')
  })

  it('names the cache if it cannot tell the next primary of an origin write', async () => {
    const { t, origin } = await startMesh(3035, { members: 2 })
    const messages: string[] = []
    mesh(t, 0).on('warning', ({ message }) => messages.push(message))
    origin.beforeMs = () => 2_000
    await t.until(products(t, 0).set(keyOf(t, 0), 1))
    void mesh(t, 0).leave()
    await t.run('1990ms')
    t.pause(1)
    await t.run('2200ms')
    expect(messages.join()).toMatch(/written to the origin late.*cache 'products'/)
  })

  it('sends the write that a read waits for before a long queue', async () => {
    const { t, origin } = await startMesh(3060, { members: 1 })
    origin.beforeMs = () => 200
    await t.until(products(t, 0).setMany(times(1_000, i => [`k${i}`, 1])))
    await t.until(products(t, 0).delete('lamp'))
    await t.run('500ms')
    expect(await t.until(products(t, 0).get('lamp'), '1s')).toBeUndefined()
  })

  it('lets no read wait for the pause of a refused value that was deleted since', async () => {
    const writer = vi.fn((_: string, value: unknown) =>
      value === 'bad' ? Promise.reject(new Error('constraint')) : undefined
    )
    const { t } = await startMesh(3061, { members: 1, writer })
    await t.until(products(t, 0).set('lamp', 'bad'))
    // The tenth failure begins a pause of at least 15 s. Even a write that a read waits for pauses for up to 2 s.
    while (writer.mock.calls.length < 10) await t.run('100ms')
    await t.run('2s')
    await t.until(products(t, 0).delete('lamp'))
    expect(await t.until(products(t, 0).get('lamp'), '200ms')).toBeUndefined()
  })

  it('takes more than 5 s to leave if its queue needs that', async () => {
    const { t, origin } = await startMesh(3072, { members: 1, writeBehind: { concurrency: 1 } })
    origin.beforeMs = () => 100
    await t.until(products(t, 0).setMany(times(100, i => [`k${i}`, i] as const)))
    await t.until(mesh(t, 0).leave())
    expect(origin.rows.size).toBe(100)
  })

  it('lets no write-through wait for the whole queue', async () => {
    const { t, origin } = await startMesh(3073, { members: 1, writeBehind: { concurrency: 1 } })
    origin.beforeMs = () => 100
    await t.until(products(t, 0).deleteMany(times(100, i => `k${i}`)))
    await t.run('1s')
    expect(await t.until(products(t, 0).compareAndSet('k99', null, 1), '1s')).toBeTruthy()
  })

  it('sends other writes too while reads wait for many', async () => {
    const { t, origin } = await startMesh(3063, { members: 1 })
    origin.beforeMs = () => 200
    const cache = products(t, 0)
    await t.until(cache.set('lamp', 1))
    const deleteAndRead = async (key: string): Promise<void> => {
      for (let round = 0; round < 20; round++) await cache.delete(key).then(() => cache.get(key))
    }
    for (let i = 0; i < 30; i++) watch(t, deleteAndRead(`k${i}`))
    await t.run('2s')
    expect(origin.rows.get('lamp')).toBe(1)
  })

  it('spares an origin that is down, although reads wait for ever new values', async () => {
    const writer = vi.fn(() => Promise.reject(new Error('down')))
    const { t } = await startMesh(3064, { members: 1, writer })
    for (let i = 0; i < 100; i++) {
      await t.until(products(t, 0).delete('lamp'))
      watch(t, products(t, 0).get('lamp'))
      await t.run(50)
    }
    expect(writer.mock.calls.length).toBeLessThan(10)
  })

  it('counts no completed origin write as lost, and warns once, if the next primary hangs', {
    tags: ['long']
  }, async () => {
    const { t, origin, warnings } = await startMesh(3062)
    origin.beforeMs = () => 200
    await t.until(products(t, 0).setMany(keysOf(t, 0, 150).map(key => [key, 1])))
    const leaving = mesh(t, 0).leave()
    await t.run('2800ms')
    t.pause(1)
    await t.until(leaving)
    expect(origin.rows.size).toBe(150)
    expect(warnings).not.toContain('0 CACHEMESH_ORIGIN_WRITES_LOST')
    expect(warnings).toEqual([...new Set(warnings)])
  })

  it('does not warn of an old value if all members leave together', async () => {
    const { t, origin, warnings } = await startMesh(3035, { writeBehind: { delay: '60s' } })
    const keys = times(200, i => `k${i}`)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 1] as const)))
    origin.beforeMs = () => 1 + t.random.float() * 20
    const leave = (index: number) => t.sleep(index * 10).then(() => mesh(t, index).leave())
    await t.until(Promise.all(times(3, leave)))
    expect(origin.rows.size).toBe(keys.length)
    expect(warnings).toEqual([])
  })

  it('warns of lost values if the origin does not answer before the deadline', async () => {
    const { t, origin, warnings } = await startMesh(3032, { writeBehind: { delay: '60s' } })
    const keys = keysOf(t, 0, 30)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 1] as const)))
    origin.beforeMs = () => 60_000
    const beganMs = t.now
    await t.until(mesh(t, 0).leave({ timeout: '2s' }))
    expect(t.now - beganMs).toBeLessThan(3_000)
    expect(stats(t, 0)).toMatchObject({ originWritesPending: 0, originWritesLostTotal: keys.length })
    expect(warnings).toContain('0 CACHEMESH_ORIGIN_WRITES_LOST')
  })

  it('loses only these writes in a crash', async () => {
    const { t, origin } = await startMesh(3033, { backups: 0, writeBehind: { delay: '1s' } })
    const keys = times(100, i => `k${i}`)
    const lost = keys.filter(key => primaryOfKey(t, key) === 0)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'stored'] as const)))
    await t.run('2s')
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'newer'] as const)))
    t.crash(0)
    await t.run('9s')
    for (const key of keys) expect(origin.rows.get(key)).toBe(lost.includes(key) ? 'stored' : 'newer')
    t.restart(0)
    await t.run('4s')
    expect(await t.until(products(t, 0).get(lost[0] as string))).toBe('stored')
  })
})

describe('a key that moves with a pending write', () => {
  async function startMoving(seed: number, writeBehind: WriteBehindOptions = {}) {
    const started = await startMesh(seed, { members: 4, writeBehind })
    const { t } = started
    const key = keyOf(t, 3)
    t.crash(3)
    await t.run('8s')
    return { ...started, key, primary: primaryOfKey(t, key) }
  }

  it('is written to the origin at once by the previous primary, before later values', async () => {
    const { t, origin, key, primary } = await startMoving(3040, { delay: '20s' })
    await t.until(products(t, primary).set(key, 'before'))
    t.restart(3)
    await t.run('2s')
    expect(primaryOfKey(t, key)).toBe(3)
    expect(origin.stored).toMatchObject([{ value: 'before', member: primary }])
    await t.until(products(t, primary).set(key, 'after'))
    await t.run('21s')
    expect(origin.valuesOf(key)).toEqual(['before', 'after'])
  })

  it('has its new value even before the previous primary has written it to the origin', async () => {
    const { t, origin, key, primary } = await startMoving(3041, { delay: '60s' })
    origin.rows.set(key, 'old')
    await t.until(products(t, primary).set(key, 'new'))
    origin.beforeMs = () => 3_000
    t.restart(3)
    await t.run('2500ms')
    expect(primaryOfKey(t, key)).toBe(3)
    // The new primary looks the key up at the previous one before it loads.
    expect(await t.until(products(t, 1).get(key))).toBe('new')
    await t.run('4s')
    expect(origin.rows.get(key)).toBe('new')
    expect(await t.until(products(t, 1).get(key))).toBe('new')
  })

  const addOne = (now: unknown): number => (now as number) + 1

  /** The origin has 1 and takes 3 s to write 2, which the cache has dropped. */
  async function writeSlowly(t: Cluster, origin: Rows, key: string): Promise<void> {
    origin.rows.set(key, 1)
    origin.beforeMs = (_key, value) => (value === 2 ? 3_000 : 0)
    await t.until(products(t, 0).set(key, 2))
    await t.until(products(t, 0).invalidate(key))
  }

  async function untilJoined(t: Cluster): Promise<void> {
    const weight = (): number => t.partsOf(3).membership.self.weight
    for (let i = 0; i < 5_000 && weight() === 0; i++) await t.run('1ms')
    expect(weight()).toBe(1)
  }

  it('is not loaded by the new primary before the previous one has written it to the origin', async () => {
    const { t, origin, key } = await startMoving(3043)
    await writeSlowly(t, origin, key)
    t.restart(3)
    await untilJoined(t)
    const cache = products(t, 3)
    await t.until((cache as LoadingCache<unknown>).refresh(key))
    expect(await t.until(cache.get(key))).toBe(2)
    expect(await t.until(cache.update(key, addOne))).toBe(3)
  })

  it('gets no update on a row that was loaded while the previous primary was paused', async () => {
    const { t, origin, key, primary } = await startMoving(3044)
    await writeSlowly(t, origin, key)
    t.restart(3)
    await untilJoined(t)
    t.pause(primary)
    const updating = products(t, 3).update(key, addOne)
    await t.run('1800ms')
    t.resume(primary)
    expect(await t.until(updating)).toBe(3)
  })

  it('is not loaded by a newcomer that has no link to the member that has left with it', async () => {
    const { t, origin, key, primary: leaver } = await startMoving(3045)
    await writeSlowly(t, origin, key)
    const leaving = mesh(t, leaver).leave()
    await t.run('1s')
    t.cut([leaver], [3])
    t.restart(3)
    await t.run('1500ms')
    expect(await t.until(products(t, (leaver + 1) % 3).update(key, addOne))).toBe(3)
    await t.until(leaving)
    await untilJoined(t)
  })

  it('does not get the old row that the new primary has loaded for itself before', async () => {
    const { t, origin } = await startMesh(3049, { members: 2, writeBehind: { delay: '20s' } })
    const key = keyOf(t, 0)
    await writeSlowly(t, origin, key)
    origin.beforeMs = () => 50
    t.pause(0)
    expect(await t.until(products(t, 1).get(key))).toBe(1)
    t.resume(0)
    await t.until(mesh(t, 0).leave())
    expect(await t.until(products(t, 1).update(key, addOne))).toBe(3)
  })

  it('reaches the origin in the order of its writes, also if it comes back', async () => {
    const { t, origin, key, primary } = await startMoving(3046)
    origin.beforeMs = (_key, value) => (value === 1 ? 6_000 : 100)
    await t.until(products(t, primary).set(key, 1))
    t.restart(3)
    await untilJoined(t)
    await t.until(products(t, 3).set(key, 2))
    await t.run('1s')
    void mesh(t, 3).leave({ timeout: '20s' })
    await t.run('2s')
    await t.until(products(t, primary).set(key, 3))
    await t.run('8s')
    expect(origin.valuesOf(key)).toEqual([1, 2, 3])
  })

  it('keeps a later value in the cache when the previous primary has written its own to the origin', async () => {
    const { t, origin, key, primary } = await startMoving(3048)
    origin.beforeMs = () => 2_000
    await t.until(products(t, primary).set(key, 1))
    t.restart(3)
    await untilJoined(t)
    await t.until(products(t, 3).set(key, 2))
    await t.run('6s')
    expect(await t.until(products(t, 3).get(key, { load: false }))).toBe(2)
  })

  it.each(['the previous primary dies', 'the new one leaves'])('gets its later write if %s', async end => {
    const { t, origin, key, primary } = await startMoving(3047)
    origin.beforeMs = (_key, value) => (value === 1 ? 60_000 : 0)
    await t.until(products(t, primary).set(key, 1))
    t.restart(3)
    await untilJoined(t)
    await t.until(products(t, 3).set(key, 2))
    await t.run('2s')
    expect(origin.valuesOf(key)).toEqual([])
    if (end === 'the previous primary dies') t.crash(primary)
    else void mesh(t, 3).leave({ timeout: '5s' })
    await t.run('5s')
    expect(origin.valuesOf(key)).toEqual([2])
  })

  it.each([0, 4_000])('gets its later write in place of one that the origin refuses after %i ms', async ms => {
    const { t, origin, key, primary } = await startMoving(3070)
    origin.fails = (_key, value) => value === 1
    origin.beforeMs = (_key, value) => (value === 1 ? ms : 0)
    await t.until(products(t, primary).set(key, 1))
    t.restart(3)
    await untilJoined(t)
    await t.until(products(t, 3).set(key, 2))
    await t.run('6s')
    origin.fails = () => false
    await t.run('30s')
    expect([origin.valuesOf(key), stats(t, primary).originWritesLostTotal]).toEqual([[2], 0])
  })

  it.each(['stays', 'moves'])('is loaded soon after an outage of the origin if it %s', async way => {
    const { t, origin, key, primary } = await startMoving(3071)
    origin.fails = () => true
    await t.until(products(t, primary).set(key, 1))
    await t.until(products(t, primary).invalidate(key))
    if (way === 'moves') t.restart(3)
    for (let seconds = 0; seconds < 100 && origin.calls < 9; seconds++) await t.run('1s')
    const reading = products(t, 0).get(key)
    await t.run('3s')
    origin.fails = () => false
    expect(await t.until(reading, '3s')).toBe(1)
  })

  it('keeps the newer value in an origin that compares versions', async () => {
    const { t, origin, key, primary } = await startMoving(3042, { delay: '500ms' })
    origin.isCareful = true
    origin.beforeMs = (_key, value) => (value === 'before' ? 9_000 : 0)
    await t.until(products(t, primary).set(key, 'before'))
    t.restart(3)
    await t.run('2500ms')
    await t.until(products(t, 3).set(key, 'after'))
    // The origin still runs its call.
    t.crash(primary)
    await t.run('12s')
    expect(origin.valuesOf(key)).toEqual(['after'])
    expect(await t.until(products(t, 3).get(key))).toBe('after')
  })
})

/** Runs random calls for a few keys with a faulty origin, evictions, and a member that leaves and joins again. */
async function wrongValuesAfterChaos(seed: number): Promise<string[]> {
  const { t, origin } = await startMesh(seed, {
    members: 4,
    maxBytes: 3_000,
    backups: 1,
    writeBehind: { delay: '200ms' }
  })
  origin.isCareful = true
  const dice = t.random.fork('writers')
  const keys = times(8, i => `k${i}`)
  origin.beforeMs = () => dice.float() * 60
  origin.fails = () => dice.float() < 0.1
  const all: Promise<unknown>[] = []
  let leaving: Promise<unknown> = Promise.resolve()
  for (let i = 0; i < 200; i++) {
    const cache = products(t, dice.integer(3))
    const key = keys[dice.integer(keys.length)] as string
    const value = `${i} ${'x'.repeat(dice.integer(600))}`
    const set = () => cache.set(key, value)
    const get = () => cache.get(key)
    const fill = (): Promise<unknown> => cache.set(`filler ${dice.integer(20)}`, 'x'.repeat(500))
    const act = [set, set, get, get, fill, () => cache.delete(key)][dice.integer(6)] as () => Promise<unknown>
    // Some of the calls may fail.
    all.push(orOurError(act()))
    if (i === 100) leaving = mesh(t, 3).leave()
    if (i === 150) {
      // The leaving member first hands over its records.
      await t.until(leaving)
      t.restart(3)
    }
    await t.run(dice.integer(40))
  }
  await t.until(Promise.all(all))
  await t.run('60s')
  const wrong: string[] = []
  for (const key of keys) {
    const value = await t.until(products(t, 0).get(key, { load: false }))
    if (value !== undefined && value !== origin.rows.get(key)) wrong.push(`${key} is ${value}`)
  }
  if (t.meshes.some(member => member.stats().originWritesPending > 0)) wrong.push('a write is still pending')
  return wrong
}

describe('a cache with write-behind', () => {
  withSeeds('ends without values that differ from the origin', { from: 3100, count: 20 }, async seed => {
    expect(await wrongValuesAfterChaos(seed)).toEqual([])
  })

  it('would end with such values if loads did not wait for pending writes', { tags: ['long'] }, async () => {
    const spy = vi.spyOn(WriteBehind.prototype, 'whenWritten').mockReturnValue(undefined)
    const wrong: string[] = []
    for (let seed = 3100; seed < 3120 && wrong.length === 0; seed++) wrong.push(...(await wrongValuesAfterChaos(seed)))
    expect(wrong.length).toBeGreaterThan(0)
    spy.mockRestore()
  })
})

it('a primary that writes to the origin after a stall drops the old row that others have loaded meanwhile', async () => {
  const { t, origin } = await startMesh(3090, { backups: 0 })
  const key = keyOf(t, 1)
  await t.until(products(t, 0).set(key, 'old'))
  await t.run('1s')
  await t.until(products(t, 0).set(key, 'new'))
  t.pause(1)
  await t.run('9s')
  expect(await t.until(products(t, 0).get(key))).toBe('old')
  t.resume(1)
  await t.run('10s')
  expect([origin.stored.at(-1)?.value, await t.until(products(t, 0).get(key))]).toEqual(['new', 'new'])
})

it('a primary that writes to the origin after a stall keeps the value if others have only touched it', async () => {
  const { t } = await startMesh(3092)
  const key = keyOf(t, 1)
  await t.until(products(t, 0).set(key, 'new'))
  await t.run(100)
  t.pause(1)
  await t.run('9s')
  await t.until(products(t, 0).touch(key, '10m'))
  t.resume(1)
  await t.run('10s')
  expect(await t.until(products(t, 0).has(key))).toBe(true)
})

it('a value gets its own try, even if the call for the value before it outlasts retryFor', async () => {
  const writer = vi.fn((_: string, value: unknown) => (value === 1 ? new Promise<void>(() => {}) : undefined))
  const { t } = await startMesh(3091, { members: 1, writer, writeBehind: { retryFor: '5s' } })
  await t.until(products(t, 0).set('lamp', 1))
  await t.run('1s')
  await t.until(products(t, 0).set('lamp', 2))
  await t.run('1m')
  expect([writer.mock.calls.map(([, value]) => value), stats(t, 0).originWritesLostTotal]).toEqual([[1, 2], 0])
})
