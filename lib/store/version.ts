/**
 * Versions, and the mesh clock that issues them: a hybrid logical clock (clock.md C1).
 *
 * A version is one number, the stamp: milliseconds since 2020 times 4096, plus a counter. It sorts like a time, and two
 * stamps of one member are never equal. Two members can give one key the same stamp only if a split lets both write it
 * in the same 1/4096 ms. The next primary then picks one of the two records (`replication/state/merge-decision.ts`).
 *
 * The mesh clock of a member is its monotonic clock plus an offset. Every frame carries the sender's clock, and a
 * higher clock raises the receiver's. So the clock is never below a version that this member has made or received. Wall
 * clocks of different machines are never compared.
 *
 * The maximum of several clocks drifts ahead, because it always follows whichever is fastest, and new members inherit
 * that lead. To compensate, a mesh clock that is far ahead of its wall clock runs slightly slower.
 *
 * The mesh clock is not real time. It follows the fastest clock in the mesh, up to `CLOCK_LEAD_MS_MAX`.
 * `cluster/rpc/clock-vote.ts` decides what happens beyond that.
 */
import { assert } from '../base/assert.ts'
import type { Clock } from '../base/ports/runtime.ts'
import { Signal } from '../base/signal.ts'

/** 2020-01-01 by the wall clock. */
const EPOCH_MS = 1_577_836_800_000
const COUNTS_PER_MS = 4096

/** Later stamps would lose their exactness. This is some 60 years after the epoch. */
const CLOCK_MS_MAX = Number.MAX_SAFE_INTEGER / COUNTS_PER_MS - 365 * 86_400_000

/** The maximum by which all peers together may advance a member's clock. */
export const CLOCK_LEAD_MS_MAX = 60_000
/** One member may have been moved a little further than another, and they still accept each other. */
const TOLERANCE_MS = 1_000
/**
 * A time service corrects a clock by letting it run up to a tenth faster. Others may follow it for as long as that
 * takes.
 */
const DRIFT_SHARE = 0.1
/** Wall clocks mostly differ by less. Otherwise only one side of a split would slow down. */
const WALL_LEAD_MS_MAX = 15_000
/** With more lead, the mesh clock loses 9 s a day. */
const SLOW_RATE = 0.9999
/** The clocks of two linked regions differ by less. */
export const CLOCKS_APART_STAMPS = 1_000 * COUNTS_PER_MS

/** The time of the stamp by the mesh clock. */
export function stampMs(stamp: number): number {
  return stamp / COUNTS_PER_MS
}

/** The lowest stamp of that time. */
export function stampOf(meshMs: number): number {
  return meshMs * COUNTS_PER_MS
}

/** Compares a time of the mesh clock with one of the wall clock. */
export function isFarAhead(meshMs: number, wallMs: number): boolean {
  return meshMs - (wallMs - EPOCH_MS) > WALL_LEAD_MS_MAX
}

/** All two-digit strings in base 36. */
const DIGIT_PAIRS = Array.from({ length: 36 ** 2 }, (_, i) => i.toString(36).padStart(2, '0'))
const PAIR = DIGIT_PAIRS.length
/** Memoizes the first seven digits, which change only every 0.4 s. */
const lastHead = { number: 0, text: '0000000' }

/**
 * A string that sorts like the stamp. Applications get it, and may use it as an ETag. Each write makes one, and
 * `toString(36)` takes a microsecond for a number of this size.
 */
export function versionText({ stamp }: { readonly stamp: number }): string {
  const head = Math.floor(stamp / PAIR ** 2)
  if (head !== lastHead.number) {
    lastHead.number = head
    lastHead.text = head.toString(36).padStart(7, '0')
  }
  const tail = (stamp - head * PAIR ** 2) | 0
  return lastHead.text + DIGIT_PAIRS[(tail / PAIR) | 0] + DIGIT_PAIRS[tail % PAIR]
}

/** The inverse of `versionText`. The result is undefined for any other string. */
export function parseVersion(text: unknown): number | undefined {
  if (typeof text !== 'string' || !/^[0-9a-z]{11}$/.test(text)) return undefined
  const stamp = Number.parseInt(text, 36)
  return stamp > 0 && Number.isSafeInteger(stamp) ? stamp : undefined
}

/** The clock that all members share. */
export class MeshClock {
  /** Emitted when this member has adopted a lower clock. Times that had passed may be in the future again. */
  readonly wentBack = new Signal<void>()
  /** This member has come back with its files. */
  isFromFiles = false
  readonly #clock: Clock
  #offsetMs: number
  #rate = 1
  #lastStamp = 0
  /** Records have stamps of this clock, so it must not go back. */
  #hasVersions = false
  /** The versions from the files of this member reach up to this time, so the clock must not go back behind it. */
  #filesUntilMs = Number.NEGATIVE_INFINITY
  /** This member has joined a mesh that serves, and has the clock of that mesh. */
  #isBound = false
  /** How far peers had moved this clock at `#movedAtMs`. */
  #movedMs = 0
  #movedAtMs = 0

