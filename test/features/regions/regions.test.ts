/** Two regions of three members each, 80 ms apart. Each has a mesh of its own, and both read the same database. */
import { describe, expect, it, vi } from 'vitest'
import type { Cache, LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { KeyFilter } from '../../../lib/api/key-filter.ts'
import type { MeshEvents } from '../../../lib/api/mesh.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { RegionFollower } from '../../../lib/features/regions/region-follower.ts'
import { FollowerStream } from '../../../lib/replication/follower-stream.ts'
import type { Cluster, MemberOptions } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { formed, keyOf, mesh, primaryOfKey, products, times, watch } from '../../support/scenario.ts'

const EU = [0, 1, 2]
const US = [3, 4, 5]
const KEYS = times(60, i => `p${i}`)
/** The way, and a few milliseconds in each region. */
const PROPAGATION_MS = 100

interface Scenario {
  readonly t: Cluster
  readonly rows: Map<string, number>
  /** Changes the rows in the database. */
  write(keys: readonly string[], row: number): void
  /** The rows that a member reads, each one once. */
  read(index: number): Promise<unknown[]>
}

async function twoRegions(
  seed: number,
  options: Partial<CacheOptions<never, string>> = {},
  ofMember: MemberOptions = {}
): Promise<Scenario> {
  const rows = new Map(KEYS.map(key => [key, 1]))
  const load = (key: string): number | undefined => rows.get(key)
  const t = await formed(6, {
    seed,
    start: member => member.cache('products', { ttl: '1d', load, ...options } as never),
    options: index => ({ region: EU.includes(index) ? 'eu' : 'us', ...ofMember }),
    faults: { betweenRegionsMs: 80 }
  })
  const write = (keys: readonly string[], row: number): void => {
    for (const key of keys) rows.set(key, row)
  }
  const read = async (index: number): Promise<unknown[]> => {
    const values = await t.until(Promise.all(KEYS.map(key => products(t, index).get(key))))
    return [...new Set(values)]
  }
  return { t, rows, write, read }
}

describe('two regions', () => {
  it.each(['fetch', 'copy'] as const)(
    'keep stale windows with %s, if only members without keys declare',
    async regions => {
      const load = () => Promise.reject(new Error('down'))
      const t = await formed(4, {
        seed: 61,
        start: (member, index) =>
          index % 2 &&
          member.cache('products', {
            ttl: '2s',
            staleIfError: '1h',
            regions,
            load: regions === 'fetch' ? load : undefined
          } as never),
        options: index => ({ region: index < 2 ? 'eu' : 'us', weight: index % 2 ? 0 : 1 })
      })
      await t.until(products(t, 1).set('k', 'row'))
      await t.run(PROPAGATION_MS)
      expect(await t.until(products(t, 3).get('k'))).toBe('row')
      await t.run('3s')
      expect(await t.until(products(t, 3).get('k'))).toBe('row')
    }
  )

  it('copy at once to a new member that does not declare the cache, if it has no merge', async () => {
    const t = await formed(3, {
      seed: 63,
      start: (member, index) => index !== 1 && member.cache('products', { ttl: '1h', regions: 'copy' }),
      options: index => ({ region: index < 2 ? 'eu' : 'us' })
    })
    await t.until(mesh(t, 1).leave())
    t.restart(1)
    await t.run('2s')
    for (const index of [0, 2]) {
      await t.until(products(t, index).setMany(KEYS.map(key => [key, index])))
      await t.run('500ms')
    }
    expect(await t.until(products(t, 0).getMany(KEYS))).toEqual(KEYS.map(() => 2))
  })

  it('do not lag while steady writes arrive in time', { tags: ['long'] }, async () => {
    const { t } = await twoRegions(62)
    for (let i = 0; i < 100; i++, await t.run(20)) await t.until(products(t, 0).deleteMany(KEYS.slice(0, 6)))
    const lagMs = Math.max(...EU.map(index => mesh(t, index).stats().regionLagMs))
    expect(lagMs).toBeGreaterThan(0)
    expect(lagMs).toBeLessThan(5 * PROPAGATION_MS)
  })

  it('do not lag after a member has paused during a clear, although writes go on', async () => {
    const { t } = await twoRegions(62)
    t.pause(5)
    await t.until(products(t, 0).clear({ prefix: 'p1' }))
    void t.sleep('2s').then(() => t.resume(5))
    for (let i = 0; i < 25; i++, await t.run(200)) await t.until(products(t, 0).deleteMany(KEYS.slice(0, 12)))
    expect(Math.max(...EU.map(index => mesh(t, index).stats().regionLagMs))).toBeLessThan(5 * PROPAGATION_MS)
  })

  it('have a mesh each', async () => {
    const { t } = await twoRegions(1)
    const seen = [0, 3].map(index =>
      mesh(t, index)
        .members.map(({ id }) => id)
        .sort()
    )
    expect(seen).toEqual([
      ['member-0', 'member-1', 'member-2'],
      ['member-3', 'member-4', 'member-5']
    ])
  })

  it('hear of deletes and writes as soon as the changes can arrive', async () => {
    const { t, write, read } = await twoRegions(2)
    expect(await read(3)).toEqual([1])
    write(KEYS, 2)
    await t.until(
      Promise.all(KEYS.map((key, i) => (i % 2 === 0 ? products(t, 0).set(key, 2) : products(t, 0).delete(key))))
    )
    await t.run(PROPAGATION_MS)
    expect(await read(4)).toEqual([2])
  })

  it('hear of a write-behind again when the database has it late, also after touch and invalidate', async () => {
    const writer = (key: string, row: number) => void scenario.rows.set(key, row)
    const scenario: Scenario = await twoRegions(42, { writer, writeBehind: { delay: '30s' } } as never)
    const { t, read } = scenario
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 2])))
    await t.run('1s')
    await t.until(Promise.all([products(t, 0).touch('p1', '2d'), products(t, 0).invalidate('p2')]))
    await t.run('15s')
    expect(await read(3)).toEqual([1])
    await t.run('20s')
    expect(await read(3)).toEqual([2])
  })

  it('take no shortening touch of an old row for a later write', async () => {
    const { t, write, read } = await twoRegions(63)
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 2])))
    await t.run('2s')
    await t.until(Promise.all(KEYS.map(key => products(t, 3).touch(key, '1h'))))
    t.heal()
    await t.run('6s')
    expect([await read(0), await read(3)]).toEqual([[2], [2]])
  })

  it('read whole values while cross-region changes arrive', async () => {
    const { t, read } = await twoRegions(25)
    await read(3)
    await t.until(products(t, 0).deleteMany(KEYS))
    for (const endMs = t.now + 2 * PROPAGATION_MS; t.now < endMs; await t.run(0.2))
      expect(new Set(await t.until(products(t, 3).getMany(KEYS)))).toEqual(new Set([1]))
  })

  it('hear of a clear and of an invalidated tag', async () => {
    const { t, write, read } = await twoRegions(3, { tags: () => ['all'] })
    const clears = [
      () => products(t, 3).clear(),
      () => products(t, 0).clear({ prefix: 'p' }),
      () => mesh(t, 0).invalidateTag('all')
    ]
    for (const [i, clear] of clears.entries()) {
      await read(1)
      await read(4)
      write(KEYS, i + 2)
      await t.until(clear())
      await t.run(PROPAGATION_MS + 20)
      expect([await read(2), await read(5)]).toEqual([[i + 2], [i + 2]])
    }
  })

  it.each(['invalidate', 'fetch'] as const)(
    'hear of a soft clear of keys that only one has, with %s',
    { tags: ['long'] },
    async regions => {
      const { t, write, read } = await twoRegions(43, { tags: () => ['all'], staleIfError: '1h', regions })
      const clears = [() => products(t, 0).clear({ soft: true }), () => mesh(t, 0).invalidateTag('all', { soft: true })]
      for (const [i, clear] of clears.entries()) {
        await t.until(products(t, 0).clear())
        await t.run('11s')
        await read(3)
        write(KEYS, i + 2)
        // Member 4 hears of the clear late, and would give its old values to the other region.
        t.cut([4], [3, 5])
        await t.until(clear())
        expect(await read(1)).toEqual([i + 2])
        t.heal()
        await t.until(products(t, 0).waitForBackups({ regions: true }))
        expect(await read(5)).toEqual([i + 2])
      }
    }
  )

  it('keep the later of two values that are written at once', async () => {
    const { t } = await twoRegions(4)
    await t.until(Promise.all([products(t, 0).set('p1', 2), products(t, 3).set('p1', 3)]))
    await t.run(500)
    const stored = await t.until(Promise.all([1, 4].map(index => products(t, index).get('p1', { load: false }))))
    expect(stored.filter(value => value !== undefined)).toHaveLength(1)
  })

  it.each([
    [0, 3],
    [3, 0]
  ])('keep no value that member %i has written to the origin before member %i', async (first, second) => {
    const writer = async (key: string, row: number) => {
      scenario.rows.set(key, row)
      if (row === 2) await scenario.t.sleep('60ms')
    }
    const scenario: Scenario = await twoRegions(45, { writer } as never)
    const { t, read } = scenario
    const slow = KEYS.map(key => products(t, first).set(key, 2))
    await t.run('10ms')
    await t.until(Promise.all([...slow, ...KEYS.map(key => products(t, second).set(key, 3))]))
    await t.run('1s')
    expect([await read(0), await read(3)]).toEqual([[3], [3]])
  })

  it('have nothing to do with a cache that stays in its region', async () => {
    const { t, write, read } = await twoRegions(5, { regions: false })
    await read(3)
    write(KEYS, 2)
    await t.until(products(t, 0).clear())
    await t.until(products(t, 0).delete('p1'))
    await t.run(500)
    expect(await read(3)).toEqual([1])
  })
})

