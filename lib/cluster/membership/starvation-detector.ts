/**
 * Detects that this process gets too little CPU time, and computes the *grace*: the extra time that its peers get to
 * respond (membership.md M4).
 *
 * Processes that share a machine or a CPU limit are starved together, and failure detection then makes it worse:
 *
 *   late replies ─▶ probes, deaths and closed links ─▶ new partition tables, dials that time out ─▶ later replies
 *
 * A single long stall may only be a suspend of the machine, so the second longest recent stall is what counts.
 */
import { TAKEOVER_MS } from './peer-state.ts'

/**
 * Starvation begins with stalls of this length. With shorter ones, peers still respond before they are declared dead,
 * and a grace would only delay failover.
 */
const ENTER_STALL_MS = 2_000
/**
 * Starvation lasts while stalls reach this length, because the process needs the grace until its links are up again.
 */
const REMAIN_STALL_MS = 300
const WINDOW_MS = 20_000
/** An indirect probe passes through four event loops before its result is back, and each of them may stall. */
const GRACE_PER_STALL = 4
const GRACE_MS_MAX = 20_000

export class StarvationDetector {
  #stalls: readonly { readonly ms: number; readonly atMs: number }[] = []
  #graceMs = 0
  #starvedAtMs = Number.NEGATIVE_INFINITY

  /** Records a tick that ran `lateMs` late, with `cpuMs` of CPU time used since the previous one. Returns the grace. */
  ticked(lateMs: number, cpuMs: number, nowMs: number): number {
    const stall = { ms: lateMs - cpuMs, atMs: nowMs }
    if (stall.ms < REMAIN_STALL_MS && this.#stalls.length === 0) return 0
    this.#stalls = [...this.#stalls, stall]
      .filter(({ ms, atMs }) => ms >= REMAIN_STALL_MS && nowMs - atMs < WINDOW_MS)
      .sort((a, b) => b.ms - a.ms)
    const secondLongestMs = this.#stalls[1]?.ms ?? 0
    const isStarved = secondLongestMs >= (this.#graceMs > 0 ? REMAIN_STALL_MS : ENTER_STALL_MS)
    this.#graceMs = isStarved ? Math.min(GRACE_PER_STALL * secondLongestMs, GRACE_MS_MAX) : 0
    if (isStarved) this.#starvedAtMs = nowMs
    return this.#graceMs
  }

  /**
   * The longest time by which starvation may have delayed a death that is declared now: one grace before the indirect
   * probes start, and another until they time out.
   */
  deathDelayMs(nowMs: number): number {
    const mayBeLate = nowMs - this.#starvedAtMs < GRACE_MS_MAX + TAKEOVER_MS
    return mayBeLate ? 2 * GRACE_MS_MAX : 0
  }
}
