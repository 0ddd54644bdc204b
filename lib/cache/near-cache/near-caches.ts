/**
 * The holder's side of the near cache: the copies of all caches under one memory limit, the leases under which they may
 * be read, and the invalidations that end them. The primary's side is `holders.ts`.
 *
 * Nothing is repaired. If this member may have missed an invalidation, it drops all copies from that primary.
 *
 * An invalidation may overtake a value, because gossip and large values take other ways (PROTOCOL N4):
 *
 *   a read of k leaves ─▶ the primary answers v1 ─▶ k is deleted ─▶ the invalidation arrives ─▶ v1 arrives
 *
 * So this member remembers when a key of each partition last changed, and keeps no value whose read began before that.
 */

import { LRUCache } from 'lru-cache'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import type { Invalidations, NearChange, ReadLeaseGrant } from '../../cluster/rpc/near-messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { RangeTombstone } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import type { Broadcasts } from './broadcasts.ts'
import {
  ENDED,
  type FetchedValue,
  type HeldLease,
  NearCache,
  type NearDefinition,
  type NearEntry,
  type PlacedKey
} from './near-cache.ts'
import { ReadReports } from './read-reports.ts'

/** The share of a lease that its holder uses. A time service may let a clock run up to a tenth slower. */
const LEASE_SHARE = 0.9
/** If the wall clock has moved by more against the monotonic one, the machine has slept, or its time was set. */
const CLOCKS_APART_MS_MAX = 50
/** One entry takes at most this share of the memory. A few huge ones would push out all others, and then each other. */
const ENTRY_SHARE_MAX = 1 / 8

export interface NearCachesDeps
  extends Pick<
    Context,
    'clock' | 'meshClock' | 'cacheEvents' | 'topology' | 'catalog' | 'links' | 'outbox' | 'tombstoneTtlMs'
  > {
  readonly store: Pick<Store, 'tombstoneOver' | 'tombstoneAdded' | 'addRangeTombstone'>
  readonly broadcasts: Pick<Broadcasts, 'listen'>
  readonly bytesMax: number
}

/** A read that a primary has answered with a lease. */
export interface GrantedRead {
  readonly primary: PeerId
  readonly readLease: ReadLeaseGrant
  /** The monotonic time before the request left. */
  readonly beganMs: number
}

export class NearCaches {
  readonly #deps: NearCachesDeps
  readonly #caches = new Map<string, NearCache>()
  readonly #budget: LRUCache<NearEntry, true>
  readonly #leases = new Map<PeerId, HeldLease>()
  readonly #reports: ReadReports
  readonly #tombstones = { added: 0 }
  /** When this member last made or heard of a change in each partition. */
  readonly #changedAtMs = new Float64Array(PARTITIONS)
  #wallLeadMs: number
  #unsubscribe: Cancel | undefined
  #isStopped = false

