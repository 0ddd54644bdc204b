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
 * A member that wants to be primary begins an epoch, and asks all others for the state of their logs. A member that has
 * answered serves no older epoch any more, so its log cannot change except by the new primary. The new primary begins with
 * the log that shares most with the others, and merges into it what the others have changed since their fork.
 *
 * At the primary, each other member goes its own way:
 *
 *   asked ─▶ heard ─┬─ its log has entries that this one lacks ─▶ merging ─┐
 *                   └──────────────────────────────────────────────────────┴─┬─ a replica ─▶ following
 *                                                                            └─ no replica ─▶ surplus ─▶ released
 *
 * This file does no I/O and knows no time. `partitions.ts` carries the messages. `test/property/partition.test.ts` plays
 * random crashes, pauses, splits and joins against it.
 */
import type { PeerId } from '../ports/transport.ts'
import type { LoggedWrite } from '../rpc/partition-messages.ts'
import type { StoredRecord } from '../store/record.ts'
import type { RecordKey } from '../store/scan.ts'
import type { Store } from '../store/store.ts'
import {
  begunApart,
  type Course,
  type Epoch,
  forkOf,
  type History,
  isBefore,
  isSameEpoch,
  knownUpTo,
  lastEpoch,
  type NewEpoch,
  NO_EPOCH,
  reached,
  withEpoch
} from './history.ts'

/** Evictions that are remembered for followers that lag behind. Others get the prints of all records instead. */
const EVICTIONS_MAX = 64
/** More than any record has. */
const RANKS_MAX = 16

/** The last change of a key, with the ids of the writes in it. A value and its ids must never part (PROTOCOL Q1). */
export interface Entry {
  readonly position: number
  readonly record: StoredRecord
  readonly writes: readonly LoggedWrite[]
}

export interface EvictedRecord extends RecordKey {
  readonly stamp: number
}

/** The state of a log, as its member tells it to a new primary. */
export interface LogState extends Course {
  /** The highest position of an entry. It is above `upTo` while the member still catches up. */
  readonly last: number
  /** The log has the records with at least this many backups. */
  readonly depth: number
  /** The last time that a record was evicted or a tombstone ended, and the highest version of them. */
  readonly gone: Gone
  /** The highest version that the log has had. */
  readonly stamp: number
}

interface Gone {
  readonly position: number
  readonly stamp: number
}

/** Entries that a member lacks: all behind `after`, and older ones with fewer backups than `below`. */
export interface Lack {
  readonly after: number
  readonly below: number
}

export interface EntryPage {
  readonly entries: readonly Entry[]
  readonly isComplete: boolean
}

/** For a new primary. Since the member has told its state, more may be `gone`. With the last page come the `prints`. */
export interface LogPage extends EntryPage, Pick<Part, 'gone' | 'prints'> {}

/** Changes on their way from the primary to one follower. */
export interface Part {
  readonly partition: number
  readonly epoch: Epoch
  /** The follower begins to follow: it drops what lies behind the fork, and takes over the history. */
  readonly start: Start | undefined
  /** The follower drops all records that have none of these prints. */
  readonly prints: readonly number[] | undefined
  readonly evicted: readonly EvictedRecord[]
  readonly entries: readonly Entry[]
  /** The position of the last entry, or of the whole log if the part is complete. */
  readonly position: number
  readonly isComplete: boolean
  readonly stamp: number
  /** The follower must know what is gone, even if it has never had it. It may be the next primary. */
  readonly gone: Gone
}

export interface Start {
  readonly fork: number
  readonly depth: number
  readonly history: History
}

/** The answer of a follower. `behind`: it does not follow this epoch, so the primary must ask for its state again. */
export type Receipt = 'held' | 'refused' | 'behind' | 'room'

/** How a primary takes in the entries of another log. */
export interface MergeTerms {
  /** The last position that both logs share. */
  readonly since: number
  /** If they share nothing: the version from which on the other side has changed records. */
  readonly sinceStamp: number
  /** The same of this side. */
  readonly ownSinceStamp: number
  /** Since then, records up to this version were evicted here, or have ended. */
  readonly goneStamp: number
  /** The prints of records that are certainly not gone. */
  readonly held?: ReadonlySet<number> | undefined
}

/** Reads and changes the logs of this member. */
export interface Log {
  read(
    partition: number,
    lack: Lack,
    options: { readonly rank: number; readonly from: number; readonly bytesMax: number }
  ): EntryPage
  /** Stores an entry as its primary has it. False if there is no room. */
  follow(partition: number, entry: Entry): boolean
  /** The same for a new primary, which has been read and written before. */
  adopt(partition: number, entry: Entry): void
  /** Removes the entries behind this position, and the ids of their writes. */
  cut(partition: number, position: number): void
  /** Removes the records with fewer backups than this. */
  dropBelow(partition: number, backups: number): void
  dropNamed(partition: number, evicted: readonly EvictedRecord[]): void
  /** The prints of the records with at least `rank` backups. A print stands for the name of a record. */
  printsIn(partition: number, rank: number): readonly number[]
  /** Removes the records up to `position` that have none of these prints. Those above `stamp` count as changed instead. */
  dropOthers(partition: number, prints: readonly number[], position: number, stamp: number): readonly EvictedRecord[]
  /** Takes in an entry as the primary. If it has an effect, the result is the next change. */
  merge(partition: number, entry: Entry, terms: MergeTerms): StoredRecord | undefined
}

