/**
 * Decides whether this process is *starved*: it waits for a CPU so long that failure detection is at risk. Its peers
 * then get a *grace*, an extra time to respond (membership.md M4).
 *
 * Processes that share a machine or a CPU limit are starved together, and failure detection then makes it worse:
 *
 *   late replies ─▶ probes, deaths and closed links ─▶ new partition tables, dials that time out ─▶ later replies
 *
 * A single long wait may only be a suspend of the machine, so the second longest recent wait is what counts.
 */
import type { Tick } from './tick.ts'

/**
 * Starvation begins with waits of this length. With shorter ones, peers still respond before they are declared dead,
 * and a grace would only delay failover.
 */
const ENTER_WAIT_MS = 2_000
/** Starvation lasts while waits reach this length, because the process needs the grace until its links are up again. */
const REMAIN_WAIT_MS = 300
const WINDOW_MS = 20_000
/** An indirect probe passes through four event loops before its result is back, and each of them may be waiting. */
const GRACE_PER_WAIT = 4
export const GRACE_MS_MAX = 20_000

export class StarvationDetector {
  graceMs = 0
  starvedAtMs = Number.NEGATIVE_INFINITY
  #waits: readonly { readonly ms: number; readonly atMs: number }[] = []

  ticked({ lateMs, cpuMs, atMs: nowMs }: Tick): void {
    const wait = { ms: lateMs - cpuMs, atMs: nowMs }
    if (wait.ms < REMAIN_WAIT_MS && this.#waits.length === 0) return
    this.#waits = [...this.#waits, wait]
      .filter(({ ms, atMs }) => ms >= REMAIN_WAIT_MS && nowMs - atMs < WINDOW_MS)
      .sort((a, b) => b.ms - a.ms)
    const secondLongestMs = this.#waits[1]?.ms ?? 0
    const isStarved = secondLongestMs >= (this.graceMs > 0 ? REMAIN_WAIT_MS : ENTER_WAIT_MS)
    this.graceMs = isStarved ? Math.min(GRACE_PER_WAIT * secondLongestMs, GRACE_MS_MAX) : 0
    if (isStarved) this.starvedAtMs = nowMs
  }
}