it('a region with another version of a cache hears of a clear and of an invalidated tag', async () => {
  let row = 1
  const t = await formed(2, {
    seed: 44,
    start: (member, i) => member.cache('products', { ttl: '1d', version: i + 1, tags: () => ['all'], load: () => row }),
    options: index => ({ region: `r${index}` })
  })
  const here = products(t, 0)
  const there = products(t, 1)
  for (const clear of [() => here.clear(), () => here.invalidateTag('all')]) {
    await t.until(there.get('p1'))
    row++
    await t.until(clear())
    await t.until(here.waitForBackups({ regions: true }))
    expect(await t.until(there.get('p1'))).toBe(row)
  }
})

it('a clear does not teach a version to another region, or old versions would outlast all deploys', async () => {
  const t = await formed(2, {
    seed: 44,
    start: (member, i) => member.cache('products', { ttl: '1d', version: i + 1, load: () => 1 }),
    options: index => ({ region: `r${index}` })
  })
  await t.until(products(t, 0).clear())
  await t.until(products(t, 0).waitForBackups({ regions: true }))
  const own = namespaceOf('products', 2)
  expect(t.partsOf(1).topology.versionsOf(own)).toEqual([own])
})

it.each([false, true])(
  'two regions stop loading a key of a busy partition that both have changed, with a third one cut: %s',
  async isCut => {
    let loads = 0
    const t = await formed(3, {
      seed: 63,
      start: member => member.cache('products', { ttl: '1d', load: () => ++loads }),
      options: index => ({ region: `r${index}` }),
      faults: { betweenRegionsMs: 80 }
    })
    const [key, neighbour] = keysOfOnePartition('sim', 'products', 2) as [string, string]
    const loadsOfReads = async (): Promise<number> => {
      const before = loads
      for (let round = 0; round < 100; round++) {
        await t.until(Promise.all([0, 1].map(index => products(t, index).set(neighbour, round))))
        await t.until(Promise.all([0, 1].map(index => products(t, index).get(key))))
        await t.run('20ms')
      }
      return loads - before
    }
    if (isCut) t.cut([0, 1], [2])
    await t.until(Promise.all([0, 1].map(index => products(t, index).delete(key))))
    expect(await loadsOfReads()).toBeGreaterThan(2)
    expect(await loadsOfReads()).toBe(0)
  }
)

it('three regions hear of two clears that follow each other closely', async () => {
  let row = 1
  const t = await formed(3, {
    seed: 41,
    start: member => member.cache('products', { ttl: '1d', load: () => row }),
    options: index => ({ region: `r${index}` }),
    faults: { betweenRegionsMs: 80 }
  })
  // The clock of one region is ahead of the others by the time of the way.
  for (const reader of [0, 1, 2]) {
    const first = (reader + 1) % 3
    const second = (reader + 2) % 3
    await t.run('20s')
    await t.until(products(t, first).clear())
    await t.run(PROPAGATION_MS)
    await t.until(products(t, reader).get('p1'))
    row++
    await t.until(products(t, second).clear())
    await t.run(PROPAGATION_MS)
    expect(await t.until(products(t, reader).get('p1'))).toBe(row)
  }
})

it.each([false, true])(
  'a primary that has missed a position gets it with the partition, and tells nothing again; link breaks: %s',
  async isBroken => {
    const { t } = await twoRegions(63)
    const sent = (): number => EU.reduce((sum, index) => sum + mesh(t, index).stats().regionChangesSentTotal, 0)
    // A newcomer misses positions in this way if it joins between two moves.
    const heard = vi.spyOn(RegionFollower.prototype, 'handleProgress').mockImplementation(() => {})
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 1])))
    await t.run('6s')
    if (!isBroken) heard.mockRestore()
    const before = sent()
    const { topology } = t.partsOf(0)
    watch(t, mesh(t, 0).leave())
    while (topology.table().partitionsOf(topology.self).length > 0) await t.world.run(0.05)
    if (isBroken) {
      t.cut([0], [1, 2])
      for (const next of [1, 2]) t.disconnect(0, next)
      await t.run('50ms')
      heard.mockRestore()
      t.heal()
    }
    await t.run('5s')
    expect([mesh(t, 0).state, before, sent()]).toEqual(['left', KEYS.length, KEYS.length])
  }
)

it('a new link brings each position once, although the first member was primary of all partitions', async () => {
  const { t } = await twoRegions(64, { backups: 0 })
  for (const index of EU) t.crash(index)
  for (const index of EU) {
    t.restart(index)
    await t.run('3s')
  }
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 1])))
  await t.run('6s')
  const heard = vi.spyOn(RegionFollower.prototype, 'handleProgress')
  t.disconnect(0, 1)
  await t.run('2s')
  const told = heard.mock.calls.flatMap(([peer, { positions }]) => (peer === 'member-0' ? positions : []))
  const primaries = told.map(({ partition }) => t.partsOf(0).topology.primaryOf(partition))
  expect([...new Set(primaries)]).toEqual(['member-0'])
})

