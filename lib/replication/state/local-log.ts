/**
 * How far the log of one partition has come at this member, and what it lacks. The entries themselves are in the store.
 *
 * A log grows in one of two ways. The log of a primary *leads*: it has everything up to its last position. The log of a
 * follower takes in the parts of its primary, and has everything up to the last complete one.
 */
import type { Store } from '../../store/store.ts'
import {
  type Entry,
  type Log,
  type LogGap,
  type LogPage,
  type LogState,
  NOTHING_PURGED,
  type Part,
  type PurgeMark,
  type Receipt,
  releaseOf,
  type Start
} from './entries.ts'
import {
  type Epoch,
  forkOf,
  type History,
  isSameEpoch,
  knownUpTo,
  type LogLineage,
  lastEpoch,
  type NewEpoch,
  withEpoch
} from './history.ts'
import { joined, PurgeMarks, purgedUpTo } from './purge-marks.ts'

export interface LocalLogDeps {
  readonly store: Pick<Store, 'lastPosition' | 'lastEntry' | 'raisePosition'>
  /** The entries of all partitions. */
  readonly log: Log
}

const NO_HISTORY: History = []
const ALL_PURGED: PurgeMark = { ...NOTHING_PURGED, stamp: Number.POSITIVE_INFINITY }
const ALL_BYTES = Number.POSITIVE_INFINITY

export class LocalLog implements LogLineage {
  readonly purged = new PurgeMarks()
  /** This member has given its copy up, and the primary has not begun again. */
  isFull = false
  #stamp = 0
  #history = NO_HISTORY
  /** Undefined while the log leads. */
  #upTo: number | undefined = 0
  /** The log gets the changes of the records with at least this many backups. */
  #depth = 0
  #lacksBelow = 0
  readonly #number: number
  readonly #deps: LocalLogDeps

  constructor(number: number, deps: LocalLogDeps) {
    this.#number = number
    this.#deps = deps
  }

  /** The array is replaced, never changed. That happens with each epoch, and whenever this member begins to follow. */
  get history(): History {
    return this.#history
  }

  get upTo(): number {
    return this.#upTo ?? this.lastPosition
  }

  get lastPosition(): number {
    return this.#deps.store.lastPosition(this.#number)
  }

  /** The highest version that the log has had. */
  get stamp(): number {
    return this.#stamp
  }

  /** The log lacks older records with fewer backups than this. A follower gets them in several parts. */
  get lacksBelow(): number {
    return this.#lacksBelow
  }

  /** There are no records, and none that a new primary must know to be purged. */
  get isEmpty(): boolean {
    return this.purged.last.position === 0 && this.#deps.store.lastEntry(this.#number) === 0
  }

  /** The log has no epoch, and no position. */
  get isUnused(): boolean {
    return this.#history === NO_HISTORY && this.lastPosition === 0
  }

