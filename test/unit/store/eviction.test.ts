import { describe, expect, it } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { NO_LISTENER } from '../../../lib/store/memory-limit.ts'
import { entryBytes, type StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'

const NOW_MS = 215_000_000_000
const HOUR_MS = 3_600_000

function record(key: string, over: Partial<StoredRecord> = {}): StoredRecord {
  const rest = {
    namespace: 'n',
    partition: 0,
    stamp: 1,
    kind: 'value',
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups: 0
  } as const
  return { ...rest, key, bytes: new Uint8Array(100), expiresAtMs: NOW_MS + HOUR_MS, ...over }
}

const key = (n: number): string => `k${`${n}`.padStart(7, '0')}`
const COST = entryBytes(record(key(0)))
const range = (length: number, from = 0): number[] => Array.from({ length }, (_, i) => from + i)

function storeFor(entries: number): Store {
  const store = new Store({ bytesMax: COST * entries, stats: new Stats(), random: seededRandom(7) })
  store.expire(NOW_MS)
  return store
}

/** Uses the store like a cache: reads a key, and puts it if it is missing. */
function use(store: Store, keys: readonly number[]): void {
  for (const n of keys) if (store.value('n', key(n), NOW_MS) === undefined) store.put(record(key(n)))
}

const present = (store: Store, keys: readonly number[]): number[] =>
  keys.filter(n => store.record('n', key(n)) !== undefined)

/** The keys of the evicted values, in their order. */
function evictedBy(store: Store): string[] {
  const evicted: string[] = []
  store.reportRemovalsTo({ ...NO_LISTENER, evicted: one => evicted.push(one.key) })
  return evicted
}

describe('a full cache', () => {
  it('evicts the oldest values that were read only once', () => {
    const store = storeFor(10)
    const evicted = evictedBy(store)
    use(store, [...range(10), 0, 3, 5, ...range(7, 100)])
    expect(evicted).toEqual([1, 2, 4, 6, 7, 8, 9].map(key))
  })

  it('keeps values that are read again and again during a scan', () => {
    const store = storeFor(100)
    use(store, [...range(50), ...range(50)])
    for (let round = 0; round < 20; round++) use(store, [...range(100, 1_000 + 100 * round), ...range(50)])
    expect(present(store, range(50)).length).toBeGreaterThan(45)
  })

  it('gets used to other keys, although the values before them were read often', () => {
    const store = storeFor(100)
    for (let round = 0; round < 5; round++) use(store, range(100))
    for (let round = 0; round < 100; round++) use(store, range(80, 1_000))
    expect(present(store, range(80, 1_000))).toHaveLength(80)
  })

  it('spares at most 1,000 values for one write', () => {
    const store = storeFor(2_500)
    const evicted = evictedBy(store)
    use(store, [...range(2_500), ...range(2_500), 9_000])
    expect(evicted).toEqual([key(1_000)])
  })

  it('spares a value that was read before it was written again', () => {
    const store = storeFor(10)
    const evicted = evictedBy(store)
    use(store, [...range(10), 0])
    store.put(record(key(0), { bytes: new Uint8Array(99) }))
    use(store, range(10, 100))
    expect(evicted).toEqual([...range(9, 1), 100].map(key))
  })

  it('goes on after values were deleted or moved to another primary', () => {
    const store = storeFor(10)
    const evicted = evictedBy(store)
    for (const n of range(10)) store.put(record(key(n), { partition: n }))
    use(store, range(6))
    use(store, [100])
    for (const n of [0, 7]) store.drop('n', key(n))
    for (const n of [1, 8]) store.setRole(n, false)
    use(store, range(6, 101))
    expect(evicted).toEqual([6, 9, 100, 101, 102].map(key))
  })
})