describe('a cut between two regions', () => {
  it('stops nobody, and ends with equal values', { tags: ['long'] }, async () => {
    const { t, write, read } = await twoRegions(6)
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    const begunMs = t.now
    for (const key of KEYS) await t.until(products(t, 0).delete(key))
    expect((t.now - begunMs) / KEYS.length).toBeLessThan(10)
    await t.run('10m')
    expect([await read(0), await read(3)]).toEqual([[2], [1]])
    t.heal()
    await t.run('5s')
    expect([await read(0), await read(3)]).toEqual([[2], [2]])
  })

  it('may last longer than tombstones and values', { tags: ['long'] }, async () => {
    const { t, write, read } = await twoRegions(7, {}, { tombstoneTtl: '10s' })
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    const short = { ttl: '5s' } as const
    await t.until(
      Promise.all(KEYS.map((key, i) => (i % 2 === 0 ? products(t, 0).set(key, 2, short) : products(t, 0).delete(key))))
    )
    await t.run('5m')
    t.heal()
    await t.run('5s')
    expect(await read(3)).toEqual([2])
  })

  it('may last longer than the tombstone of a clear', { tags: ['long'] }, async () => {
    const { t, write, read } = await twoRegions(11, {}, { tombstoneTtl: '10s' })
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    await t.until(products(t, 0).clear())
    await t.run('2m')
    t.heal()
    await t.run('5s')
    expect(await read(3)).toEqual([2])
  })

  it('loses no tag that looks like a key under a cleared prefix', async () => {
    const { t, write, read } = await twoRegions(46, { tags: () => ['shoes'] })
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    await t.until(products(t, 0).invalidateTag('shoes'))
    await t.run('2s')
    await t.until(products(t, 3).clear({ prefix: 'h' }))
    t.heal()
    await t.run('5s')
    expect(await read(3)).toEqual([2])
  })

  it.each([false, true])(
    'may outlast all processes that have made a clear, with soft: %s',
    { tags: ['long'] },
    async soft => {
      const { t, write, read } = await twoRegions(44, {}, { tombstoneTtl: '10s' })
      await read(3)
      t.cut(EU, US)
      write(KEYS, 2)
      await t.until(products(t, 0).clear({ soft }))
      await t.run('12s')
      for (const index of EU) {
        t.crash(index)
        t.restart(index)
        await t.run('8s')
      }
      t.heal()
      await t.run('5s')
      expect(await read(3)).toEqual([2])
    }
  )

  it('may outlast a split, its tombstones and their primary, although the other side has told more', {
    tags: ['long']
  }, async () => {
    const { t, write, read } = await twoRegions(66, {}, { tombstoneTtl: '10s' })
    t.cut([1, 2], [0, ...US])
    await t.run('5s')
    for (let i = 0; i < 4; i++) await t.until(products(t, 0).setMany(KEYS.map(key => [key, 1])))
    await t.run('12s')
    await read(3)
    write(KEYS, 2)
    await t.until(products(t, 1).deleteMany(KEYS))
    t.heal()
    t.cut(EU, US)
    await t.run('14s')
    t.crash(1)
    await t.run('5s')
    t.heal()
    await t.run('20s')
    expect(await read(3)).toEqual([2])
  })

  /** During a cut, one region deletes more keys than it has memory for tombstones. The other one has the old values. */
  async function withDroppedTombstones(backups: number) {
    const { t, write, read } = await twoRegions(40, { maxBytes: '20kb', backups })
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    await t.until(products(t, 0).deleteMany(KEYS))
    await t.until(products(t, 0).deleteMany(times(300, i => `other ${i}`)))
    return { t, read }
  }

  it.each([
    ['crash', 1],
    ['crash', 0],
    ['leave', 1]
  ])(
    'may cost more tombstones than fit, and their primary by a %s, with %i backups',
    { tags: ['long'] },
    async (end, backups) => {
      const { t, read } = await withDroppedTombstones(backups)
      await t.run('2s')
      if (end === 'leave') await t.until(mesh(t, 1).leave())
      t.crash(1)
      await t.run('5s')
      t.heal()
      await t.run('10s')
      expect(await read(3)).toEqual([2])
    }
  )

  it('may cost such tombstones, and their primary before it has announced that', { tags: ['long'] }, async () => {
    const { t, read } = await withDroppedTombstones(1)
    t.crash(1)
    await t.run('5s')
    t.heal()
    await t.run('10s')
    expect(await read(3)).toEqual([2])
  })

  it('may cost such tombstones and their primary, although a previous one tells its old positions late', async () => {
    const { t, read } = await withDroppedTombstones(1)
    const { handleProgress } = RegionFollower.prototype
    vi.spyOn(RegionFollower.prototype, 'handleProgress').mockImplementation(function (
      this: RegionFollower,
      peer,
      notice
    ) {
      handleProgress.call(this, peer, notice)
      const positions = notice.positions.map(told => ({ ...told, forgotten: [] }))
      handleProgress.call(this, 'previous-primary', { ...notice, positions })
    })
    await t.run('2s')
    t.crash(1)
    await t.run('5s')
    t.heal()
    await t.run('10s')
    expect(await read(3)).toEqual([2])
  })

  it('may cost tombstones of a copied cache, and its new values still arrive', async () => {
    const { t } = await twoRegions(42)
    const options = { ttl: '1d', regions: 'copy', maxBytes: '100kb' } as const
    const sessions = (index: number) => mesh(t, index).cache<number>('sessions', options)
    for (const index of [...EU, ...US]) sessions(index)
    const [deleted, updated] = keysOfOnePartition('sim', 'sessions', 2) as [string, string]
    await t.until(sessions(0).setMany([deleted, updated].map(key => [key, 1])))
    await t.run('1s')
    t.cut(EU, US)
    await t.run('10s')
    await t.until(sessions(0).deleteMany([deleted, ...times(1_000, i => `other ${i}`)]))
    await t.until(sessions(0).set(updated, 2))
    t.heal()
    await t.run('20s')
    expect(await t.until(sessions(3).getMany([deleted, updated]))).toEqual([undefined, 2])
  })

  it.each([false, 'invalidate'] as const)(
    'may overfill a cache with regions: %s, and harms no other',
    { tags: ['long'] },
    async regions => {
      const { t } = await twoRegions(41, { regions, maxBytes: '20kb' })
      const sessions = (index: number) => mesh(t, index).cache<number>('sessions', { ttl: '1d', regions: 'copy' })
      for (const index of [...EU, ...US]) sessions(index)
      await t.until(sessions(3).setMany(KEYS.map(key => [key, 1])))
      await t.run('1s')
      t.cut(EU, US)
      await t.until(products(t, 0).deleteMany(times(1_000, i => `other ${i}`)))
      t.heal()
      await t.run('10s')
      expect(await t.until(sessions(3).getMany(KEYS))).toEqual(KEYS.map(() => 1))
    }
  )

  it('may cost the primary of a change', async () => {
    const { t, write, read } = await twoRegions(8)
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    await t.until(Promise.all(KEYS.map(key => products(t, 0).delete(key))))
    // The next primary loads the value, so the deletes are hidden.
    t.crash(primaryOfKey(t, 'p1'))
    await t.run('5s')
    await read(EU.find(index => t.isAlive(index)) as number)
    t.heal()
    await t.run('5s')
    expect(await read(3)).toEqual([2])
  })

  it('loses no change that reaches the next primary after an earlier one was sent to the other region', {
    tags: ['long']
  }, async () => {
    const { t } = await twoRegions(8)
    const key = keyOf(t, 2)
    t.cut(EU, US)
    await t.until(products(t, 3).set(key, 'earlier'))
    await t.run('1s')
    const note = vi.spyOn(FollowerStream.prototype, 'markPending').mockImplementation(() => {})
    await t.until(products(t, 2).set(key, 'later', { backupAcks: 0 }))
    watch(t, mesh(t, 2).leave())
    while (primaryOfKey(t, key) === 2) await t.world.run(0.5)
    t.pause(2)
    note.mockRestore()
    t.heal()
    await t.run('2400ms')
    t.resume(2)
    await t.run('5s')
    expect(await t.until(products(t, 3).get(key, { load: false }))).toBeUndefined()
  })

  it('is told to the operator, once', async () => {
    const { t } = await twoRegions(9)
    const warnings: MeshEvents['warning'][] = []
    mesh(t, 0).on('warning', warning => void warnings.push(warning))
    expect(mesh(t, 0).stats().regionLagMs).toBe(0)
    t.cut(EU, US)
    await t.run('2m')
    expect(warnings.map(({ code }) => code)).toEqual(['CACHEMESH_REGION_LATE'])
    expect(warnings[0]?.message).toMatch(/member-\d:7700: no answer/)
    expect(mesh(t, 0).stats().regionLagMs).toBeGreaterThan(110_000)
    t.heal()
    await t.run('5s')
    expect(mesh(t, 0).stats().regionLagMs).toBe(0)
  })
})

it.each([
  ['a loader', {}],
  ['getOrSet', { load: undefined }]
])(
  'a row that %s has loaded on both sides of a split replaces no write of the other region',
  { tags: ['long'] },
  async (_, options) => {
    const { t } = await twoRegions(68, options)
    t.cut(EU, US)
    t.cut([0], [1, 2])
    await t.run('8s')
    for (const index of [0, 1]) await t.until(Promise.all(KEYS.map(key => products(t, index).getOrSet(key, () => 1))))
    await t.until(products(t, 3).setMany(KEYS.map(key => [key, 2])))
    t.heal()
    t.cut(EU, US)
    await t.run('10s')
    t.heal()
    await t.run('30s')
    expect(await t.until(products(t, 3).getMany(KEYS, { load: false }))).toEqual(KEYS.map(() => 2))
  }
)

it('a cleared value that the other region has not heard of does not return after a long split', {
  tags: ['long']
}, async () => {
  const { t } = await twoRegions(69, {}, { tombstoneTtl: '10s' })
  t.cut(EU, US)
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 2])))
  await t.run('1s')
  t.cut([0, 1], [2])
  await t.run('8s')
  await t.until(products(t, 0).clear())
  await t.run('5s')
  t.heal()
  t.cut([0, 1, ...US], [2])
  await t.run('90s')
  t.heal()
  await t.run('15s')
  expect(new Set(await t.until(products(t, 0).getMany(KEYS, { load: false })))).toEqual(new Set([undefined]))
})

