/**
 * The partitions of this member: who is primary of each, who follows, and which records are here. This file is the
 * entrance for other modules.
 *
 *   table, links ─▶ Takeovers ────┐               ┌─▶ Inquiries        asks other members what they have, and fetches it
 *   write ────────────────────────┼─▶ Partition ──┼─▶ FollowerStreams  one for each follower: changes, in order
 *   a primary ────▶ PeerRequests ─┤               ├─▶ WriteAcks        writes that wait for followers
 *   the store ────▶ Removals ─────┘               ├─▶ Syncing          calls that wait for the records of others
 *                                                 └─▶ StoreLog         records and write ids, by position
 *
 * `state/partition.ts` has the state machine, and decides everything. `PeriodicNotices` tells others what no change would tell.
 * `ShutdownFlush` brings the copies of others up to date if all members leave.
 */
import { waitUntil } from '../base/async.ts'
import type { LeaveResult, Rebalanced } from '../base/observe/stats.ts'
import type { Cancel } from '../base/ports/runtime.ts'
import type { PeerId } from '../base/ports/transport.ts'
import { Signal } from '../base/signal.ts'
import { PARTITIONS } from '../cluster/placement/hash.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { PartitionChange } from '../cluster/topology/partition-map.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Store } from '../store/store.ts'
import { BackupPressure } from './backup-pressure.ts'
import { answerBackupWaits } from './backup-waits.ts'
import type { DedupTable } from './dedup-table.ts'
import { FollowerStreams } from './follower-streams.ts'
import { StoreLog } from './log.ts'
import { LogFetcher } from './log-fetcher.ts'
import { PeriodicNotices } from './periodic-notices.ts'
import { PurgeTracker } from './purge-tracker.ts'
import { RateLimiter } from './rate-limiter.ts'
import { Rebalancer, risersIn } from './rebalancer.ts'
import { ReplicaHandler } from './replica-handler.ts'
import { SentTombstones } from './sent-tombstones.ts'
import { ShutdownFlush } from './shutdown-flush.ts'
import type { LogState } from './state/entries.ts'
import { type History, lastEpoch } from './state/history.ts'
import { Partition, type PartitionDeps } from './state/partition.ts'
import { type Readiness, SyncWaiters } from './sync-waiters.ts'
import { TakeoverScheduler } from './takeover-scheduler.ts'
import { type OnEnd, type WaitingWrite, WriteAcks } from './write-acks.ts'

const TICK_MS = 1_000
const TICK_MS_LEAVING = 50

export interface ReplicatorDeps
  extends Pick<
    Context,
    | 'self'
    | 'clock'
    | 'meshClock'
    | 'client'
    | 'server'
    | 'links'
    | 'outbox'
    | 'stats'
    | 'topology'
    | 'catalog'
    | 'compressor'
    | 'versions'
    | 'throttledLog'
  > {
  readonly store: Store
  readonly dedupTable: DedupTable
  readonly bytesPerSecond: number
  readonly allowsWeight: () => boolean
}

export class Replicator {
  /** A record of another member was taken in. */
  readonly merged = new Signal<StoredRecord>()
  /** A write has lost in a merge. `isApart`: both sides of a split have written the key. It may be told several times. */
  readonly lost = new Signal<{ readonly record: StoredRecord; readonly isApart: boolean }>()
  /** This member has stopped leading a partition, if only to take it over again. */
  readonly resigned = new Signal<number>()
  readonly rebalanced = new Signal<Rebalanced>()
  /** The log of a partition has another entry, and this member is its primary. */
  readonly logGrown = new Signal<StoredRecord>()
  /** Records behind this position have left the log. It may grow again, and then does not show that. */
  readonly cut = new Signal<{ readonly partition: number; readonly position: number }>()
  readonly purgeTracker: PurgeTracker
  /** A member that reads its files holds these requests back. */
  readonly replicaHandler: Pick<ReplicaHandler, 'hold' | 'release'>
  readonly #deps: ReplicatorDeps
  readonly #partitions: Partition[]
  /** The partitions that this member is primary of, or takes over. */
  readonly #own = new Set<Partition>()
  readonly #syncWaiters: SyncWaiters
  readonly #streams: FollowerStreams
  readonly #periodicNotices: PeriodicNotices
  readonly #takeoverScheduler: TakeoverScheduler
  readonly #logFetcher: LogFetcher
  readonly #shutdownFlush: ShutdownFlush
  readonly #rebalancer: Rebalancer
  readonly #acks: WriteAcks
  readonly #log: StoreLog
  readonly #sentTombstones: SentTombstones
  #cancelTick: Cancel = () => {}
  #startedMs = 0

