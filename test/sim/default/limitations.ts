/**
 * Decides whether a broken promise in a default history is a known limitation. Each method stands for one entry of
 * `excuses.ts`, and is called only when a checker has seen the symptom.
 */
import { isRead, nameOf } from '../checkers/changes.ts'
import type { Checker, ClientCall, OriginCall, Span } from '../checkers/checker.ts'
import type { ExcuseName, Excuses } from '../excuses.ts'
import type { Hang, Losses } from './losses.ts'
import type { Paths } from './paths.ts'
import { SHORT_TOMBSTONE_MS } from './trouble.ts'

/** The others go on without a member that hangs for this long (membership.md M4). */
const SUSPECT_MS = 2_500
/** A new primary waits this long for the previous one (replication.md P3). */
const PREVIOUS_PRIMARY_MS = 1_500
/** All backups have a change within this time. */
const SPREAD_MS = 1_000
/** A change that was waiting for a member resolves or fails within this time after the member has resumed. */
const DEADLINE_MS = 5_000
/** For this long after it has regained its quorum, a member answers no read as a backup (membership.md M11). */
const MERGE_MS = 60_000
/** A read waits this long for the mesh before it loads locally, and that result is reused for so long (requests.md Q4). */
const LOCAL_LOAD = { afterMs: 150, reusedMs: 2_000 }

type Key = Pick<ClientCall, 'cache' | 'key'>
type ConfirmedChange = ClientCall & { readonly acked: number }
type Read = Key & Span & Pick<ClientCall, 'member'>

export interface LimitationsDeps {
  readonly excuses: Excuses
  readonly losses: Losses
  readonly paths: Pick<Paths, 'wasWhole' | 'mostUnreachable' | 'wasOneCleanSplit' | 'couldReach'>
  /** The members that store the version which this call has returned. */
  readonly holdersOf: (call: ClientCall) => readonly number[]
  /** Whether the member has a change of the call's partition that is at least as late as the call's version. */
  readonly hasCopiedUpTo: (member: number, call: ClientCall) => boolean
  /** For how long the calling member has received nothing from the primary of the key. */
  readonly primarySilentMs: (call: ClientCall) => number
  readonly hasPacketLoss: boolean
  readonly hasQuorum: boolean
  readonly hasShortTombstones: boolean
}

export class Limitations implements Checker {
  readonly #deps: LimitationsDeps
  /** By key: the changes that have or may have taken effect, including clears. */
  readonly #changes = new Map<string, ClientCall[]>()
  /** By key: the last loads. Of those that overlap, any one may be stored, with the version of its start. */
  readonly #lastLoads = new Map<string, Span>()
  /** By key: the reads that took long enough for a local load. */
  readonly #slowReads = new Map<string, ClientCall[]>()
  readonly #rejoinedAtMs = new Map<number, number>()

  constructor(deps: LimitationsDeps) {
    this.#deps = deps
  }

  callEnded(call: ClientCall): void {
    const mayHaveEffect = call.failed === undefined || call.isUnknown === true || call.isClear === true
    if (mayHaveEffect && !isRead(call) && call.kind !== 'count') this.#changes.getOrInsert(nameOf(call), []).push(call)
    if (isRead(call) && call.endedMs - call.beganMs >= LOCAL_LOAD.afterMs)
      this.#slowReads.getOrInsert(nameOf(call), []).push(call)
  }

  originCallEnded({ key, askedMs, endedMs }: Pick<OriginCall, 'key' | 'askedMs' | 'endedMs'>): void {
    const name = nameOf({ cache: 'loaded', key })
    const earlier = this.#lastLoads.get(name)
    const beganMs = earlier !== undefined && askedMs < earlier.endedMs ? Math.min(earlier.beganMs, askedMs) : askedMs
    this.#lastLoads.set(name, { beganMs, endedMs })
  }

  quorumRegained(member: number, atMs: number): void {
    this.#rejoinedAtMs.set(member, atMs)
  }

  memberDied(member: number): void {
    this.#rejoinedAtMs.delete(member)
  }

  // ── reads that fail or are late ──

