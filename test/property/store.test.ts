/**
 * Compares the store with a simple model: a map of all records. The store may have fewer records, because it evicts
 * some. All others must be the same.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { Stats } from '../../lib/base/observe/stats.ts'
import { seededRandom } from '../../lib/sim/world.ts'
import { entryBytes, type StoredRecord } from '../../lib/store/record.ts'
import { Store } from '../../lib/store/store.ts'

const NAMESPACES = ['n', 'm', 'ö']
const KEYS = ['sa', 'sab', 'sb', 's', 'a["x"]', 's店', 'sé', `s${'long'.repeat(60)}`]
const HOUR_MS = 3_600_000

const isLive = ({ kind, expiresAtMs }: StoredRecord, nowMs: number): boolean => kind === 'value' && expiresAtMs > nowMs

interface PutStep {
  readonly type: 'put'
  readonly entry: StoredRecord
}
type Step =
  | PutStep
  | { type: 'value' | 'entry' | 'drop'; recordKey: readonly [string, string] }
  | { type: 'pass'; ms: number }
  | { type: 'expire' }
  | { type: 'cut'; partition: number }
  | { type: 'keysIn'; namespace: string; partition: number; prefix: string }
  | { type: 'limit'; namespace: string; bytesMax: number }

const recordKey = fc.tuple(fc.constantFrom(...NAMESPACES), fc.constantFrom(...KEYS))
const entry = fc
  .record({
    recordKey,
    // In a mesh, a key nearly always has the same partition. The store must not depend on it.
    partition: fc.integer({ min: 0, max: 3 }),
    stamp: fc.nat(2 ** 31).map(n => n * 2 ** 21),
    kind: fc.constantFrom<StoredRecord['kind']>('value', 'value', 'value', 'tombstone'),
    bytes: fc
      .tuple(fc.oneof({ weight: 6, arbitrary: fc.nat(300) }, fc.nat(20_000)), fc.nat(255))
      .map(([length, fill]) => new Uint8Array(length).fill(fill)),
    ttlMs: fc.oneof(fc.nat(2_000), fc.nat(HOUR_MS), fc.constant(Number.POSITIVE_INFINITY)),
    negative: fc.boolean(),
    isForRegions: fc.boolean(),
    regions: fc.constantFrom('none', 'invalidate', 'fetch', 'copy' as const),
    backups: fc.integer({ min: 0, max: 3 })
  })
  .map(({ recordKey: [namespace, key], ...rest }) => ({ namespace, key, ...rest }))
const step: fc.Arbitrary<Step> = fc.oneof(
  { weight: 10, arbitrary: entry.map(entry => ({ type: 'put' as const, entry: entry as never })) },
  {
    weight: 6,
    arbitrary: fc.record({ type: fc.constantFrom('value' as const, 'entry' as const, 'drop' as const), recordKey })
  },
  {
    weight: 2,
    arbitrary: fc.record({ type: fc.constant('pass' as const), ms: fc.oneof(fc.nat(500), fc.nat(2 * HOUR_MS)) })
  },
  { weight: 1, arbitrary: fc.constant({ type: 'expire' as const }) },
  {
    weight: 1,
    arbitrary: fc.record({ type: fc.constant('cut' as const), partition: fc.integer({ min: 0, max: 3 }) })
  },
  {
    weight: 2,
    arbitrary: fc.record({
      type: fc.constant('keysIn' as const),
      namespace: fc.constantFrom(...NAMESPACES),
      partition: fc.integer({ min: 0, max: 3 }),
      prefix: fc.constantFrom('', 's', 'sa', 's店', 'zz')
    })
  },
  {
    weight: 1,
    arbitrary: fc.record({
      type: fc.constant('limit' as const),
      namespace: fc.constantFrom(...NAMESPACES),
      bytesMax: fc.constantFrom(500, 2_000, 30_000, Number.POSITIVE_INFINITY)
    })
  }
)

/** Without `size`, fast-check makes ten steps at most. Hardly any of them would meet an earlier one. */
const LENGTH = { maxLength: 80, size: 'max' } as const

