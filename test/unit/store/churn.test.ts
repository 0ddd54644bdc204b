/**
 * The store during thousands of writes, reads and deletes. That is enough to compact segments, and to split and merge
 * buckets.
 */
import { describe, expect, it } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { NO_LISTENER } from '../../../lib/store/memory-limit.ts'
import { entryBytes, type StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'

const NAMESPACES = ['free', 'limited']
const START_MS = 215_000_000_000
/** Two open segments, one that is compacted, a spare one, and chunks of rows and buckets. */
const SLACK_BYTES = 4 * 1024 ** 2

/** `expect` would take longer than the store itself. */
function check(holds: boolean, what: string): void {
  if (!holds) throw new Error(`not true: ${what}`)
}

function isSame(a: StoredRecord | undefined, b: StoredRecord | undefined): boolean {
  return a !== undefined && b !== undefined && JSON.stringify(a) === JSON.stringify(b)
}

function churned(seed: number, o: { bytesMax: number; keys: number; steps: number }) {
  const random = seededRandom(seed)
  const stats = new Stats()
  const store = new Store({ bytesMax: o.bytesMax, stats, random: random.fork('store') })
  store.limit('limited', o.bytesMax / 8)
  const model = new Map<string, StoredRecord>()
  let nowMs = START_MS
  const recordOf = (): StoredRecord => {
    const n = random.integer(o.keys)
    return {
      namespace: NAMESPACES[n % 2] as string,
      key: n % 50 === 0 ? `s商品:${n}` : `s${n}`,
      partition: n % 4_096,
      stamp: nowMs * 4096 + n,
      kind: random.float() < 0.05 ? 'tombstone' : 'value',
      bytes: new Uint8Array(random.float() < 0.002 ? 9_000 : random.integer(200)).fill(n),
      expiresAtMs: nowMs + random.integer(600_000),
      negative: n % 3 === 0,
      isForRegions: n % 5 === 0,
      regions: n % 3 === 0 ? 'copy' : 'invalidate',
      backups: n % 4
    }
  }
  for (let i = 0; i < o.steps; i++) {
    nowMs += random.float() * 10
    const record = recordOf()
    const name = `${record.namespace} ${record.key}`
    const dice = random.float()
    if (dice < 0.6) {
      check(store.put(record), 'stores the record')
      model.set(name, record)
    } else if (dice < 0.9) {
      const found = store.value(record.namespace, record.key, nowMs)
      check(found === undefined || isSame(found, model.get(name)), 'returns the latest record')
    } else {
      store.drop(record.namespace, record.key)
      model.delete(name)
    }
    if (i % 500 === 0) store.expire(nowMs)
    check(store.bytes <= o.bytesMax, 'stays below its limit')
    check(store.heldBytes < store.bytes * 1.12 + SLACK_BYTES, 'holds little more memory than it counts')
  }
  return { store, model, stats, nowMs }
}

describe('a store in use', () => {
  it.each([1, 2, 3])('returns the latest record of each key, with seed %d', { tags: ['long'] }, seed => {
    const { store, model, stats } = churned(seed, { bytesMax: 2e6, keys: 20_000, steps: 60_000 })
    const present = [...model.values()].filter(({ namespace, key }) => store.record(namespace, key) !== undefined)
    for (const record of present) check(isSame(store.record(record.namespace, record.key), record), 'is intact')
    expect(present.length).toBe(store.size)
    expect(store.bytes).toBe(present.reduce((sum, record) => sum + entryBytes(record), 0))
    expect(stats.evictionsTotal).toBeGreaterThan(1_000)
    expect(stats.expirationsTotal).toBeGreaterThan(100)
  })

  it('frees its memory when most records are removed, and still has the others', { tags: ['long'] }, () => {
    const { store, model, nowMs } = churned(4, { bytesMax: 1e9, keys: 100_000, steps: 150_000 })
    expect(store.heldBytes).toBeGreaterThan(5e6)
    const before = store.heldBytes
    for (let partition = 0; partition < 4_096; partition++) if (partition % 20 !== 0) store.truncate(partition, 0)
    for (let i = 0; i < 5_000 && store.isBehind; i++) store.expire(nowMs)
    expect(store.isBehind).toBe(false)
    expect(store.heldBytes).toBeLessThan(before / 2)
    const present = [...model.values()].filter(({ namespace, key }) => store.record(namespace, key) !== undefined)
    expect(present.length).toBe(store.size)
    expect(present.length).toBeGreaterThan(1_000)
    for (const record of present) check(isSame(store.record(record.namespace, record.key), record), 'is intact')
    // All lists are intact: the remaining records can be listed, counted and removed.
    const found = [...Array(4_096).keys()].flatMap(partition =>
      NAMESPACES.flatMap(name => [...store.keysIn(name, partition, '', nowMs)])
    )
    const isListed = ({ kind, negative, expiresAtMs }: StoredRecord): boolean =>
      kind === 'value' && !negative && expiresAtMs > nowMs
    expect(new Set(found)).toEqual(new Set(present.filter(isListed).map(({ key }) => key)))
    for (const partition of store.heldPartitions()) store.truncate(partition, 0)
    expect([store.size, store.bytes]).toEqual([0, 0])
  })

  it('removes each record after it has expired, and not before', { tags: ['long'] }, () => {
    const { store, model, nowMs } = churned(5, { bytesMax: 1e9, keys: 20_000, steps: 30_000 })
    for (let later = nowMs; later < nowMs + 700_000; later += 20_000) {
      for (let i = 0; i < 20; i++) store.expire(later)
      for (const { namespace, key, expiresAtMs } of model.values()) {
        const isKnown = store.record(namespace, key) !== undefined
        check(isKnown || expiresAtMs <= later, 'stays until it expires')
        check(!isKnown || expiresAtMs > later, 'is removed after it has expired')
      }
    }
    expect([store.size, store.bytes]).toEqual([0, 0])
  })
})

it('a few survivors of many small records keep no free rows, and all stay in their order', { tags: ['long'] }, () => {
  const store = new Store({ bytesMax: 1e9, stats: new Stats(), random: seededRandom(6) })
  const own = 0
  const copied = 1
  const removed = 2
  store.setRole(copied, false)
  const survivors: StoredRecord[] = []
  for (let n = 0; n < 100_000; n++) {
    const partition = Math.min(n % 1_000, removed)
    const bytes = new Uint8Array(n % 10_000 === 0 ? 9_000 : 4).fill(n)
    const kind = n % 3 === 0 ? 'tombstone' : 'value'
    const terms = {
      expiresAtMs: START_MS + 1,
      negative: false,
      isForRegions: false,
      regions: 'none' as const,
      backups: 1
    }
    const record: StoredRecord = { namespace: 'free', key: `s${n}`, partition, stamp: n + 1, kind, bytes, ...terms }
    store.put(record)
    if (partition !== removed) survivors.push(record)
  }
  store.truncate(removed, 0)
  for (let i = 0; i < 100; i++) store.expire(START_MS)
  expect(store.heldBytes).toBeLessThan(1.5e6)
  for (const record of survivors) check(isSame(store.record('free', record.key), record), 'is intact')
  const keysOf = (partition: number): string[] =>
    survivors.filter(record => record.partition === partition && record.kind === 'value').map(({ key }) => key)
  expect([...store.keysIn('free', copied, '', START_MS)]).toEqual(keysOf(copied))
  const evicted: string[] = []
  store.reportRemovalsTo({ ...NO_LISTENER, evicted: ({ key }) => evicted.push(key) })
  store.evictOwn(Number.POSITIVE_INFINITY, namespace => Number(namespace === 'free'))
  expect(evicted).toEqual(keysOf(own))
  store.expire(START_MS + 1)
  expect([store.size, store.bytes]).toEqual([0, 0])
})
