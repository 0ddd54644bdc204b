/**
 * The store of a member that is primary of some partitions and follows others, with little memory. After each random
 * step, its sums and counts are exact and its limits hold. It evicts copies by whole partitions only. A record keeps
 * its position until it changes, so a follower that reads all changes has the same records.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { encodeTags } from '../../lib/base/codec/tags.ts'
import { Stats } from '../../lib/base/observe/stats.ts'
import { seededRandom } from '../../lib/sim/world.ts'
import { expiryWithTags, withSupersedesUntil } from '../../lib/store/lifetime.ts'
import { type Evicted, NO_LISTENER } from '../../lib/store/memory-limit.ts'
import type { RangeTombstone } from '../../lib/store/range-tombstones.ts'
import { entryBytes, type StoredRecord } from '../../lib/store/record.ts'
import type { PositionedRecord, RecordKey } from '../../lib/store/scan.ts'
import { Store } from '../../lib/store/store.ts'

const NAMESPACES = ['m', 'n']
const KEYS = Array.from({ length: 12 }, (_, i) => `s${'abc'[i % 3]}${i}`)
const PARTITIONS = [0, 1, 2, 3]
const NEVER = Number.POSITIVE_INFINITY
const NAMES = NAMESPACES.flatMap(namespace => KEYS.map(key => ({ namespace, key })))
const nameOf = ({ namespace, key }: RecordKey): string => `${namespace} ${key}`
const ALL = { rank: 0, after: 0, below: 0, from: 0 }
/** `toEqual` would take most of the time of this test. */
const textOf = (changes: readonly PositionedRecord[]): string =>
  changes.map(({ position, record: one }) => [position, nameOf(one), one.kind, one.stamp, one.expiresAtMs]).join()
const storeOf = (bytesMax: number, stats = new Stats()): Store =>
  new Store({ bytesMax, stats, random: seededRandom(1), tombstoneTtlMs: NEVER })

const type = <T extends string>(...types: T[]) => fc.constantFrom(...types)
const often = <T>(weight: number, arbitrary: fc.Arbitrary<T>) => ({ weight, arbitrary })
const namespace = type(...NAMESPACES)
const key = type(...KEYS)
const partition = fc.constantFrom(...PARTITIONS)
const entry = fc
  .record({
    namespace,
    key,
    backups: fc.nat(3),
    size: fc.integer({ min: 1, max: 300 }),
    stamp: fc.integer({ min: 1, max: 40 }),
    kind: type('value', 'value', 'value', 'tombstone'),
    tags: fc.constantFrom<string[]>([], [], ['a'], ['a', 'b']),
    ttlMs: fc.oneof(fc.integer({ min: 1, max: 3_000 }), fc.constant(60_000), fc.constant(60_000)),
    supersedesMs: fc.constantFrom(0, 0, 9_000)
  })
  .map(one => ({
    ...one,
    partition: KEYS.indexOf(one.key) % 4,
    negative: false,
    isForRegions: false,
    regions: 'none' as const
  }))
const tombstone = fc.record({
  target: fc.constantFrom('prefix n ', 'prefix n sa', 'prefix m sc1', 'tag  a', 'tag m b', 'tagged n '),
  stamp: fc.integer({ min: 1, max: 12 })
})
const bytesMax = fc.constantFrom(700, 1_500, NEVER)
const step = fc.oneof(
  often(8, fc.record({ type: type('put'), entry })),
  // Now and then, a follower gets an older entry later.
  often(16, fc.record({ type: type('follow'), entry, ahead: fc.constantFrom(-4, -2, 1, 1, 1, 3) })),
  often(4, fc.record({ type: type('value', 'value', 'drop', 'renew'), namespace, key })),
  often(2, fc.record({ type: type('pass', 'expire'), ms: fc.oneof(often(4, fc.nat(300)), often(1, fc.nat(20_000))) })),
  often(2, fc.record({ type: type('setRole'), partition, isPrimary: fc.boolean() })),
  often(1, fc.record({ type: type('cut'), partition, position: fc.nat(20) })),
  often(1, fc.record({ type: type('dropExcess'), partition, rank: partition })),
  often(2, fc.record({ type: type('addRangeTombstone'), tombstone })),
  often(1, fc.record({ type: type('limit'), namespace, bytesMax }))
)
type Values<T> = T extends fc.Arbitrary<infer V> ? V : never
type Step = Values<typeof step>

