/**
 * The primary's side of the near cache: which members hold copies of its keys, and how they learn of a change. The
 * holder's side is `near-cache-manager.ts`.
 *
 *   a read ─▶ the reader holds the key, and its lease is renewed (`read-lease.ts`)
 *   a new value or a delete ─▶ to each holder over its link ─▶ confirmed, or the lease has expired ─▶ the write resolves
 *   the first value after a delete ─▶ to each holder over its link, without a confirmation
 *
 * A member remains a holder for as long as it accepts these changes. After a `drop` it must read the key again.
 */
import { NO_TAGS } from '../../base/codec/tags.ts'
import type { Random } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { NearChange, PopularKey, ReadLeaseGrant } from '../../cluster/rpc/near-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { PartitionChange } from '../../cluster/topology/partition-map.ts'
import { freshUntil } from '../../store/lifetime.ts'
import { ALL_CACHES, type RangeTombstone } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { HolderRouter } from './holder-router.ts'
import { type HeldKey, HolderTable, type HolderTableDeps, NO_LEASES, type PlacedRecordKey } from './holder-table.ts'
import { HolderWaits, type WaitTerms } from './holder-waits.ts'
import type { InvalidationBroadcaster } from './invalidation-broadcaster.ts'
import { type Invalidation, ReadLease } from './read-lease.ts'

/** Shorter than the 3 s after which others take over from a silent primary. So its leases have expired by then. */
export const READ_LEASE_MS_MAX = 2_000
/** While invalidations are unconfirmed, leases and waits are checked so often. */
const CHECK_EVERY_MS = 25
/** A larger value is fetched by the holders that still want it. */
const PUSHED_BYTES_MAX = 8 * 1024
/** A holder that owes so many answers gets no new values. So it cannot owe much more than one for each key that it holds. */
const PUSHED_UNCONFIRMED_MAX = 1_024
/** The characters of the names in one list of popular keys. */
const POPULAR_UNITS_MAX = 1024 ** 2

export interface ReadLeaseManagerDeps
  extends HolderTableDeps,
    Pick<Context, 'links' | 'stats' | 'topology' | 'versions' | 'timeoutMs'> {
  readonly random: Random
  readonly holderRouter: Pick<HolderRouter, 'send' | 'holderBehind'>
  readonly broadcaster: Pick<InvalidationBroadcaster, 'emptied'>
}

const NONE: readonly never[] = []

export class ReadLeaseManager {
  readonly #deps: ReadLeaseManagerDeps
  readonly #leases = new Map<PeerId, ReadLease>()
  /** A key that leaves the table is invalidated. */
  readonly #table: HolderTable
  readonly #waits: HolderWaits
  /** The partitions that this member has given up in this turn. */
  readonly #resigned = new Set<number>()
  #lastNumber = 0
  #willCheck = false

