import { describe, expect, it, vi } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { withSupersedesUntil } from '../../../lib/store/lifetime.ts'
import { type Evicted, NO_LISTENER, type RemovalListener } from '../../../lib/store/memory-limit.ts'
import { entryBytes, type StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'

function record(key: string, over: Partial<StoredRecord> = {}): StoredRecord {
  const rest = {
    namespace: 'n',
    partition: 0,
    stamp: 1,
    kind: 'value',
    negative: false,
    isForRegions: false,
    regions: 'none' as const,
    backups: 1
  } as const
  return { ...rest, key, bytes: new Uint8Array(100), expiresAtMs: 1_000, lifetime: undefined, ...over }
}

const stamped = (stamp: number) => ({ stamp })
const supersedesUntil = (expiresAtMs: number, untilMs: number) =>
  withSupersedesUntil({ expiresAtMs, lifetime: undefined }, untilMs)
const ONE = entryBytes(record('k00'))
/** All keys have the same length, so all records cost the same. */
const keyOf = (i: number, letter: string | number = 'k'): string => `${letter}${`${i}`.padStart(2, '0')}`

interface Setup {
  readonly store: Store
  readonly stats: Stats
  readonly evicted: Evicted[]
  readonly givenUp: number[]
}

function storeFor(records: number, listener: Partial<RemovalListener> = {}): Setup {
  const stats = new Stats()
  const evicted = [] as Evicted[]
  const givenUp = [] as number[]
  const store = new Store({ bytesMax: ONE * records, stats, random: seededRandom(1) })
  store.reportRemovalsTo({
    ...NO_LISTENER,
    evicted: one => evicted.push(one),
    partitionDropped: partition => givenUp.push(partition),
    ...listener
  })
  store.expire(1)
  return { store, stats, evicted, givenUp }
}

/** Stores a copy, as the primary sends it. */
const follow = (store: Store, one: StoredRecord, nowMs = 1): boolean =>
  store.follow({ position: store.lastPosition(one.partition) + 1, record: one }, nowMs)

describe('a record from the primary', () => {
  it('takes the place of any other, and is removed or becomes a tombstone if it has expired', () => {
    const { store } = storeFor(10)
    for (const stamp of [5, 4]) expect(follow(store, record('k', stamped(stamp)))).toBe(true)
    expect(store.stampOf('n', 'k')).toBe(4)
    const over = record('k', { ...stamped(6), ...supersedesUntil(500, 800) })
    expect(follow(store, over, 500)).toBe(true)
    expect(store.record('n', 'k')).toMatchObject({ kind: 'tombstone', expiresAtMs: 800, ...stamped(6), backups: 1 })
    expect([follow(store, over, 800), store.size]).toEqual([true, 0])
  })
})

it('a value that has expired when its room is needed counts as no eviction', () => {
  const { store, stats, evicted } = storeFor(2)
  for (const i of [0, 1]) store.put(record(keyOf(i), { expiresAtMs: 10 }))
  // `follow` advances the time of the store, and makes room before the next sweep.
  follow(store, record(keyOf(2)), 20)
  expect(store.record('n', keyOf(0))).toBeUndefined()
  expect([stats.evictionsTotal, evicted]).toEqual([0, []])
})

describe('room in a store with copies', () => {
  const fill = ({ store }: Setup, own: number, copiesOf: Record<number, number>): void => {
    for (let i = 0; i < own; i++) store.put(record(keyOf(i)))
    for (const [partition, count] of Object.entries(copiesOf)) {
      store.setRole(+partition, false)
      for (let i = 0; i < count; i++) follow(store, record(keyOf(i, partition), { partition: +partition }))
    }
  }
  const keysHeld = (store: Store, partition: number): string[] => [...store.keysIn('n', partition, '', 1)]

  it('is made by own values first, by their policy, down to a quarter', () => {
    const setup = storeFor(20)
    fill(setup, 12, { 1: 14 })
    expect(keysHeld(setup.store, 0)).toEqual(['k06', 'k07', 'k08', 'k09', 'k10', 'k11'])
    expect(keysHeld(setup.store, 1)).toHaveLength(14)
    expect(setup.evicted.map(({ key }) => key)).toEqual(['k00', 'k01', 'k02', 'k03', 'k04', 'k05'])
    const first = { namespace: 'n', key: 'k00', partition: 0, backups: 1, ...stamped(1) }
    expect(setup.evicted[0]).toEqual(first)
    expect([setup.givenUp, setup.stats.evictionsTotal]).toEqual([[], 6])
  })

  it('is made by the oldest partition of copies, in all caches, when few own values are left', () => {
    const setup = storeFor(20)
    fill(setup, 5, { 1: 4, 2: 10 })
    follow(setup.store, record('oth', { partition: 1, namespace: 'm' }))
    expect(setup.store.size).toBe(20)
    expect(setup.store.put(record('new'))).toBe(true)
    expect([setup.givenUp, setup.stats.backupPartitionsDroppedTotal, setup.evicted]).toEqual([[1], 1, []])
    expect([setup.store.countOf(1, 0), setup.store.countOf(2, 0), setup.store.size]).toEqual([0, 10, 16])
  })

  it('is made by single records of an unread log, and the change feed hears that one is missing', () => {
    const setup = storeFor(20, { isUnread: () => true })
    const forgotten = [] as number[]
    const { store } = setup
    store.retainChangesFor({ isUnacknowledged: () => true, forgotten: (_, partition) => forgotten.push(partition) })
    store.setRole(1, false)
    for (let i = 0; i < 20; i++) follow(store, record(keyOf(i), { partition: 1, isForRegions: true }))
    store.put(record('new'))
    expect([setup.givenUp, setup.evicted.map(({ key }) => key), forgotten]).toEqual([[], ['k00'], [1]])
  })

  it('is not made by the partition that needs it: the copy is refused, and the store does not loop', () => {
    const setup = storeFor(20)
    fill(setup, 4, { 1: 16 })
    expect(follow(setup.store, record('one', { partition: 1 }))).toBe(false)
    expect(setup.store.put(record('one', { partition: 1 }))).toBe(false)
    expect([setup.store.size, setup.givenUp, setup.evicted]).toEqual([20, [], []])
    // A copy that grows is refused too, and the older copy is removed.
    expect(follow(setup.store, record('103', { partition: 1, bytes: new Uint8Array(101) }))).toBe(false)
    expect(setup.store.record('n', '103')).toBeUndefined()
  })

  it('is made only by own records of the same cache if the cache is over its own limit', () => {
    const setup = storeFor(100)
    for (let i = 0; i < 10; i++) setup.store.put(record(keyOf(i), { namespace: 'm' }))
    fill(setup, 4, { 1: 8, 2: 8 })
    setup.store.limit('n', ONE * 20)
    setup.store.put(record('new'))
    expect([setup.givenUp, setup.evicted]).toEqual([[], []])
    setup.store.limit('n', ONE * 8)
    expect([setup.givenUp, setup.store.usageOf('m').bytes]).toEqual([[], ONE * 10])
    expect(keysHeld(setup.store, 0)).toEqual(['k03', 'new'])
  })

  it('is never made by a single copy', () => {
    const setup = storeFor(40)
    fill(setup, 10, { 1: 10 })
    setup.store.limit('n', ONE * 20)
    // The copies expire before all other records.
    for (let i = 0; i < 10; i++) follow(setup.store, record(keyOf(i, 1), { partition: 1, expiresAtMs: 300 }))
    for (let i = 0; i < 10; i++) expect(setup.store.value('n', keyOf(i, 1), 1)).toBeDefined()
    for (let i = 0; i < 50; i++) setup.store.put(record(`new ${i}`, { bytes: new Uint8Array(90) }))
    for (let i = 0; i < 10; i++) expect(setup.store.value('n', keyOf(i, 1), 1)).toBeDefined()
    expect([setup.givenUp, setup.evicted.length > 40]).toEqual([[], true])
    for (let i = 0; i < 50 && setup.store.isBehind; i++) setup.store.expire(600)
    setup.store.expire(600)
    expect(setup.store.countOf(1, 0)).toBe(0)
  })

  it('is made by the records of the new role after a change', () => {
    const setup = storeFor(10)
    fill(setup, 0, { 1: 5 })
    for (let i = 0; i < 5; i++) setup.store.put(record(keyOf(i), { expiresAtMs: 900 - i }))
    setup.store.setRole(1, true)
    setup.store.setRole(0, false)
    for (let i = 0; i < 2; i++) setup.store.put(record(`new ${i}`, { partition: 1, bytes: new Uint8Array(90) }))
    expect(setup.evicted.map(({ partition }) => partition)).toEqual(Array(setup.evicted.length).fill(1))
    expect(setup.evicted.length).toBeGreaterThan(0)
    expect(keysHeld(setup.store, 0)).toHaveLength(5)
    setup.store.setRole(0, true)
    expect(setup.store.size).toBe(10 + 2 - setup.evicted.length)
    for (const partition of [0, 1]) setup.store.truncate(partition, 0)
    expect([setup.store.size, setup.store.bytes]).toEqual([0, 0])
  })

  it('is limited for own tombstones, but not for those of copies', () => {
    const setup = storeFor(40)
    fill(setup, 10, { 1: 2 })
    const deleted = { kind: 'tombstone', bytes: new Uint8Array(0) } as const
    for (let i = 0; i < 20; i++) follow(setup.store, record(`deleted ${i}`, { partition: 1, ...deleted }))
    expect([setup.store.countOf(1, 0), setup.stats.tombstonesEvictedTotal]).toEqual([22, 0])
    setup.store.setRole(1, true)
    // The sweep moves them to the own tombstones.
    setup.store.expire(1)
    setup.store.put(record('deleted too', deleted))
    expect(setup.stats.tombstonesEvictedTotal).toBeGreaterThan(5)
    expect(setup.evicted[0]?.key).toBe('deleted 0')
  })

  it('is reported at the end of the call, so the listener may use the store', () => {
    const seen: string[] = []
    const evicted = ({ key }: Evicted): void => {
      seen.push(`${key} ${store.record('n', key)?.kind} ${store.size}`)
      if (seen.length < 4) expect(store.put(record(`again ${seen.length}`, { bytes: new Uint8Array(90) }))).toBe(true)
    }
    const { store } = storeFor(3, { evicted })
    for (let i = 0; i < 4; i++) store.put(record(keyOf(i)))
    expect(seen).toEqual(['k00 undefined 3', 'k01 undefined 3', 'k02 undefined 3', 'k03 undefined 3'])
  })

  it('is still reported after the listener has thrown', () => {
    const evicted = vi.fn().mockImplementationOnce(() => {
      throw new Error('broken listener')
    })
    const { store, givenUp } = storeFor(3, { evicted })
    store.setRole(1, false)
    follow(store, record('copy', { partition: 1 }))
    store.put(record('k1'))
    store.put(record('k2'))
    expect(() => store.put(record('k3', { bytes: new Uint8Array(110 + ONE) }))).toThrow('broken listener')
    store.drop('n', 'k3')
    expect([givenUp, store.size]).toEqual([[1], 0])
  })
})

describe('a record that goes before a record that it has replaced would have expired', () => {
  const superseding = (key: string, over: Partial<StoredRecord> = {}): StoredRecord =>
    record(key, { ...over, ...supersedesUntil(200, 5_000) })
  const tombstone = {
    kind: 'tombstone',
    bytes: new Uint8Array(0),
    expiresAtMs: 5_000,
    negative: false,
    isForRegions: false,
    regions: 'none' as const,
    backups: 1
  }

  it.each([true, false])('leaves a tombstone when it expires (primary: %s)', isPrimary => {
    const { store, stats } = storeFor(10)
    store.setRole(0, isPrimary)
    follow(store, superseding('k', stamped(7)))
    follow(store, record('plain', { ...stamped(7), expiresAtMs: 200 }))
    store.expire(600)
    expect(store.record('n', 'k')).toEqual({ ...record('k', stamped(7)), ...tombstone })
    const bytes = entryBytes(record('k', { ...tombstone, kind: 'tombstone' }))
    expect([store.size, stats.expirationsTotal, store.bytes]).toEqual([1, 2, bytes])
    expect([store.positionOf('n', 'k'), store.lastPosition(0)]).toEqual([1, 2])
    store.expire(6_000)
    expect(store.size).toBe(0)
  })

  it('leaves one when a read finds that it has expired', () => {
    const { store } = storeFor(10)
    store.put(superseding('k'))
    expect(store.value('n', 'k', 200)).toBeUndefined()
    expect(store.record('n', 'k')).toMatchObject(tombstone)
  })

  it('leaves one when it is evicted, within the limit of tombstones', () => {
    const { store, evicted, stats } = storeFor(20)
    for (let i = 0; i < 40; i++) store.put(superseding(keyOf(i)))
    const kinds = Array.from({ length: 40 }, (_, i) => store.record('n', keyOf(i))?.kind)
    const tombstones = kinds.filter(kind => kind === 'tombstone').length
    expect(tombstones * entryBytes(record('k00', { bytes: new Uint8Array(0) }))).toBeLessThanOrEqual((ONE * 20) / 8)
    expect(tombstones).toBeGreaterThan(2)
    expect(evicted.map(({ key }) => key)).toContain('k00')
    expect(stats.evictionsTotal).toBe(40 - kinds.filter(kind => kind === 'value').length)
    expect(
      store.record('n', evicted.findLast(({ key }) => store.record('n', key) !== undefined)?.key ?? '')
    ).toMatchObject(tombstone)
  })
})