describe('a region that asks another one', () => {
  it('keeps a missing row for negativeTtl only, without stale windows', async () => {
    const { t, rows } = await twoRegions(60, { regions: 'fetch', negativeTtl: '2s', staleWhileRevalidate: '1h' })
    for (const index of [0, 3]) await t.until(products(t, index).get('late'))
    rows.set('late', 1)
    await t.run('3s')
    expect(await t.until(products(t, 3).get('late'))).toBe(1)
  })

  it('replaces a stale value if softTimeout expires before the answer', async () => {
    const options = { regions: 'fetch', ttl: '2s', staleIfError: '1h', softTimeout: '50ms' } as const
    const { t, write, read } = await twoRegions(63, options)
    await read(0)
    write(KEYS, 2)
    await t.run('3s')
    expect(await read(0)).toEqual([1])
    await t.run('500ms')
    expect(await read(0)).toEqual([2])
  })

  it.each([0, 1])('lets getOrSet of member %i replace a stale value after softTimeout', async by => {
    const { t } = await twoRegions(64, { regions: 'fetch', ttl: '2s', staleIfError: '1h', softTimeout: '50ms' })
    const key = keyOf(t, 0)
    const get = (row: number) => t.until(products(t, by).getOrSet(key, () => row))
    await get(1)
    await t.run('3s')
    expect(await get(2)).toBe(1)
    await t.run('500ms')
    expect(await get(3)).toBe(2)
  })

  it('keeps few calls open after softTimeout, and not for long', { tags: ['long'] }, async () => {
    const { t } = await twoRegions(65, { regions: 'fetch', ttl: '2s', staleIfError: '1h', softTimeout: '50ms' })
    const key = keyOf(t, 0)
    const waiters = async () => (await t.until(products(t, 1).explain(key))).load?.waiters
    const hangs = () => t.sleep('9s')
    await t.until(products(t, 1).getOrSet(key, () => 1))
    await t.run('3s')
    for (let i = 0; i < 2_000; i++) {
      watch(t, products(t, 1).getOrSet(key, hangs))
      await t.world.run(0.1)
    }
    await t.run('100ms')
    expect(await waiters()).toBeLessThanOrEqual(1_024)
    await t.run('2s')
    expect(await waiters()).toBe(1)
  })

  it('fetches no row during a split that its other side has deleted', { tags: ['long'] }, async () => {
    const { t, write, read } = await twoRegions(66, { regions: 'fetch' })
    await read(3)
    t.cut([0], [1, 2, ...US])
    await t.run('8s')
    write(KEYS, 2)
    await t.until(products(t, 0).deleteMany(KEYS))
    await read(1)
    t.heal()
    await t.run('30s')
    expect([await read(0), await read(3)]).toEqual([[2], [2]])
  })

  it('gets no row from the side of a split that has missed its change', async () => {
    const { t, write, read } = await twoRegions(67, { regions: 'fetch' })
    await read(0)
    t.cut([0], [1, 2])
    await t.run('8s')
    write(KEYS, 2)
    await t.until(products(t, 0).deleteMany(KEYS))
    await t.run('1s')
    for (const index of US) await read(index)
    t.heal()
    await t.run('30s')
    expect(await read(3)).toEqual([2])
  })

  /** The database of us is a replica. While it lags behind, `replica` has its rows. */
  async function withReplica(seed: number) {
    const rows = new Map(KEYS.map(key => [key, 1]))
    const replica = new Map<string, number>()
    const t = await formed(6, {
      seed,
      start: (member, index) => {
        const load = (key: string): number => (US.includes(index) ? replica.get(key) : undefined) ?? rows.get(key) ?? 0
        member.cache('products', { ttl: '1d', load, tags: () => ['all'] })
      },
      options: index => ({ region: EU.includes(index) ? 'eu' : 'us' }),
      faults: { betweenRegionsMs: 80 },
      newIds: true
    })
    const read = (index: number) => t.until(products(t, index).getMany(KEYS))
    const change = (row: number): void => {
      for (const key of KEYS) {
        replica.set(key, row - 1)
        rows.set(key, row)
      }
    }
    return { t, replica, read, change }
  }

  // With fewer partitions, some of these deletes share one, and the later ones take a round trip longer to arrive.
  it('loads no old row from a replica of the database that lags behind', {
    tags: ['long', 'all-partitions']
  }, async () => {
    const { t, replica, read, change } = await withReplica(12)
    await read(3)
    change(2)
    for (const key of KEYS) await t.until(products(t, 0).delete(key))
    await t.run(PROPAGATION_MS)
    expect(new Set(await read(3))).toEqual(new Set([2]))
    // The replica has caught up, and nobody asks the other region any more.
    replica.clear()
    await t.run('15s')
    expect(new Set(await read(4))).toEqual(new Set([2]))
  })

  it('loads no old row from a replica after a killed process has got a successor', async () => {
    const { t, read, change } = await withReplica(69)
    t.restart(2)
    await t.run('10s')
    change(2)
    await t.until(products(t, 0).deleteMany(KEYS))
    await t.run(PROPAGATION_MS)
    expect(new Set(await read(3))).toEqual(new Set([2]))
  })

  it('does not wait for a region that asks back, if both have changed and loaded a key', async () => {
    const { t, read } = await twoRegions(62)
    const reload = (index: number, key: string) =>
      products(t, index)
        .delete(key)
        .then(() => products(t, index).get(key))
    await t.until(Promise.all(KEYS.flatMap(key => [reload(0, key), reload(3, key)])))
    await t.run('1s')
    const begunMs = t.now
    expect([await read(0), await read(3)]).toEqual([[1], [1]])
    expect(t.now - begunMs).toBeLessThan(1_000)
  })

  it('keeps an old row for ten seconds only after a clear or an invalidated tag', async () => {
    const { t, replica, read, change } = await withReplica(23)
    const clears = [() => products(t, 0).clear(), () => mesh(t, 0).invalidateTag('all')]
    for (const [i, clear] of clears.entries()) {
      await read(3)
      change(i + 2)
      await t.until(clear())
      await t.run(PROPAGATION_MS)
      expect(new Set(await read(3))).toEqual(new Set([i + 1]))
      replica.clear()
      await t.run('11s')
      expect(new Set(await read(4))).toEqual(new Set([i + 2]))
    }
  })

  it('starts without a load, if it may fetch values', { tags: ['long'] }, async () => {
    const loads: string[] = []
    const t = await formed(6, {
      seed: 13,
      start: (member, index) => {
        const load = (key: string): string => {
          loads.push(`${index < 3 ? 'eu' : 'us'} ${key}`)
          return `row ${key}`
        }
        member.cache('products', { ttl: '1d', load, regions: 'fetch' })
      },
      options: index => ({ region: EU.includes(index) ? 'eu' : 'us' }),
      faults: { betweenRegionsMs: 80 }
    })
    const keys = times(1_000, i => `cold${i}`)
    await t.until(products(t, 0).getMany(keys))
    expect(loads).toHaveLength(keys.length)
    expect(await t.until(products(t, 3).getMany(keys))).toEqual(keys.map(key => `row ${key}`))
    expect(loads).toHaveLength(keys.length)
    // During a cut, it soon loads by itself.
    t.cut(EU, US)
    await t.run('6s')
    const beganMs = t.now
    await t.until(products(t, 3).get('new'))
    expect([loads.at(-1), t.now - beganMs < 50]).toEqual(['us new', true])
  })

  it('takes no value from a region that is cut off from a third one', async () => {
    let row = 1
    const t = await formed(3, {
      seed: 42,
      start: member => member.cache('products', { ttl: '1d', load: () => row, regions: 'fetch' }),
      options: index => ({ region: `r${index}`, tombstoneTtl: '10s' }),
      faults: { betweenRegionsMs: 80 }
    })
    await t.until(products(t, 1).getMany(KEYS))
    t.cut([1], [2])
    row = 2
    await t.until(products(t, 2).delete('p1'))
    await t.until(products(t, 2).clear({ prefix: 'p2' }))
    // Nothing is left of these changes in the first region.
    await t.run('1m')
    expect(await t.until(products(t, 0).getMany(['p1', 'p2']))).toEqual([2, 2])
  })

  it('can invalidate the tags of such values, also at a primary that has not declared the cache', async () => {
    let row = 1
    const t = await formed(6, {
      seed: 27,
      start: (member, index) => {
        if (index !== 5) member.cache('products', { ttl: '1d', load: () => row, tags: () => ['all'], regions: 'fetch' })
      },
      options: index => ({ region: EU.includes(index) ? 'eu' : 'us' }),
      faults: { betweenRegionsMs: 80 }
    })
    for (const index of [0, 3]) await t.until(products(t, index).getMany(KEYS))
    row = 2
    await t.until(mesh(t, 3).invalidateTag('all'))
    await t.run(PROPAGATION_MS)
    expect(new Set(await t.until(products(t, 3).getMany(KEYS)))).toEqual(new Set([2]))
  })
})

