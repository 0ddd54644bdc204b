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
 * `followers.ts` has the way of each other member, and `gone-records.ts` the records that must not come back.
 *
 * These files do no I/O and know no time. `partitions.ts` carries the messages. `test/property/partition.test.ts` plays
 * random crashes, pauses, splits and joins against it.
 */
import type { PeerId } from '../../ports/transport.ts'
import type { Loss } from '../../store/memory-limit.ts'
import {
  EMPTY_LOG,
  type Entry,
  type EvictedRecord,
  type Gone,
  type Lack,
  type LogPage,
  type LogState,
  type MergeTerms,
  NOTHING_GONE,
  type OtherRecords,
  type Part,
  type Receipt,
  type Start
} from './entries.ts'
import { Followers, type FollowersDeps, type Other } from './followers.ts'
import { GoneRecords, goneOf, goneSince, joined } from './gone-records.ts'
import {
  begunApart,
  type Epoch,
  forkOf,
  type History,
  hasFollowed,
  isBefore,
  isSameEpoch,
  knownUpTo,
  lackedAtFork,
  lastEpoch,
  type NewEpoch,
  NO_EPOCH,
  reached,
  withEpoch
} from './history.ts'

export interface PartitionDeps extends FollowersDeps<Partition> {
  readonly self: PeerId
  fetch(partition: Partition, peer: PeerId, lack: Lack): void
}

