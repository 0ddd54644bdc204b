/**
 * Reports to the new primary of a partition which of its keys are popular (near-cache.md N7).
 *
 * The read counts were kept by the previous primary, which may have crashed. Instead, each holder reports its copies in
 * the moved partitions, with their credit as the number of reads. The copy table is scanned in slices, one per turn of
 * the event loop.
 */
import { getOrMake } from '../../base/get-or-make.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { NEAR_KEYS_MAX, type PopularKey } from '../../cluster/rpc/near-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { NearCacheManager } from './near-cache-manager.ts'
import type { ReadLeaseManager } from './read-lease-manager.ts'

/** The scan starts after this delay, so that the previous primaries have invalidated the copies by then. */
const SEARCH_DELAY_MS = 100
/** With this size, a slice needs at most one message for each primary. */
const ROWS_PER_SLICE = NEAR_KEYS_MAX

export interface MovedCopyReporterDeps extends Pick<Context, 'clock' | 'outbox' | 'topology'> {
  readonly near: Pick<NearCacheManager, 'rowCount' | 'collectMoved'>
  readonly readLeases: Pick<ReadLeaseManager, 'inherit'>
}

export class MovedCopyReporter {
  readonly #deps: MovedCopyReporterDeps
  /** Partitions that have moved since the current scan was scheduled. The next scan covers them. */
  #moved = new Set<number>()
  #isSearching = false

  constructor(deps: MovedCopyReporterDeps) {
    this.#deps = deps
  }

  moved(partitions: readonly number[]): void {
    if (this.#deps.near.rowCount === 0) return
    for (const partition of partitions) this.#moved.add(partition)
    if (!this.#isSearching) this.#beginSearch()
  }

  #beginSearch(): void {
    const partitions = this.#moved
    this.#moved = new Set()
    this.#isSearching = partitions.size > 0
    if (this.#isSearching) this.#deps.clock.after(SEARCH_DELAY_MS, () => this.#search(partitions, 0))
  }

  #search(partitions: ReadonlySet<number>, firstRow: number): void {
    const { clock, near, topology } = this.#deps
    if (firstRow >= near.rowCount || topology.state === 'left') return this.#beginSearch()
    const byPrimary = new Map<PeerId | undefined, PopularKey[]>()
    for (const copy of near.collectMoved(partitions, firstRow, ROWS_PER_SLICE))
      getOrMake(byPrimary, topology.primaryOf(copy.partition), () => []).push(copy)
    for (const [primary, keys] of byPrimary) if (primary !== undefined) this.#report(primary, keys)
    clock.defer(() => this.#search(partitions, firstRow + ROWS_PER_SLICE))
  }

  #report(primary: PeerId, keys: readonly PopularKey[]): void {
    const { readLeases, outbox, topology } = this.#deps
    if (primary === topology.self) readLeases.inherit(keys)
    else outbox.post(primary, 0, { type: 'movedCopies', keys })
  }
}