describe('waitForBackups with regions', () => {
  it.each([19, 154_633_000_000_019])('waits until the other region has every change (seed %i)', async seed => {
    const { t, write, read } = await twoRegions(seed, { tags: () => ['all'] })
    const changes = [
      () => Promise.all(KEYS.map(key => products(t, 1).delete(key))),
      () => products(t, 1).clear(),
      () => mesh(t, 1).invalidateTag('all')
    ]
    for (const [i, change] of changes.entries()) {
      await read(3)
      write(KEYS, i + 2)
      await t.until<unknown>(change())
      const beganMs = t.now
      await t.until(products(t, 1).waitForBackups({ regions: true }))
      expect(t.now - beganMs).toBeLessThan(250)
      expect(await read(3)).toEqual([i + 2])
    }
  })

  it.each(US)('waits until a clear has reached member %i, whose links in its region are silent', async late => {
    const { t, write, read } = await twoRegions(19)
    await read(late)
    write(KEYS, 2)
    const others = US.filter(index => index !== late)
    t.cut([late], others)
    await t.until(products(t, 1).clear())
    const waitForBackups = products(t, 1).waitForBackups({ regions: true, timeout: '600ms' })
    await expect(t.until(waitForBackups)).rejects.toMatchObject({ code: 'ERR_MESH_BACKUPS', missing: ['us'] })
    t.heal()
    await t.until(products(t, 1).waitForBackups({ regions: true }))
    expect(await read(late)).toEqual([2])
  })

  it('waits for a clear that only a contact has, which has not found its own region yet', async () => {
    let row = 1
    const t = await formed(3, {
      seed: 19,
      start: member => member.cache('products', { ttl: '1d', load: () => row }),
      options: index => ({ region: index === 0 ? 'eu' : 'us', weight: index === 2 ? 0 : 1 })
    })
    await t.until(products(t, 1).get('k'))
    t.cut([1], [0, 2])
    t.restart(2)
    await t.run('20s')
    row = 2
    await t.until(products(t, 0).clear())
    await t.run('1s')
    t.crash(2)
    t.heal()
    await t.until(products(t, 0).waitForBackups({ regions: true, timeout: '10s' }))
    expect(await t.until(products(t, 1).get('k'))).toBe(2)
  })

  it('waits for both of two large keys of one partition that keep changing', async () => {
    const { t } = await twoRegions(64, { load: undefined, regions: 'copy' } as never)
    const keys = keysOfOnePartition('sim', 'products', 2)
    const write = () => t.until(products(t, 0).setMany(keys.map(key => [key, new Uint8Array(40_000)])))
    await write()
    await write()
    const waitForBackups = products(t, 0).waitForBackups({ regions: true })
    const found = watch(
      t,
      waitForBackups.then(() => products(t, 3).size())
    )
    for (let round = 0; round < 50; round++) await write().then(() => t.run(20))
    expect(found.value).toBe(2)
  })

  it('fails if the last data member has left with unacknowledged changes', async () => {
    const t = await formed(3, {
      seed: 19,
      start: member => member.cache('products', { ttl: '1d', regions: 'copy' }),
      options: index => ({ region: index < 2 ? 'eu' : 'us', weight: index === 0 ? 0 : 1 })
    })
    t.cut([0, 1], [2])
    await t.until(products(t, 0).set('k', 1))
    await t.until(products(t, 0).waitForBackups())
    await t.until(mesh(t, 1).leave())
    await expect(t.until(products(t, 0).waitForBackups({ regions: true }))).rejects.toMatchObject({ missing: ['us'] })
  })

  it('waits in a member without keys too', async () => {
    const t = await formed(3, {
      seed: 66,
      start: member => member.cache('products', { ttl: '1h', regions: 'copy' }),
      options: index => ({ region: index < 2 ? 'eu' : 'us', weight: index === 0 ? 0 : 1 }),
      faults: { betweenRegionsMs: 80 }
    })
    await t.until(products(t, 0).set('p1', 2))
    await t.until(products(t, 0).waitForBackups({ regions: true }))
    expect(await t.until(products(t, 2).size())).toBe(1)
    t.cut([0, 1], [2])
    await t.until(products(t, 0).delete('p1'))
    const failed = t.until(products(t, 0).waitForBackups({ regions: true, timeout: '2s' }))
    await expect(failed).rejects.toMatchObject({ code: 'ERR_MESH_BACKUPS', missing: ['us'] })
  })

  it('names the region that has not heard of them', async () => {
    const { t } = await twoRegions(20)
    t.cut(EU, US)
    await t.until(products(t, 0).set('p1', 2))
    const failed = t.until(products(t, 0).waitForBackups({ regions: true, timeout: '2s' }))
    await expect(failed).rejects.toMatchObject({ code: 'ERR_MESH_BACKUPS', written: true, missing: ['us'] })
    t.heal()
    await t.until(products(t, 0).waitForBackups({ regions: true }))
    expect(await t.until(products(t, 3).get('p1'))).toBe(2)
  })

  it('also waits for the changes of a primary that has crashed', async () => {
    const { t, write, read } = await twoRegions(21, { backupAcks: 1 })
    await read(3)
    t.cut(EU, US)
    write(KEYS, 2)
    await t.until(Promise.all(KEYS.map(key => products(t, 0).set(key, 2))))
    t.crash(1)
    t.heal()
    await t.until(
      products(t, 0)
        .waitForBackups({ regions: true, timeout: '20s' })
        .catch(() => products(t, 0).waitForBackups({ regions: true }))
    )
    expect(await read(3)).toEqual([2])
  })

  it('has nothing to wait for in a mesh without regions', async () => {
    const t = await formed(3, { seed: 22, start: member => member.cache('products', { ttl: '1h' }) })
    await t.until(products(t, 0).set('a', 1))
    expect(await t.until(products(t, 0).waitForBackups({ regions: true }))).toEqual({ acked: 1 })
  })
})

function filterOf(t: Cluster, index: number): KeyFilter {
  return (products(t, index) as LoadingCache<unknown>).keyFilter
}

describe('a key filter', () => {
  const deniedIn = (t: Cluster, region: readonly number[]): number =>
    region.reduce((sum, index) => sum + mesh(t, index).stats().loadsDeniedTotal, 0)

  it('is shared by two regions, and so are the keys that either adds', { tags: ['long'] }, async () => {
    const { t, rows } = await twoRegions(16, { keyFilter: { keys: 100 }, negativeTtl: 0 })
    await t.run('10s')
    await t.until(filterOf(t, 0).fill(KEYS))
    await t.run('1s')
    for (const index of [1, 4]) expect(await t.until(products(t, index).get('new'))).toBeUndefined()
    expect([deniedIn(t, EU), deniedIn(t, US)]).toEqual([1, 1])
    const added = times(200, i => `new${i}`)
    for (const key of added) rows.set(key, 1)
    await t.until(Promise.all(added.map((key, i) => filterOf(t, i % 2 === 0 ? 0 : 3).add(key))))
    await t.run('1s')
    for (const index of [1, 4]) expect(await t.until(products(t, index).getMany(added))).toEqual(added.map(() => 1))
  })

  it('denies no key while the other region may have added it', { tags: ['long'] }, async () => {
    const { t, rows } = await twoRegions(24, { keyFilter: { keys: 100 }, negativeTtl: 0 })
    await t.until(filterOf(t, 0).fill(KEYS))
    await t.run('10s')
    t.cut(EU, US)
    rows.set('new', 1)
    await t.until(filterOf(t, 0).add('new'))
    await t.run('1m')
    expect(await t.until(products(t, 3).get('new'))).toBe(1)
    rows.set('newer', 1)
    await t.until(filterOf(t, 0).add('newer'))
    t.heal()
    for (let i = 0; i < 20; i++) {
      await t.run(500)
      expect(await t.until(products(t, 3).get('newer'))).toBe(1)
      await t.until(products(t, 3).delete('newer'))
    }
  })
})