const NO_TERMS = { since: 0, sinceStamp: 0, ownSinceStamp: 0 }
const NONE: readonly never[] = []
const NO_NEW_EPOCH: NewEpoch = { ...NO_EPOCH, apartFrom: 0 }
const ALL_GONE: Gone = { ...NOTHING_GONE, stamp: Number.POSITIVE_INFINITY }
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
  /** The last own epoch. */
  epoch: NewEpoch = NO_NEW_EPOCH
  /** The last epoch of another member that this one has heard of. */
  #lastForeign = NO_EPOCH
  #history: History = NONE
  #upTo = 0
  #depth = 0
  /** This member lacks older records with fewer backups than this. A follower gets them in several parts. */
  #lacksBelow = 0
  /** The last epoch before the own one. */
  #epochBefore = NO_EPOCH
  /** This member has given its copy up, and the primary has not begun again. */
  hasNoRoom = false
  stamp = 0
  readonly gone = new GoneRecords()
  readonly followers: Followers<Partition>
  readonly #deps: PartitionDeps

  constructor(number: number, deps: PartitionDeps) {
    this.number = number
    this.#deps = deps
    this.followers = new Followers<Partition>(this, deps)
  }

  /** All members have told what they have, and it is here. */
  get isComplete(): boolean {
    return this.role === 'primary' && !this.followers.all.some(other => other.isMissing)
  }

  /** The members whose state this one waits for. */
  get awaited(): readonly PeerId[] {
    return this.followers.all.filter(({ phase }) => phase === 'asked').map(({ id }) => id)
  }

  isAwaiting(id: PeerId): boolean {
    return this.followers.find(id)?.phase === 'asked'
  }

  /** This member waits for entries of the other one. */
  isFetchingFrom(id: PeerId): boolean {
    const phase = this.followers.find(id)?.phase
    return phase === 'copying' || phase === 'merging'
  }

  // ── taking over ──

  /** This member is first in rank. `others` are all members that may have entries. */
  take(epoch: NewEpoch, others: readonly PeerId[]): void {
    if (others.length === 0 && this.promised === NO_EPOCH && this.#history === NONE && this.#last === 0)
      return this.#takeUnused(epoch)
    this.mayAnswer = this.#mayAnswerAlone(others)
    this.resign()
    if (this.promised.member !== this.#deps.self) this.#lastForeign = this.promised
    this.epoch = epoch
    this.promised = epoch
    this.role = 'taking'
    this.followers.reset(others)
    for (const id of others) this.#deps.ask(this, id)
    this.#deps.progressed(this)
    this.#decideIfHeard()
  }

  /** The first member of a mesh takes all partitions, and none has ever had a record. The long way would slow its start. */
  #takeUnused(epoch: NewEpoch): void {
    this.epoch = epoch
    this.promised = epoch
    this.#history = withEpoch(EMPTY_LOG, epoch)
    this.role = 'primary'
    this.isDoubted = false
    this.#deps.progressed(this)
  }

  /** This member is first in rank, and takes the partition later. `others` as in `take`. */
  postpone(others: readonly PeerId[]): void {
    this.mayAnswer = this.#mayAnswerAlone(others)
    this.#deps.progressed(this)
  }

  /** False while the previous primary is among `others`, even if it leaves. Its last writes may still be on their way. */
  #mayAnswerAlone(others: readonly PeerId[]): boolean {
    return (this.isLevel || this.role === 'primary') && !this.isDoubted && !others.includes(this.promised.member)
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
    this.followers.reset(NONE)
    this.#deps.progressed(this)
  }

  /** A member has told the state of its log, and changes it no more. */
  answered(id: PeerId, state: LogState): void {
    const other = this.followers.find(id)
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
    const other = this.followers.find(id)
    if (other === undefined) return
    const wasCopying = other.phase === 'copying'
    this.followers.forget(other)
    if (wasCopying) this.#decide()
    this.followers.progressed()
  }

  /** `isJoining`: it will be a replica. While it was cut off, it may have taken the partition. */
  linked(id: PeerId, isJoining = false): void {
    const other = this.followers.find(id)
    if (other === undefined && isJoining) this.followers.askAgain(id, false)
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
    const gone: readonly Other[] =
      departed.length === 0 ? NONE : this.followers.all.filter(({ id }) => departed.includes(id))
    if (gone.length > 0) this.followers.remove(other => gone.includes(other))
    for (const id of newcomers) this.followers.askAgain(id, placed.includes(id))
    for (const other of this.followers.all) if (other.phase === 'asked') other.mayBeNewer ||= placed.includes(other.id)
    if (gone.some(({ phase }) => phase === 'copying')) this.#decide()
    else this.#decideIfHeard()
    const isUnchanged = gone.length + this.followers.all.length === 0 && !this.followers.has(0)
    if (this.role === 'primary' && !isUnchanged) this.followers.ranksChanged()
  }

  get #isCopying(): boolean {
    return this.followers.all.some(({ phase }) => phase === 'copying')
  }

  #decideIfHeard(): void {
    if (this.role === 'taking' && this.followers.all.every(({ phase }) => phase !== 'asked' && phase !== 'copying'))
      this.#decide()
  }

  /**
   * Begins with the log that shares most with the others. In a tie, it prefers the log that lacks least, then the longest
   * one, then the one with the latest epoch. With an older epoch, `#begin` would drop the records without backups.
   */
  #decide(): void {
    const heard = this.followers.all.filter(({ phase }) => phase === 'heard')
    // At the start of a mesh this is so for thousands of partitions at once.
    if (heard.every(({ state }) => state === EMPTY_LOG)) return this.#begin()
    const own = this.state()
    const states = [own, ...heard.map(({ state }) => state as LogState)]
    const sharedBy = (log: LogState): number =>
      states.reduce((sum, other) => sum + (other === log ? 0 : forkOf(log, other)), 0)
    const ranking = (log: LogState): number[] => [sharedBy(log), -log.depth, log.upTo, lastEpoch(log.history).stamp]
    let [base, best]: [Other | undefined, number[]] = [undefined, ranking(own)]
    for (const other of heard) {
      const state = other.state as LogState
      const ranked = ranking(state)
      // With such a log, this member would drop older records that the other side has never had.
      const wouldLose = state.depth > own.depth && lackedAtFork(state, own) >= state.depth
      if (state !== EMPTY_LOG && !wouldLose && isAbove(ranked, best)) [base, best] = [other, ranked]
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
    const other = this.followers.find(id)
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
    const lacked = lackedAtFork(this.state(), state)
    const own = this.#entriesAfter(other.since)
    const goneHere = goneSince(this.gone.last, other.since)
    log.cut(this.number, other.since)
    // The records without enough backups may have changed since this member was primary.
    if (!isSameEpoch(lastEpoch(history), lastEpoch(this.#history))) log.dropBelow(this.number, depth)
    this.gone.last = gone
    // These are merged later, so that followers get the newer record of this member, or a tombstone.
    const outdated = other.copied.filter(entry => !log.adopt(this.number, entry))
    other.copied = NONE
    this.#history = history
    this.#upTo = upTo
    this.#depth = depth
    this.#lacksBelow = 0
    this.stamp = Math.max(stamp, this.stamp)
    this.#deps.store.raisePosition(this.number, Math.max(last, upTo))
    if (prints !== undefined) log.dropOthers(this.number, recordsOf(other, prints, other.since))
    other.phase = 'heard'
    this.#begin([...own, ...outdated], terms, goneHere, lacked)
  }

  #begin(apartEntries: readonly Entry[] = NONE, terms = NO_TERMS, goneHere = NOTHING_GONE, lacked = 0): void {
    this.#lacksBelow = Math.max(this.#depth, this.#lacksBelow)
    const course = { history: this.#history, upTo: this.#upTo }
    this.#epochBefore = hasFollowed(course, this.#lastForeign) ? this.#lastForeign : lastEpoch(reached(course))
    const held = isBefore(this.#epochBefore, this.#lastForeign) ? this.#dropWithoutBackups() : undefined
    this.#depth = 0
    const lacksBelow = Math.max(lacked, this.#lacksBelow > 1 ? this.#lacksBelow : 0)
    this.#history = withEpoch(course, this.epoch, lacksBelow)
    this.role = 'primary'
    this.isDoubted = false
    this.#mergeAll(apartEntries, terms)
    // Other logs may still have records that are gone here, or were cleared here. Those that never came count as gone too.
    const gone = joined(goneHere, this.gone.takeCleared())
    if (lacksBelow > 0 || gone.caches.length > 0 || gone.stamp > 0) this.#noteGone(gone)
    this.gone.listFrom(this.#last)
    if (held !== undefined) for (const other of this.followers.all) other.beforeDrop = { held, gone: this.gone.last }
    // Most partitions are empty everywhere. Then there is nothing to bring in, and nobody has to follow.
    if (!this.followers.has(1)) this.followers.remove(({ state }) => state === EMPTY_LOG)
    for (const other of this.followers.all) if (other.phase === 'heard') this.#bringIn(other)
    this.followers.callReplicas()
    this.followers.progressed()
  }

  /**
   * Another member was primary after this log ended. Only that one has its changes of records without backups. Returns the
   * prints from before: the dropped records may come back from there, so a merge must not take them for gone.
   */
  #dropWithoutBackups(): ReadonlySet<number> {
    const { log } = this.#deps
    const prints = new Set(log.printsIn(this.number, 0))
    // Tombstones stay. An outdated one does no harm, and without it the other primary could bring a deleted value back.
    log.dropBelow(this.number, 1, 'values')
    this.#lacksBelow = Math.max(1, this.#lacksBelow)
    this.#epochBefore = this.#lastForeign
    return prints
  }

  /** Merges what the other log has and this one lacks. */
  #bringIn(other: Other): void {
    const state = other.state as LogState
    if (state === EMPTY_LOG) return this.followers.giveRole(other)
    const own = this.state()
    other.since = forkOf(own, state)
    other.known = knownUpTo(own, state)
    const isLast = this.#isFromLastPrimary(state)
    const lacked = Math.max(lackedAtFork(own, state), isLast ? this.#lacksBelow : 0)
    // The last primary has all changes of its epoch, even if it lacks older records.
    const below = state.depth < lacked || (isLast && other.id === this.#epochBefore.member) ? lacked : 0
    if (Math.max(state.last, state.gone.position) <= other.known && below === 0) return this.followers.giveRole(other)
    other.phase = 'merging'
    this.#deps.fetch(this, other.id, { after: other.known, below })
  }

  #isFromLastPrimary({ history }: LogState): boolean {
    return isSameEpoch(lastEpoch(history), this.#epochBefore)
  }

  #merge({ known: since, state, beforeDrop }: Other, entries: readonly Entry[]): void {
    // A later loss may be one of these keys.
    const held = beforeDrop?.gone === this.gone.last ? beforeDrop.held : undefined
    // A later primary may have changed an older record without backups (PROTOCOL P6).
    const isLast = this.#isFromLastPrimary(state as LogState)
    const current = isLast ? entries : entries.filter(({ position, record }) => position > since || record.backups > 0)
    this.#mergeAll(current, { since, held, ...apart(this.state(), state as LogState) })
  }

  #mergeAll(entries: readonly Entry[], fork: Omit<MergeTerms, 'gone'>): void {
    if (entries.length === 0) return
    const { gone } = this
    const terms = {
      ...fork,
      // A record whose tag is dead may go only when the merge looks for it.
      get gone() {
        return goneSince(gone.last, fork.since)
      }
    }
    for (const entry of entries) {
      const changed = this.#deps.log.merge(this.number, entry, terms)
      if (changed !== undefined) this.changed(changed)
    }
  }

  /** The other side has dropped records since the fork. They must not live on here. */
  #merged(other: Other, prints: readonly number[] | undefined): void {
    const state = other.state as LogState
    if (this.#isFromLastPrimary(state)) this.#lacksBelow = Math.min(this.#lacksBelow, state.depth)
    this.stamp = Math.max(this.stamp, state.stamp)
    // Two logs that share nothing may both be right about the other records. A deleted value must not come back.
    const upTo = other.since === 0 ? Number.POSITIVE_INFINITY : other.since
    if (prints !== undefined)
      for (const evicted of this.#deps.log.dropOthers(this.number, recordsOf(other, prints, upTo)))
        this.evicted(evicted)
    this.followers.callReplicas()
    this.followers.giveRole(other)
  }

  // ── changes ──

  /** A record of this primary has changed. */
  changed({ backups, stamp }: Pick<Entry['record'], 'backups' | 'stamp'>): void {
    this.stamp = Math.max(this.stamp, stamp)
    this.followers.changed(backups)
  }

  /** A record of this primary has made room. */
  evicted({ namespace, key, stamp }: EvictedRecord): void {
    const position = this.#last + 1
    const sentToAll = Math.min(position, ...this.followers.all.map(({ sent }) => sent))
    this.gone.list({ namespace, key, stamp, position }, sentToAll)
    this.#noteGone(goneOf({ namespace, stamp }))
  }

  /** The loss of a record has a position of its own, so it lies behind the fork of each log that still has the record. */
  #noteGone(gone: Gone): void {
    const position = this.#last + 1
    this.#deps.store.raisePosition(this.number, position)
    this.gone.note(gone, position)
    this.followers.tellAll()
  }

  /** A range tombstone has removed a record. The other side of a split may still have it when the tombstone has ended. */
  cleared(position: number, loss: Loss, isLate: boolean): void {
    this.recordEnded(position, loss)
    if (this.role !== 'primary') return this.gone.clearedAhead(loss)
    this.#noteGone(goneOf(loss))
    // A follower may have got the record without the tombstone, so it needs the prints.
    if (isLate) this.gone.listFrom(this.#last)
  }

  /** A record has left no tombstone. A log that has not followed up to it may still have an older record of the key. */
  recordEnded(position: number, loss: Loss): void {
    // A follower that still catches up cannot tell which of the later records are gone.
    if (this.role !== 'follower' || position <= this.#upTo) this.gone.ended(position, loss)
  }

  /**
   * A page for a new primary. The last one has the prints of all records, if some are gone since its fork. Undefined if
   * this member has dropped the partition since it told its state.
   */
  entriesFor(lack: Lack, from: number, bytesMax: number): LogPage | undefined {
    if (this.isEmpty) return undefined
    const page = this.#deps.log.read(this.number, lack, { rank: 0, from, bytesMax })
    const hasPrints = page.isComplete && this.gone.last.position > lack.after
    return { ...page, gone: this.gone.last, prints: hasPrints ? this.#deps.log.printsIn(this.number, 0) : undefined }
  }

  /** This member was primary, and the next one may not have its entries yet. */
  get isUntold(): boolean {
    return this.role === 'follower' && this.followers.has(1) && lastEpoch(this.#history).member === this.#deps.self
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
    // The files also tell of partitions that were given away. Their old losses would end the records of other members.
    if (history.length === 0 && this.#deps.store.lastEntry(this.number) === 0) this.gone.forget()
    this.gone.last = gone
    this.stamp = stamp
    this.#deps.store.raisePosition(this.number, upTo)
  }

  state(): LogState {
    // A record without backups was at the last primary only. So no other log is better without it.
    const depth = this.#lacksBelow > 1 ? Math.max(this.#lacksBelow, this.#depth) : this.#depth
    const upTo = this.role === 'primary' ? this.#last : this.#upTo
    const last = this.#deps.store.lastEntry(this.number)
    return { history: this.#history, upTo, last, depth, gone: this.gone.last, stamp: this.stamp }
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
    return this.gone.last.position === 0 && this.#deps.store.lastEntry(this.number) === 0
  }

  #promise(epoch: Epoch): void {
    if (!isSameEpoch(epoch, this.epoch)) this.resign()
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
    else if (!isSameEpoch(lastEpoch(this.#history), epoch)) return this.hasNoRoom ? 'room' : 'behind'
    if (prints !== undefined) log.dropOthers(this.number, { prints, upTo: position, depth: 0, gone: ALL_GONE })
    log.dropNamed(this.number, evicted)
    for (const entry of entries)
      if (!log.follow(this.number, entry)) {
        // A copy that lacks a record would be wrong, so the whole partition goes.
        this.dropped()
        return 'room'
      }
    if (gone !== undefined) this.gone.followed(gone, this.#upTo)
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
    this.hasNoRoom = false
    // The primary needs this member no more.
    if (history.length === 0) this.gone.forget()
  }

  /** This member has no copy any more, because it has no room. */
  dropped(): void {
    this.#follow({ fork: 0, depth: 0, history: NONE })
    this.isLevel = false
    this.hasNoRoom = true
  }

  get #last(): number {
    return this.#deps.store.lastPosition(this.number)
  }
}

/** Compares the first numbers that differ. */
function isAbove(a: readonly number[], b: readonly number[]): boolean {
  const place = a.findIndex((value, i) => value !== b[i])
  return place >= 0 && (a[place] as number) > (b[place] as number)
}

/** A backup says nothing about records that it does not keep. A primary may have deleted any record. */
function recordsOf({ id, state, since }: Other, prints: readonly number[], upTo: number): OtherRecords {
  const { history, depth, gone } = state as LogState
  return { prints, upTo, depth: lastEpoch(history).member === id ? 0 : depth, gone: goneSince(gone, since) }
}

/** Since when each side has written without the other, if their logs share nothing. */
function apart(own: LogState, other: LogState): Pick<MergeTerms, 'sinceStamp' | 'ownSinceStamp'> {
  return { sinceStamp: begunApart(own, other), ownSinceStamp: begunApart(other, own) }
}