/** A member, and the rank that it has in a partition. */
export interface Ranked {
  readonly id: PeerId
  readonly rank: number
}

export interface PartitionDeps {
  readonly self: PeerId
  readonly store: Pick<Store, 'lastPosition' | 'lastEntry' | 'hasChanges' | 'raisePosition'>
  readonly log: Log
  /** See `Topology.replicasOf`. */
  replicasOf(partition: number, backups?: number): readonly PeerId[]
  /** Members that will have a higher rank in the table that comes next. They get the records before that. */
  nextReplicasOf(partition: number): readonly Ranked[]
  ask(partition: Partition, peer: PeerId): void
  fetch(partition: Partition, peer: PeerId, lack: Lack): void
  /** There is a part for this follower. `isWrite`: it has a new write, which must not wait with the rest of its partition. */
  follow(partition: Partition, peer: PeerId, isWrite?: boolean): void
  /** Followers have confirmed changes, or the role has changed. */
  progressed(partition: Partition): void
}

/** See the diagram above. `copying`: the new primary begins with the log of this member. */
type Phase = 'asked' | 'heard' | 'copying' | 'merging' | 'following' | 'surplus' | 'released'

interface Evicted extends EvictedRecord {
  readonly position: number
}

const NO_LACK: Lack = { after: 0, below: 0 }
const NO_TERMS = { since: 0, sinceStamp: 0, ownSinceStamp: 0 }

/** Another member, as this primary sees it. */
class Other {
  readonly id: PeerId
  phase: Phase = 'asked'
  /** It may have newer records than the primary. */
  mayBeNewer: boolean
  state: LogState | undefined
  /** The last position that its log shares with this one, and that of its entries that are known here. */
  since = 0
  known = 0
  rank = -1
  lack = NO_LACK
  /** The entries of the log with which this primary begins, until all of them are here. */
  copied: readonly Entry[] = NONE
  start: Start | undefined
  sent = 0
  /** More was to follow after the last part. */
  isPartSent = false
  held = 0
  /** It has everything except for changes under way. */
  isLevel = false
  hasNoRoom = false

  constructor(id: PeerId, mayBeNewer: boolean) {
    this.id = id
    this.mayBeNewer = mayBeNewer
  }
}

const NONE: readonly never[] = []
const NO_NEW_EPOCH: NewEpoch = { ...NO_EPOCH, apartFrom: 0 }
const NOTHING_GONE: Gone = { position: 0, stamp: 0 }
/** The log of a member that has never had the partition. */
export const EMPTY_LOG: LogState = { history: [], upTo: 0, last: 0, depth: 0, gone: NOTHING_GONE, stamp: 0 }
const ALL_BYTES = Number.POSITIVE_INFINITY

export class Partition {
  readonly number: number
  role: 'follower' | 'taking' | 'primary' = 'follower'
  /** As a follower, this member has everything that the primary has, except for changes under way. */
  isLevel = false
  /** Others may have gone on without this member, and have not told it yet. */
  isDoubted = false
  /** Until the partition is taken over, reads may get the records that are here. */
  mayAnswer = false
  /** The highest epoch that this member has heard of. It refuses all lower ones. */
  promised = NO_EPOCH
  #epoch: NewEpoch = NO_NEW_EPOCH
  /** The last epoch of another member that this one has heard of. */
  #lastForeign = NO_EPOCH
  #history: History = NONE
  #upTo = 0
  #depth = 0
  /** This member lacks older records with fewer backups than this. A follower gets them in several parts. */
  #lacksBelow = 0
  /** The last epoch before the own one. */
  #epochBefore = NO_EPOCH
  #gone = NOTHING_GONE
  /** The highest version that a range tombstone has removed here, until the primary tells that it is gone there too. */
  #clearedStamp = 0
  stamp = 0
  #others: readonly Other[] = NONE
  #evictions: readonly Evicted[] = NONE
  /** All evictions behind this position are listed. */
  #evictionsFrom = 0
  readonly #deps: PartitionDeps

  constructor(number: number, deps: PartitionDeps) {
    this.number = number
    this.#deps = deps
  }

  /** All members have told what they have, and it is here. */
  get isComplete(): boolean {
    return this.role === 'primary' && this.#others.every(({ phase, mayBeNewer }) => !mayBeNewer || isPast(phase))
  }

