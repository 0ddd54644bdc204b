/**
 * Notices that this process gets too little processor time, and says how much more time its peers get for that
 * (PROTOCOL M4).
 *
 * Processes that share a machine or a limit are starved together. Without more time, their failure detectors keep them so:
 *
 *   late answers ─▶ inquiries, deaths and closed links ─▶ new tables, and dials that time out ─▶ later answers
 *
 * One stall teaches nothing, however long it was. The machine may have slept. So the second longest one counts.
 */

/** A shorter wait for the processor leaves enough time for the answer to a ping. */
const STALL_MS_MIN = 300
const REMEMBERED_MS = 20_000
/** An inquiry passes four event loops before its answer is back. */
const GRACE_PER_STALL = 4
const GRACE_MS_MAX = 20_000

export class Starvation {
  #stalls: readonly { readonly ms: number; readonly atMs: number }[] = []

  /** A tick ran this late, and the process has computed for `processorMs` since the last one. Returns the grace. */
  ticked(lateMs: number, processorMs: number, nowMs: number): number {
    const stall = { ms: lateMs - processorMs, atMs: nowMs }
    if (stall.ms < STALL_MS_MIN && this.#stalls.length === 0) return 0
    this.#stalls = [...this.#stalls, stall]
      .filter(({ ms, atMs }) => ms >= STALL_MS_MIN && nowMs - atMs < REMEMBERED_MS)
      .sort((a, b) => b.ms - a.ms)
    return Math.min(GRACE_PER_STALL * (this.#stalls[1]?.ms ?? 0), GRACE_MS_MAX)
  }
}
