/**
 * The other members of one partition, as its primary sees them: what each of them has, and what it gets next.
 *
 *   asked ─▶ heard ─┬─ its log has entries that this one lacks ─▶ merging ─┐
 *                   └──────────────────────────────────────────────────────┴─┬─ a replica ─▶ following
 *                                                                            └─ no replica ─▶ surplus ─▶ released
 *
 * `log-recovery.ts` copies and merges. This file takes over from there.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { Copy } from '../../store/record.ts'
import { NO_END, pageBytesMax } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import {
  EMPTY_LOG,
  type Entry,
  type Log,
  type LogGap,
  type LogState,
  NOTHING_PURGED,
  type Part,
  type PurgeMark,
  type Receipt,
  releaseOf,
  type Start
} from './entries.ts'
import { type Epoch, isSameEpoch, lastEpoch } from './history.ts'
import type { LocalLog } from './local-log.ts'

/** More than any record has. */
const RANKS_MAX = 16
const NONE: readonly never[] = []
const NO_GAP: LogGap = { after: 0, below: 0 }

/** A member, and the rank that it has in a partition. */
export interface Ranked {
  readonly id: PeerId
  readonly rank: number
}

/** The parts of `Partition` that this file uses. An import of that class would be a cycle. */
export interface Primary {
  readonly number: number
  readonly role: 'follower' | 'taking' | 'primary'
  readonly epoch: Epoch
  readonly log: LocalLog
  resign(): void
}

export interface ProgressTrackerDeps<P> {
  readonly store: Pick<Store, 'lastPosition' | 'hasChanges' | 'countOf'>
  readonly log: Log
  /** See `Topology.replicasOf`. */
  replicasOf(partition: number, backups?: number): readonly PeerId[]
  /** Members that will have a higher rank in the table that comes next. They get the records before that. */
  nextReplicasOf(partition: number): readonly Ranked[]
  ask(partition: P, peer: PeerId): void
  /** There is a part for this follower. `isUrgent`: it has a new write or no records, and must not wait behind copies. */
  follow(partition: P, peer: PeerId, isUrgent?: boolean): void
  /** The role has changed, or the phase of another member. */
  progressed(partition: P): void
  /** A follower has confirmed changes, and nothing else is new. */
  confirmed(partition: P): void
}

/** See the diagram above. `copying`: the new primary begins with the log of this member. */
type Phase = 'asked' | 'heard' | 'copying' | 'merging' | 'following' | 'surplus' | 'released'

/** Another member, as this primary sees it. */
export class ReplicaProgress {
  readonly id: PeerId
  phase: Phase = 'asked'
  /** It may have newer records than the primary. */
  mayBeNewer: boolean
  /** Its log was ahead of the one with which this epoch began. */
  wasAhead = false
  state: LogState | undefined
  /** The last position that its log shares with this one, and that of its entries that are known here. */
  since = 0
  known = 0
  rank = -1
  lack = NO_GAP
  /** The entries of the log with which this primary begins, until all of them are here. */
  copied: readonly Entry[] = NONE
  /** Until its log is merged: the records and the purges with which this primary began, if it has dropped some records. */
  beforeDrop: { readonly held: ReadonlySet<number>; readonly purged: PurgeMark } | undefined
  start: Start | undefined
  sent = 0
  /** The purges that it was told last. */
  purgedSent = NOTHING_PURGED
  /** While it gets the log in several parts: the last position when the first one left. */
  end = NO_END
  held = 0
  /** The position of the last purge that it has to confirm. */
  lastPurge = 0
  /** It has everything except for changes under way. */
  isInSync = false
  isFull = false

  constructor(id: PeerId, mayBeNewer: boolean) {
    this.id = id
    this.mayBeNewer = mayBeNewer
  }

  /** It may have newer records, and its entries are not here yet. */
  get isMissing(): boolean {
    return this.mayBeNewer && this.phase !== 'following' && this.phase !== 'surplus' && this.phase !== 'released'
  }
}

export class ProgressTracker<P extends Primary> {
  all: readonly ReplicaProgress[] = NONE
  readonly #primary: P
  readonly #number: number
  readonly #deps: ProgressTrackerDeps<P>

  constructor(primary: P, deps: ProgressTrackerDeps<P>) {
    this.#primary = primary
    this.#number = primary.number
    this.#deps = deps
  }

  find(id: PeerId): ReplicaProgress | undefined {
    for (const other of this.all) if (other.id === id) return other
    return undefined
  }

