import { describe, expect, it, vi } from 'vitest'
import type { Counter } from '../../../lib/api/counter.ts'
import { NAMESPACES_MAX, Partitioner } from '../../../lib/cluster/placement/partitioner.ts'
import { FollowerStream } from '../../../lib/replication/follower-stream.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { loseLinksTo } from '../../support/copied.ts'
import { errorOf, formed, mesh, times, watch } from '../../support/scenario.ts'

const hits = (t: Cluster, index: number, ttl: '1m' | 'forever' = '1m'): Counter =>
  mesh(t, index).counter('hits', { ttl })

describe('a counter', () => {
  it('adds up the calls of all members, and is 0 at first and after a reset', async () => {
    const t = await formed(3, { seed: 1300 })
    expect(await t.until(hits(t, 1).get('k'))).toBe(0)
    const sums = await t.until(Promise.all(times(300, i => hits(t, i % 3).add('k'))))
    expect(sums.map(({ value }) => value).sort((a, b) => a - b)).toEqual(times(300, i => i + 1))
    for (const index of [0, 1, 2]) expect(await t.until(hits(t, index).get('k'))).toBe(300)
    await t.until(hits(t, 2).reset('k'))
    expect(await t.until(hits(t, 0).get('k'))).toBe(0)
  })

  it('gets no lower count from a backup than its own add has returned', async () => {
    const t = await formed(3, { seed: 1299 })
    const addToAll = () => t.until(Promise.all(times(30, i => hits(t, 1).add([i]))))
    await addToAll()
    await t.run('1s')
    // The backups hear nothing of the second add.
    vi.spyOn(FollowerStream.prototype, 'markPending').mockImplementation(() => {})
    await addToAll()
    loseLinksTo(t, 0)
    await t.run(5)
    const reads = times(30, i => watch(t, hits(t, 1).get([i])))
    await t.run('100ms')
    expect(new Set(reads.map(({ value, state }) => value ?? state))).toEqual(new Set([2, 'pending']))
  })

  it('counts no add of a burst twice if the primary dies with all replies', { tags: ['long'] }, async () => {
    const t = await formed(4, { seed: 2 })
    await t.until(hits(t, 0).add('k', 0))
    await t.run('1s')
    const { topology } = t.partsOf(0)
    const namespace = '["counter","hits",""]'
    const primary = t.meshes.findIndex(({ id }) => id === topology.primaryOfKey(namespace, 'sk'))
    const writer = t.meshes.findIndex((_, i) => t.partsOf(i).store.usageOf(namespace).records === 0)
    t.cutOneWay([primary], [writer])
    const adds = Promise.all(times(16_000, () => hits(t, writer).add('k')))
    await t.run(100)
    t.crash(primary)
    await t.until(adds)
    expect(await t.until(hits(t, writer).get('k'))).toBe(16_000)
  })

  it('adds negative numbers and fractions too', async () => {
    const t = await formed(2, { seed: 1301 })
    const sums: number[] = []
    for (const by of [5, -7, 0.5, 0, 2.5]) sums.push((await t.until(hits(t, 1).add('k', by))).value)
    expect(sums).toEqual([5, -2, -1.5, -1.5, 1])
  })

  it('may have another TTL for each count, and tells 0 from none', async () => {
    const t = await formed(2, { seed: 1303 })
    const { expiresAt } = await t.until(hits(t, 0).add('k', 1, { ttl: '5s' }))
    await t.until(hits(t, 1).add('k', -1, { ttl: '1h' }))
    expect(await t.until(hits(t, 0).getEntry('k'))).toEqual({ value: 0, expiresAt })
    await t.run('6s')
    expect(await t.until(hits(t, 1).getEntry('k'))).toBeUndefined()
  })

  it('is replaced by `set` with a new TTL, also with a shorter one', async () => {
    const t = await formed(3, { seed: 1305 })
    await t.until(hits(t, 0).add('k', 3))
    await t.until(hits(t, 1).set('k', 10, { ttl: '5s' }))
    expect((await t.until(hits(t, 2).add('k'))).value).toBe(11)
    await t.run('6s')
    expect((await t.until(hits(t, 2).add('k'))).value).toBe(1)
    await t.until(hits(t, 1).set('k', 20, { ttl: '1h' }))
    await t.run('59m')
    expect(await t.until(hits(t, 0).get('k'))).toBe(20)
  })

  it.each([Number.NaN, 2 ** 53, '5', undefined])('refuses to be set to %s', async value => {
    const t = await formed(1, { seed: 1306 })
    await expect(hits(t, 0).set('k', value as number)).rejects.toThrow(
      /to be a number within .* counter\.set\(key, 5\)/
    )
  })

  it('can be cleared, in whole or by prefix', async () => {
    const t = await formed(3, { seed: 1304 })
    const sums = (): Promise<number[]> => t.until(Promise.all(['a1', 'a2', 'b1'].map(key => hits(t, 2).get(key))))
    await t.until(Promise.all(['a1', 'a2', 'b1'].map(key => hits(t, 0).add(key))))
    await t.until(hits(t, 1).clear({ prefix: 'a' }))
    expect(await sums()).toEqual([0, 0, 1])
    await t.until(hits(t, 1).clear())
    expect(await sums()).toEqual([0, 0, 0])
  })

  it('expires one TTL after its first `add`, even if others follow', async () => {
    const t = await formed(2, { seed: 1302 })
    const first = await t.until(hits(t, 1).add('k'))
    await t.run('50s')
    const second = await t.until(hits(t, 1).add('k'))
    expect(Math.abs(second.expiresAt - first.expiresAt)).toBeLessThanOrEqual(5)
    await t.run('11s')
    expect(await t.until(hits(t, 0).get('k'))).toBe(0)
    const next = await t.until(hits(t, 1).add('k'))
    expect(next.value).toBe(1)
    expect(next.expiresAt - first.expiresAt).toBeGreaterThan(60_000)
  })

  it("never expires if its ttl is 'forever', and its results say so", async () => {
    const t = await formed(2, { seed: 1303 })
    expect(await t.until(hits(t, 1, 'forever').add('k'))).toEqual({ value: 1, expiresAt: Number.POSITIVE_INFINITY })
    await t.run('10m')
    expect(await t.until(hits(t, 0, 'forever').get('k'))).toBe(1)
  })

  it('refuses an `add` that would exceed the range of exact integers', async () => {
    const t = await formed(2, { seed: 1304 })
    expect((await t.until(hits(t, 1).add('k', Number.MAX_SAFE_INTEGER))).value).toBe(Number.MAX_SAFE_INTEGER)
    const error = await errorOf(t, hits(t, 1).add('k'))
    expect(error.code).toBe('ERR_MESH_VALUE')
    expect(error.message).toContain('reset the counter')
    expect((await errorOf(t, hits(t, 1).add('low', -Number.MAX_VALUE))).code).toBe('ERR_MESH_VALUE')
    expect((await t.until(hits(t, 0).add('k', -1))).value).toBe(Number.MAX_SAFE_INTEGER - 1)
    expect(await t.until(hits(t, 0).get('low'))).toBe(0)
  })

  it('shares nothing with a cache of the same name', async () => {
    const t = await formed(3, { seed: 1305, start: member => member.cache<unknown>('hits', { ttl: '1h' }) })
    const cache = mesh(t, 1).cache<unknown>('hits')
    await t.until(cache.set('k', 'text'))
    await t.until(hits(t, 1).add('k'))
    expect(await t.until(cache.get('k'))).toBe('text')
    await t.until(cache.clear())
    expect(await t.until(hits(t, 2).get('k'))).toBe(1)
    await t.until(mesh(t, 1).cache('counter', { ttl: '1h', version: 'hits' }).set('k', 'text'))
    expect(await t.until(hits(t, 2).get('k'))).toBe(1)
  })

  it('cannot be declared again with another ttl, or with invalid options', async () => {
    const t = await formed(1, { seed: 1306 })
    expect(hits(t, 0)).toBe(hits(t, 0))
    expect(() => hits(t, 0, 'forever')).toThrow(
      "The counter 'hits' is declared already with another ttl (60000, now Infinity)"
    )
    expect(() => mesh(t, 0).counter('other', {} as never)).toThrow('Expected ttl of counter')
    expect(() => mesh(t, 0).counter('other', undefined as never)).toThrow('to be an object')
    expect(() => mesh(t, 0).counter('', { ttl: 1 })).toThrow("mesh.counter('hits', { ttl: '1m' })")
    expect(() => mesh(t, 0).counter('other', { ttl: 0 })).toThrow("ttl of counter 'other'")
    expect(() => mesh(t, 0).counter('other', { ttl: 1, jitter: 0 } as never)).toThrow("Unknown option 'jitter'")
  })
})