class Play {
  readonly stats = new Stats()
  readonly #store: Store
  /** It follows this store from the beginning after each step. */
  readonly #follower = storeOf(1e9)
  readonly #bytesMax: number
  readonly #roles = [true, false, false, false]
  readonly #neverCopied = new Set([0])
  readonly #limits = new Map<string, number>()
  readonly #positions = new Map<string, number>()
  #evicted: Evicted[] = []
  #givenUp: number[] = []
  #nowMs = 1_000

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
    this.#store = storeOf(bytesMax, this.stats)
    this.#store.expire(this.#nowMs)
    for (const [partition, isPrimary] of this.#roles.entries()) this.#store.setRole(partition, isPrimary)
    this.#store.reportRemovalsTo({
      ...NO_LISTENER,
      evicted: one => this.#evicted.push(one),
      partitionDropped: partition => this.#givenUp.push(partition)
    })
  }

  step(step: Step): void {
    const before = this.#records()
    const roles = [...this.#roles]
    this.#evicted = []
    this.#givenUp = []
    const isMeant = this.#perform(step)
    this.#checkRemovals(before, roles, isMeant)
    this.#checkSums()
    for (const partition of PARTITIONS) this.#checkLog(partition)
  }

  /** Performs a step. The returned function tells whether the step was meant to remove or replace a record. */
  #perform(step: Step): (one: StoredRecord) => boolean {
    const store = this.#store
    const positionOf = (one: RecordKey): number => this.#positions.get(nameOf(one)) as number
    switch (step.type) {
      case 'put':
      case 'follow': {
        const { entry } = step
        const next = store.lastPosition(entry.partition) + 1
        const older = step.type === 'put' ? next : Math.max(1, next - 1 + step.ahead)
        const isTaken = this.#records().some(one => one.partition === entry.partition && positionOf(one) === older)
        const position = isTaken ? next : older
        const record = this.#recordOf(entry)
        const isStored = step.type === 'put' ? store.put(record) : store.follow({ position, record }, this.#nowMs)
        if (isStored) this.#positions.set(nameOf(entry), position)
        else if (step.type === 'follow') expect(store.record(entry.namespace, entry.key)).toBeUndefined()
        return one => nameOf(one) === nameOf(entry)
      }
      case 'value':
        expect(store.value(step.namespace, step.key, this.#nowMs)?.kind).not.toBe('tombstone')
        break
      case 'renew': {
        const known = store.record(step.namespace, step.key)
        if (known !== undefined) this.#positions.set(nameOf(step), store.lastPosition(known.partition) + 1)
        store.renew(step.namespace, step.key)
        break
      }
      case 'pass':
      case 'expire':
        this.#nowMs += step.ms
        if (step.type === 'expire') store.expire(this.#nowMs)
        break
      case 'setRole':
        this.#roles[step.partition] = step.isPrimary
        if (!step.isPrimary) this.#neverCopied.delete(step.partition)
        store.setRole(step.partition, step.isPrimary)
        break
      case 'limit':
        this.#limits.set(step.namespace, step.bytesMax)
        store.limit(step.namespace, step.bytesMax)
        break
      case 'drop':
        store.drop(step.namespace, step.key)
        return one => nameOf(one) === nameOf(step)
      case 'cut':
        store.truncate(step.partition, step.position)
        return one => one.partition === step.partition && positionOf(one) > step.position
      case 'dropExcess':
        store.dropExcess(step.partition, step.rank)
        return one => one.partition === step.partition && one.backups < step.rank
      case 'addRangeTombstone': {
        const [kind, namespace, text] = step.tombstone.target.split(' ') as [RangeTombstone['kind'], string, string]
        store.addRangeTombstone({ kind, namespace, text, stamp: step.tombstone.stamp, atMs: this.#nowMs })
        return one => store.tombstoneOver(one, one.stamp) !== undefined
      }
    }
    return () => false
  }

  #recordOf({ size, tags, ttlMs, supersedesMs, ...rest }: Values<typeof entry>): StoredRecord {
    // Some records have expired already.
    const expiresAtMs = this.#nowMs + ttlMs - 500
    if (rest.kind === 'tombstone') return { ...rest, bytes: new Uint8Array(0), expiresAtMs, lifetime: undefined }
    const terms = { revalidateMs: 0, staleMs: 0, ahead: 0, tags: encodeTags(tags, 'tags') }
    const kept = tags.length > 0 ? expiryWithTags({ expiresAtMs }, terms) : { expiresAtMs, lifetime: undefined }
    return {
      ...rest,
      bytes: new Uint8Array(size),
      ...withSupersedesUntil(kept, supersedesMs && expiresAtMs + supersedesMs)
    }
  }

  #records(): StoredRecord[] {
    return NAMES.map(({ namespace, key }) => this.#store.record(namespace, key)).filter(one => one !== undefined)
  }

  /** The step may remove records, and records expire. Every other removal is an eviction, which the store must report. */
  #checkRemovals(before: StoredRecord[], roles: boolean[], isMeant: (one: StoredRecord) => boolean): void {
    for (const one of before) {
      const after = this.#store.record(one.namespace, one.key)
      if (after?.kind === one.kind || isMeant(one)) continue
      if (after !== undefined) expect([after.kind, after.stamp]).toEqual(['tombstone', one.stamp])
      if (one.expiresAtMs <= this.#nowMs) continue
      if (roles[one.partition]) expect(this.#evicted.map(nameOf)).toContain(nameOf(one))
      else expect(this.#givenUp).toContain(one.partition)
    }
    for (const { partition } of this.#evicted) expect(roles[partition]).toBe(true)
    for (const partition of this.#givenUp)
      expect([roles[partition], this.#store.countOf(partition, 0)]).toEqual([false, 0])
  }

  #checkSums(): void {
    const sum = (all: StoredRecord[]): number => all.reduce((total, one) => total + entryBytes(one), 0)
    const records = this.#records()
    expect([this.#store.size, this.#store.bytes]).toEqual([records.length, sum(records)])
    expect(this.#store.bytes).toBeLessThanOrEqual(this.#bytesMax)
    for (const name of NAMESPACES) {
      expect(this.#store.usageOf(name).bytes).toBe(sum(records.filter(({ namespace }) => namespace === name)))
      // The limit of a cache evicts no copies.
      const own = records.filter(({ namespace, partition }) => namespace === name && this.#neverCopied.has(partition))
      expect(sum(own)).toBeLessThanOrEqual(this.#limits.get(name) ?? NEVER)
    }
  }

  #checkLog(partition: number): void {
    const store = this.#store
    const follower = this.#follower
    const own = this.#records().filter(one => one.partition === partition)
    const wanted = own.map(record => ({ position: this.#positions.get(nameOf(record)) as number, record }))
    wanted.sort((a, b) => a.position - b.position)
    const { changes } = store.changesIn({ partition, ...ALL }, 1e9)
    expect(textOf(changes)).toBe(textOf(wanted))
    follower.truncate(partition, 0)
    // At this time, no record has expired.
    for (const change of changes) follower.follow(change, 0)
    expect(textOf(follower.changesIn({ partition, ...ALL }, 1e9).changes)).toBe(textOf(wanted))
    for (const rank of PARTITIONS)
      expect(store.countOf(partition, rank)).toBe(own.filter(({ backups }) => backups >= rank).length)
  }
}

describe('a store with copies', () => {
  it('keeps exact sums and positions, and evicts by its rules, whatever the order of steps', {
    tags: ['long']
  }, async () => {
    const full = { evictions: 0, partitions: 0 }
    const steps = fc.array(step, { minLength: 30, maxLength: 70 })
    await fc.assert(
      fc.property(steps, fc.integer({ min: 300, max: 1_800 }), (steps, bytesMax) => {
        const play = new Play(bytesMax)
        for (const step of steps) play.step(step)
        full.evictions += Math.sign(play.stats.evictionsTotal)
        full.partitions += Math.sign(play.stats.backupPartitionsDroppedTotal)
      }),
      { numRuns: 150 }
    )
    // The test proves something only if the store was full.
    expect(Math.min(full.evictions, full.partitions)).toBeGreaterThan(10)
  })
})