  haveJustRejoined(holders: readonly number[], read: Read): boolean {
    const hadFaults = holders.every(holder => this.#hasJustRejoined(holder, read))
    return this.#deps.excuses.accept('the holders have just rejoined their quorum', hadFaults)
  }

  isRejoinedPrimaryCutOff(primary: number, read: Read): boolean {
    const { excuses, paths } = this.#deps
    const hadFaults =
      this.#hasJustRejoined(primary, read) && paths.mostUnreachable(primary, read.beganMs, read.endedMs) > 0
    return excuses.accept('the primary has just rejoined its quorum, and a path is broken', hadFaults)
  }

  #hasJustRejoined(member: number, { beganMs }: Read): boolean {
    return beganMs - (this.#rejoinedAtMs.get(member) ?? Number.NEGATIVE_INFINITY) < MERGE_MS
  }

  waitsForOverloadedQuorum({ beganMs, endedMs }: Read): boolean {
    const { excuses, losses, paths, hasQuorum } = this.#deps
    const hadFaults = hasQuorum && losses.wasOverloaded(beganMs, endedMs) && !paths.wasWhole(beganMs, endedMs)
    return excuses.accept('overloaded without a confirmed quorum', hadFaults)
  }

  isReaderOverloaded({ member, beganMs, endedMs }: Read): boolean {
    const { excuses, losses, paths } = this.#deps
    const hasSilentPeer = !paths.wasWhole(beganMs, endedMs) || losses.wasMachineLostSinceInSync(beganMs, endedMs)
    const hadFaults = losses.wasOverloaded(beganMs, endedMs, member) && hasSilentPeer
    return excuses.accept('an overloaded reader meets a silent member', hadFaults)
  }

  // ── older values that return ──

  /** `changedMs` is the time of the newer change. */
  mayComeFromFiles(backups: number, changedMs: number): boolean {
    const { excuses, losses } = this.#deps
    const hadFaults = backups === 0 && losses.wereFilesRestoredSinceInSync(changedMs)
    return excuses.accept('files bring back a value without backups', hadFaults)
  }

  /** `read` has missed `change`, in a cache with a loader. */
  reusesLocalLoad(read: ClientCall, change: ClientCall): boolean {
    const { excuses, hasPacketLoss, primarySilentMs } = this.#deps
    const isReused = (earlier: ClientCall): boolean =>
      earlier.member === read.member &&
      earlier.value === read.value &&
      earlier.beganMs < change.beganMs &&
      read.beganMs - earlier.endedMs < LOCAL_LOAD.reusedMs &&
      read.endedMs - earlier.endedMs < primarySilentMs(read)
    const slowReads = this.#slowReads.get(nameOf(read)) ?? []
    const hadFaults = hasPacketLoss && change.member !== read.member && slowReads.some(isReused)
    return excuses.accept('a retransmission silences the primary', hadFaults)
  }

  /** `seen` has returned the newer version. */
  isPreviousPrimaryLate(read: ClientCall, seen: ClientCall): boolean {
    const { excuses, losses, holdersOf } = this.#deps
    const isLate = (holder: number): boolean =>
      losses.hangs.some(
        ({ member, fromMs, toMs }) =>
          member === holder && fromMs + PREVIOUS_PRIMARY_MS <= read.endedMs && read.beganMs <= toMs
      )
    const holders = holdersOf(seen)
    const hadFaults = read.isCopy !== true && holders.length === 1 && holders.every(isLate)
    return excuses.accept('the previous primary is late', hadFaults)
  }

  /** `seen` has returned the newer version. A later change from its own side makes the backup look up to date. */
  isBackupOfOtherSide(read: ClientCall, seen: ClientCall): boolean {
    const { excuses, paths, holdersOf, hasCopiedUpTo } = this.#deps
    const wasApart = holdersOf(read).some(
      holder => !paths.couldReach(read.member, holder, seen.endedMs) && hasCopiedUpTo(holder, seen)
    )
    const hadFaults = wasApart && !paths.wasOneCleanSplit(seen.beganMs)
    return excuses.accept('a backup from an earlier split answers', hadFaults)
  }

  // ── updates that are lost ──

  /**
   * `isComplete` says whether the final value has all the given changes. A counter does not show which of its changes
   * are missing, so this leaves out all that an excuse covers, and asks again.
   */
  explainsLoss<C extends ConfirmedChange>(
    changes: readonly C[],
    isComplete: (changes: readonly C[]) => boolean
  ): boolean {
    const excuseOf = new Map(changes.map(change => [change, this.#excuseOfLoss(change)]))
    if (!isComplete(changes.filter(change => excuseOf.get(change) === undefined))) return false
    for (const name of excuseOf.values()) if (name !== undefined) this.#deps.excuses.accept(name, true)
    return true
  }

  #excuseOfLoss(change: ConfirmedChange): ExcuseName | undefined {
    const missedBy = this.#deps.losses.hangs.filter(
      hang =>
        hang.toMs - hang.fromMs >= SUSPECT_MS && hang.wasReplicaOf(change) && change.endedMs >= hang.fromMs - SPREAD_MS
    )
    if (missedBy.some(hang => this.#resumedUnaware(hang, change))) return 'a replica resumes with its clocks'
    return missedBy.some(hang => this.#resumedApart(hang, change)) ? 'a replica resumes in a second fault' : undefined
  }

  #resumedUnaware({ withClocks, toMs }: Hang, change: ClientCall): boolean {
    const untilMs = toMs + DEADLINE_MS
    const isOnResume = ({ endedMs }: ClientCall): boolean => toMs <= endedMs && endedMs <= untilMs
    return withClocks && change.beganMs <= untilMs && this.#changesOf(change).some(isOnResume)
  }

  /** The change was on its primary and `acked` backups. As many members must be out of the replica's reach, or gone. */
  #resumedApart({ member, toMs }: Hang, change: ConfirmedChange): boolean {
    const { losses, paths } = this.#deps
    const isInSecondFault = ({ beganMs, endedMs }: ClientCall): boolean => {
      if (endedMs <= toMs || losses.wasInSync(toMs, beganMs)) return false
      const unreachable = paths.mostUnreachable(member, toMs, endedMs)
      return unreachable > 0 && unreachable + losses.goneCount(change.beganMs, endedMs) > change.acked
    }
    return !losses.wasInSync(toMs, change.beganMs) && this.#changesOf(change).some(isInSecondFault)
  }

  // ── replicas that differ at the end ──

  hasForgottenClear(key: Key): boolean {
    const { excuses, losses, hasShortTombstones } = this.#deps
    const changes = this.#changesOf(key)
    const storedAtMs = Math.max(
      this.#lastLoads.get(nameOf(key))?.beganMs ?? 0,
      ...changes.filter(({ isClear }) => isClear !== true).map(({ beganMs }) => beganMs)
    )
    const hasExpiredApart = ({ isClear, beganMs }: ClientCall): boolean => {
      const expiresAtMs = beganMs + SHORT_TOMBSTONE_MS
      const wasApart = losses.wasSeparated(beganMs, beganMs) && !losses.wasInSync(beganMs, expiresAtMs)
      return isClear === true && wasApart && storedAtMs < expiresAtMs
    }
    return excuses.accept('a clear expires in a split', hasShortTombstones && changes.some(hasExpiredApart))
  }

  #changesOf(key: Key): readonly ClientCall[] {
    return this.#changes.get(nameOf(key)) ?? []
  }
}
