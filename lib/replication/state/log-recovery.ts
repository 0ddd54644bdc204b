/**
 * The logs of the other members, as a new primary sees them (replication.md P3).
 *
 * A member that has told the state of its log serves no older epoch any more. So its log cannot change except by the new
 * primary. That one makes one log of all of them:
 *
 *   all have answered ─▶ choose a log ─▶ copy it, unless it is the own one ─▶ begin the epoch ─▶ merge each other log
 *
 * A member that answers later is merged in the same way. Then `progress-tracker.ts` gives it its role.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import {
  EMPTY_LOG,
  type Entry,
  type Log,
  type LogGap,
  type LogPage,
  type LogState,
  type LostRecord,
  type MergeTerms,
  NOTHING_PURGED,
  type PurgeMark
} from './entries.ts'
import {
  begunApart,
  type Epoch,
  forkOf,
  hasFollowed,
  isAhead,
  isBefore,
  isSameEpoch,
  knownUpTo,
  type LogLineage,
  lackedAtFork,
  lastEpoch,
  NO_EPOCH,
  reached
} from './history.ts'
import type { LocalLog } from './local-log.ts'
import type { Primary, ProgressTracker, ReplicaProgress } from './progress-tracker.ts'
import { joined, purgedSince } from './purge-marks.ts'

/** The parts of `Partition` that this file uses. An import of that class would be a cycle. */
export interface NewPrimary extends Primary {
  readonly progressTracker: ProgressTracker<Primary>
  readonly isDoubted: boolean
  begin(lacked: number): number
  changed(record: Entry['record']): void
  evicted(record: LostRecord): void
  notePurged(purged: PurgeMark, from?: LogState): void
}

export interface LogRecoveryDeps<P> {
  readonly log: Log
  fetch(partition: P, peer: PeerId, gap: LogGap): void
}

/** The purges are left out, because they may change during a merge. */
type Terms = Omit<MergeTerms, 'purged'>

/** The rest of the own log, after the primary has copied another one. */
interface Leftover {
  readonly entries: readonly Entry[]
  readonly terms: Terms
  /** The purges that the copied log does not know. */
  readonly purged: PurgeMark
  /** The own log lacked the records before the fork with fewer backups than this. */
  readonly lacked: number
}

const NONE: readonly never[] = []
const NO_LEFTOVER: Leftover = {
  entries: NONE,
  terms: { since: 0, sinceStamp: 0, ownSinceStamp: 0 },
  purged: NOTHING_PURGED,
  lacked: 0
}

export class LogRecovery<P extends NewPrimary> {
  /** The last epoch of another member that this one has heard of. It is forgotten if it is no reason to drop values. */
  #lastForeign = NO_EPOCH
  /** The last epoch before the own one. */
  #epochBefore = NO_EPOCH
  readonly #primary: P
  readonly #localLog: LocalLog
  readonly #progressTracker: ProgressTracker<Primary>
  readonly #deps: LogRecoveryDeps<P>

  constructor(primary: P, deps: LogRecoveryDeps<P>) {
    this.#primary = primary
    this.#localLog = primary.log
    this.#progressTracker = primary.progressTracker
    this.#deps = deps
  }

  /** The member of the last foreign epoch. */
  get previousPrimary(): PeerId {
    return this.#lastForeign.member
  }

  heardOf(foreign: Epoch): void {
    this.#lastForeign = foreign
  }