  state(): LogState {
    const depth = Math.max(this.#lackedWithBackups, this.#depth)
    const last = this.#deps.store.lastEntry(this.#number)
    return { history: this.#history, upTo: this.upTo, last, depth, purged: this.purged.last, stamp: this.#stamp }
  }

  /** `lacksBelow`, or 0 if the log lacks only records without backups. All logs but that of the last primary lack those. */
  get #lackedWithBackups(): number {
    return this.#lacksBelow > 1 ? this.#lacksBelow : 0
  }

  /** This member had the log when its process exited. It has not led since it started. */
  restore({ history, upTo, depth, purged, stamp }: LogState): void {
    const { store } = this.#deps
    this.#history = history
    this.#upTo = upTo
    this.#depth = depth
    // The files also tell of partitions that were given away. Records that their replay has cleared would remove those
    // of others.
    if (history.length === 0 && store.lastEntry(this.#number) === 0) this.purged.forgetCleared()
    this.purged.adopt(purged)
    this.#stamp = stamp
    store.raisePosition(this.#number, upTo)
  }

  /**
   * A page for a new primary. The last one has the digests of all records, if some were purged since its fork. Undefined if
   * this member has dropped the partition since it told its state.
   */
  pageFor(gap: LogGap, from: number, bytesMax: number): LogPage | undefined {
    if (this.isEmpty) return undefined
    const { log } = this.#deps
    const page = log.read(this.#number, gap, { rank: 0, from, bytesMax })
    const hasDigests = page.isComplete && this.purged.last.position > gap.after
    return { ...page, purged: this.purged.last, digests: hasDigests ? log.digestsIn(this.#number, 0) : undefined }
  }

  /**
   * One part that brings another log up to this one. No second part can follow without a primary, so a log that lacks more
   * than `bytesMax` is released. Undefined if it lacks nothing, or has changes of its own that the part would cut off.
   */
  lastPartFor(other: LogState, epoch: Epoch, bytesMax: number): Part | undefined {
    // An eviction after the end of the other log is no change of its own. Its member drops that log at this part.
    if (Math.max(other.last, Math.min(other.purged.position, other.upTo)) > knownUpTo(this, other)) return undefined
    const { log } = this.#deps
    const partition = this.#number
    const fork = forkOf(this, other)
    const { depth } = other
    const { history, upTo, purged, stamp } = this.state()
    const { entries, isComplete } = log.read(
      partition,
      { after: fork, below: 0 },
      { rank: depth, from: fork, bytesMax }
    )
    if (!isComplete) return releaseOf(partition, epoch)
    const digests = purged.position > fork ? log.digestsIn(partition, depth) : undefined
    if (entries.length === 0 && digests === undefined) return undefined
    const start = { fork, depth, history }
    return { partition, epoch, start, digests, evicted: [], entries, position: upTo, isComplete, stamp, purged }
  }

  // ── leading ──

  /**
   * Goes on with the log of another member, whose `entries` lie behind the fork. Returns the entries that have to be merged
   * into it: those that only this log had, and those that are outdated here.
   */
  adopt({ history, upTo, last, depth, purged, stamp }: LogState, fork: number, entries: readonly Entry[]): Entry[] {
    const { log, store } = this.#deps
    const apart = this.#entriesAfter(fork)
    log.cut(this.#number, fork)
    // The records without enough backups may have changed since this member was primary.
    if (!isSameEpoch(lastEpoch(history), lastEpoch(this.#history))) log.dropBelow(this.#number, depth)
    // A backup may not have heard that a tombstone before the fork has expired, if it has never had that tombstone.
    this.purged.adopt(joined(purged, purgedUpTo(this.purged.last, fork)))
    // A merge gives followers the newer record of this member, or a tombstone.
    const outdated = entries.filter(entry => !log.adopt(this.#number, entry))
    this.#history = history
    this.#upTo = upTo
    this.#depth = depth
    this.#lacksBelow = 0
    this.raiseStamp(stamp)
    store.raisePosition(this.#number, Math.max(last, upTo))
    return [...apart, ...outdated]
  }

  #entriesAfter(after: number): Entry[] {
    const all: Entry[] = []
    for (let from = after; ; from = (all.at(-1) as Entry).position) {
      const options = { rank: 0, from, bytesMax: ALL_BYTES }
      const { entries, isComplete } = this.#deps.log.read(this.#number, { after, below: 0 }, options)
      all.push(...entries)
      if (isComplete) return all
    }
  }

  /**
   * Another member was primary after this log ended. Only that one has its changes of records without backups. Returns the
   * digests from before: the dropped records may come back from there, so a merge must not treat them as purged.
   */
  dropWithoutBackups(): ReadonlySet<number> {
    const { log } = this.#deps
    const digests = new Set(log.digestsIn(this.#number, 0))
    // Tombstones stay. An outdated one does no harm, and without it the other primary could bring a deleted value back.
    log.dropBelow(this.#number, 1, 'values')
    this.#lacksBelow = Math.max(1, this.#lacksBelow)
    return digests
  }

  /** An own epoch begins. Returns its `lacksBelow` (`history.ts`), which is at least `lacked`. */
  lead(epoch: NewEpoch, lacked: number): number {
    this.#lacksBelow = Math.max(this.#depth, this.#lacksBelow)
    this.#depth = 0
    const lacksBelow = Math.max(lacked, this.#lackedWithBackups)
    this.#history = withEpoch(this, epoch, lacksBelow)
    this.#upTo = undefined
    // A purge may lie behind the end of the log: in a half copy, or after the time of its primary. Followers must get
    // past it.
    this.#deps.store.raisePosition(this.#number, this.purged.last.position)
    return lacksBelow
  }

  /** The own epoch ends, even if it has never begun. */
  stopLeading(): void {
    this.#upTo = this.upTo
    this.#depth = Math.max(this.#lackedWithBackups, this.#depth)
    this.#lacksBelow = 0
  }

  /** The older records with at least so many backups have come from another log. */
  filledFrom(depth: number): void {
    this.#lacksBelow = Math.min(this.#lacksBelow, depth)
  }

  raiseStamp(stamp: number): void {
    this.#stamp = Math.max(this.#stamp, stamp)
  }

  /** The purge of a record has a position of its own, so it lies behind the fork of each log that still has the record. */
  notePurged(purged: PurgeMark, from?: LogState): void {
    const position = this.lastPosition + 1
    this.#deps.store.raisePosition(this.#number, position)
    this.purged.note(purged, position, from)
  }

  // ── following ──

  /** Takes in the changes of the primary. */
  follow({ epoch, start, digests, evicted, entries, position, isComplete, stamp, purged }: Part): Receipt {
    const { log, store } = this.#deps
    // This member has told what it has, and has given the partition up since.
    if (start !== undefined && start.fork > this.upTo) return 'behind'
    if (start !== undefined) this.#followFrom(start)
    else if (!isSameEpoch(lastEpoch(this.#history), epoch)) return this.isFull ? 'full' : 'behind'
    if (digests !== undefined) log.dropOthers(this.#number, { digests, fork: 0, depth: 0, purged: ALL_PURGED })
    log.dropNamed(this.#number, evicted)
    for (const entry of entries)
      if (!log.follow(this.#number, entry)) {
        // A copy that lacks a record would be wrong, so the whole partition goes.
        this.giveUp()
        return 'full'
      }
    if (purged !== undefined) this.purged.followed(purged, this.upTo)
    if (isComplete) {
      this.purged.partCompleted()
      this.#upTo = position
      this.#lacksBelow = 0
      this.#stamp = stamp
      store.raisePosition(this.#number, position)
    }
    return 'held'
  }

  #followFrom({ fork, depth, history }: Start): void {
    const { log } = this.#deps
    log.cut(this.#number, fork)
    this.purged.cut(fork)
    // A second backup forgets what it has cleared ahead of the primary, which has the range tombstones by now. If it
    // noted these purges after a takeover, the older values that it lacks would count as purged.
    if (depth > 1) this.purged.forgetCleared()
    log.dropBelow(this.#number, depth)
    this.#upTo = fork
    this.#lacksBelow = fork === 0 ? 0 : Math.max(this.#depth, this.#lacksBelow)
    this.#depth = depth
    this.#history = history
    this.isFull = false
    // The primary needs this member no more.
    if (history.length === 0) this.purged.forget()
  }

  /** This member has no capacity for its copy. The store never gives up the log of a primary. */
  giveUp(): void {
    this.#followFrom({ fork: 0, depth: 0, history: NO_HISTORY })
    this.isFull = true
  }
}