  constructor(deps: ReadLeaseManagerDeps) {
    this.#deps = deps
    this.#table = new HolderTable(deps, held => this.#forget(held))
    this.#waits = new HolderWaits(deps)
    const { links, holderRouter } = deps
    links.listen(['invalidated'], (peer, { number }) =>
      this.#leases.get(holderRouter.holderBehind(peer))?.confirmed(number)
    )
    links.listen(['declined'], (peer, declined) => this.#removeHolder(peer, declined))
    // The holder may not have noticed that the link is down. It has when the next one is up.
    links.down.on(() => this.#checkLeases())
    links.up.on(({ peer }) => this.#end(this.#leases.get(peer)))
    links.listen(['movedCopies'], (_, { keys }) => this.inherit(keys))
  }

  /** The memory of the table of held keys. */
  get bytes(): number {
    return this.#table.bytes
  }

  stop(): void {
    this.#table.stop()
  }

  // ── reads ──

  /** The peer has read this key, and keeps a copy. Undefined if it may not, because the table has no room for the key. */
  grant(peer: PeerId, placed: PlacedRecordKey): ReadLeaseGrant | undefined {
    return this.#addHolder(peer, this.#table.countReads(placed, 1))
  }

  /** The same for a refill. That is no read, so it does not keep the key in the table. */
  grantRefill(peer: PeerId, { namespace, key }: RecordKey): ReadLeaseGrant | undefined {
    return this.#addHolder(peer, this.#table.peek(namespace, key))
  }

  #addHolder(peer: PeerId, held: HeldKey | undefined): ReadLeaseGrant | undefined {
    if (held === undefined) return undefined
    // Otherwise this renewal could extend the copies of a partition that has moved.
    this.#sendResigned()
    const nowMs = this.#deps.clock.monotonic()
    const lease = this.#leaseOf(peer, nowMs)
    lease.namespaces.add(held.namespace)
    held.grantedAfter = this.#lastNumber
    held.isEmpty = false
    if (!held.leases.includes(lease)) held.leases = held.leases.filter(({ isEnded }) => !isEnded).concat(lease)
    return { id: lease.id, ms: lease.renew(nowMs) }
  }

  #removeHolder(peer: PeerId, { namespace, key, number }: MessageOf<'declined'>): void {
    const held = this.#heldKey(namespace, key)
    // A later read of the holder may have overtaken this message, and then it has a copy again.
    if (held !== undefined && held.grantedAfter < number) held.leases = held.leases.filter(lease => lease.peer !== peer)
  }

  /** An expired lease is kept while its confirmations may still arrive, because a new one voids all copies of the holder. */
  #leaseOf(peer: PeerId, nowMs: number): ReadLease {
    const known = this.#leases.get(peer)
    if (known?.isOverdue(nowMs) === false) return known
    this.#end(known)
    const { random, timeoutMs } = this.#deps
    // A write has 2.5 times `timeout`, and must outlast the lease of a frozen holder.
    const lease = new ReadLease(peer, random.integer(2 ** 32), Math.min(READ_LEASE_MS_MAX, timeoutMs))
    this.#leases.set(peer, lease)
    return lease
  }

  /** A holder has reported reads of its copy. */
  countReads(placed: PlacedRecordKey, reads: number): void {
    this.#table.countReads(placed, reads)
  }

  // ── popular keys ──

  /** These keys had copies under their previous primary. This member may learn only in a moment that it is the next one. */
  inherit(keys: readonly PopularKey[]): void {
    for (const popular of keys) {
      const { namespace, key } = popular
      this.#table.inherit({ namespace, key, partition: this.#deps.topology.partitionOf(namespace, key) }, popular)
    }
  }

  /** The most read keys of these caches in these partitions. */
  popularKeys(request: MessageOf<'listPopular'>): readonly PopularKey[] {
    const namespaces = new Set(request.namespaces)
    const partitions = new Set(request.partitions)
    const keys = this.#table.mostRead(held => partitions.has(held.partition) && namespaces.has(held.namespace))
    let count = 0
    for (let units = 0; count < Math.min(keys.length, request.countMax) && units < POPULAR_UNITS_MAX; count++) {
      const { namespace, key } = keys[count] as HeldKey
      units += namespace.length + key.length
    }
    return keys.slice(0, count)
  }

  // ── changes ──