  constructor(clock: Clock) {
    this.#clock = clock
    // A machine without a battery may start in 1970.
    this.#offsetMs = Math.max(0, clock.wall() - EPOCH_MS) - clock.monotonic()
  }

  /** Milliseconds since 2020. Never below a version that this member has made or received. */
  now(): number {
    return this.at(this.#clock.monotonic())
  }

  /** Like `now`, for a caller that has just read the monotonic clock. */
  at(monotonicMs: number): number {
    return Math.max(monotonicMs * this.#rate + this.#offsetMs, this.#lastStamp / COUNTS_PER_MS)
  }

  /**
   * Converts a time of the mesh clock to the wall clock of this machine, for comparison with `Date.now()`. Its distance
   * from now stays the same.
   */
  wallOf(meshMs: number): number {
    return this.#clock.wall() + (meshMs - this.now())
  }

  /** The time of this clock in milliseconds since 1970. All members agree on it, whatever their wall clocks say. */
  sinceUnixEpoch(): number {
    return EPOCH_MS + this.now()
  }

  /** A stamp above all that this member has made or received. */
  stamp(): number {
    this.#hasVersions = true
    return this.passingStamp()
  }

  /**
   * Like `stamp`, for a value that this process does not store. It does not keep the clock from going back (`hear`).
   */
  passingStamp(): number {
    const stamp = Math.max(this.#lastStamp + 1, Math.ceil(this.now() * COUNTS_PER_MS))
    assert(stamp > this.#lastStamp && Number.isSafeInteger(stamp), 'stamps rise and stay exact')
    this.#lastStamp = stamp
    return stamp
  }

  /** False for a stamp from before this clock has gone back. */
  hasReached(stamp: number): boolean {
    return stampMs(stamp) <= this.now()
  }

  /** Chooses the rate by these readings of both clocks. The time itself stays as it is. */
  steer(monotonicMs: number, wallMs: number): void {
    const rate = isFarAhead(this.at(monotonicMs), wallMs) ? SLOW_RATE : 1
    this.#offsetMs += monotonicMs * (this.#rate - rate)
    this.#rate = rate
  }

  /** Moves the clock on by a time in which the monotonic clock was paused. All members of the mesh must do the same. */
  slept(ms: number): void {
    this.#offsetMs += ms
  }

  /**
   * Merges the clock of a peer into this one. Returns false, and changes nothing, if it is invalid or too far ahead.
   *
   * `isJoining`: the peer belongs to a mesh that serves. If this member has made no version, it takes over the first
   * such clock, even a lower one. So a host with a wrong wall clock does not pull a running mesh into the future.
   * Members that start together take the latest of their clocks.
   *
   * `isFirst`: the peer has received nothing from this member yet. It may adopt this clock, so this one does not
   * follow.
   */
  observe(peerMs: number, isJoining = false, isFirst = false): boolean {
    const isBehindFiles = peerMs < this.#filesUntilMs
    const isFree = !this.#isBound && !this.#hasVersions && !isBehindFiles
    const aheadMs = peerMs - this.#clock.monotonic() * this.#rate - this.#offsetMs
    if (isFree && (isJoining || (aheadMs > 0 && !isFirst))) {
      const isValid = this.takeOver(peerMs)
      if (isValid) this.#lastStamp = 0
      this.#isBound = isValid && isJoining
      if (isValid && aheadMs < 0) this.wentBack.emit()
      return isValid
    }
    if (isFirst) return aheadMs <= CLOCK_LEAD_MS_MAX
    return aheadMs <= 0 || this.#follow(peerMs, aheadMs)
  }

  /** The files have versions up to this time. False if this clock cannot go `leadMs` beyond it. */
  observeFiles(untilMs: number, leadMs = 0): boolean {
    if (untilMs + leadMs > this.now() && !this.observe(untilMs + leadMs)) return false
    this.#filesUntilMs = Math.max(this.#filesUntilMs, untilMs)
    return true
  }

  /** From now on, this clock shows the time of a peer, however far that is. Returns false if that time is invalid. */
  takeOver(peerMs: number): boolean {
    if (!(peerMs >= 0 && peerMs <= CLOCK_MS_MAX)) return false
    this.#offsetMs = peerMs - this.#clock.monotonic() * this.#rate
    this.#movedMs = 0
    return true
  }

  /** Advances the clock. The limit applies to all advances together, so a peer gains nothing by sending more frames. */
  #follow(peerMs: number, aheadMs: number): boolean {
    const nowMs = this.#clock.monotonic()
    const movedMs = Math.max(0, this.#movedMs - (nowMs - this.#movedAtMs) * DRIFT_SHARE)
    const stepMs = Math.min(aheadMs, CLOCK_LEAD_MS_MAX - movedMs)
    if (aheadMs > stepMs + TOLERANCE_MS) return false
    this.#offsetMs += stepMs
    this.#movedMs = movedMs + stepMs
    this.#movedAtMs = nowMs
    this.#lastStamp = Math.max(this.#lastStamp, Math.ceil(peerMs * COUNTS_PER_MS))
    return true
  }
}