  constructor(deps: ReplicatorDeps) {
    this.#deps = deps
    const { clock, store, topology, links } = deps
    this.#sentTombstones = new SentTombstones(deps)
    const partitionAt = (number: number): Partition => this.#at(number)
    this.#syncWaiters = new SyncWaiters(deps)
    this.#takeoverScheduler = new TakeoverScheduler({ ...deps, partitionAt, syncing: this.#syncWaiters.partitions })
    this.#acks = new WriteAcks(deps)
    this.#rebalancer = new Rebalancer({ ...deps, partitionAt })
    const pace = new RateLimiter(clock, deps.bytesPerSecond)
    const backupPressure = new BackupPressure(deps)
    const shared = {
      ...deps,
      pace,
      backupPressure,
      sentTombstones: this.#sentTombstones,
      takeoverScheduler: this.#takeoverScheduler,
      partitionAt
    }
    this.#streams = new FollowerStreams({ ...shared, acks: this.#acks })
    this.#periodicNotices = new PeriodicNotices({ ...shared, streams: this.#streams })
    this.purgeTracker = new PurgeTracker({
      ...shared,
      periodicNotices: this.#periodicNotices,
      onChanged: record => this.changed(record)
    })
    this.#logFetcher = new LogFetcher({
      ...shared,
      hasCallers: partition => this.#syncWaiters.hasCallers(partition),
      onContested: (partition, peer) => this.#takeoverScheduler.contested(partition, peer),
      onEpoch: stamp => this.#takeoverScheduler.heardEpoch(stamp),
      onMoved: moved => this.rebalanced.emit(moved)
    })
    this.#log = new StoreLog({
      ...deps,
      onMerged: record => this.merged.emit(record),
      onLost: (record, isApart) => this.lost.emit({ record, isApart }),
      onReplaced: record => this.#acks.replaced(this.#at(record.partition), record),
      onDropped: record => this.purgeTracker.dropped.emit(record),
      onCut: (partition, position) => this.cut.emit({ partition, position })
    })
    const partitionDeps: PartitionDeps = {
      self: deps.self,
      store,
      log: this.#log,
      replicasOf: (partition, backups) => topology.replicasOf(partition, backups),
      nextReplicasOf: partition => risersIn(topology.nextTable(), topology.table(), partition),
      ask: (partition, peer) => this.#logFetcher.ask(partition, peer),
      fetch: (partition, peer, gap) => this.#logFetcher.fetch(partition, peer, gap),
      follow: (partition, peer, isUrgent) =>
        this.#streams.to(peer)?.note(partition, isUrgent || this.#acks.needs(partition, peer)),
      progressed: partition => this.#progressed(partition),
      confirmed: partition => this.#acks.progressed(partition)
    }
    this.#partitions = Array.from({ length: PARTITIONS }, (_, number) => new Partition(number, partitionDeps))
    this.#shutdownFlush = new ShutdownFlush({ ...shared, partitions: this.#partitions })
    links.listen(['surplus'], (peer, { partitions }) => {
      for (const number of partitions) if (number < PARTITIONS) this.#at(number).progressTracker.heldBy(peer)
    })
    links.listen(['capacityFreed'], (peer, { partitions }) => {
      for (const number of partitions) if (number < PARTITIONS) this.#at(number).progressTracker.capacityFreed(peer)
    })
    this.replicaHandler = new ReplicaHandler(shared)
    answerBackupWaits({ ...deps, partitionAt })
  }

  #at(number: number): Partition {
    return this.#partitions[number] as Partition
  }

  /** The mesh clock has gone back. All values would seem older than an epoch from the future, and would not be merged. */
  rewind(): void {
    const nowMs = this.#deps.meshClock.now()
    if (this.#startedMs <= nowMs) return
    this.#startedMs = nowMs
    if (this.#own.size > 0) this.#takeoverScheduler.take([...this.#own].map(({ number }) => number))
  }

  start(): void {
    this.#startedMs = this.#deps.meshClock.now()
    // Until it has joined, a member is primary of nothing. All records that it gets are copies.
    for (let partition = 0; partition < PARTITIONS; partition++) this.#deps.store.setRole(partition, false)
    this.#tick()
  }

  stop(): void {
    this.#cancelTick()
    this.#takeoverScheduler.stop()
    this.#logFetcher.stop()
    this.#streams.stop()
  }

  // ── for the primary of a key ──

  /** A record of this primary has changed. */
  changed(record: StoredRecord): void {
    this.logGrown.emit(record)
    this.#at(record.partition).changed(record)
  }

  /** Another region has written the key too, without knowing this value. False if the cache cannot merge them. */
  mergeValues(own: StoredRecord, other: StoredRecord): boolean {
    const merged = this.#log.mergeValues(own, { position: 0, record: other, writes: [] })
    if (merged !== undefined) this.changed(merged)
    return merged !== undefined
  }

  /** Calls `onEnd` when enough followers have the write, or after the timeout. Before that, it may call `onSlow`. */
  confirm(partition: number, write: WaitingWrite, timeoutMs: number, onEnd: OnEnd, onSlow: () => void): void {
    this.#acks.begin(this.#at(partition), write, timeoutMs, onEnd, onSlow)
    this.#streams.hurry()
  }

  /** Tells all data members of the range tombstones now. False if one of them has not answered in time. */
  spreadTombstones(timeoutMs: number): Promise<boolean> {
    return this.#periodicNotices.spreadTombstones(timeoutMs)
  }

  /** Other members may have records of this partition that are not here yet. */
  isSyncing(partition: number): boolean {
    return this.#syncWaiters.partitions.size > 0 && this.#syncWaiters.partitions.has(this.#at(partition))
  }

  /** This member has begun its epoch, so its log counts. */
  isTaken(partition: number): boolean {
    return this.#at(partition).role === 'primary'
  }

  /** This member has the last changes of the previous primary too, so it can make changes. */
  isCaughtUp(partition: number): boolean {
    // Each write asks this. Nearly always, no partition is syncing.
    return this.#syncWaiters.partitions.size === 0 ? this.isTaken(partition) : this.#at(partition).isCaughtUp
  }

  /** Other members may have a newer record, and must be heard first. */
  mayBeOld({ partition }: StoredRecord): boolean {
    // Each read asks this. Nearly always, no partition is syncing.
    if (this.#syncWaiters.partitions.size === 0) return false
    const { isCaughtUp, mayAnswer } = this.#at(partition)
    return !isCaughtUp && !mayAnswer
  }

  /** Calls `onEnd` when the partition is that far, or after the timeout. False if there is nothing to wait for. */
  whenReady(number: number, until: Readiness, timeoutMs: number, onEnd: (isReady: boolean) => void): boolean {
    const partition = this.#at(number)
    if (!this.#syncWaiters.partitions.has(partition)) return false
    this.#syncWaiters.wait(partition, until, timeoutMs, onEnd)
    this.#logFetcher.want(partition)
    this.#takeoverScheduler.want(number)
    return true
  }

  /** Only members that cannot be reached may have more records. */
  awaitsOnlyCutOff(number: number): boolean {
    const { topology } = this.#deps
    const partition = this.#at(number)
    const { awaited } = partition.progressTracker
    return partition.isCaughtUp && awaited.length > 0 && awaited.every(id => topology.isCutOff(id))
  }

  // ── for the disk of this member ──

  historyOf(partition: number): History {
    return this.#at(partition).log.history
  }

  logOf(partition: number): LogState {
    return this.#at(partition).log.state()
  }

  /** This log was here when the process before this one exited. */
  restored(partition: number, log: LogState): void {
    this.#at(partition).restored(log)
    this.#takeoverScheduler.restored(lastEpoch(log.history).stamp)
  }

  // ── for reads of a backup ──

  /** The copy may answer reads. Without the primary, a copy that lacks changes is better than a load. */
  isCopyUsable(partition: number, hasPrimaryDeparted: boolean): boolean {
    const { role, isInSync, isHandedOver, isDoubted } = this.#at(partition)
    return !isDoubted && (hasPrimaryDeparted || role !== 'follower' || isInSync || isHandedOver)
  }

  /** The records of the partition are at least as new as the stamp in the result. */
  copiedUpTo(number: number): number {
    const partition = this.#at(number)
    return partition.isComplete ? Number.POSITIVE_INFINITY : partition.log.stamp
  }

  // ── tables, links and views ──

  /**
   * Each loop over many partitions has a function of its own, and is skipped if there is nothing to do. V8 compiles a
   * hot loop together with the function around it, and reads wait for that.
   */
  tableChanged(change: PartitionChange): void {
    const { before, after, joined, departed, lost, won } = change
    const { topology, self } = this.#deps
    if (lost.length > 0) this.#resign(lost)
    const missing = before.ids.filter(id => !after.has(id))
    const silentMs = Math.max(0, ...missing.map(id => topology.sinceHeardMs(id)))
    // Without a table, this member has heard of no others since it started.
    const apartFromMs = before.ids.length === 0 ? this.#startedMs : this.#deps.meshClock.now() - silentMs
    for (const id of departed) this.#streams.close(id)
    // Partitions that are won now ask the new members anyway, so only the others must hear of them.
    const kept = [...this.#own]
    if (!before.has(self)) this.#markUnawaited(won)
    if (won.length > 0) this.#takeoverScheduler.win(won, apartFromMs, before.ids.length === 0)
    this.#streams.rest(change)
    const newcomers = joined.filter(id => id !== self)
    // From now on, others may write to a member that has its weight.
    const placed = after.ids.filter(id => !before.has(id))
    for (const partition of kept) partition.othersChanged(newcomers, departed, placed)
    this.#acks.changed()
    this.#shutdownFlush.tableChanged()
  }

  #markUnawaited(won: readonly number[]): void {
    for (const number of won) this.#at(number).wasUnawaited = true
  }

  #resign(lost: readonly number[]): void {
    for (const number of lost) {
      const partition = this.#at(number)
      this.#takeoverScheduler.lose(number)
      this.#deps.store.setRole(number, false)
      partition.handOver(this.#deps.topology.primaryOf(number))
      // It may have resigned before, when the next primary began its epoch.
      this.#progressed(partition)
    }
  }

  linkUp(peer: PeerId): void {
    this.#sentTombstones.forget(peer)
    // The peer may be another process now, which lacks what is here.
    for (const partition of this.#partitions) if (partition.promised.member === peer) partition.isInSync = false
    const isJoining = this.#isJoining(peer)
    for (const partition of [...this.#own]) partition.progressTracker.linked(peer, isJoining)
    this.#acks.changed()
  }

  linkDown(peer: PeerId): void {
    this.#sentTombstones.forget(peer)
    this.#streams.close(peer)
    const hasDeparted = !this.#deps.topology.holders().includes(peer)
    for (const partition of [...this.#own])
      if (hasDeparted) partition.othersChanged([], [peer])
      else partition.linkLost(peer)
  }

  /** The peer will have partitions, and has none yet. */
  #isJoining(peer: PeerId): boolean {
    const { topology } = this.#deps
    return topology.nextTable().has(peer) && !topology.table().has(peer)
  }

  /**
   * Members were suspected, have refuted that, or have departed. No table tells of the departure of a member that has
   * never had a place, and no link if there was none.
   */
  viewChanged(departed: readonly PeerId[]): void {
    const { topology } = this.#deps
    const unplaced = departed.filter(id => !topology.table().has(id) && !topology.isReachable(id))
    if (unplaced.length > 0) for (const partition of [...this.#own]) partition.othersChanged([], unplaced)
    this.#acks.changed()
  }

  /**
   * Other members have declared this one dead, and have taken over its partitions (membership.md M7). So it takes them over
   * again. After a stall, its copies may be old too.
   */
  declaredDead(hasStalled: boolean): void {
    const { topology, self } = this.#deps
    if (hasStalled) {
      for (const partition of this.#partitions) partition.isDoubted = true
      this.#takeoverScheduler.woke()
    }
    this.#takeoverScheduler.take(topology.table().partitionsOf(self))
  }

  /** This member trusts its view again, so callers may go on. */
  certain(): void {
    for (const partition of this.#syncWaiters.awaited()) this.#progressed(partition)
  }

  #progressed(partition: Partition): void {
    if (partition.role !== 'follower') this.#own.add(partition)
    else if (this.#own.delete(partition)) this.resigned.emit(partition.number)
    this.#syncWaiters.update(partition)
    this.#acks.progressed(partition)
    this.#syncWaiters.wake(partition)
  }

  #tick(): void {
    const { topology, clock } = this.#deps
    this.#takeoverScheduler.retake()
    if (this.syncing === 0 && topology.table().ids.includes(topology.self)) this.#takeoverScheduler.completed()
    this.#periodicNotices.tick()
    this.#cancelTick = clock.after(topology.isLeaving() ? TICK_MS_LEAVING : TICK_MS, () => this.#tick())
  }

  // ── metrics and `leave` ──

  /** Resolves when this member can have this weight and nobody lacks a copy, or at the deadline. */
  async prepare(weight: number, untilMs: number, hasReturned = false): Promise<void> {
    await this.#rebalancer.prepare(weight, untilMs, hasReturned)
    if (weight > 0 && this.#deps.store.size > 0) this.rebalanced.emit(this.held())
  }

  get syncing(): number {
    return this.#syncWaiters.partitions.size
  }

  get pendingTransfers(): number {
    return this.#logFetcher.pending
  }

  /** The share of this primary's partitions that are not syncing. */
  syncedShare(): number {
    const count = this.#deps.topology.table().partitionsOf(this.#deps.self).length
    return count === 0 ? 1 : 1 - this.syncing / count
  }

  /** The number of partitions with changes or purges of this member that other replicas lack. */
  partitionsWithoutBackup(): number {
    const { store, topology } = this.#deps
    const isLate = (peer: PeerId): boolean => this.#streams.isLate(peer)
    const lacksCopy = (number: number): boolean => {
      const { progressTracker, isUnread, isDoubted, isInSync } = this.#at(number)
      // After a split, a stall or a start from files, the primary may not have fetched what is here.
      return topology.isPrimaryOf(number) ? !progressTracker.isBackedUp(isLate) : isUnread || (isDoubted && !isInSync)
    }
    const hasOthers = topology.table().ids.length > 1
    const needsCopy = ({ number, progressTracker }: Partition): boolean =>
      store.countOf(number, 1) > 0 || (hasOthers && topology.isPrimaryOf(number) && progressTracker.has(1))
    return this.#partitions.filter(partition => needsCopy(partition) && lacksCopy(partition.number)).length
  }

  held(): Rebalanced {
    const { store } = this.#deps
    return { partitions: store.heldPartitions().length, records: store.size, bytes: store.bytes }
  }

  /**
   * Waits until other members have all records of this one, or until the deadline. It takes up to `extraMs` more while
   * one of them can be reached. Returns what has moved since `before`, and what has not.
   */
  async handOver(untilMs: number, extraMs: number, before: Rebalanced): Promise<LeaveResult> {
    const { store, clock, topology, self } = this.#deps
    this.#cancelTick()
    this.#tick()
    // The next primaries must hear that this member has changed nothing that they lack.
    // They also need the purges of its logs without records (replication.md P7).
    const isAwaited = (): boolean =>
      this.#partitions.some(({ promised, isUnread, log }) => promised.member === self || (isUnread && !log.isEmpty))
    // A newcomer may be about to take all partitions, and members behind a split may come back.
    const isAlone = (): boolean => topology.isDeserted() && topology.hasSuccessor() && !topology.losses.isAnyCutOff()
    // A successor that lacks these records would serve the old values in its files (replication.md P6).
    const isLate = (): boolean =>
      clock.monotonic() >= untilMs && !topology.nextTable().ids.some(id => topology.isReachable(id))
    const isDone = (): boolean => ((store.size === 0 && !isAwaited()) || isAlone()) && this.#shutdownFlush.areSent
    await waitUntil(clock, untilMs + extraMs, () => isDone() || isLate())
    const kept = this.held()
    const moved = (unit: keyof Rebalanced): number => Math.max(0, before[unit] - kept[unit])
    // The last member has no one to hand its records to, so nothing counts as remaining.
    const { partitions, records } = isAlone() ? { partitions: 0, records: 0 } : kept
    const remaining = { partitions, records }
    return { partitions: moved('partitions'), records: moved('records'), bytes: moved('bytes'), remaining }
  }
}
