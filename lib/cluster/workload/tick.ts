/** The measurement from which the verdicts of this folder are derived (`workload-monitor.ts`). */

/** A timer that is this late *lags*. A shorter delay is usual on a machine with other work. */
export const LAG_MS = 50

/** One run of the membership's timer. */
export interface Tick {
  /** By the monotonic clock. */
  readonly atMs: number
  /** The time since the previous tick. */
  readonly elapsedMs: number
  readonly lateMs: number
  /** The CPU time that this process has used since the previous tick. */
  readonly cpuMs: number
}
