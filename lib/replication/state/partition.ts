/**
 * One partition at one member: who decides, who has copies, and what each of them lacks.
 *
 *                 this member is first in rank           all others have answered, or are silent
 *   follower ───────────────────────────────▶ taking ─────────────────────────────────────────▶ primary
 *      ▲                                         │                                                  │
 *      └──────── another member is first in rank, or another epoch is higher than the own one ──────┘
 *
 * Each change of a record is an *entry* with the next *position*. Only the last entry of each key is kept, and that entry
 * is the record (`store/record-index.ts`). So nothing is stored twice, and the entries behind a position are all that
 * somebody lacks who has followed the log up to there.
 *
 * This file has the role and the epochs. A member that wants to be primary begins an epoch, and asks all others for the
 * state of their logs. The rest is in four files:
 *
 *   `local-log.ts`        how far the log has come here, and what it lacks
 *   `log-recovery.ts`     how a new primary makes one log of those of all members
 *   `progress-tracker.ts`      what the primary sends to each other member after that
 *   `purge-marks.ts`    the records that must not come back
 *
 * The files of this folder do no I/O and know no time. `replicator.ts` carries the messages.
 * `test/property/partition.test.ts` plays random crashes, pauses, splits and joins against them.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { Purge } from '../../store/memory-limit.ts'
import type { Entry, LogState, LostRecord, Part, PurgeMark, Receipt } from './entries.ts'
import { type Epoch, isBefore, isSameEpoch, lastEpoch, type NewEpoch, NO_EPOCH } from './history.ts'
import { LocalLog, type LocalLogDeps } from './local-log.ts'
import { LogRecovery, type LogRecoveryDeps } from './log-recovery.ts'
import { ProgressTracker, type ProgressTrackerDeps, type ReplicaProgress } from './progress-tracker.ts'
import { purgeMarkOf } from './purge-marks.ts'

export type PartitionDeps = ProgressTrackerDeps<Partition> &
  LogRecoveryDeps<Partition> &
  LocalLogDeps & { readonly self: PeerId }

const NONE: readonly never[] = []
const NO_NEW_EPOCH: NewEpoch = { ...NO_EPOCH, apartFrom: 0 }

export class Partition {
  readonly number: number
  role: 'follower' | 'taking' | 'primary' = 'follower'
  /** As a follower, this member has everything that the primary has, except for changes under way. */
  isInSync = false
  /** Others may have gone on without this member, and have not told it yet. */
  isDoubted = false
  /** This member got its copy while it joined. No write has waited for it, so only the backups may have the last ones. */
  wasUnawaited = false
  /** Until the partition is taken over, reads may get the records that are here. */
  mayAnswer = false
  /** The highest epoch that this member has heard of. It refuses all lower ones. */
  promised = NO_EPOCH
  /** The last own epoch. */
  epoch: NewEpoch = NO_NEW_EPOCH
  readonly log: LocalLog
  readonly progressTracker: ProgressTracker<Partition>
  #logRecovery: LogRecovery<Partition> | undefined
  #handedOver: Epoch | undefined
  readonly #deps: PartitionDeps

  constructor(number: number, deps: PartitionDeps) {
    this.number = number
    this.#deps = deps
    this.log = new LocalLog(number, deps)
    this.progressTracker = new ProgressTracker<Partition>(this, deps)
  }

  /** Made on demand, because a member of a large mesh never takes most partitions. */
  get otherLogs(): LogRecovery<Partition> {
    this.#logRecovery ??= new LogRecovery<Partition>(this, this.#deps)
    return this.#logRecovery
  }

  /** The epoch has begun, and the logs that were ahead then are merged. They have the last changes of the previous primary. */
  get isCaughtUp(): boolean {
    return this.role === 'primary' && !this.progressTracker.all.some(other => other.wasAhead && other.isMissing)
  }

  /** All members have told what they have, and it is here. */
  get isComplete(): boolean {
    return this.role === 'primary' && !this.progressTracker.all.some(other => other.isMissing)
  }

  /** This member was primary, and the next one may not have its entries yet. */
  get isUnacknowledged(): boolean {
    return (
      this.role === 'follower' && this.progressTracker.has(1) && lastEpoch(this.log.history).member === this.#deps.self
    )
  }

  /** This process has led the log last, and no other primary has sent a part since. A log from the files does not count. */
  get isUnread(): boolean {
    return this.epoch !== NO_NEW_EPOCH && lastEpoch(this.log.history).member === this.#deps.self
  }

  /**
   * This member has passed the partition to a follower that was in sync, and has heard of no later epoch. So it counts
   * as in sync.
   */
  get isHandedOver(): boolean {
    return this.#handedOver === this.promised
  }

  // ── taking over ──

  /** This member is first in rank. `others` are all members that may have entries. */
  take(epoch: NewEpoch, others: readonly PeerId[]): void {
    if (others.length === 0 && this.promised === NO_EPOCH && this.log.isUnused) return this.#takeUnused(epoch)
    this.mayAnswer = this.#mayAnswerAlone(others)
    this.resign()
    if (this.promised.member !== this.#deps.self) this.otherLogs.heardOf(this.promised)
    this.epoch = epoch
    this.promised = epoch
    this.role = 'taking'
    this.progressTracker.reset(others)
    for (const id of others) this.#deps.ask(this, id)
    this.#deps.progressed(this)
    this.otherLogs.chooseIfHeard()
  }

  /** The first member of a mesh takes all partitions, and none has ever had a record. The long way would slow its start. */
  #takeUnused(epoch: NewEpoch): void {
    this.epoch = epoch
    this.promised = epoch
    this.begin(0)
    this.#deps.progressed(this)
  }

  /** This member is first in rank, and takes the partition later. `others` as in `take`. */
  postpone(others: readonly PeerId[]): void {
    this.mayAnswer = this.#mayAnswerAlone(others)
    this.#deps.progressed(this)
  }

  /** False while the previous primary is among `others`, even if it leaves. Its last writes may still be on their way. */
  #mayAnswerAlone(others: readonly PeerId[]): boolean {
    const hasAll = (this.isInSync && !this.wasUnawaited) || this.role === 'primary'
    return hasAll && !this.isDoubted && !others.includes(this.promised.member)
  }

  /** This member decides from now on. `lacked` and the result are as in `LocalLog.lead`. */
  begin(lacked: number): number {
    this.role = 'primary'
    this.isDoubted = false
    this.wasUnawaited = false
    this.mayAnswer = false
    return this.log.lead(this.epoch, lacked)
  }

  /** Another member is primary. The entries stay until it has merged them. */
  resign(): void {
    if (this.role === 'follower') return
    this.log.stopLeading()
    this.role = 'follower'
    this.isInSync = false
    this.progressTracker.reset(NONE)
    this.#deps.progressed(this)
  }

  /** Another member is first in rank now. After a split it is no follower, and may have later changes. */
  handOver(next: PeerId | undefined): void {
    if (next !== undefined && this.isComplete && this.progressTracker.isInSyncAt(next)) this.#handedOver = this.promised
    this.wasUnawaited = false
    this.resign()
  }

  /** Messages may have been lost. The member is asked again when it has a link. */
  linkLost(id: PeerId): void {
    const other = this.progressTracker.find(id)
    if (other === undefined) return
    this.progressTracker.forget(other)
    this.progressTracker.progressed()
  }

  /**
   * This member stays first in rank, and others have joined or departed. Newcomers are asked before anything is
   * decided, because they may have entries of their own. `placed`: members that have partitions from now on, so they
   * may change records.
   */
  othersChanged(
    newcomers: readonly PeerId[],
    departed: readonly PeerId[] = NONE,
    placed: readonly PeerId[] = newcomers
  ): void {
    const removed: readonly ReplicaProgress[] =
      departed.length === 0 ? NONE : this.progressTracker.all.filter(({ id }) => departed.includes(id))
    if (removed.length > 0) this.progressTracker.remove(other => removed.includes(other))
    for (const id of newcomers) this.progressTracker.askAgain(id, placed.includes(id))
    for (const other of this.progressTracker.all)
      if (other.phase === 'asked') other.mayBeNewer ||= placed.includes(other.id)
    if (this.role === 'taking') this.otherLogs.chooseIfHeard()
    const isUnchanged = removed.length + this.progressTracker.all.length === 0 && !this.progressTracker.has(0)
    if (this.role === 'primary' && !isUnchanged) this.progressTracker.ranksChanged()
  }

  // ── changes ──

  /** A record of this primary has changed. */
  changed({ backups, stamp }: Pick<Entry['record'], 'backups' | 'stamp'>): void {
    this.log.raiseStamp(stamp)
    this.progressTracker.changed(backups)
  }

  /** A record of this primary or of its unread log was evicted. */
  evicted(record: LostRecord): void {
    this.log.notePurged(purgeMarkOf(record))
    const positions = this.progressTracker.all.map(({ sent }) => sent)
    this.log.purged.list(record, positions)
    this.progressTracker.tellAll()
  }

  /** Records of this primary were purged without a tombstone. `from`: the merged log that has purged them. */
  notePurged(purged: PurgeMark, from?: LogState): void {
    this.log.notePurged(purged, from)
    this.progressTracker.tellAll()
  }

  /** A range tombstone has removed a record. The other side of a split may still have it when the tombstone has expired. */
  cleared(position: number, purge: Purge, isLate: boolean): void {
    const { log } = this
    this.recordPurged(position, purge)
    if (this.role !== 'primary') return log.purged.clearedAhead(purge)
    this.notePurged(purgeMarkOf(purge))
    // A follower may have got the record without the tombstone, so it needs the digests.
    if (isLate) log.purged.unlist()
  }

  /** A record has left no tombstone. A log that has not followed up to it may still have an older record of the key. */
  recordPurged(position: number, purge: Purge): void {
    // A follower that still catches up cannot tell which of the later records were purged.
    if (this.role !== 'follower' || position <= this.log.upTo) this.log.purged.ended(position, purge)
    else this.log.purged.purgedAhead(position, purge)
    this.progressTracker.notePurge(position, purge.backups)
  }

  // ── following ──

  /** This member had the log when its process exited. Others may have gone on. */
  restored(state: LogState): void {
    this.isDoubted = true
    this.log.restore(state)
  }

  /** Another member begins an epoch. False if this one has heard of a higher one. */
  promise(epoch: Epoch): boolean {
    if (!this.#accept(epoch)) return false
    this.isInSync = false
    return true
  }

  /** Takes in the changes of the primary. */
  followed(part: Part): Receipt {
    if (!this.#accept(part.epoch)) return 'refused'
    // The primary has read this log, and may not know of the records that were evicted since.
    if (part.start !== undefined && this.isUnread && this.log.purged.last.position > this.log.upTo) this.dropped()
    const receipt = this.log.follow(part)
    if (receipt === 'behind') return receipt
    this.isInSync = receipt === 'held' && part.isComplete
    if (this.isInSync) this.isDoubted = false
    return receipt
  }

  #accept(epoch: Epoch): boolean {
    if (isBefore(epoch, this.promised)) return false
    if (!isSameEpoch(epoch, this.epoch)) this.resign()
    // Each part brings an object of its own. Kept here, it would outlive a collection of young objects.
    if (!isSameEpoch(epoch, this.promised)) this.promised = epoch
    return true
  }

  /** This member has no copy any more, because it is full. */
  dropped(): void {
    this.log.giveUp()
    this.isInSync = false
  }
}