  constructor(deps: NearCachesDeps) {
    this.#deps = deps
    const maxSize = Math.max(1, Math.floor(deps.bytesMax))
    this.#budget = new LRUCache({
      maxSize,
      maxEntrySize: Math.ceil(maxSize * ENTRY_SHARE_MAX),
      dispose: (_, entry, reason) => reason === 'evict' && entry.owner.evicted(entry)
    })
    this.#reports = new ReadReports(deps)
    this.#wallLeadMs = deps.clock.wall() - deps.clock.monotonic()
    deps.catalog.declared.on(definition => this.#declare(definition))
    deps.store.tombstoneAdded.on(tombstone => this.#cleared(tombstone))
    deps.links.listen(['invalidate'], (primary, { number, change }) =>
      this.#confirm(primary, number, this.#apply(primary, change))
    )
    deps.links.down.on(primary => this.#dropAllFrom(primary))
  }

  #declare(definition: NearDefinition & Pick<CacheDefinition, 'near'>): void {
    if (!definition.near || this.#caches.has(definition.namespace)) return
    const shared = { budget: this.#budget, reports: this.#reports, tombstones: this.#tombstones }
    this.#caches.set(definition.namespace, new NearCache(definition, { ...this.#deps, ...shared }))
  }

  of(namespace: string): NearCache | undefined {
    return this.#caches.get(namespace)
  }

  get size(): number {
    return this.#budget.size
  }

  get bytes(): number {
    return this.#budget.calculatedSize
  }

  /** This member uses no copies from now on. So no write has to wait for it once it has said goodbye. */
  stop(): void {
    this.#isStopped = true
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
    this.#reports.stop()
    this.dropAll()
  }

  // ── leases ──

  /** A primary has answered a read, and lets this member keep the value. That renews all copies from there. */
  granted({ primary, readLease, beganMs }: GrantedRead, key: RecordKey & PlacedKey, value: FetchedValue): void {
    if (this.#isStopped || this.#dropAllIfSlept()) return
    this.#unsubscribe ??= this.#deps.broadcasts.listen(invalidations => this.#heard(invalidations))
    const lease = this.#leaseOf(primary, readLease.id)
    lease.untilMs = Math.max(lease.untilMs, beganMs + readLease.ms * LEASE_SHARE)
    if (!this.isOvertaken(key.partition, beganMs)) this.#caches.get(key.namespace)?.keep(key, value, primary, lease)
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

  #leaseOf(primary: PeerId, id: number): HeldLease {
    const known = this.#leases.get(primary)
    if (known?.id === id) return known
    if (known !== undefined) known.untilMs = ENDED
    const lease = { id, untilMs: 0, wallLeadMs: this.#wallLeadMs }
    this.#leases.set(primary, lease)
    return lease
  }

  /** This member was paused, or its clock has gone back. */
  dropAll(): void {
    for (const primary of this.#leases.keys()) this.#endLease(primary)
    this.#changedAtMs.fill(this.#deps.clock.monotonic())
  }

  /** The entries stay until they are replaced or pushed out. To search for them would block the process. */
  #dropAllFrom(primary: PeerId): void {
    this.#endLease(primary)
    this.#changedAtMs.fill(this.#deps.clock.monotonic())
  }

  #endLease(primary: PeerId): void {
    const lease = this.#leases.get(primary)
    if (lease !== undefined) lease.untilMs = ENDED
    this.#leases.delete(primary)
  }

  // ── invalidations of other members ──

  /** Returns whether this member has taken a new value. */
  #apply(primary: PeerId, change: NearChange): boolean {
    switch (change.type) {
      case 'replace':
        return this.#changing(change)?.replace(change.key, change, primary) === true
      case 'drop':
        this.#invalidate(change)
        return false
      case 'clear':
        this.#deps.store.addRangeTombstone(change.tombstone)
        return false
      case 'dropAll':
        this.#dropAllFrom(primary)
        return false
    }
  }

  /** A delete that names no lease of this member is not meant for it, or has overtaken the lease and will be repeated. */
  #heard({ sender, keys, tombstones }: Invalidations): void {
    for (const tombstone of tombstones) this.#deps.store.addRangeTombstone(tombstone)
    const lease = this.#leases.get(sender)
    for (const dropped of keys) {
      if (lease === undefined || !dropped.leases.includes(lease.id)) continue
      this.#invalidate(dropped)
      this.#confirm(sender, dropped.number, false)
    }
  }

  #invalidate(dropped: RecordKey & { readonly isDelete: boolean }): void {
    if (this.#changing(dropped)?.invalidate(dropped.key) === true && dropped.isDelete) this.#tellDeleted(dropped)
  }

  #confirm(primary: PeerId, number: number, isKept: boolean): void {
    this.#deps.outbox.post(primary, 0, { type: 'invalidated', number, isKept })
  }

  /** Notes that a key changes now, and returns its cache. A caller that knows the partition saves a hash. */
  #changing({ namespace, key }: RecordKey, partition?: number): NearCache | undefined {
    const { clock, topology } = this.#deps
    const near = this.#caches.get(namespace)
    if (near !== undefined) this.#changedAtMs[partition ?? topology.partitionOf(namespace, key)] = clock.monotonic()
    return near
  }

  // ── changes in this member ──

  /** A key of this member has changed. It may have become primary a moment ago, and still have a copy of it. */
  changed(record: StoredRecord): void {
    this.#changing(record, record.partition)?.drop(record.key)
  }

  /**
   * A write of this process has ended. The primary does not wait for the writer's own copy, and even a failed write may
   * have changed the key. So the copy goes, unless it has the `stamp` that was written.
   */
  written(key: RecordKey, partition: number, isDelete: boolean, stamp: number | undefined): void {
    if (this.#changing(key, partition)?.drop(key.key, stamp) === true && isDelete) this.#tellDeleted(key)
  }

  /** The store has a new range or tag tombstone, which covers near entries too. */
  #cleared({ kind, namespace, text }: RangeTombstone): void {
    this.#tombstones.added++
    const { cacheEvents } = this.#deps
    if (cacheEvents.isHeard.invalidate)
      cacheEvents.tell('invalidate', namespace, kind === 'tag' ? { tag: text } : { clear: true })
  }

  /** Tells listeners that the copy of a deleted key was dropped. A primary in this process tells them itself. */
  #tellDeleted({ namespace, key }: RecordKey): void {
    const { topology, cacheEvents } = this.#deps
    if (topology.primaryOfKey(namespace, key) !== topology.self) cacheEvents.tell('invalidate', namespace, { key })
  }
}
