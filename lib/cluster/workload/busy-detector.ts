/**
 * Decides whether this process is *busy*: its application leaves it too little CPU time to send keys to a newcomer.
 *
 * Either of two signs is enough, because each can be missing. A process at 90 % of its CPU limit still answers promptly.
 * A process that competes for the cores of its machine falls behind, although it stays far below its limit.
 */
import type { Clock } from '../../base/ports/runtime.ts'
import type { Tick } from './tick.ts'

const BUSY_SHARE = 0.8
/** The time constant of the moving averages. */
const AVERAGE_MS = 2_000
/**
 * For this long after its start or after keys have moved, a process does not become busy. The load may be that of the
 * handover, and the next process of a deploy must wait for it to end: without that, six times as many requests were
 * slow. A process that was busy before stays so, because an autoscaler may add processes in several steps.
 */
const SETTLE_MS = 15_000

export class BusyDetector {
  readonly #clock: Clock
  #coresUsed = 0
  /** The share of the time in which the event loop was behind. */
  #behindShare = 0
  #settlesAtMs: number
  #wasBusyBeforeMove = false

  constructor(clock: Clock) {
    this.#clock = clock
    this.#settlesAtMs = clock.monotonic() + SETTLE_MS
  }

  get isBusy(): boolean {
    if (this.#clock.monotonic() < this.#settlesAtMs && !this.#wasBusyBeforeMove) return false
    // The event loop cannot use more than one core, however high the limit is.
    const cores = Math.min(1, this.#clock.cpuLimit())
    return Math.max(this.#coresUsed / cores, this.#behindShare) >= BUSY_SHARE
  }

  ticked({ elapsedMs, cpuMs }: Tick, isBehind: boolean): void {
    this.#coresUsed = movingAverage(this.#coresUsed, cpuMs, elapsedMs)
    this.#behindShare = movingAverage(this.#behindShare, isBehind ? elapsedMs : 0, elapsedMs)
  }

  keysMoved(): void {
    this.#wasBusyBeforeMove = this.isBusy
    this.#settlesAtMs = this.#clock.monotonic() + SETTLE_MS
  }
}

/** Updates an average share of the time with a period of `elapsedMs`, of which `usedMs` were used. */
function movingAverage(share: number, usedMs: number, elapsedMs: number): number {
  return share + (usedMs - share * elapsedMs) / Math.max(AVERAGE_MS, elapsedMs)
}