describe('regions with copies', () => {
  async function sessions(seed: number, merge: CacheOptions<string[], string>['merge'] = 'latest'): Promise<Cluster> {
    return formed(6, {
      seed,
      start: member => member.cache<string[]>('products', { ttl: '1m', regions: 'copy', merge }),
      options: index => ({ region: EU.includes(index) ? 'eu' : 'us' }),
      faults: { betweenRegionsMs: 80 }
    })
  }

  it('have each value, and lose it together', async () => {
    const t = await sessions(14)
    await t.until(products(t, 0).set('ada', { cart: ['lamp'] }))
    await t.run(PROPAGATION_MS)
    expect(await t.until(products(t, 3).get('ada'))).toEqual({ cart: ['lamp'] })
    await t.run('50s')
    await t.until(products(t, 4).touch('ada', '1m'))
    await t.run('50s')
    expect(await t.until(products(t, 1).get('ada'))).toEqual({ cart: ['lamp'] })
    await t.until(products(t, 1).delete('ada'))
    await t.run(PROPAGATION_MS)
    expect(await t.until(products(t, 5).get('ada'))).toBeUndefined()
  })

  it('get a touched value back that has left a tombstone during a cut', async () => {
    const t = await sessions(14)
    // A silent machine may be the other side of a split, so the copy gets a `supersedesUntilMs`.
    t.losePower(5)
    await t.run('6s')
    await t.until(products(t, 0).set('ada', { cart: ['lamp'] }))
    await t.run('55s')
    t.cut(EU, US)
    await t.until(products(t, 0).touch('ada', '10m'))
    await t.run('15s')
    t.heal()
    await t.run('10s')
    expect(await t.until(products(t, 3).get('ada'))).toEqual({ cart: ['lamp'] })
  })

  it('agree on the later value after a cut', async () => {
    const t = await sessions(15)
    t.cut(EU, US)
    await t.until(Promise.all(KEYS.map(key => products(t, 0).set(key, 'eu'))))
    await t.run('2s')
    await t.until(Promise.all(KEYS.slice(0, 30).map(key => products(t, 3).set(key, 'us'))))
    t.heal()
    await t.run('6s')
    for (const index of [1, 4]) {
      const values = await t.until(products(t, index).getMany(KEYS))
      expect(values).toEqual(KEYS.map((_, i) => (i < 30 ? 'us' : 'eu')))
    }
  })

  it('merge once what both have written during a cut', async () => {
    const t = await sessions(17, (a, b) => [...new Set([...a.value, ...b.value])].sort())
    const both = KEYS.slice(0, 30)
    const writeIn = (index: number, keys: readonly string[], item: string): Promise<unknown> =>
      t.until(Promise.all(keys.map(key => products(t, index).set(key, ['lamp', item]))))
    await writeIn(0, KEYS, 'old')
    await t.run('1s')
    t.cut(EU, US)
    await writeIn(0, both, 'eu')
    await writeIn(3, KEYS, 'us')
    t.heal()
    await t.run('6s')
    for (const index of [1, 4]) {
      const values = await t.until(products(t, index).getMany(KEYS))
      expect(values).toEqual(KEYS.map((_, i) => (i < 30 ? ['eu', 'lamp', 'us'] : ['lamp', 'us'])))
    }
    expect(t.meshes.reduce((sum, member) => sum + member.stats().mergesTotal, 0)).toBe(both.length)
  })

  it.each([
    ['latest', ['us']],
    [(a, b) => [...new Set([...a.value, ...b.value])].sort(), ['eu', 'us']]
  ] as [Parameters<typeof sessions>[1], string[]][])(
    'agree on two values with one version: %#',
    async (merge, cart) => {
      const t = await sessions(17, merge)
      const stamp = Math.max(...[...EU, ...US].map(index => t.partsOf(index).meshClock.stamp()))
      const spies = [...EU, ...US].map(index => vi.spyOn(t.partsOf(index).meshClock, 'stamp').mockReturnValue(stamp))
      await t.until(Promise.all([products(t, 0).set('ada', ['eu']), products(t, 3).set('ada', ['us'])]))
      for (const spy of spies) spy.mockRestore()
      await t.run('2s')
      // The backups have it too.
      t.crash(primaryOfKey(t, 'ada'))
      await t.run('2s')
      const live = [...EU, ...US].filter(index => t.isAlive(index))
      for (const index of live) expect(await t.until(products(t, index).get('ada'))).toEqual(cart)
    }
  )

  it('merge a value into a key that the other region writes all the time', async () => {
    const t = await sessions(17, (a, b) => [...new Set([...a.value, ...b.value])].sort())
    const add = (index: number, item: string) =>
      t.until(products(t, index).update('ada', cart => [...((cart as string[]) ?? []), item]))
    await add(0, 'lamp')
    for (let i = 0; i < 40; i++, await t.run(50)) await add(3, `chair ${i}`)
    expect(await t.until(products(t, 3).get('ada'))).toContain('lamp')
    await t.run('2s')
    for (const index of [1, 4]) expect(await t.until(products(t, index).get('ada'))).toHaveLength(41)
  })

  it('lose no value to an earlier clear that arrives late', async () => {
    const t = await sessions(26)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'])))
    await t.run('1s')
    t.cut(EU, US)
    await t.until(products(t, 0).clear())
    await t.run('20s')
    await t.until(products(t, 0).setMany(KEYS.slice(0, 20).map(key => [key, 'eu'])))
    await t.until(products(t, 3).setMany(KEYS.slice(20, 40).map(key => [key, 'us'])))
    t.heal()
    await t.run('6s')
    const left = KEYS.map((_, i) => (i < 20 ? 'eu' : i < 40 ? 'us' : undefined))
    for (const index of [1, 4]) expect(await t.until(products(t, index).getMany(KEYS))).toEqual(left)
  })

  it('take no value that a clear has covered, although its tombstone has expired', async () => {
    // With one member in each region, the confirmation of the clear cannot overtake a value on another link.
    const t = await formed(2, {
      seed: 29,
      start: member => member.cache('products', { ttl: '1h', regions: 'copy' }),
      options: index => ({ region: `r${index}`, tombstoneTtl: '10s' }),
      faults: { betweenRegionsMs: 80 }
    })
    t.cut([0], [1])
    await t.until(products(t, 1).setMany(KEYS.map(key => [key, 'earlier'])))
    await t.run('2s')
    await t.until(products(t, 0).clear())
    await t.run('30s')
    t.heal()
    await t.run('6s')
    for (const index of [0, 1])
      expect(await t.until(products(t, index).getMany(KEYS))).toEqual(KEYS.map(() => undefined))
  })

  it('keep no such value in a third region, and lose no later one', async () => {
    const t = await formed(3, {
      seed: 65,
      start: member => member.cache('products', { ttl: '1h', regions: 'copy' }),
      options: index => ({ region: `r${index}`, tombstoneTtl: '10s' }),
      faults: { betweenRegionsMs: 80 }
    })
    t.cut([0], [1, 2])
    await t.until(products(t, 0).set('earlier', 1))
    await t.run('2s')
    await t.until(products(t, 1).clear())
    await t.run('2s')
    await t.until(products(t, 2).set('later', 2))
    await t.run('30s')
    t.heal()
    t.cut([0], [1])
    await t.run('6s')
    t.heal()
    await t.run('6s')
    for (const index of [0, 1, 2])
      expect(await t.until(products(t, index).getMany(['earlier', 'later']))).toEqual([undefined, 2])
    await t.run('15s')
    for (const index of [0, 1, 2]) expect(t.partsOf(index).store.rangeTombstonesSince().tombstones).toEqual([])
  })

  it('lose no value to the many other tags that a new process hears of', { tags: ['long'] }, async () => {
    const t = await sessions(27)
    await t.until(products(t, 0).set('ada', 'cart', { tags: ['ada'] }))
    await t.until(Promise.all(times(1_100, i => products(t, 0).invalidateTag(`other ${i}`))))
    t.crash(1)
    t.restart(1)
    await t.run('5s')
    expect(await t.until(products(t, 3).get('ada'))).toBe('cart')
  })

  it('go on with a clear while large values fill the link', { tags: ['long'] }, async () => {
    const t = await formed(2, {
      seed: 28,
      start: member => member.cache('products', { ttl: '1h', regions: 'copy', maxValueBytes: '4mb' }),
      options: index => ({ region: `r${index}`, memory: '1gb' })
    })
    t.cut([0], [1])
    await t.until(products(t, 0).setMany(times(16, i => [`p${i}`, new Uint8Array(3_000_000)])))
    await t.run(PROPAGATION_MS)
    await t.until(products(t, 0).clear({ prefix: 'p1' }))
    await t.run(PROPAGATION_MS)
    expect(mesh(t, 0).stats().requestsOverloadedTotal).toBeGreaterThan(0)
    t.heal()
    await t.run('5s')
    expect(await t.until(products(t, 1).size())).toBe(9)
  })

  it('get a large value over a slow path, and small changes pass it', async () => {
    const t = await formed(2, {
      seed: 29,
      start: member => member.cache('products', { ttl: '1h', regions: 'copy', maxValueBytes: '8mb' }),
      options: index => ({ region: `r${index}`, memory: '1gb' })
    })
    const send = t.network.send.bind(t.network)
    t.network.send = (from, link, lane, frame) => {
      // The path carries 500 KB a second.
      t.network.faults.betweenRegionsMs = frame.length / 500
      return send(from, link, lane, frame)
    }
    const here = products(t, 0)
    const there = products(t, 1)
    await t.until(here.setMany(Object.entries({ before: 1, large: new Uint8Array(6_000_000), after: 1 })))
    await t.run('1s')
    expect(await t.until(there.size())).toBe(2)
    // This value waits behind the large one, and needs that time too.
    await t.until(here.set('medium', new Uint8Array(100_000)))
    await t.run('13s')
    expect(await t.until(there.size())).toBe(4)
    expect(mesh(t, 0).stats().requestsTimedOutTotal).toBe(0)
  })

  it('pass on the value of another region in place of their own', async () => {
    const t = await formed(3, {
      seed: 18,
      start: member => member.cache('products', { ttl: '1m', regions: 'copy' }),
      options: index => ({ region: `r${index}` }),
      faults: { betweenRegionsMs: 80 }
    })
    t.cut([2], [0, 1])
    await t.until(Promise.all(KEYS.map(key => products(t, 0).set(key, 1))))
    await t.run(PROPAGATION_MS)
    await t.until(Promise.all(KEYS.map(key => products(t, 1).set(key, 2))))
    await t.run('10s')
    t.heal()
    t.cut([2], [1])
    await t.run('6s')
    t.cut([2], [0])
    for (const index of [0, 1, 2]) expect(await t.until(products(t, index).getMany(KEYS))).toEqual(KEYS.map(() => 2))
  })
})

