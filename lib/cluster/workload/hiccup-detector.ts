/**
 * Decides whether this process *has hiccups*: pauses of 150 ms or more follow each other, and take at least a sixth of
 * the time. A single pause never counts, because the process is prompt again before the others could avoid it.
 */
import { ANSWERS_WITHIN_MS } from '../rpc/client.ts'

/** A pause that a reader in another process would not wait for. */
const HICCUP_MS = ANSWERS_WITHIN_MS
/** A process has recovered when it has run without a hiccup for this many times the length of its hiccups. */
const RECOVERY_FACTOR = 5
export const RECOVERY_MS_MAX = 5_000
/** Hiccups must go on for this long after the first one. A single pause is often followed by one long turn of backlog. */
const SERIES_MS_MIN = 750

export class HiccupDetector {
  #last = { ms: 0, endMs: 0 }
  /** The end of the first hiccup in the current series. */
  #seriesFromMs = 0
  #recoversAtMs = 0

  /** Records a timer that ran `lateMs` late. Returns the verdict. */
  sampled(lateMs: number, nowMs: number): boolean {
    if (lateMs >= HICCUP_MS) this.#record(lateMs, nowMs)
    return nowMs < this.#recoversAtMs
  }

  /** The shorter of the last two hiccups counts, so one long pause does not turn short ones into a series. */
  #record(ms: number, nowMs: number): void {
    const last = this.#last
    const recoveryMs = Math.min(RECOVERY_FACTOR * Math.min(ms, last.ms), RECOVERY_MS_MAX)
    const isInSeries = nowMs - ms < Math.max(last.endMs + recoveryMs, this.#recoversAtMs)
    this.#last = { ms, endMs: nowMs }
    if (!isInSeries) this.#seriesFromMs = nowMs
    else if (nowMs - this.#seriesFromMs >= SERIES_MS_MIN)
      this.#recoversAtMs = Math.max(this.#recoversAtMs, nowMs + recoveryMs)
  }
}