describe('a cached function', () => {
  const price = (t: Cluster, index: number, calls: string[] = []) =>
    mesh(t, index).cached(
      'price',
      async (sku: string, pieces: number) => {
        calls.push(`${sku} ${pieces}`)
        return sku.length * pieces
      },
      { ttl: '1h' }
    )

  it('runs once in the whole mesh for each list of arguments', async () => {
    const calls: string[] = []
    const t = await formed(3, { seed: 1310, start: member => void member })
    const functions = [0, 1, 2].map(index => price(t, index, calls))
    const all = await t.until(Promise.all(times(30, i => (functions[i % 3] as (typeof functions)[0])('lamp', 2))))
    expect(new Set(all)).toEqual(new Set([8]))
    expect(await t.until(price(t, 1, calls)('lamp', 3))).toBe(12)
    expect(calls).toEqual(['lamp 2', 'lamp 3'])
  })

  it('has a cache whose keys are the arguments', async () => {
    const calls: string[] = []
    const t = await formed(2, { seed: 1311 })
    const priceOf = price(t, 1, calls)
    await t.until(priceOf('lamp', 2))
    expect(await t.until(priceOf.cache.delete(['lamp', 2]))).toBe(true)
    await t.until(priceOf('lamp', 2))
    expect(calls).toHaveLength(2)
    expect(priceOf.cache).toBe(mesh(t, 1).cache('price'))
  })

  it('rejects like a loader, and refuses arguments that are no key', async () => {
    const t = await formed(1, { seed: 1312 })
    const wrong = mesh(t, 0).cached(
      'wrong',
      (_id: string): string => {
        throw new Error('down')
      },
      { ttl: '1h' }
    )
    expect((await errorOf(t, wrong('k'))).code).toBe('ERR_MESH_LOAD')
    for (const args of [[], [undefined], [null], ['k', { page: 1 }]]) {
      const error = await errorOf(t, wrong(...(args as [string])))
      expect(error).toMatchObject({ code: 'ERR_MESH_KEY', message: expect.stringContaining('Pass the option key') })
    }
  })

  it('needs a function and options, and takes no `load`', async () => {
    const t = await formed(1, { seed: 1313 })
    const declare =
      (...args: unknown[]) =>
      () =>
        (mesh(t, 0).cached as (...args: unknown[]) => unknown)(...args)
    expect(declare('f', 5, { ttl: 1 })).toThrow('second argument of cached to be a function')
    expect(declare('f', () => 1)).toThrow('options of cached')
    expect(declare('f', () => 1, '1h')).toThrow('options of cached')
    expect(declare('f', () => 1, {})).toThrow("ttl of cache 'f'")
    expect(declare('f', () => 1, { ttl: 1, load: () => 1 })).toThrow('it takes no load')
    expect(declare('f', () => 1, { ttl: 1, key: 'all' })).toThrow("key of the cached function 'f' to be a function")
    expect(declare('f', () => 1, { ttl: 1, key: () => 'all', loadMany: () => [] })).toThrow('it takes no loadMany')
  })
})