  /** A member has told the state of its log, and changes it no more. */
  answered(id: PeerId, state: LogState): void {
    const other = this.#progressTracker.find(id)
    if (other?.phase !== 'asked') return
    other.phase = 'heard'
    other.state = state
    // Its epoch has never begun, so it has changed nothing.
    if (id === this.#lastForeign.member && !isSameEpoch(lastEpoch(state.history), this.#lastForeign))
      this.#lastForeign = NO_EPOCH
    if (this.#primary.role === 'taking') this.chooseIfHeard()
    else this.#bringIn(other)
  }

  /** Entries that this member has fetched. */
  fetched(id: PeerId, { entries, isComplete, purged, digests }: LogPage): void {
    const other = this.#progressTracker.find(id)
    if (other?.state !== undefined) other.state = { ...other.state, purged }
    if (other?.phase === 'copying') {
      other.copied = [...other.copied, ...entries]
      if (isComplete) this.#copied(other, digests)
    } else if (other?.phase === 'merging') {
      this.#merge(other, entries)
      if (isComplete) this.#merged(other, digests)
    }
  }

  // ── the log to begin with ──

  chooseIfHeard(): void {
    if (this.#progressTracker.all.every(({ phase }) => phase !== 'asked')) this.choose()
  }

  /** Begins without the members that are still silent. Their logs are merged when they answer. */
  choose(): void {
    const { all } = this.#progressTracker
    if (this.#primary.role !== 'taking' || all.some(({ phase }) => phase === 'copying')) return
    const heard = all.filter(({ phase, state }) => phase === 'heard' && state !== EMPTY_LOG)
    // At the start of a mesh this is so for thousands of partitions at once.
    if (heard.length === 0) return this.#begin(NO_LEFTOVER)
    const own = this.#localLog.state()
    const base = bestOf(own, heard)
    if (base === undefined) return this.#begin(NO_LEFTOVER)
    base.phase = 'copying'
    base.since = forkOf(own, base.state as LogState)
    this.#deps.fetch(this.#primary, base.id, { after: base.since, below: own.depth })
  }

  /** Takes over the other log in one turn. If its member is lost before the last page, nothing has changed here. */
  #copied(other: ReplicaProgress, digests: readonly number[] | undefined): void {
    const { since, copied } = other
    const state = other.state as LogState
    const before = this.#localLog.state()
    // If this member has led since the last foreign epoch, it has dropped its outdated values without backups already. The
    // copied values lie behind the fork, so they stay, as in a merge.
    if (before.depth === 0 && !isBefore(lastEpoch(before.history), this.#lastForeign)) this.#lastForeign = NO_EPOCH
    const { log } = this.#deps
    const { number, epoch } = this.#primary
    // An unfinished copy knows the purges of its primary, but lacks records that the primary still has.
    const purged = purgedSince(this.#localLog.purged.against(state), knownUpTo(state, before))
    const ownDigests = purged.position > 0 ? log.digestsIn(number, 0) : undefined
    const entries = this.#localLog.adopt(state, since, copied)
    other.copied = NONE
    other.phase = 'heard'
    // The purges of both logs count, as in a merge.
    if (ownDigests !== undefined)
      log.dropOthers(number, { digests: ownDigests, fork: 0, depth: changesFrom(epoch.member, before), purged })
    if (digests !== undefined) this.#dropMissing(other, digests, purgedSince(state.purged, since))
    const terms = { since, ...apart(state, before), held: digests && new Set(digests) }
    this.#begin({ entries, terms, purged, lacked: lackedAtFork(before, state) })
  }

  #begin(leftover: Leftover): void {
    const own = this.#localLog
    const followers = this.#progressTracker
    const followed = hasFollowed(own, this.#lastForeign) ? this.#lastForeign : lastEpoch(reached(own))
    const hasMissedEpoch = isBefore(followed, this.#lastForeign)
    this.#epochBefore = hasMissedEpoch ? this.#lastForeign : followed
    const held = hasMissedEpoch ? own.dropWithoutBackups() : undefined
    for (const other of followers.all) other.wasAhead = other.state !== undefined && this.#isAhead(other.state)
    const lacksBelow = this.#primary.begin(leftover.lacked)
    this.#mergeAll(leftover.entries, leftover.terms)
    // Other logs may still have records that were purged or cleared here. Those that never came count as purged too.
    const purged = joined(leftover.purged, own.purged.takeCleared())
    if (lacksBelow > 0 || purged.caches.length > 0 || purged.stamp > 0) this.#primary.notePurged(purged)
    own.purged.unlist()
    if (held !== undefined) for (const other of followers.all) other.beforeDrop = { held, purged: own.purged.last }
    // Most partitions are empty everywhere. Then there is nothing to bring in, and nobody has to follow.
    if (!followers.has(1)) followers.remove(({ state }) => state === EMPTY_LOG)
    for (const other of followers.all) if (other.phase === 'heard') this.#bringIn(other)
    followers.callReplicas()
    followers.progressed()
  }

  /** After a restart or a stall, a later epoch counts too. Its primary may have begun without any of this log. */
  #isAhead(state: LogState): boolean {
    if (isAhead(state, this.#localLog)) return true
    return this.#primary.isDoubted && isBefore(lastEpoch(this.#localLog.history), lastEpoch(state.history))
  }

  // ── the logs to merge ──

  /** Fetches what the other log has and this one lacks. */
  #bringIn(other: ReplicaProgress): void {
    const state = other.state as LogState
    if (state === EMPTY_LOG) return this.#progressTracker.giveRole(other)
    const own = this.#localLog
    other.since = forkOf(own, state)
    other.known = knownUpTo(own, state)
    const isLast = this.#isFromLastPrimary(state)
    const lacked = Math.max(lackedAtFork(own, state), isLast ? own.lacksBelow : 0)
    const below = (isLast ? changesFrom(other.id, state) : state.depth) < lacked ? lacked : 0
    if (Math.max(state.last, state.purged.position) <= other.known && below === 0)
      return this.#progressTracker.giveRole(other)
    other.phase = 'merging'
    this.#deps.fetch(this.#primary, other.id, { after: other.known, below })
  }

  #isFromLastPrimary({ history }: LogState): boolean {
    return isSameEpoch(lastEpoch(history), this.#epochBefore)
  }

  #merge({ known: since, state, beforeDrop }: ReplicaProgress, entries: readonly Entry[]): void {
    // A later purge may be one of these keys.
    const held = beforeDrop?.purged === this.#localLog.purged.last ? beforeDrop.held : undefined
    // A later primary may have changed an older record without backups (replication.md P6).
    const isLast = this.#isFromLastPrimary(state as LogState)
    const current = isLast ? entries : entries.filter(({ position, record }) => position > since || record.backups > 0)
    this.#mergeAll(current, { since, held, ...apart(this.#localLog, state as LogState) }, state)
  }

  #mergeAll(entries: readonly Entry[], terms: Terms, from?: LogState): void {
    if (entries.length === 0) return
    const { purged } = this.#localLog
    const withPurges = {
      ...terms,
      // A record whose tag is dead may go only when the merge looks for it.
      get purged() {
        return purgedSince(from === undefined ? purged.last : purged.against(from), terms.since)
      }
    }
    for (const entry of entries) {
      const changed = this.#deps.log.merge(this.#primary.number, entry, withPurges)
      if (changed !== undefined) this.#primary.changed(changed)
    }
  }

  /** The other side has dropped records since the fork. They must not live on here. */
  #merged(other: ReplicaProgress, digests: readonly number[] | undefined): void {
    const state = other.state as LogState
    if (this.#isFromLastPrimary(state)) this.#localLog.filledFrom(state.depth)
    this.#localLog.raiseStamp(state.stamp)
    if (digests !== undefined) {
      const purged = purgedSince(state.purged, other.known)
      for (const evicted of this.#dropMissing(other, digests, purged)) this.#primary.evicted(evicted)
      // A third log may have records that this one lacks, and the other log is about to be cut.
      this.#primary.notePurged(purged, state)
    }
    this.#progressTracker.callReplicas()
    this.#progressTracker.giveRole(other)
  }

  /** Drops the records that the other log should have, and may have lost. */
  #dropMissing(
    { id, since, state }: ReplicaProgress,
    digests: readonly number[],
    purged: PurgeMark
  ): readonly LostRecord[] {
    const depth = changesFrom(id, state as LogState)
    return this.#deps.log.dropOthers(this.#primary.number, { digests, fork: since, depth, purged })
  }
}

/**
 * The member whose log shares most with the others. In a tie, it prefers the log that lacks least, then the longest one,
 * then the one with the latest epoch: with an older epoch, the records without backups would be dropped. Undefined if no
 * log is better than the own one.
 */
function bestOf(own: LogState, others: readonly ReplicaProgress[]): ReplicaProgress | undefined {
  const states = [own, ...others.map(({ state }) => state as LogState)]
  const sharedBy = (log: LogState): number =>
    states.reduce((sum, other) => sum + (other === log ? 0 : forkOf(log, other)), 0)
  const ranking = (log: LogState): number[] => [
    sharedBy(log),
    -rankedDepth(log),
    log.upTo,
    lastEpoch(log.history).stamp
  ]
  let [base, best]: [ReplicaProgress | undefined, number[]] = [undefined, ranking(own)]
  for (const other of others) {
    const state = other.state as LogState
    const ranked = ranking(state)
    // With such a log, this member would drop older records that the other side has never had.
    const wouldLose = state.depth > own.depth && lackedAtFork(state, own) >= state.depth
    if (!wouldLose && isAbove(ranked, best)) [base, best] = [other, ranked]
  }
  return base
}

/** An empty log is no better than that of a first backup. Otherwise that backup would drop its copy, and get it again. */
function rankedDepth({ depth, upTo, last }: LogState): number {
  return upTo === 0 && last === 0 ? Math.max(1, depth) : depth
}

/** Compares the first numbers that differ. */
function isAbove(a: readonly number[], b: readonly number[]): boolean {
  const place = a.findIndex((value, i) => value !== b[i])
  return place >= 0 && (a[place] as number) > (b[place] as number)
}

/**
 * The log has all changes of its last epoch to the records with at least this many backups. The primary of that epoch has
 * all changes, even if it lacks older records.
 */
function changesFrom(id: PeerId, { history, depth }: LogState): number {
  return lastEpoch(history).member === id ? 0 : depth
}

/** Since when each side has written without the other, if their logs share nothing. */
function apart(own: LogLineage, other: LogLineage): Pick<MergeTerms, 'sinceStamp' | 'ownSinceStamp'> {
  return { sinceStamp: begunApart(own, other), ownSinceStamp: begunApart(other, own) }
}