  /** The members whose state this one waits for. */
  get awaited(): readonly PeerId[] {
    return this.#others.filter(({ phase }) => phase === 'asked').map(({ id }) => id)
  }

  isAwaiting(id: PeerId): boolean {
    return this.#other(id)?.phase === 'asked'
  }

  /** This member waits for entries of the other one. */
  isFetchingFrom(id: PeerId): boolean {
    const phase = this.#other(id)?.phase
    return phase === 'copying' || phase === 'merging'
  }

  // ── taking over ──

  /** This member is first in rank. `others` are all members that may have entries. */
  take(epoch: NewEpoch, others: readonly PeerId[]): void {
    if (others.length === 0 && this.promised === NO_EPOCH && this.#history === NONE && this.#last === 0)
      return this.#takeUnused(epoch)
    // A primary that leaves counts too. Its last confirmed writes may still be on their way.
    const mayOtherWrite = others.includes(this.promised.member)
    this.mayAnswer = (this.isLevel || this.role === 'primary') && !this.isDoubted && !mayOtherWrite
    this.resign()
    if (this.promised.member !== this.#deps.self) this.#lastForeign = this.promised
    this.#epoch = epoch
    this.promised = epoch
    this.role = 'taking'
    this.#others = others.map(id => new Other(id, true))
    for (const id of others) this.#deps.ask(this, id)
    this.#deps.progressed(this)
    this.#decideIfHeard()
  }

  /** The first member of a mesh takes all partitions, and none has ever had a record. The long way would slow its start. */
  #takeUnused(epoch: NewEpoch): void {
    this.#epoch = epoch
    this.promised = epoch
    this.#history = withEpoch(EMPTY_LOG, epoch)
    this.role = 'primary'
    this.isDoubted = false
    this.#deps.progressed(this)
  }

  /** This member is first in rank, and takes the partition later. Until then it answers nothing. */
  postpone(): void {
    this.mayAnswer = false
    this.#deps.progressed(this)
  }

  /** Another member is primary. The entries stay until it has merged them. */
  resign(): void {
    if (this.role === 'follower') return
    const { upTo, depth } = this.state()
    this.#upTo = upTo
    this.#depth = depth
    this.#lacksBelow = 0
    this.role = 'follower'
    this.isLevel = false
    this.#others = NONE
    this.#deps.progressed(this)
  }

  /** A member has told the state of its log, and changes it no more. */
  answered(id: PeerId, state: LogState): void {
    const other = this.#other(id)
    if (other?.phase !== 'asked') return
    other.phase = 'heard'
    other.state = state
    // Its epoch has never begun, so it has changed nothing.
    if (id === this.#lastForeign.member && !isSameEpoch(lastEpoch(state.history), this.#lastForeign))
      this.#lastForeign = NO_EPOCH
    if (this.role === 'taking') this.#decideIfHeard()
    else this.#bringIn(other)
  }

  /** Some members are silent. This one begins without them, and merges their entries when they answer. */
  late(): void {
    if (this.role === 'taking' && !this.#isCopying) this.#decide()
  }

  /** Messages may have been lost. The member is asked again when it has a link. */
  linkLost(id: PeerId): void {
    const other = this.#other(id)
    if (other === undefined) return
    const wasCopying = other.phase === 'copying'
    this.#forget(other)
    if (wasCopying) this.#decide()
    this.#progressed()
  }

  /** `isJoining`: it will be a replica. While it was cut off, it may have taken the partition. */
  linked(id: PeerId, isJoining = false): void {
    const other = this.#other(id)
    if (other === undefined && isJoining) this.#askAgain(id, false)
    else if (other?.phase === 'asked') this.#deps.ask(this, id)
    // It became a replica before it had a link.
    else if (other !== undefined) this.#deps.follow(this, id)
  }

  /**
   * This member stays first in rank, and others have come or gone. Newcomers are asked before anything is decided, because
   * they may have entries of their own. `placed`: members that have partitions from now on, so they may change records.
   */
  othersChanged(
    newcomers: readonly PeerId[],
    departed: readonly PeerId[] = NONE,
    placed: readonly PeerId[] = newcomers
  ): void {
    const gone: readonly Other[] = departed.length === 0 ? NONE : this.#others.filter(({ id }) => departed.includes(id))
    if (gone.length > 0) this.#others = this.#others.filter(other => !gone.includes(other))
    for (const id of newcomers) this.#askAgain(id, placed.includes(id))
    for (const other of this.#others) if (other.phase === 'asked') other.mayBeNewer ||= placed.includes(other.id)
    if (gone.some(({ phase }) => phase === 'copying')) this.#decide()
    else this.#decideIfHeard()
    const isUnchanged = gone.length + this.#others.length === 0 && !this.#has(0)
    if (this.role !== 'primary' || isUnchanged) return
    for (const { id, phase, rank } of this.#others)
      if ((phase === 'following' || phase === 'surplus') && this.#rankOf(id) !== rank) this.#askAgain(id, false)
    this.#callFollowers()
    this.#progressed()
  }

  /** A member that has no rank still holds entries. */
  heldBy(id: PeerId): void {
    if (this.role === 'primary' && this.#other(id) === undefined) this.#askAgain(id, false)
  }

  #askAgain(id: PeerId, mayBeNewer: boolean): void {
    const known = this.#other(id)
    if (known?.phase === 'asked') {
      known.mayBeNewer ||= mayBeNewer
      return
    }
    if (known === undefined) this.#others = [...this.#others, new Other(id, mayBeNewer)]
    else this.#forget(known, mayBeNewer)
    this.#deps.ask(this, id)
  }

  #forget(other: Other, mayBeNewer = false): void {
    const isMissing = other.mayBeNewer && !isPast(other.phase)
    Object.assign(other, new Other(other.id, mayBeNewer || isMissing))
  }

  get #isCopying(): boolean {
    return this.#others.some(({ phase }) => phase === 'copying')
  }

  #decideIfHeard(): void {
    if (this.role === 'taking' && this.#others.every(({ phase }) => phase !== 'asked' && phase !== 'copying'))
      this.#decide()
  }

  /** Begins with the log that shares most with the others, then with the one that lacks least, then with the longest one. */
  #decide(): void {
    const heard = this.#others.filter(({ phase }) => phase === 'heard')
    // At the start of a mesh this is so for thousands of partitions at once.
    if (heard.every(({ state }) => state === EMPTY_LOG)) return this.#begin()
    const own = this.state()
    const states = [own, ...heard.map(({ state }) => state as LogState)]
    const sharedBy = (log: LogState): number =>
      states.reduce((sum, other) => sum + (other === log ? 0 : forkOf(log, other)), 0)
    const ranking = (log: LogState): number[] => [sharedBy(log), -log.depth, log.upTo]
    let [base, best]: [Other | undefined, number[]] = [undefined, ranking(own)]
    for (const other of heard) {
      const state = other.state as LogState
      const ranked = ranking(state)
      if (state !== EMPTY_LOG && isAbove(ranked, best)) [base, best] = [other, ranked]
    }
    if (base === undefined) return this.#begin()
    base.phase = 'copying'
    base.since = forkOf(own, base.state as LogState)
    this.#deps.fetch(this, base.id, { after: base.since, below: own.depth })
  }

  #entriesAfter(after: number): Entry[] {
    const all: Entry[] = []
    for (let from = after; ; from = (all.at(-1) as Entry).position) {
      const options = { rank: 0, from, bytesMax: ALL_BYTES }
      const { entries, isComplete } = this.#deps.log.read(this.number, { after, below: 0 }, options)
      all.push(...entries)
      if (isComplete) return all
    }
  }

  /** Entries that this member has fetched. */
  fetched(id: PeerId, { entries, isComplete, gone, prints }: LogPage): void {
    const other = this.#other(id)
    if (other?.state !== undefined) other.state = { ...other.state, gone }
    if (other?.phase === 'copying') {
      other.copied = [...other.copied, ...entries]
      if (isComplete) this.#copied(other, prints)
    } else if (other?.phase === 'merging') {
      this.#merge(other, entries)
      if (isComplete) this.#merged(other, prints)
    }
  }

  /**
   * Takes over the other log in one turn. If its member is lost before the last page, nothing has changed here. The entries
   * that only this log had are merged into it.
   */
  #copied(other: Other, prints: readonly number[] | undefined): void {
    const { log } = this.#deps
    const state = other.state as LogState
    const { history, upTo, last, depth, gone, stamp } = state
    const terms = { since: other.since, ...apart(state, this.state()), held: prints && new Set(prints) }
    const own = this.#entriesAfter(other.since)
    const goneHere = this.#goneSince(other.since)
    log.cut(this.number, other.since)
    // The records without enough backups may have changed since this member was primary.
    if (!isSameEpoch(lastEpoch(history), lastEpoch(this.#history))) log.dropBelow(this.number, depth)
    for (const entry of other.copied) log.adopt(this.number, entry)
    other.copied = NONE
    this.#history = history
    this.#upTo = upTo
    this.#depth = depth
    this.#lacksBelow = 0
    this.#gone = gone
    this.stamp = Math.max(stamp, this.stamp)
    this.#deps.store.raisePosition(this.number, Math.max(last, upTo))
    if (prints !== undefined) log.dropOthers(this.number, prints, other.since, gone.stamp)
    other.phase = 'heard'
    this.#begin(own, terms, goneHere)
  }

  #begin(apartEntries: readonly Entry[] = NONE, terms = NO_TERMS, goneHere = 0): void {
    this.#lacksBelow = Math.max(this.#depth, this.#lacksBelow)
    this.#epochBefore = lastEpoch(reached({ history: this.#history, upTo: this.#upTo }))
    if (isBefore(this.#epochBefore, this.#lastForeign)) {
      // Another member was primary after this log ended. Only that one has its changes of records without backups.
      this.#deps.log.dropBelow(this.number, 1)
      this.#lacksBelow = Math.max(1, this.#lacksBelow)
      this.#epochBefore = this.#lastForeign
    }
    this.#depth = 0
    this.#history = withEpoch({ history: this.#history, upTo: this.#upTo }, this.#epoch)
    this.role = 'primary'
    this.isDoubted = false
    this.#mergeAll(apartEntries, { ...terms, goneStamp: this.#goneSince(terms.since) })
    // The copied log still has what is gone here. Records that never came here count as gone too.
    const goneStamp = Math.max(goneHere, this.#clearedStamp)
    if (this.#lacksBelow > 1 || goneStamp > 0) this.#noteGone(goneStamp)
    this.#clearedStamp = 0
    this.#evictions = NONE
    this.#evictionsFrom = this.#last
    // Most partitions are empty everywhere. Then there is nothing to bring in, and nobody has to follow.
    if (!this.#has(1)) this.#others = this.#others.filter(({ state }) => state !== EMPTY_LOG)
    for (const other of this.#others) if (other.phase === 'heard') this.#bringIn(other)
    this.#callFollowers()
    this.#progressed()
  }

  /** Merges what the other log has and this one lacks. */
  #bringIn(other: Other): void {
    const state = other.state as LogState
    if (state === EMPTY_LOG) return this.#giveRole(other)
    const own = this.state()
    other.since = forkOf(own, state)
    other.known = knownUpTo(own, state)
    const isFromLastPrimary = isSameEpoch(lastEpoch(state.history), this.#epochBefore)
    const below = isFromLastPrimary && state.depth < this.#lacksBelow ? this.#lacksBelow : 0
    if (Math.max(state.last, state.gone.position) <= other.known && below === 0) return this.#giveRole(other)
    other.phase = 'merging'
    this.#deps.fetch(this, other.id, { after: other.known, below })
  }

  #merge({ known: since, state }: Other, entries: readonly Entry[]): void {
    this.#mergeAll(entries, { since, ...apart(this.state(), state as LogState), goneStamp: this.#goneSince(since) })
  }

  #mergeAll(entries: readonly Entry[], terms: MergeTerms): void {
    for (const entry of entries) {
      const changed = this.#deps.log.merge(this.number, entry, terms)
      if (changed !== undefined) this.changed(changed)
    }
  }

  /** The other side has dropped records since the fork. They must not live on here. */
  #merged(other: Other, prints: readonly number[] | undefined): void {
    const { gone, stamp, history, depth } = other.state as LogState
    if (isSameEpoch(lastEpoch(history), this.#epochBefore)) this.#lacksBelow = Math.min(this.#lacksBelow, depth)
    this.stamp = Math.max(this.stamp, stamp)
    // Two logs that share nothing may both be right about the other records. A deleted value must not come back.
    const since = other.since === 0 ? Number.POSITIVE_INFINITY : other.since
    if (prints !== undefined)
      for (const evicted of this.#deps.log.dropOthers(this.number, prints, since, gone.stamp)) this.evicted(evicted)
    this.#callFollowers()
    this.#giveRole(other)
  }

  #goneSince(position: number): number {
    return this.#gone.position > position ? this.#gone.stamp : 0
  }

  // ── followers ──

  #giveRole(other: Other): void {
    const state = other.state as LogState
    const rank = this.#has(0) ? this.#rankOf(other.id) : -1
    const isReplica = rank >= 0 && this.#has(rank)
    if (isReplica && (state.last === 0 || state.depth >= rank)) this.#lead(other, rank, state)
    else if (state.last === 0) this.#others = this.#others.filter(one => one !== other)
    else {
      other.phase = 'surplus'
      other.rank = rank
      other.sent = this.#last
    }
    this.#progressed()
  }

  #lead(other: Other, rank: number, state: LogState): void {
    const hasAll = state.depth <= rank
    other.phase = 'following'
    other.rank = rank
    other.lack = { after: other.since, below: hasAll ? 0 : state.depth }
    other.start = { fork: other.since, depth: rank, history: this.#history }
    other.sent = hasAll ? other.since : 0
    other.held = 0
    other.isLevel = false
    this.#deps.follow(this, other.id)
  }

  #has(rank: number, after = 0): boolean {
    return this.#deps.store.hasChanges(this.number, rank, after)
  }

  /** The rank of a replica, or the higher one that it will have soon. -1 for all other members. */
  #rankOf(id: PeerId): number {
    const next = this.#deps.nextReplicasOf(this.number).filter(replica => replica.id === id)
    return next.length > 0 ? Math.min(...next.map(({ rank }) => rank)) : this.#deps.replicasOf(this.number).indexOf(id)
  }

  /** Each replica that the records need follows. */
  #callFollowers(): void {
    if (!this.#has(0)) return
    const replicas = this.#deps.replicasOf(this.number)
    for (let rank = 1; rank < replicas.length && this.#has(rank); rank++) this.#call(replicas[rank] as PeerId, rank)
    for (const { id, rank } of this.#deps.nextReplicasOf(this.number)) if (this.#has(rank)) this.#call(id, rank)
  }

  /** A replica that is not known here has told that it is empty. */
  #call(id: PeerId, rank: number, isWrite = false): void {
    const known = this.#other(id)
    if (known === undefined) {
      const other = new Other(id, false)
      this.#others = [...this.#others, other]
      this.#lead(other, rank, EMPTY_LOG)
    } else if (known.phase === 'following') this.#deps.follow(this, id, isWrite)
  }

  /** A record of this primary has changed. */
  changed({ backups, stamp }: Pick<StoredRecord, 'backups' | 'stamp'>): void {
    this.stamp = Math.max(this.stamp, stamp)
    const replicas = this.#deps.replicasOf(this.number)
    for (let rank = 1; rank <= backups && rank < replicas.length; rank++)
      this.#call(replicas[rank] as PeerId, rank, true)
    for (const { id, rank } of this.#deps.nextReplicasOf(this.number))
      if (rank <= backups) this.#call(id, rank, replicas.length <= backups)
  }

  /** A record of this primary has made room. */
  evicted({ namespace, key, stamp }: EvictedRecord): void {
    const position = this.#last + 1
    const sentToAll = Math.min(position, ...this.#others.map(({ sent }) => sent))
    this.#evictionsFrom = Math.max(sentToAll, this.#evictionsFrom)
    const evictions = [...this.#evictions, { namespace, key, stamp, position }]
    if (evictions.length > EVICTIONS_MAX) this.#evictionsFrom = (evictions[0] as Evicted).position
    this.#evictions = evictions.filter(eviction => eviction.position > this.#evictionsFrom)
    this.#noteGone(stamp)
  }

  /** The loss of a record has a position of its own, so it lies behind the fork of each log that still has the record. */
  #noteGone(stamp: number): void {
    const position = this.#last + 1
    this.#deps.store.raisePosition(this.number, position)
    this.#gone = { position, stamp: Math.max(stamp, this.#gone.stamp) }
    for (const { id, phase } of this.#others) if (phase === 'following') this.#deps.follow(this, id)
  }

  /** A range tombstone has removed a record. The other side of a split may still have it when the tombstone has ended. */
  cleared(position: number, stamp: number): void {
    this.recordEnded(position, stamp)
    if (this.role === 'primary') this.#noteGone(stamp)
    else this.#clearedStamp = Math.max(stamp, this.#clearedStamp)
  }

  /** A record has left no tombstone. A log that has not followed up to it may still have an older record of the key. */
  recordEnded(position: number, stamp: number): void {
    // A follower that still catches up cannot tell which of the later records are gone.
    if (this.role === 'follower' && position > this.#upTo) return
    this.#gone = { position: Math.max(position, this.#gone.position), stamp: Math.max(stamp, this.#gone.stamp) }
    this.#evictionsFrom = Math.max(position, this.#evictionsFrom)
  }

  /** The next changes for this member. Undefined if there are none. */
  partFor(id: PeerId, bytesMax: number): Part | undefined {
    const other = this.#other(id)
    if (other?.phase === 'released') return this.#release()
    if (other?.phase !== 'following') return undefined
    const prints = this.#printsFor(other)
    const { start, rank, lack, sent } = other
    const { entries, isComplete } = this.#deps.log.read(this.number, lack, { rank, from: sent, bytesMax })
    const evicted = this.#evictions.length === 0 ? NONE : this.#evictions.filter(({ position }) => position > sent)
    // The last entries may have ended meanwhile. Then the follower still has to hear that nothing more comes.
    const hasNews = entries.length > 0 || this.#gone.position > sent || other.isPartSent
    if (start === undefined && !hasNews) return undefined
    const position = isComplete ? this.#last : (entries.at(-1) as Entry).position
    other.start = undefined
    other.sent = position
    other.isPartSent = !isComplete
    const { number: partition, stamp } = this
    return {
      partition,
      epoch: this.#epoch,
      start,
      prints,
      evicted,
      entries,
      position,
      isComplete,
      stamp,
      gone: this.#gone
    }
  }

  /** The follower may have records that are gone here, and whose eviction is no longer listed. */
  #printsFor({ sent, rank }: Other): readonly number[] | undefined {
    const isListed = this.#gone.position <= sent || this.#evictionsFrom <= sent
    return isListed ? undefined : this.#deps.log.printsIn(this.number, rank)
  }

  /**
   * A page for a new primary. The last one has the prints of all records, if some are gone since its fork. Undefined if
   * this member has dropped the partition since it told its state.
   */
  entriesFor(lack: Lack, from: number, bytesMax: number): LogPage | undefined {
    if (this.isEmpty) return undefined
    const page = this.#deps.log.read(this.number, lack, { rank: 0, from, bytesMax })
    const hasPrints = page.isComplete && this.#gone.position > lack.after
    return { ...page, gone: this.#gone, prints: hasPrints ? this.#deps.log.printsIn(this.number, 0) : undefined }
  }

  #release(): Part {
    const start = { fork: 0, depth: 0, history: [] }
    const nothing = { prints: undefined, evicted: [], entries: [], position: 0, isComplete: true, stamp: 0 }
    return { partition: this.number, epoch: this.#epoch, start, ...nothing, gone: NOTHING_GONE }
  }

  /** The answer of a follower to a part. */
  received(id: PeerId, part: Pick<Part, 'epoch' | 'position' | 'isComplete'>, receipt: Receipt): void {
    const { epoch, position, isComplete } = part
    const other = this.#other(id)
    if (other === undefined || !isSameEpoch(epoch, this.#epoch)) return
    if (receipt === 'refused') return this.resign()
    if (other.phase === 'released') {
      this.#others = this.#others.filter(one => one !== other)
      // A record may have been written meanwhile that needs this member again.
      this.#callFollowers()
    } else if (receipt === 'behind') this.#askAgain(id, false)
    else if (receipt === 'room') other.hasNoRoom = true
    else if (other.phase === 'following') {
      // An entry that the follower still lacks may have been at a lower position before its last change.
      if (isComplete) other.held = position
      else this.#deps.follow(this, id)
      other.isLevel = isComplete
    }
    this.#progressed()
  }

  /**
   * Tells those who wait for copies. A member drops the records that it need not keep, as soon as the replicas before it
   * have them.
   */
  #progressed(): void {
    for (const other of this.#others) {
      const { phase, rank, sent } = other
      if (phase !== 'surplus' || !this.#isHeldBefore(rank > 0 ? rank : RANKS_MAX, sent)) continue
      if (rank > 0 && this.#has(rank)) this.#lead(other, other.rank, other.state as LogState)
      else other.phase = 'released'
      this.#deps.follow(this, other.id)
    }
    this.#deps.progressed(this)
  }

  /** The followers before this rank have all changes up to this position, or have no room. */
  #isHeldBefore(end: number, position: number): boolean {
    const replicas = this.#deps.replicasOf(this.number)
    for (let rank = 1; rank < end && rank < replicas.length && this.#has(rank); rank++) {
      const id = replicas[rank] as PeerId
      if (!this.#isHeldBy(id, rank, position) && this.#other(id)?.hasNoRoom !== true) return false
    }
    return true
  }

  #isHeldBy(id: PeerId, rank: number, position: number): boolean {
    const other = this.#other(id)
    const isLevel = other?.phase === 'following' && other.isLevel
    return isLevel && (other.held >= position || !this.#has(rank, other.held))
  }

  /** The position that this follower has confirmed. Undefined if it does not follow now. */
  heldOf(id: PeerId): number | 'room' | undefined {
    const other = this.#other(id)
    if (other?.hasNoRoom === true) return 'room'
    return other?.phase === 'following' ? other.held : undefined
  }

  isLevelAt(id: PeerId): boolean {
    const other = this.#other(id)
    return other?.phase === 'following' && other.isLevel
  }

  /** Each follower that the records need has them, or has no room. */
  isBackedUp(): boolean {
    const replicas = this.#deps.replicasOf(this.number)
    return replicas.length > 1 && this.#isHeldBefore(RANKS_MAX, 0)
  }

  /** The members that get a higher rank soon have the records for it, or have no room. */
  isPrepared(): boolean {
    const isReady = ({ id, rank }: Ranked): boolean =>
      !this.#has(rank) || this.isLevelAt(id) || this.#other(id)?.hasNoRoom === true
    return this.role === 'primary' && this.#deps.nextReplicasOf(this.number).every(isReady)
  }

  /** This member was primary, and the next one may not have its entries yet. */
  get isUntold(): boolean {
    return this.role === 'follower' && this.#has(1) && lastEpoch(this.#history).member === this.#deps.self
  }

  /** How many of the first `wanted` followers have all changes up to this position, and how many should have. */
  copiesOf(position: number, wanted: number): { readonly held: number; readonly needed: number } {
    const replicas = this.#deps.replicasOf(this.number, wanted)
    let needed = 0
    while (needed < wanted && needed + 1 < replicas.length && this.#has(needed + 1)) needed++
    let held = 0
    while (held < needed && this.#isHeldBy(replicas[held + 1] as PeerId, held + 1, position)) held++
    return { held, needed }
  }

  /** The follower had no room a minute ago. */
  tryRoomAgain(id: PeerId): void {
    if (this.role === 'primary' && this.#other(id)?.hasNoRoom === true) this.#askAgain(id, false)
  }

  // ── following ──

  /** Another array after each change of the epoch, and after each time that this member has begun to follow. */
  get history(): History {
    return this.#history
  }

  /** This member had the log when its process ended. Others may have gone on. */
  restored({ history, upTo, depth, gone, stamp }: LogState): void {
    this.isDoubted = true
    this.#history = history
    this.#upTo = upTo
    this.#depth = depth
    this.#gone = gone
    this.stamp = stamp
    this.#deps.store.raisePosition(this.number, upTo)
  }

  state(): LogState {
    // A record without backups was at the last primary only. So no other log is better without it.
    const depth = this.#lacksBelow > 1 ? Math.max(this.#lacksBelow, this.#depth) : this.#depth
    const upTo = this.role === 'primary' ? this.#last : this.#upTo
    const last = this.#deps.store.lastEntry(this.number)
    return { history: this.#history, upTo, last, depth, gone: this.#gone, stamp: this.stamp }
  }

  /** Another member begins an epoch. False if this one has heard of a higher one. */
  promise(epoch: Epoch): boolean {
    if (isBefore(epoch, this.promised)) return false
    this.#promise(epoch)
    this.isLevel = false
    return true
  }

  /** There are no records, and none that a new primary must know to be gone. */
  get isEmpty(): boolean {
    return this.#gone.position === 0 && this.#deps.store.lastEntry(this.number) === 0
  }

  #promise(epoch: Epoch): void {
    if (!isSameEpoch(epoch, this.#epoch)) this.resign()
    // Each part brings an object of its own. Kept here, it would outlive a collection of young objects.
    if (!isSameEpoch(epoch, this.promised)) this.promised = epoch
  }

  /** Takes in the changes of the primary. */
  followed(part: Part): Receipt {
    const { epoch, start, prints, evicted, entries, position, isComplete, stamp, gone } = part
    const { log, store } = this.#deps
    if (isBefore(epoch, this.promised)) return 'refused'
    this.#promise(epoch)
    // This member has told what it has, and has given the partition up since.
    if (start !== undefined && start.fork > this.#upTo) return 'behind'
    if (start !== undefined) this.#follow(start)
    else if (!isSameEpoch(lastEpoch(this.#history), epoch)) return 'behind'
    if (prints !== undefined) log.dropOthers(this.number, prints, position, Number.POSITIVE_INFINITY)
    log.dropNamed(this.number, evicted)
    for (const entry of entries)
      if (!log.follow(this.number, entry)) {
        // A copy that lacks a record would be wrong, so the whole partition goes.
        this.dropped()
        return 'room'
      }
    if (gone.position > this.#upTo && gone.stamp >= this.#clearedStamp) this.#clearedStamp = 0
    if (gone.position > this.#gone.position) this.#gone = { ...gone, stamp: Math.max(gone.stamp, this.#gone.stamp) }
    if (isComplete) {
      this.#upTo = position
      this.#lacksBelow = 0
      this.stamp = stamp
      store.raisePosition(this.number, position)
      this.isDoubted = false
    }
    this.isLevel = isComplete
    return 'held'
  }

  #follow({ fork, depth, history }: Start): void {
    const { log } = this.#deps
    log.cut(this.number, fork)
    log.dropBelow(this.number, depth)
    this.#upTo = fork
    this.#lacksBelow = fork === 0 ? 0 : Math.max(this.#depth, this.#lacksBelow)
    this.#depth = depth
    this.#history = history
    // The primary needs this member no more.
    if (history.length === 0) [this.#gone, this.#clearedStamp] = [NOTHING_GONE, 0]
  }

  /** This member has no copy any more, because it has no room. */
  dropped(): void {
    this.#follow({ fork: 0, depth: 0, history: NONE })
    this.isLevel = false
  }

  get #last(): number {
    return this.#deps.store.lastPosition(this.number)
  }

  #other(id: PeerId): Other | undefined {
    for (const other of this.#others) if (other.id === id) return other
    return undefined
  }
}

type Writable<T> = { -readonly [K in keyof T]: T[K] }

/** Fills in what a message leaves out. A copy of each record would cost as much as storing it. */
export function withPartition(entries: readonly Entry[], partition: number): readonly Entry[] {
  for (const { record } of entries) (record as Writable<typeof record>).partition = partition
  return entries
}

/** Compares the first numbers that differ. */
function isAbove(a: readonly number[], b: readonly number[]): boolean {
  const place = a.findIndex((value, i) => value !== b[i])
  return place >= 0 && (a[place] as number) > (b[place] as number)
}

/** The entries of the member are here. */
function isPast(phase: Phase): boolean {
  return phase === 'following' || phase === 'surplus' || phase === 'released'
}

/** Since when each side has written without the other, if their logs share nothing. */
function apart(own: LogState, other: LogState): Pick<MergeTerms, 'sinceStamp' | 'ownSinceStamp'> {
  return { sinceStamp: begunApart(own, other), ownSinceStamp: begunApart(other, own) }
}