it('a counter refuses the options that only a cache has', async () => {
  const t = await formed(1, { seed: 1310 })
  const counter = hits(t, 0)
  const calls: (() => Promise<unknown>)[] = [
    () => counter.waitForBackups({ regions: true } as never),
    () => counter.clear({ soft: true } as never),
    () => counter.get('k', { load: false } as never),
    () => counter.getEntry('k', { from: 'near' } as never)
  ]
  for (const call of calls) expect(await errorOf(t, call())).toMatchObject({ code: 'ERR_MESH_OPTION' })
})

describe('many names', () => {
  it('are refused beyond 4,096 in one process, and the known ones go on', { tags: ['long'] }, async () => {
    const t = await formed(1, { seed: 2190, start: () => {} })
    const declare = (user: number) => mesh(t, 0).counter(`quota:${user}`, { ttl: '1m' })
    times(4_096, declare)
    expect(() => declare(4_096)).toThrow(/into keys/)
    expect(await t.until(declare(0).add('today'))).toMatchObject({ value: 1 })
  })

  it('of earlier processes leave room for the versions of a cache', () => {
    const partitioner = new Partitioner('shop')
    times(NAMESPACES_MAX, user => partitioner.learn(`["counter","quota:${user}",""]`))
    partitioner.learn('["products","1"]')
    expect(partitioner.versionsOf('["products","2"]')).toContain('["products","1"]')
  })
})