describe('a region whose processes all exited', () => {
  const carts = KEYS.map(key => [key, ['lamp', 'desk']] as const)
  const addChair = (t: Cluster, index: number): Promise<unknown> =>
    Promise.all(KEYS.map(key => products<string[]>(t, index).update(key, (cart = []) => [...cart, 'chair'])))

  async function withCarts(seed: number, regions: readonly string[], ofMember: MemberOptions = {}): Promise<Cluster> {
    const t = await formed(regions.length, {
      seed,
      // An application has no mesh before it is ready.
      start: member => {
        member.on('ready', () => member.cache('products', { ttl: '1d', regions: 'copy', backupAcks: 1 }))
      },
      options: index => ({ region: regions[index] as string, ...ofMember }),
      faults: { betweenRegionsMs: 80 }
    })
    return t
  }
  const twoAndTwo = ['eu', 'eu', 'us', 'us']

  async function endAndStart(t: Cluster, members: readonly number[], awayMs = 1_000): Promise<void> {
    for (const index of members) t.crash(index)
    await t.run(awayMs)
    for (const index of members) t.restart(index)
  }

  async function started(t: Cluster, members: readonly number[]): Promise<void> {
    while (members.some(index => mesh(t, index).state !== 'ready')) await t.run(10)
  }

  /** The values of all keys, each one once. */
  async function valuesIn(t: Cluster, index: number): Promise<unknown[]> {
    const values = await t.until(products(t, index).getMany(KEYS))
    return [...new Set(values.map(value => JSON.stringify(value)))].map(text => text && JSON.parse(text))
  }

  it('has all values again when its processes have started, also its own', async () => {
    const t = await withCarts(31, twoAndTwo)
    await t.until(products(t, 0).setMany(carts.slice(0, 30)))
    await t.until(products(t, 2).setMany(carts.slice(30)))
    await t.run('1s')
    await endAndStart(t, [2, 3])
    await started(t, [2, 3])
    expect(await valuesIn(t, 2)).toEqual([['lamp', 'desk']])
    await t.until(addChair(t, 3))
    await t.run('1s')
    for (const index of [0, 2]) expect(await valuesIn(t, index)).toEqual([['lamp', 'desk', 'chair']])
  })

  it('begins no value anew while another region is telling it', async () => {
    const t = await withCarts(32, twoAndTwo)
    await t.until(products(t, 0).setMany(carts))
    await t.run('1s')
    await endAndStart(t, [2, 3])
    for (const index of [2, 3]) mesh(t, index).cache('products', { ttl: '1d', regions: 'copy', backupAcks: 1 })
    const isAdded = async (key: string): Promise<boolean> => {
      const add = products<string[]>(t, 2).update(key, (cart = []) => [...cart, 'chair'])
      const code = await t.until(
        add.then(
          () => 'added',
          error => error.code
        )
      )
      if (code !== 'added') expect(code).toBe('ERR_MESH_UNAVAILABLE')
      return code === 'added'
    }
    for (const key of KEYS) while (!(await isAdded(key))) await t.run(10)
    await t.run('1s')
    for (const index of [0, 2]) expect(await valuesIn(t, index)).toEqual([['lamp', 'desk', 'chair']])
  })

  it('gets what its files do not have', async () => {
    const t = await withCarts(33, twoAndTwo, { persist: 'cache' })
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'])))
    await t.run('5s')
    const set = KEYS.slice(0, 20)
    const deleted = KEYS.slice(20, 40)
    const setNew = products(t, 0).setMany(set.map(key => [key, 'new']))
    await t.until(Promise.all([setNew, products(t, 2).deleteMany(deleted)]))
    await t.run(PROPAGATION_MS)
    await t.until(Promise.all([0, 2].map(index => products(t, index).clear({ prefix: index === 0 ? 'p4' : 'p5' }))))
    await t.run(PROPAGATION_MS)
    await endAndStart(t, [2, 3])
    await started(t, [2, 3])
    await t.run(PROPAGATION_MS)
    const left = KEYS.map(key => (set.includes(key) && !/^p[45]/.test(key) ? 'new' : undefined))
    for (const index of [0, 2]) expect(await t.until(products(t, index).getMany(KEYS))).toEqual(left)
  })

  describe('and whose application declares its cache some seconds after the start', () => {
    let row = 'old'
    const declare = (t: Cluster, index: number): unknown => mesh(t, index).cache('late', { ttl: '1d', load: () => row })
    const late = (t: Cluster, index: number): Cache<string> => mesh(t, index).cache('late')

    /** The files of the second region have changes of which the first one has not heard. */
    async function withUnacknowledgedChanges(ttl: '1d' | '9s'): Promise<Cluster> {
      const t = await withCarts(37, twoAndTwo, { persist: 'cache' })
      for (const index of [0, 1, 2, 3]) declare(t, index)
      row = 'old'
      await t.until(late(t, 0).getMany(KEYS))
      t.cut([0, 1], [2, 3])
      await t.run('10s')
      row = 'new'
      await t.until(Promise.all(KEYS.map(key => late(t, 2).set(key, 'new', { ttl }))))
      await t.run('2s')
      for (const index of [2, 3]) t.crash(index)
      t.heal()
      await t.run('4s')
      for (const index of [2, 3]) t.restart(index)
      await started(t, [2, 3])
      return t
    }

    async function leftInFirstRegion(t: Cluster): Promise<unknown[]> {
      await t.run('2s')
      return (await t.until(late(t, 0).getMany(KEYS))).filter(value => value !== 'new')
    }

    it('tells the changes whose values have expired meanwhile', async () => {
      const t = await withUnacknowledgedChanges('9s')
      await t.run('4s')
      declare(t, 2)
      expect(await leftInFirstRegion(t)).toEqual([])
    })

    it('tells the changes of partitions that have others under way', { tags: ['long'] }, async () => {
      const t = await withUnacknowledgedChanges('1d')
      await t.run('1s')
      await t.until(products(t, 2).setMany(times(1_000, i => [`other${i}`, i])))
      await t.run('30ms')
      declare(t, 2)
      expect(await leftInFirstRegion(t)).toEqual([])
    })

    it('tells the changes of partitions that have moved meanwhile', async () => {
      const t = await withUnacknowledgedChanges('1d')
      await t.until(mesh(t, 3).leave())
      t.restart(3)
      await started(t, [3])
      await t.run('1s')
      declare(t, 2)
      expect(await leftInFirstRegion(t)).toEqual([])
    })
  })

  it('is filled by a region that was itself filled before', async () => {
    const t = await withCarts(34, ['eu', 'us', 'ap'])
    for (const index of [0, 1, 2]) await t.until(products(t, index).setMany(carts.slice(20 * index, 20 * index + 20)))
    await t.run('1s')
    for (const index of [0, 1, 2]) {
      await endAndStart(t, [index])
      await started(t, [index])
      for (const member of [0, 1, 2]) expect(await valuesIn(t, member)).toEqual([['lamp', 'desk']])
    }
  })

  it('has sent its last changes, if they left gracefully', async () => {
    const t = await withCarts(44, ['eu', 'us'])
    const last = products(t, 0)
    await t.until(last.setMany(carts, { backupAcks: 0 }))
    await t.until(mesh(t, 0).leave())
    expect(await valuesIn(t, 1)).toEqual([['lamp', 'desk']])
  })

  it('has not waited until its deadline for a region without data members', async () => {
    const t = await formed(2, { seed: 44, options: index => ({ region: index ? 'us' : 'eu', weight: 1 - index }) })
    await t.until(mesh(t, 0).cache('rows', { ttl: '1h' }).set('k', 1))
    void mesh(t, 0).leave({ timeout: '5m' })
    await t.run('6s')
    expect(mesh(t, 0).state).toBe('left')
  })

  it('starts alone if it can reach no other one', async () => {
    const t = await withCarts(35, twoAndTwo)
    t.cut([0, 1], [2, 3])
    await endAndStart(t, [2, 3])
    const beganMs = t.now
    await started(t, [2, 3])
    expect(t.now - beganMs).toBeLessThan(10_000)
    await t.until(addChair(t, 2))
    expect(await valuesIn(t, 3)).toEqual([['chair']])
  })

  it('differs from one whose processes are replaced in turn, which gets nothing again', async () => {
    const t = await withCarts(36, twoAndTwo)
    await t.until(products(t, 0).setMany(carts))
    await t.run('10s')
    const sent = (): number => t.meshes.reduce((sum, member) => sum + member.stats().regionChangesSentTotal, 0)
    const before = sent()
    for (const index of [2, 3]) {
      await t.until(mesh(t, index).leave())
      t.restart(index)
      await t.run('10s')
    }
    expect([sent() - before, await valuesIn(t, 2)]).toEqual([0, [['lamp', 'desk']]])
  })
})

