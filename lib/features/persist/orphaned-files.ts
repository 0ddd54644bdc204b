/**
 * Removes the files that no process has taken over (persistence.md D5). Each deploy with an overlap leaves some. They
 * take space, keep deleted values on the disk, and may bring these back at a later start.
 *
 * A member counts the time by its own clock. The dates of files would be wrong after a long downtime.
 */
import type { Disk } from '../../base/ports/disk.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Store } from '../../store/store.ts'

/** Members that leave together have exited within this time, even with long deadlines and clocks that differ. */
export const TOGETHER_MS_MAX = 5 * 60_000
const SWEEP_EVERY_MS = 60_000

export interface OrphanedFilesDeps extends Pick<Context, 'clock' | 'topology' | 'log'> {
  readonly store: Pick<Store, 'tombstoneTtlMs'>
  readonly disk: Disk
}

export class OrphanedFiles {
  readonly #deps: OrphanedFilesDeps
  /** For each name, when its files may be removed. Undefined before the first sweep. */
  #keptUntilMs: ReadonlyMap<string, number> | undefined
  #nextSweepMs = 0

  constructor(deps: OrphanedFilesDeps) {
    this.#deps = deps
  }

  async sweepIfDue(): Promise<void> {
    const { clock, topology, log } = this.#deps
    if (clock.monotonic() < this.#nextSweepMs) return
    // Calls must not pile up on a disk that hangs.
    this.#nextSweepMs = Number.POSITIVE_INFINITY
    // A mesh without a quorum may be waiting for exactly these files, so their retention time starts over.
    if (!topology.hasQuorum()) this.#keptUntilMs = undefined
    else await this.#sweep().catch(err => log.debug({ err }, 'orphaned files stay until the next try'))
    this.#nextSweepMs = clock.monotonic() + SWEEP_EVERY_MS
  }

  async #sweep(): Promise<void> {
    const { clock, disk, store } = this.#deps
    const names = await disk.listOrphaned()
    const before = this.#keptUntilMs
    const nowMs = clock.monotonic()
    // Files that predate this member may belong to a process that returns late from a full restart (persistence.md D2).
    const keepMs = Math.max(TOGETHER_MS_MAX, before === undefined ? store.tombstoneTtlMs : 0)
    // Newer files must not be removed first, because the next process would then take over older ones.
    const latestMs = Math.max(nowMs + keepMs, ...names.map(name => before?.get(name) ?? 0))
    const untilMsOf = (name: string): number => before?.get(name) ?? latestMs
    this.#keptUntilMs = new Map(names.map(name => [name, untilMsOf(name)]))
    await disk.dropOrphaned(names.filter(name => untilMsOf(name) <= nowMs))
  }
}