class Model {
  readonly records = new Map<string, StoredRecord>()
  readonly limits = new Map<string, number>()
  nowMs: number

  constructor(nowMs: number) {
    this.nowMs = nowMs
  }

  get(namespace: string, key: string): StoredRecord | undefined {
    return this.records.get(JSON.stringify([namespace, key]))
  }

  set(entry: StoredRecord): void {
    this.records.set(JSON.stringify([entry.namespace, entry.key]), entry)
  }

  dropWhere(isDropped: (entry: StoredRecord) => boolean): number {
    const dropped = [...this.records].filter(([, entry]) => isDropped(entry))
    for (const [name] of dropped) this.records.delete(name)
    return dropped.length
  }
}

/** Performs each step on the store and on the model, and compares them. Evicted records leave the model too. */
function play(steps: readonly Step[], bytesMax: number, startMs: number): { store: Store; stats: Stats } {
  const stats = new Stats()
  const store = new Store({ bytesMax, stats, random: seededRandom(1) })
  const model = new Model(startMs)
  for (const step of steps) {
    const evictedBefore = stats.evictionsTotal + stats.tombstonesEvictedTotal
    perform(step, store, model, bytesMax)
    const isLost = ({ namespace, key }: StoredRecord): boolean => store.record(namespace, key) === undefined
    const lostLive = model.dropWhere(entry => entry.expiresAtMs > model.nowMs && isLost(entry))
    const lost = lostLive + model.dropWhere(isLost)
    const evicted = stats.evictionsTotal + stats.tombstonesEvictedTotal - evictedBefore
    // Each record that is lost before it expires is counted as evicted. Only a put or a limit evicts.
    expect(lostLive).toBeLessThanOrEqual(evicted)
    expect(evicted).toBeLessThanOrEqual(step.type === 'put' || step.type === 'limit' ? lost : 0)
    expect(store.size).toBe(model.records.size)
    const costs = [...model.records.values()].map(entry => ({ ...entry, cost: entryBytes(entry) }))
    for (const { cost: _, ...entry } of costs) expect(store.record(entry.namespace, entry.key)).toEqual(entry)
    const sum = (list: typeof costs): number => list.reduce((total, { cost }) => total + cost, 0)
    expect(store.bytes).toBe(sum(costs))
    expect(store.bytes).toBeLessThanOrEqual(bytesMax)
    for (const name of NAMESPACES) {
      expect(store.usageOf(name).bytes).toBe(sum(costs.filter(({ namespace }) => namespace === name)))
      expect(store.usageOf(name).bytes).toBeLessThanOrEqual(model.limits.get(name) ?? bytesMax)
    }
  }
  return { store, stats }
}

function perform(step: Step, store: Store, model: Model, bytesMax: number): void {
  switch (step.type) {
    case 'put':
      return put(entryAt(step.entry, model.nowMs), store, model, bytesMax)
    case 'value': {
      const record = model.get(...step.recordKey)
      const live = record !== undefined && isLive(record, model.nowMs) ? record : undefined
      expect(store.value(...step.recordKey, model.nowMs)).toEqual(live)
      expect(store.valueInPlace(...step.recordKey, model.nowMs)).toEqual(live)
      return
    }
    case 'entry':
      expect(store.record(...step.recordKey)).toEqual(model.get(...step.recordKey))
      return
    case 'drop':
      expect(store.drop(...step.recordKey)).toBe(
        model.dropWhere(({ namespace, key }) => namespace === step.recordKey[0] && key === step.recordKey[1]) === 1
      )
      return
    case 'pass':
      model.nowMs += step.ms
      return
    case 'expire': {
      const dropped = store.expire(model.nowMs)
      const isOver = ({ namespace, key, expiresAtMs }: StoredRecord): boolean =>
        store.record(namespace, key) === undefined && expiresAtMs <= model.nowMs
      expect(dropped).toBe(model.dropWhere(isOver))
      return
    }
    case 'cut':
      store.truncate(step.partition, 0)
      model.dropWhere(({ partition }) => partition === step.partition)
      return
    case 'keysIn': {
      const fits = (entry: StoredRecord): boolean =>
        entry.namespace === step.namespace &&
        entry.partition === step.partition &&
        entry.key.startsWith(step.prefix) &&
        isLive(entry, model.nowMs) &&
        !entry.negative
      expect([...store.keysIn(step.namespace, step.partition, step.prefix, model.nowMs)].toSorted()).toEqual(
        [...model.records.values()]
          .filter(fits)
          .map(({ key }) => key)
          .toSorted()
      )
      return
    }
    case 'limit':
      model.limits.set(step.namespace, Math.min(step.bytesMax, bytesMax))
      store.limit(step.namespace, step.bytesMax)
  }
}