it('a mesh without regions has no contacts and sends nothing', async () => {
  const t = await formed(3, { seed: 10, start: member => member.cache('products', { ttl: '1h' }) })
  await t.until(products(t, 0).set('a', 1))
  await t.run('5s')
  const { regionChangesSentTotal, regionLagMs, regionPartitionsWaiting } = mesh(t, 0).stats()
  expect([regionChangesSentTotal, regionLagMs, regionPartitionsWaiting]).toEqual([0, 0, 0])
})

describe('tombstones that do not fit in memory during a cut', () => {
  const options = (index: number) => ({ region: `region-${index}` })

  it('cost no value in a third region that has heard of them', async () => {
    const terms = { ttl: '1d', maxBytes: '20kb' } as const
    const t = await formed(3, { seed: 70, options, start: member => member.cache('products', terms) })
    const [kept, deleted] = keysOfOnePartition('sim', 'products', 2) as [string, string]
    await t.until(products(t, 1).set(kept, 'kept'))
    await t.run('10s')
    t.cut([0, 1], [2])
    for (const key of [deleted, ...KEYS]) {
      await t.until(products(t, 0).delete(key))
      await t.run(PROPAGATION_MS)
    }
    expect(mesh(t, 0).stats().tombstonesEvictedTotal).toBeGreaterThan(0)
    expect(await t.until(products(t, 1).get(kept))).toBe('kept')
  })

  it('remove the deleted copies, also under a loaded value, and no others', async () => {
    const t = await formed(2, { seed: 75, options })
    const cache = (index: number) => mesh(t, index).cache('products', { ttl: '1d', regions: 'copy', maxBytes: '20kb' })
    const keys = keysOfOnePartition('sim', 'products', 3) as [kept: string, deleted: string, loaded: string]
    cache(0)
    await t.until(cache(1).setMany(keys.map(key => [key, 'old'])))
    await t.run('10s')
    t.cut([0], [1])
    await t.until(cache(0).deleteMany([...keys.slice(1), ...KEYS]))
    await t.until(cache(0).getOrSet(keys[2], () => 'loaded'))
    t.heal()
    await t.run('20s')
    expect(await t.until(cache(1).getMany(keys))).toEqual(['old', undefined, undefined])
  })

  it('remove a row that the other region has written earlier in the cut', async () => {
    const t = await formed(2, {
      seed: 76,
      options,
      start: member => member.cache('products', { ttl: '1d', maxBytes: '20kb' }),
      faults: { betweenRegionsMs: 80 }
    })
    await t.run('10s')
    t.cut([0], [1])
    await t.until(products(t, 1).set('row', 'old'))
    await t.run('5s')
    await t.until(products(t, 0).deleteMany(['row', ...KEYS]))
    t.heal()
    await t.run('20s')
    expect(await t.until(products(t, 1).get('row'))).toBeUndefined()
  })

  it('count for all shared caches of a partition if they belong to very many', async () => {
    const t = await formed(2, { seed: 71, options })
    const modes: Record<string, false | 'invalidate'> = { local: false, loaded: 'invalidate' }
    const cache = (index: number, name: string) =>
      mesh(t, index).cache(name, { ttl: '1d', maxBytes: '4kb', regions: modes[name] ?? 'copy' })
    const keyIn = (name: string): string => keysOfOnePartition('sim', name, 1)[0] as string
    const tenants = times(40, i => `${i}`.padEnd(120, 'x'))
    const names = ['local', 'loaded', 'copied', ...tenants]
    for (const name of names) await t.until(cache(1, name).set(keyIn(name), 'old'))
    await t.run('10s')
    t.cut([0], [1])
    for (const name of tenants) await t.until(cache(0, name).deleteMany([keyIn(name), ...KEYS.slice(0, 10)]))
    t.heal()
    await t.run('20s')
    const values = await t.until(Promise.all(names.map(name => cache(1, name).get(keyIn(name)))))
    expect(names.filter((_, place) => values[place] === 'old')).toEqual(['local', 'copied'])
  })
})

describe('a third region that is down', () => {
  async function withoutThird(seed: number, terms: Partial<CacheOptions<string[], string>>) {
    const t = await formed(3, {
      seed,
      options: index => ({ region: `region-${index}`, tombstoneTtl: '20s' }),
      faults: { betweenRegionsMs: 80 },
      start: member => member.cache('carts', { ttl: '1d', ...terms } as never)
    })
    await t.run('10s')
    t.cut([0, 1], [2])
    return { t, carts: (index: number) => mesh(t, index).cache<string[]>('carts') }
  }

  it.each([0, 1])('makes no conflict of two quick writes in region %i', async writer => {
    const merge = vi.fn(() => ['merged'])
    const { t, carts } = await withoutThird(72, { regions: 'copy', merge })
    await t.until(carts(1 - writer).set('ada', ['lamp']))
    await t.run('5s')
    await t.until(carts(writer).set('ada', ['lamp', 'chair']))
    await t.run(50)
    await t.until(carts(writer).set('ada', ['chair']))
    await t.run('5s')
    expect(merge).not.toHaveBeenCalled()
    expect(await t.until(carts(1 - writer).get('ada'))).toEqual(['chair'])
  })

  it('does not keep a region from asking the one that has changed a row', async () => {
    const { t, carts } = await withoutThird(73, {})
    for (const [index, row] of ['new', 'lagging'].entries())
      mesh(t, index).cache('carts', { ttl: '1d', load: () => [row] })
    await t.until(carts(1).delete('ada'))
    await t.run('15s')
    await t.until(carts(0).delete('ada'))
    await t.run('1s')
    expect(await t.until(carts(1).get('ada'))).toEqual(['new'])
  })

  it('lets the others keep their newer rows when a table of tags is full', { tags: ['long'] }, async () => {
    const { t, carts } = await withoutThird(75, { load: () => ['lamp'], tags: () => ['other'] })
    for (let round = 0; round < 66; round++)
      await t.until(Promise.all(times(500, i => carts(0).invalidateTag(`${round} ${i}`))))
    expect(mesh(t, 0).stats().rangeTombstonesFoldedTotal).toBeGreaterThan(0)
    await t.run('2s')
    await t.until(carts(1).get('ada'))
    await t.until(carts(0).invalidateTag('one more'))
    await t.run('1s')
    expect(await t.until(carts(1).has('ada'))).toBe(true)
  })

  it('passes on no clear that was folded for it', { tags: ['long'] }, async () => {
    const { t, carts } = await withoutThird(74, { regions: 'copy' })
    await t.until(carts(0).set('ada', ['lamp']))
    // The table of a store never fills, but that of the cut does.
    for (let round = 0; round < 5; round++) {
      await t.until(Promise.all(times(500, i => carts(0).clear({ prefix: `${round} ${i}`.padEnd(1_000) }))))
      await t.run('25s')
    }
    t.heal()
    await t.run('30s')
    expect(await t.until(Promise.all([0, 1].map(index => carts(index).get('ada'))))).toEqual([['lamp'], ['lamp']])
  })
})