  phaseOf(id: PeerId): Phase | undefined {
    return this.find(id)?.phase
  }

  /** The members whose state this one waits for. */
  get awaited(): readonly PeerId[] {
    return this.all.filter(({ phase }) => phase === 'asked').map(({ id }) => id)
  }

  /** An epoch begins with these members, or ends with none. */
  reset(ids: readonly PeerId[]): void {
    this.all = ids.length === 0 ? NONE : ids.map(id => new ReplicaProgress(id, true))
  }

  remove(isRemoved: (other: ReplicaProgress) => boolean): void {
    this.all = this.all.filter(other => !isRemoved(other))
  }

  /** A member that has no rank still holds entries. */
  heldBy(id: PeerId): void {
    if (this.#primary.role === 'primary' && this.find(id) === undefined) this.askAgain(id, false)
  }

  /** `isJoining`: it will be a replica. While it was cut off, it may have taken the partition. */
  linked(id: PeerId, isJoining = false): void {
    const other = this.find(id)
    if (other === undefined && isJoining) this.askAgain(id, false)
    else if (other?.phase === 'asked') this.#deps.ask(this.#primary, id)
    // It became a replica before it had a link.
    else if (other !== undefined) this.#deps.follow(this.#primary, id)
  }

  askAgain(id: PeerId, mayBeNewer: boolean): void {
    const known = this.find(id)
    if (known?.phase === 'asked') {
      known.mayBeNewer ||= mayBeNewer
      return
    }
    if (known === undefined) this.all = [...this.all, new ReplicaProgress(id, mayBeNewer)]
    else this.forget(known, mayBeNewer)
    this.#deps.ask(this.#primary, id)
  }

  forget(other: ReplicaProgress, mayBeNewer = false): void {
    Object.assign(other, new ReplicaProgress(other.id, mayBeNewer || other.isMissing))
  }

  // ── roles ──

  giveRole(other: ReplicaProgress): void {
    const state = other.state as LogState
    other.beforeDrop = undefined
    const rank = this.has(0) ? this.#rankOf(other.id) : -1
    const isReplica = rank >= 0 && this.has(rank)
    if (isReplica && (state.last === 0 || state.depth >= rank)) this.#lead(other, rank, state)
    // A log without records may still know of purges. Unless it is released, they would remove old records many epochs
    // later.
    else if (state.last === 0 && state.purged.position === 0) this.remove(one => one === other)
    else {
      other.phase = 'surplus'
      other.rank = rank
      other.sent = this.#last
    }
    this.progressed()
  }

  #lead(other: ReplicaProgress, rank: number, state: LogState, isWrite = false): void {
    const hasAll = state.depth <= rank
    other.phase = 'following'
    other.rank = rank
    other.lack = { after: other.since, below: hasAll ? 0 : state.depth }
    other.start = { fork: other.since, depth: rank, history: this.#primary.log.history }
    other.sent = hasAll ? other.since : 0
    other.held = 0
    other.isInSync = false
    this.#deps.follow(this.#primary, other.id, isWrite || this.#lacksNothing(other, state))
  }

  /** A follower that was asked again answers no reads until its next part. An empty one must not wait behind copies. */
  #lacksNothing({ rank, lack }: ReplicaProgress, { history }: LogState): boolean {
    if (!isSameEpoch(lastEpoch(history), this.#primary.epoch)) return false
    const { store } = this.#deps
    const hasOlderRecords = store.countOf(this.#number, lack.below) >= store.countOf(this.#number, rank)
    return hasOlderRecords && !store.hasChanges(this.#number, rank, lack.after)
  }

  /** The log has changes or purges that a member of this rank needs (replication.md P7). */
  has(rank: number): boolean {
    const { position, backups } = this.#primary.log.purged.last
    return (position > 0 && rank <= backups) || this.#deps.store.hasChanges(this.#number, rank, 0)
  }

  /** The rank of a replica, or the higher one that it will have soon. -1 for all other members. */
  #rankOf(id: PeerId): number {
    for (const next of this.#deps.nextReplicasOf(this.#number)) if (next.id === id) return next.rank
    return this.#deps.replicasOf(this.#number).indexOf(id)
  }

  /** Each replica that the records need follows. */
  callReplicas(): void {
    if (!this.has(0)) return
    const replicas = this.#deps.replicasOf(this.#number)
    for (let rank = 1; rank < replicas.length && this.has(rank); rank++) this.#call(replicas[rank] as PeerId, rank)
    for (const { id, rank } of this.#deps.nextReplicasOf(this.#number)) if (this.has(rank)) this.#call(id, rank)
  }

  /** A replica that is not known here has told that it is empty. */
  #call(id: PeerId, rank: number, isWrite = false): void {
    const known = this.find(id)
    if (known === undefined) {
      const other = new ReplicaProgress(id, false)
      this.all = [...this.all, other]
      this.#lead(other, rank, EMPTY_LOG, isWrite)
      // With the first record of a partition, the follower lacks only a change under way.
      other.isInSync = isWrite && this.#deps.store.countOf(this.#number, rank) === 1
    } else if (known.phase === 'following' && (isWrite || this.#hasPartFor(known)))
      this.#deps.follow(this.#primary, id, isWrite)
  }

  /** A record with so many backups has changed. */
  changed(backups: number): void {
    const replicas = this.#deps.replicasOf(this.#number)
    for (let rank = 1; rank <= backups && rank < replicas.length; rank++)
      this.#call(replicas[rank] as PeerId, rank, true)
    for (const { id, rank } of this.#deps.nextReplicasOf(this.#number))
      if (rank <= backups) this.#call(id, rank, replicas.length <= backups)
  }

  /** A record with so many backups was purged. These backups may have an older one until they confirm this position. */
  notePurge(position: number, backups: number): void {
    for (const other of this.all)
      if (other.phase === 'following' && other.rank <= backups) other.lastPurge = Math.max(other.lastPurge, position)
  }

  /** A record was purged, and each follower has to hear of it. */
  tellAll(): void {
    this.notePurge(this.#last, this.#primary.log.purged.last.backups)
    for (const { id, phase } of this.all) if (phase === 'following') this.#deps.follow(this.#primary, id)
  }

  /** The table has changed. A member that has another rank now begins again. */
  ranksChanged(): void {
    for (const { id, phase, rank } of this.all)
      if ((phase === 'following' || phase === 'surplus') && this.#rankOf(id) !== rank) this.askAgain(id, false)
    this.callReplicas()
    this.progressed()
  }

  // ── parts ──

  /** The next changes for this member. Undefined if there are none. */
  partFor(id: PeerId, bytesMax: number, copy?: Copy): Part | undefined {
    const other = this.find(id)
    if (other?.phase === 'released') return releaseOf(this.#number, this.#primary.epoch)
    if (other?.phase !== 'following' || other.isFull || !this.#hasPartFor(other)) return undefined
    const digests = this.#digestsFor(other)
    const { start, rank, lack, sent, end } = other
    const { number: partition, epoch } = this.#primary
    const { stamp, purged } = this.#primary.log
    const page = { rank, from: sent, bytesMax: pageBytesMax(sent, end, bytesMax), copy }
    const { entries, isComplete } = this.#deps.log.read(this.#number, lack, page)
    const evicted = purged.listedSince(sent)
    const position = isComplete ? this.#last : (entries.at(-1) as Entry).position
    other.start = undefined
    other.sent = position
    other.end = isComplete ? NO_END : Math.min(end, this.#last)
    // Otherwise each change of a key would bring the ids of all its open writes again.
    if (isComplete) other.lack = { after: position, below: 0 }
    const purges = start === undefined && purged.last === other.purgedSent ? undefined : purged.last
    other.purgedSent = purged.last
    return { partition, epoch, start, digests, evicted, entries, position, isComplete, stamp, purged: purges }
  }

  /** The last entries may have expired meanwhile. Then the follower still has to confirm their positions. */
  #hasPartFor({ start, sent, end }: ReplicaProgress): boolean {
    return start !== undefined || this.#last > sent || this.#primary.log.purged.last.position > sent || end !== NO_END
  }

  /** The follower may have records that were purged here, and whose eviction is no longer listed. */
  #digestsFor({ sent, rank }: ReplicaProgress): readonly number[] | undefined {
    return this.#primary.log.purged.isListedSince(sent) ? undefined : this.#deps.log.digestsIn(this.#number, rank)
  }

  /** The answer of a follower to a part. */
  received(id: PeerId, part: Pick<Part, 'epoch' | 'position' | 'isComplete'>, receipt: Receipt): void {
    const { epoch, position, isComplete } = part
    const other = this.find(id)
    if (other === undefined || !isSameEpoch(epoch, this.#primary.epoch)) return
    if (receipt === 'refused') return this.#primary.resign()
    if (other.phase === 'released') {
      this.remove(one => one === other)
      // A record may have been written meanwhile that needs this member again.
      this.callReplicas()
    } else if (receipt === 'behind') this.askAgain(id, false)
    // The answer is outdated if the follower begins anew. It may have sent `capacityFreed` since, and sends that only once.
    else if (receipt === 'full') other.isFull = other.phase === 'following' && other.start === undefined
    else if (other.phase === 'following') {
      // An entry that the follower still lacks may have been at a lower position before its last change.
      if (isComplete) other.held = position
      else this.#deps.follow(this.#primary, id)
      other.isInSync = isComplete
      this.#releaseSurplus()
      return this.#deps.confirmed(this.#primary)
    }
    this.progressed()
  }

  /** Tells those who wait for copies. */
  progressed(): void {
    this.#releaseSurplus()
    this.#deps.progressed(this.#primary)
  }

  /** A member drops the records that it need not keep, as soon as the replicas before it have them. */
  #releaseSurplus(): void {
    for (const other of this.all) {
      const { phase, rank, sent } = other
      if (phase !== 'surplus' || !this.#isHeldBefore(rank > 0 ? rank : RANKS_MAX, sent)) continue
      if (rank > 0 && this.has(rank)) this.#lead(other, other.rank, other.state as LogState)
      else other.phase = 'released'
      this.#deps.follow(this.#primary, other.id)
    }
  }

  // ── copies ──

  /** The followers before this rank have all changes up to this position, or have no capacity. */
  #isHeldBefore(end: number, position: number): boolean {
    const replicas = this.#deps.replicasOf(this.#number)
    for (let rank = 1; rank < end && rank < replicas.length && this.has(rank); rank++) {
      const id = replicas[rank] as PeerId
      if (!this.#isHeldBy(id, rank, position) && this.find(id)?.isFull !== true) return false
    }
    return true
  }

  #isHeldBy(id: PeerId, rank: number, position: number): boolean {
    const other = this.find(id)
    if (other?.phase !== 'following' || !other.isInSync) return false
    const { held, lastPurge } = other
    return held >= position || (held >= lastPurge && !this.#deps.store.hasChanges(this.#number, rank, held))
  }

  /** The position that this follower has confirmed. Undefined if it does not follow now. */
  heldOf(id: PeerId): number | 'full' | undefined {
    const other = this.find(id)
    // The records may have expired. Then an empty replica lacks nothing, and is never called.
    if (other === undefined && !this.has(this.#rankOf(id))) return this.#last
    if (other?.isFull === true) return 'full'
    return other?.phase === 'following' ? other.held : undefined
  }

  isInSyncAt(id: PeerId): boolean {
    const other = this.find(id)
    return other?.phase === 'following' && other.isInSync
  }

  /** Each needed follower has the records, or has no capacity. Changes under way count as held, unless one is late. */
  isBackedUp(isLate: (id: PeerId) => boolean): boolean {
    const replicas = this.#deps.replicasOf(this.#number)
    return replicas.length > 1 && this.#isHeldBefore(RANKS_MAX, this.all.some(({ id }) => isLate(id)) ? this.#last : 0)
  }

  /** The members that get a higher rank soon have the records for it, or have no capacity. */
  isPrepared(): boolean {
    const isReady = ({ id, rank }: Ranked): boolean =>
      !this.has(rank) || this.isInSyncAt(id) || this.find(id)?.isFull === true
    return this.#primary.role === 'primary' && this.#deps.nextReplicasOf(this.#number).every(isReady)
  }

  /** How many of the first `wanted` followers have all changes up to this position, and how many should have. */
  copiesOf(position: number, wanted: number): { readonly held: number; readonly needed: number } {
    const replicas = this.#deps.replicasOf(this.#number, wanted)
    const needed = Math.max(0, Math.min(wanted, replicas.length - 1))
    // A follower lacks nothing if no record has so many backups.
    const hasAll = (rank: number): boolean =>
      !this.has(rank) || this.#isHeldBy(replicas[rank] as PeerId, rank, position)
    let held = 0
    while (held < needed && hasAll(held + 1)) held++
    return { held, needed }
  }

  /** The follower was full a minute ago. */
  retryFullBackup(id: PeerId): void {
    if (this.#primary.role === 'primary' && this.find(id)?.isFull === true) this.askAgain(id, false)
  }

  /** The follower has given its copy up, and has capacity for it now. */
  capacityFreed(id: PeerId): void {
    if (this.#primary.role === 'primary' && this.find(id)?.phase === 'following') this.askAgain(id, false)
  }

  get #last(): number {
    return this.#deps.store.lastPosition(this.#number)
  }
}