function entryAt({ ttlMs, ...entry }: StoredRecord & { ttlMs?: number }, nowMs: number): StoredRecord {
  return { ...entry, expiresAtMs: nowMs + (ttlMs as number) }
}

function put(entry: StoredRecord, store: Store, model: Model, bytesMax: number): void {
  const fits = entryBytes(entry) <= Math.min(bytesMax, model.limits.get(entry.namespace) ?? bytesMax)
  const bytes = new Uint8Array(entry.bytes)
  expect(store.put({ ...entry, bytes })).toBe(fits)
  bytes.fill(99)
  if (fits) model.set(entry)
  else model.dropWhere(({ namespace, key }) => namespace === entry.namespace && key === entry.key)
  // The new record is stored, whatever was evicted for it. If it has expired already, the sweep of this put may remove it.
  if (fits && entry.expiresAtMs > model.nowMs) expect(store.record(entry.namespace, entry.key)).toEqual(entry)
}

describe('a store', () => {
  it.each([0, 215_000_000_000, 2 ** 42])(
    'has the records of the model except for evicted ones, from time %d on',
    { tags: ['long'] },
    async startMs => {
      await fc.assert(
        fc.property(
          fc.array(step, LENGTH),
          fc.oneof(fc.integer({ min: 1, max: 3_000 }), fc.integer({ min: 1, max: 100_000 })),
          (steps, bytesMax) => void play(steps, bytesMax, startMs)
        ),
        { numRuns: 50 }
      )
    }
  )

  it('evicts nothing while it has free memory', { tags: ['long'] }, async () => {
    await fc.assert(
      fc.property(fc.array(step, LENGTH), steps => {
        const { stats } = play(
          steps.filter(({ type }) => type !== 'limit'),
          1e9,
          215_000_000_000
        )
        expect(stats.evictionsTotal + stats.tombstonesEvictedTotal).toBe(0)
      }),
      { numRuns: 50 }
    )
  })

  it('returns bytes that no later call changes', { tags: ['long'] }, async () => {
    await fc.assert(
      fc.property(fc.array(step, LENGTH), steps => {
        const store = new Store({ bytesMax: 30_000, stats: new Stats(), random: seededRandom(1) })
        const model = new Model(0)
        const returned: { bytes: Uint8Array; was: string }[] = []
        for (const step of steps) {
          if (step.type === 'put') store.put(entryAt(step.entry, model.nowMs))
          if (step.type === 'put' || step.type === 'value') {
            const name = step.type === 'put' ? ([step.entry.namespace, step.entry.key] as const) : step.recordKey
            const found = store.value(...name, 0)
            if (found !== undefined) returned.push({ bytes: found.bytes, was: `${found.bytes}` })
          }
          for (const { bytes, was } of returned) expect(`${bytes}`).toBe(was)
        }
      }),
      { numRuns: 100 }
    )
  })
})