  /** A key of this member has another value or another expiry, or was deleted. */
  changed(record: StoredRecord): void {
    const held = this.#heldKey(record.namespace, record.key)
    if (held === undefined) return
    if (record.kind === 'tombstone' || freshUntil(record) <= this.#deps.meshClock.now()) this.#empty(held, record)
    else if (held.isEmpty) this.#fill(held, record)
    else this.#replace(held, record)
  }

  /** The key was evicted. Its copies go too, because a soft clear finds only the keys in the store. */
  evicted({ namespace, key }: RecordKey): void {
    const held = this.#heldKey(namespace, key)
    if (held !== undefined) this.#forget(held)
  }

  /** The copies of a partition that has moved have ended already, and their holders may have new ones from elsewhere. */
  #forget(held: HeldKey): void {
    const leases = this.#takeLeases(held)
    if (this.#deps.topology.isPrimaryOf(held.partition)) this.#drop(held, leases)
  }

  /** The store has a new range or tag tombstone. Its caller tells the data members itself (deletes.md T4). */
  cleared(tombstone: RangeTombstone): void {
    const { namespace } = tombstone
    const table = this.#deps.topology.table()
    for (const lease of this.#leases.values()) {
      const isConcerned = namespace === ALL_CACHES || lease.namespaces.has(namespace)
      if (isConcerned && !table.has(lease.peer)) this.#send(lease, { type: 'clear', tombstone }, namespace)
    }
  }

  /** This member may have missed changes of any key that is held. */
  dropAll(): void {
    for (const lease of this.#leases.values()) this.#dropAllOf(lease)
  }

  #dropAllOf(lease: ReadLease): void {
    if (lease.namespaces.size > 0) this.#send(lease, { type: 'dropAll' }, ALL_CACHES)
    lease.namespaces.clear()
  }

  /** This member no longer leads the partition, so its copies end. The partitions of one turn share a message. */
  resigned(partition: number): void {
    if (this.#leases.size === 0) return
    if (this.#resigned.size === 0) this.#deps.clock.defer(() => this.#sendResigned())
    this.#resigned.add(partition)
  }

  #sendResigned(): void {
    if (this.#resigned.size === 0) return
    const change = { type: 'dropPartitions', partitions: [...this.#resigned] } as const
    this.#resigned.clear()
    for (const lease of this.#leases.values()) if (lease.namespaces.size > 0) this.#send(lease, change, ALL_CACHES)
  }

  /**
   * A data member gets a clear from its caller, and any other holder from this member. If their views differed on which of
   * the two a holder is, it has got the clear from neither.
   */
  tableChanged({ before, after, lost }: PartitionChange): void {
    for (const lease of this.#leases.values())
      if (before.has(lease.peer) !== after.has(lease.peer)) this.#dropAllOf(lease)
    for (const partition of lost) this.resigned(partition)
  }

  /** Undefined if nobody holds the key. */
  #heldKey(namespace: string, key: string): HeldKey | undefined {
    const held = this.#table.peek(namespace, key)
    return held?.leases.length === 0 ? undefined : held
  }

  /** Empties the list of holders, and returns it. The key stays, because a `Map` is slow if one key comes and goes. */
  #takeLeases(held: HeldKey): ReadLease[] {
    const leases = held.leases.filter(({ isEnded }) => !isEnded)
    held.leases = NO_LEASES
    return leases
  }

  #drop(held: HeldKey, leases: readonly ReadLease[]): void {
    const { namespace, key } = held
    for (const lease of leases) this.#send(lease, { type: 'drop', namespace, key }, namespace, key)
  }

  #replace(held: HeldKey, record: StoredRecord): void {
    const change = valueMessage('replace', record)
    for (const lease of this.#takeLeases(held)) {
      if (this.#receivesValue(lease, record)) this.#sendAndKeep(held, lease, change)
      else this.#drop(held, [lease])
    }
  }

  #empty(held: HeldKey, { namespace, key, stamp, kind }: StoredRecord): void {
    if (held.isEmpty) return
    held.isEmpty = true
    const change = { type: 'empty', namespace, key, stamp, isDelete: kind === 'tombstone' } as const
    for (const lease of this.#takeLeases(held)) this.#sendAndKeep(held, lease, change)
    this.#deps.broadcaster.emptied(change)
  }

  /**
   * The copies are empty, or will be by the time that this message arrives. So the write need not wait for it, and a
   * holder that gets no value needs no message either.
   */
  #fill(held: HeldKey, record: StoredRecord): void {
    held.isEmpty = false
    held.leases = held.leases.filter(lease => this.#receivesValue(lease, record))
    const fill = valueMessage('fill', record)
    for (const { peer } of held.leases) this.#deps.holderRouter.send(peer, fill)
    this.#deps.stats.invalidationsSentTotal += held.leases.length
  }

  #receivesValue(lease: ReadLease, { bytes }: StoredRecord): boolean {
    const isActive = lease.isRunning(this.#deps.clock.monotonic()) && lease.unconfirmedCount < PUSHED_UNCONFIRMED_MAX
    return isActive && bytes.length <= PUSHED_BYTES_MAX
  }

  /** The member remains a holder of the key, unless it declines the change. */
  #sendAndKeep(held: HeldKey, lease: ReadLease, change: NearChange): void {
    held.leases = held.leases.concat(lease)
    this.#send(lease, change, held.namespace, held.key)
  }

  /** If the link is down or full, the invalidation stays unconfirmed, and the lease expires. */
  #send(lease: ReadLease, change: NearChange, namespace: string, key?: string): void {
    const { clock, holderRouter, stats } = this.#deps
    const number = ++this.#lastNumber
    stats.invalidationsSentTotal++
    if (holderRouter.send(lease.peer, { type: 'invalidate', number, change }) === 'delivered') return
    lease.expect(number, namespace, key, clock.monotonic())
    this.#checkLater()
  }

  // ── waiting for holders ──

  /** A write of this key would wait for nobody. */
  isFree(namespace: string, key: string): boolean {
    if (this.#leases.size === 0) return true
    const isHeld = (version: string): boolean => this.#heldKey(version, key) !== undefined
    const isHeldInAnyVersion = isHeld(namespace) || this.#deps.versions.othersOf(namespace).some(isHeld)
    return !isHeldInAnyVersion && this.unconfirmedOf(namespace, key).length === 0
  }

  /**
   * The invalidations that a write of this key waits for, in all versions of its cache. Those of earlier writes count
   * too, because their holders are no longer in the table. The `writer` deals with its own copy when it gets the reply.
   */
  unconfirmedOf(namespace: string, key: string, writer?: PeerId): readonly Invalidation[] {
    let found: readonly Invalidation[] = NONE
    for (const lease of this.#leases.values()) {
      if (lease.unconfirmedCount === 0) continue
      const own = lease.peer === writer ? undefined : lease.unconfirmedOf(namespace, key)
      if (own !== undefined) found = found.concat(own)
      for (const other of this.#deps.versions.othersOf(namespace))
        found = found.concat(lease.unconfirmedOf(other, key) ?? NONE)
    }
    return found
  }

  /** The invalidations that a clear waits for. The namespace may stand for all caches. */
  unconfirmedIn(namespace: string): readonly Invalidation[] {
    this.#sendResigned()
    const concerned = [ALL_CACHES, ...this.#deps.topology.versionsOf(namespace)]
    return [...this.#leases.values()]
      .flatMap(lease => lease.allUnconfirmed())
      .filter(invalidation => namespace === ALL_CACHES || concerned.includes(invalidation.namespace))
  }

  /** Calls `onEnd` when no holder can return one of these outdated copies. That takes one lease time at most. */
  afterConfirmed(invalidations: readonly Invalidation[], onEnd: () => void, terms?: WaitTerms): void {
    this.#waits.begin(invalidations, onEnd, terms)
  }

  // ── the timer ──

  #checkLater(): void {
    if (this.#willCheck) return
    this.#willCheck = true
    this.#deps.clock.after(CHECK_EVERY_MS, () => {
      this.#willCheck = false
      this.#checkLeases()
      this.#waits.check(CHECK_EVERY_MS)
      const hasWork = this.#waits.size > 0 || [...this.#leases.values()].some(lease => lease.unconfirmedCount > 0)
      if (hasWork) this.#checkLater()
    })
  }

  #checkLeases(): void {
    const { clock, links, topology } = this.#deps
    const nowMs = clock.monotonic()
    for (const lease of this.#leases.values()) {
      const isCutOff = !links.has(lease.peer) && !lease.isRunning(nowMs)
      if (isCutOff || lease.isOverdue(nowMs) || topology.hasExited(lease.peer)) this.#end(lease)
    }
  }

  #end(lease: ReadLease | undefined): void {
    if (lease === undefined) return
    lease.end()
    this.#leases.delete(lease.peer)
  }
}

function valueMessage<Type extends 'replace' | 'fill'>(type: Type, record: StoredRecord) {
  const { namespace, key, stamp, negative, bytes, lifetime } = record
  const tags = lifetime?.tags ?? NO_TAGS
  return { type, namespace, key, stamp, expiresAtMs: freshUntil(record), negative, bytes, tags }
}
