/**
 * The holder's side of the near cache: the copies of all caches under one memory budget, the leases under which they may
 * be read, and the invalidations that end them. The primary's side is `read-lease-manager.ts`.
 *
 * If this member may have missed an invalidation, it drops all copies from that primary. If partitions move, it drops
 * only their copies.
 *
 * An invalidation may overtake a value, because large values take another lane of the link (near-cache.md N4):
 *
 *   a read of k leaves ─▶ the primary answers v1 ─▶ k is deleted ─▶ the invalidation arrives ─▶ v1 arrives
 *
 * So this member remembers when a key of each partition last changed, and keeps no value whose read began before that.
 */

import type { Cancel, Random } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import type {
  EmptiedKey,
  Invalidations,
  NearChange,
  PopularKey,
  ReadLeaseGrant
} from '../../cluster/rpc/near-messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { plainLifetime } from '../../store/lifetime.ts'
import type { RangeTombstone } from '../../store/range-tombstones.ts'
import { entryBytes, type StoredRecord } from '../../store/record.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import { CopyTable, type FetchedValue } from './copy-table.ts'
import { FrozenValues } from './frozen-values.ts'
import { HeldLeases } from './held-leases.ts'
import type { HolderMessage } from './holder-router.ts'
import type { InvalidationBroadcaster } from './invalidation-broadcaster.ts'
import type { MemoryBudget } from './memory-budget.ts'
import { NearCache, type NearDefinition, type PlacedKey } from './near-cache.ts'
import { NearReadReporter } from './near-read-reporter.ts'

/** The share of a lease that its holder uses. A time service may let a clock run up to a tenth slower. */
const LEASE_SHARE = 0.9
/** If the wall clock has moved by more against the monotonic one, the machine has slept, or its time was set. */
const CLOCKS_APART_MS_MAX = 50

export interface NearCacheManagerDeps
  extends Pick<
    Context,
    'clock' | 'meshClock' | 'cacheEvents' | 'topology' | 'catalog' | 'links' | 'outbox' | 'tombstoneTtlMs'
  > {
  readonly store: Pick<Store, 'tombstoneOver' | 'tombstoneAdded' | 'addRangeTombstone'>
  readonly broadcaster: Pick<InvalidationBroadcaster, 'listen'>
  readonly memoryBudget: MemoryBudget
  readonly random: Random
}

/** A read that a primary has answered with a lease. */
export interface GrantedRead {
  readonly primary: PeerId
  readonly readLease: ReadLeaseGrant
  /** The monotonic time before the request left. */
  readonly beganMs: number
}

export type PlacedPopularKey = PopularKey & PlacedKey

export class NearCacheManager {
  /** A cache that keeps near copies was declared. */
  readonly declared = new Signal<string>()
  /** Of these caches. Its place in this list identifies a cache in the table of copies. */
  readonly namespaces: string[] = []
  readonly #deps: NearCacheManagerDeps
  readonly #caches = new Map<string, NearCache>()
  readonly #copies: CopyTable
  readonly #frozenValues: FrozenValues
  readonly #leases = new HeldLeases()
  readonly #readReporter: NearReadReporter
  readonly #tombstones = { added: 0 }
  /** When this member last made or received a change in each partition. */
  readonly #changedAtMs = new Float64Array(PARTITIONS)
  #wallLeadMs: number
  #unsubscribe: Cancel | undefined
  #mailbox: { drain(): void } | undefined
  #isStopped = false

