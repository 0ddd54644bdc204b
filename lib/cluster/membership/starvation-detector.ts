/**
 * Notices that this process gets too little CPU time, and says how much more time its peers get for that
 * (membership.md M4).
 *
 * Processes that share a machine or a limit are starved together. Their failure detectors then make it worse:
 *
 *   late answers ─▶ inquiries, deaths and closed links ─▶ new tables, and dials that time out ─▶ later answers
 *
 * One long stall may only be a sleep of the machine. So the second longest stall counts.
 */
import { TAKEOVER_MS } from './peer-state.ts'

/** After shorter waits, peers still answer before they count as dead. A grace would only delay the takeovers. */
const BEGINS_MS = 2_000
/** A process stays starved while its waits are this long. It needs the grace until its links are up again. */
const LASTS_MS = 300
const REMEMBERED_MS = 20_000
/** An inquiry passes four event loops before its answer is back. */
const GRACE_PER_STALL = 4
const GRACE_MS_MAX = 20_000

export class StarvationDetector {
  #stalls: readonly { readonly ms: number; readonly atMs: number }[] = []
  #graceMs = 0
  #starvedAtMs = Number.NEGATIVE_INFINITY

  /** A tick ran this late, and the process has computed for `cpuMs` since the last one. Returns the grace. */
  ticked(lateMs: number, cpuMs: number, nowMs: number): number {
    const stall = { ms: lateMs - cpuMs, atMs: nowMs }
    if (stall.ms < LASTS_MS && this.#stalls.length === 0) return 0
    this.#stalls = [...this.#stalls, stall]
      .filter(({ ms, atMs }) => ms >= LASTS_MS && nowMs - atMs < REMEMBERED_MS)
      .sort((a, b) => b.ms - a.ms)
    const usualMs = this.#stalls[1]?.ms ?? 0
    const isStarved = usualMs >= (this.#graceMs > 0 ? LASTS_MS : BEGINS_MS)
    this.#graceMs = isStarved ? Math.min(GRACE_PER_STALL * usualMs, GRACE_MS_MAX) : 0
    if (isStarved) this.#starvedAtMs = nowMs
    return this.#graceMs
  }

  /** A death that is declared now may be so late: the inquiry has begun after one grace, and has lasted for another. */
  deathDelayMs(nowMs: number): number {
    const mayBeLate = nowMs - this.#starvedAtMs < GRACE_MS_MAX + TAKEOVER_MS
    return mayBeLate ? 2 * GRACE_MS_MAX : 0
  }
}