  constructor(deps: NearCacheManagerDeps) {
    this.#deps = deps
    this.#copies = new CopyTable({ ...deps, leases: this.#leases })
    this.#frozenValues = new FrozenValues(deps.memoryBudget)
    this.#readReporter = new NearReadReporter(deps)
    this.#wallLeadMs = deps.clock.wall() - deps.clock.monotonic()
    this.#frozenValues.grown.on(() => this.#trim())
    deps.memoryBudget.tightened.on(() => this.#trim())
    deps.catalog.declared.on(definition => this.#declare(definition))
    deps.store.tombstoneAdded.on(tombstone => this.#cleared(tombstone))
    deps.links.listen(['invalidate', 'fill'], (primary, message) => {
      this.apply(primary, message)
      if (message.type === 'invalidate') deps.outbox.post(primary, 0, { type: 'invalidated', number: message.number })
    })
    deps.links.down.on(primary => this.#dropAllFrom(primary))
  }

  #declare(definition: NearDefinition & Pick<CacheDefinition, 'near'>): void {
    if (!definition.near || this.#caches.has(definition.namespace)) return
    const { random } = this.#deps
    const cache = new NearCache(definition, {
      ...this.#deps,
      cacheId: this.namespaces.length,
      seed: { low: random.integer(2 ** 32) | 0, high: random.integer(2 ** 32) | 0 },
      copies: this.#copies,
      frozenValues: this.#frozenValues,
      trim: () => this.#trim(),
      drainMailbox: () => this.#mailbox?.drain(),
      readReporter: this.#readReporter,
      tombstones: this.#tombstones
    })
    this.#caches.set(definition.namespace, cache)
    this.namespaces.push(definition.namespace)
    this.declared.emit(definition.namespace)
  }

  of(namespace: string): NearCache | undefined {
    return this.#caches.get(namespace)
  }

  get size(): number {
    return this.#copies.size
  }

  get bytes(): number {
    return this.#copies.bytes + this.#frozenValues.bytes
  }

  #trim(): void {
    this.#frozenValues.trim()
    this.#copies.trim(this.#deps.memoryBudget.copiesBytesMax - this.#frozenValues.bytes)
  }

  /** This member uses no copies from now on. So no write has to wait for it once it has said goodbye. */
  stop(): void {
    this.#isStopped = true
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
    this.#readReporter.stop()
    this.dropAll()
  }

  // ── leases ──

  /** A primary has answered a read, and lets this member keep the value. That renews all copies from there. */
  granted({ primary, readLease, beganMs }: GrantedRead, key: RecordKey & PlacedKey, value: FetchedValue): void {
    if (this.#isStopped || this.#dropAllIfSlept()) return
    this.#unsubscribe ??= this.#deps.broadcaster.listen(invalidations => this.#applyBroadcast(invalidations))
    const lease = this.#leases.getOrBegin(primary, readLease.id, this.#wallLeadMs)
    lease.untilMs = Math.max(lease.untilMs, beganMs + readLease.ms * LEASE_SHARE)
    if (!this.isOvertaken(key.partition, beganMs)) this.#caches.get(key.namespace)?.keep(key, value, lease)
  }

  /** The monotonic clock stands still while the machine sleeps, so it would stretch the leases from before. */
  #dropAllIfSlept(): boolean {
    const { clock } = this.#deps
    const wallLeadMs = clock.wall() - clock.monotonic()
    if (Math.abs(wallLeadMs - this.#wallLeadMs) <= CLOCKS_APART_MS_MAX) return false
    this.#wallLeadMs = wallLeadMs
    this.dropAll()
    return true
  }

  /** A key of the partition has changed since a read began, so the answer may be outdated. */
  isOvertaken(partition: number, beganMs: number): boolean {
    return beganMs <= (this.#changedAtMs[partition] as number)
  }

  /** This member was paused, or its clock has gone back. */
  dropAll(): void {
    this.#leases.endAll()
    this.#changedAtMs.fill(this.#deps.clock.monotonic())
  }

  /** The values of the copies are freed later, because a search for them would block the process. */
  #dropAllFrom(primary: PeerId): void {
    this.#leases.end(primary)
    this.#changedAtMs.fill(this.#deps.clock.monotonic())
  }

  #dropPartitions(primary: PeerId, partitions: readonly number[]): void {
    const nowMs = this.#deps.clock.monotonic()
    for (const partition of partitions) {
      if (partition >= PARTITIONS) continue
      this.#leases.detach(partition, primary)
      this.#changedAtMs[partition] = nowMs
    }
  }

  // ── refills ──

  /** Further copies may take so many bytes without evicting others. */
  get freeBytes(): number {
    return Math.max(0, this.#deps.memoryBudget.copiesBytesMax - this.bytes)
  }

  needs({ namespace, key }: RecordKey): boolean {
    return this.#caches.get(namespace)?.needs(key) === true
  }

  /** Keeps a value that no caller has requested yet. Returns false if that would evict another copy. */
  refilled(read: GrantedRead, key: PlacedPopularKey, value: FetchedValue): boolean {
    const { bytes, tags, expiresAtMs } = value
    const lifetime = { ...plainLifetime(expiresAtMs), tags }
    if (entryBytes({ key: key.key, bytes, lifetime }) > this.freeBytes) return false
    // A read may have fetched the key meanwhile.
    if (!this.needs(key)) return true
    this.granted(read, key, value)
    this.#caches.get(key.namespace)?.inherit(key)
    return true
  }

  get rowCount(): number {
    return this.#copies.rowCount
  }

  /**
   * Lists the unexpired copies of moved partitions in a slice of the table. Their credit stands for their reads. It also
   * frees their void values, so that the refill has room.
   */
  collectMoved(partitions: ReadonlySet<number>, firstRow: number, rows: number): PlacedPopularKey[] {
    const copies = this.#copies
    const nowMs = this.#deps.meshClock.now()
    const found: PlacedPopularKey[] = []
    for (let id = firstRow; id < firstRow + rows; id++) {
      if (!copies.isInUse(id) || !partitions.has(copies.partitionOf(id)) || copies.usableUntilMs(id) <= nowMs) continue
      found.push({
        namespace: this.namespaces[copies.cacheIdOf(id)] as string,
        key: copies.keyOf(id),
        partition: copies.partitionOf(id),
        reads: copies.creditOf(id),
        untilMs: copies.usableUntilMs(id)
      })
      copies.emptyIfVoid(id)
    }
    return found
  }

  // ── invalidations of other members ──

  /** The data thread leaves invalidations in this mailbox, which is drained before each read of a copy (N8). */
  useMailbox(mailbox: { drain(): void }): void {
    this.#mailbox = mailbox
  }

  /** The message may be late, because the reply to a later read can take a faster path. Its version reveals that. */
  apply(primary: PeerId, message: HolderMessage): void {
    // A fill overtakes no older value, because the delete before it has. So it does not count as a change of its partition.
    if (message.type === 'fill') this.#caches.get(message.namespace)?.fill(message.key, message, primary)
    else this.#invalidate(primary, message.number, message.change)
  }

  #invalidate(primary: PeerId, number: number, change: NearChange): void {
    switch (change.type) {
      case 'replace':
        if (!this.#changing(change)?.replace(change.key, change, primary)) this.#decline(primary, number, change)
        break
      case 'empty':
        if (!this.#empty(primary, change)) this.#decline(primary, number, change)
        break
      case 'drop':
        this.#changing(change)?.invalidate(change.key)
        break
      case 'clear':
        this.#deps.store.addRangeTombstone(change.tombstone)
        break
      case 'dropPartitions':
        this.#dropPartitions(primary, change.partitions)
        break
      case 'dropAll':
        this.#dropAllFrom(primary)
        break
    }
  }

  #decline(primary: PeerId, number: number, { namespace, key }: RecordKey): void {
    this.#deps.outbox.post(primary, 0, { type: 'declined', namespace, key, number })
  }

  /** Returns whether this member remains a holder of the key. */
  #empty(primary: PeerId, emptied: EmptiedKey): boolean {
    const near = this.#changing(emptied)
    if (near === undefined) return false
    return this.#emittingDelete(emptied, emptied.isDelete, () => near.empty(emptied.key, emptied.stamp, primary))
  }

  /** The link has nearly always been faster, and then the copies are as new as the broadcast, or newer. */
  #applyBroadcast({ keys, tombstones }: Invalidations): void {
    for (const tombstone of tombstones) this.#deps.store.addRangeTombstone(tombstone)
    for (const emptied of keys) {
      const near = this.#caches.get(emptied.namespace)
      this.#emittingDelete(emptied, emptied.isDelete, () => near?.outdate(emptied.key, emptied.stamp))
    }
  }

  /** Notes that a key changes now, and returns its cache. A caller that knows the partition saves a hash. */
  #changing({ namespace, key }: RecordKey, partition?: number): NearCache | undefined {
    const { clock, topology } = this.#deps
    const near = this.#caches.get(namespace)
    if (near !== undefined) this.#changedAtMs[partition ?? topology.partitionOf(namespace, key)] = clock.monotonic()
    return near
  }

  // ── changes in this member ──

  /** A key of this member has changed. */
  changed(record: StoredRecord): void {
    this.#changing(record, record.partition)?.changedHere(record.key)
  }

  /**
   * A write of this process has ended. The primary does not wait for the writer's own copy, and even a failed write may
   * have changed the key. So the value of a copy stays only if it has the `stamp` that was written, or a later one.
   */
  written(name: RecordKey, partition: number, isDelete: boolean, stamp: number | undefined): void {
    const near = this.#changing(name, partition)
    if (near === undefined) return
    this.#emittingDelete(name, isDelete, () =>
      stamp === undefined ? near.drop(name.key) : near.outdate(name.key, stamp)
    )
  }

  /** The store has a new range or tag tombstone, which covers near entries too. */
  #cleared({ kind, namespace, text }: RangeTombstone): void {
    this.#tombstones.added++
    const { cacheEvents } = this.#deps
    if (cacheEvents.hasSubscribers.invalidate)
      cacheEvents.tell('invalidate', namespace, kind === 'tag' ? { tag: text } : { clear: true })
  }

  /** Emits the event `invalidate` if a delete ends the value of a copy in `change`. A primary emits its own. */
  #emittingDelete<T>({ namespace, key }: RecordKey, isDelete: boolean, change: () => T): T {
    const { topology, cacheEvents } = this.#deps
    const near = isDelete && cacheEvents.hasSubscribers.invalidate ? this.#caches.get(namespace) : undefined
    const hadValue = near?.hasValue(key) === true
    const result = change()
    const hasEnded = hadValue && !near.hasValue(key)
    if (hasEnded && topology.primaryOfKey(namespace, key) !== topology.self)
      cacheEvents.tell('invalidate', namespace, { key })
    return result
  }
}
