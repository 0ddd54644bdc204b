/**
 * Carries out soft clears: the selected values become stale (deletes.md T6).
 *
 * A range tombstone cannot do that, because each value needs a version and an expiry of its own. So this member walks
 * through its partitions in slices, and serves other requests in between. Values that are written or loaded meanwhile
 * may become stale too.
 *
 * The soft clears of a cache share one walk, which goes in a circle. A clear joins it where it is, and completes one lap
 * later. Each cache has a walk of its own, because a lap takes long if it changes many values.
 *
 * Not promised: that the backups know of the changes when a clear completes. They hear of them shortly after.
 */

import { PARTITIONS } from '../../cluster/placement/hash.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import { bytesOfTombstones, type RangeTombstone, RangeTombstones } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { Store } from '../../store/store.ts'
import { SYNCING_MS_MAX } from './scan-handler.ts'

const WALKS_MAX = 16
/** The ranges of one walk. They stay far below the limits at which `RangeTombstones` widens them. */
const RANGES_BYTES_MAX = 512 * 1024
const RECORDS_PER_SLICE = 4_096
/** Changing one record takes as long as reading so many. */
const RECORDS_PER_CHANGE = 16
const SLICE_PAUSE_MS = 1

export interface SoftClearRunnerDeps extends Pick<Context, 'clock' | 'stats' | 'topology'> {
  readonly replicator: Pick<Replicator, 'isSyncing' | 'whenReady'>
  readonly store: Pick<Store, 'namesIn' | 'countOf' | 'record'>
  readonly soften: (record: StoredRecord | undefined) => void
}

/** `isWhole` is false if a partition was left out, because its records had not come, or this member was paused. */
type OnEnd = (isWhole: boolean) => void

interface RunningClear {
  readonly bytes: number
  readonly firstStep: number
  /** Its waits for syncing partitions end then. */
  readonly waitsUntilMs: number
  readonly onEnd: OnEnd
}

export class SoftClearRunner {
  readonly #deps: SoftClearRunnerDeps
  /** By namespace. */
  readonly #walks = new Map<string, StoreScan>()

  constructor(deps: SoftClearRunnerDeps) {
    this.#deps = deps
  }

  /** Begins a clear in a later turn. False if there is no capacity for it. */
  add(namespace: string, ranges: readonly RangeTombstone[], onEnd: OnEnd): boolean {
    if (!this.#walks.has(namespace) && this.#walks.size < WALKS_MAX)
      this.#walks.set(namespace, new StoreScan(this.#deps, () => this.#walks.delete(namespace)))
    return this.#walks.get(namespace)?.add(ranges, onEnd) ?? false
  }
}

class StoreScan {
  readonly #deps: SoftClearRunnerDeps
  readonly #onIdle: () => void
  /** The oldest comes first. */
  readonly #running: RunningClear[] = []
  /**
   * Finds the running clear that selects a record. The step of the walk stands for both the time and the stamp of a record.
   * So a range with the stamp `firstStep + PARTITIONS` selects records for one lap, and then expires.
   */
  readonly #ranges: RangeTombstones
  #rangesBytes = 0
  /** The number of partitions that the walk has passed. */
  #step = 0
  #lastSkippedStep = -1

  constructor(deps: SoftClearRunnerDeps, onIdle: () => void) {
    this.#deps = deps
    this.#onIdle = onIdle
    this.#ranges = new RangeTombstones(PARTITIONS, deps.stats)
    deps.clock.defer(() => this.#walk())
  }

  add(ranges: readonly RangeTombstone[], onEnd: OnEnd): boolean {
    if (this.#rangesBytes >= RANGES_BYTES_MAX) return false
    const bytes = bytesOfTombstones(ranges)
    this.#rangesBytes += bytes
    const firstStep = this.#step
    for (const range of ranges)
      this.#ranges.add({ ...range, stamp: firstStep + PARTITIONS, atMs: firstStep }, firstStep)
    this.#running.push({ bytes, firstStep, waitsUntilMs: this.#deps.clock.monotonic() + SYNCING_MS_MAX, onEnd })
    return true
  }

  #walk(): void {
    const { clock, topology, replicator } = this.#deps
    // After a stall, others may have changed these keys. The callers ask again if they still wait.
    if (!topology.isCertain()) {
      // A skipped lap ends all running clears.
      this.#step += PARTITIONS
      this.#lastSkippedStep = this.#step - 1
    }
    for (let recordsSeen = 0; recordsSeen < RECORDS_PER_SLICE; this.#step++) {
      this.#endClears()
      const [oldest] = this.#running
      if (oldest === undefined) return this.#onIdle()
      const partition = this.#step % PARTITIONS
      if (!topology.isPrimaryOf(partition)) continue
      // A record that is here may be outdated. A soft delete would give it a version above that of the newer one.
      if (!replicator.isSyncing(partition)) recordsSeen += this.#softenIn(partition)
      else if (this.#isWhole(oldest)) return this.#walkOnWhenSynced(partition, oldest.waitsUntilMs)
      else this.#lastSkippedStep = this.#step
    }
    clock.after(SLICE_PAUSE_MS, () => this.#walk())
  }

  #endClears(): void {
    const running = this.#running
    while (running[0] !== undefined && running[0].firstStep + PARTITIONS <= this.#step) {
      const clear = running.shift() as RunningClear
      this.#ranges.expire(this.#step)
      this.#rangesBytes -= clear.bytes
      clear.onEnd(this.#isWhole(clear))
    }
  }

  #isWhole({ firstStep }: RunningClear): boolean {
    return this.#lastSkippedStep < firstStep
  }

  #walkOnWhenSynced(partition: number, untilMs: number): void {
    const { clock, replicator } = this.#deps
    replicator.whenReady(partition, 'complete', Math.max(0, untilMs - clock.monotonic()), isReady => {
      if (!isReady) this.#lastSkippedStep = this.#step++
      clock.defer(() => this.#walk())
    })
  }

  /** Returns the work that it has done. Reading one record counts as 1. */
  #softenIn(partition: number): number {
    const { store, soften } = this.#deps
    const count = store.countOf(partition, 0)
    if (count === 0) return 0
    const selected = store.namesIn(partition, 0, record => this.#ranges.tombstoneOver(record, this.#step) !== undefined)
    for (const { namespace, key } of selected) soften(store.record(namespace, key))
    return count + selected.length * RECORDS_PER_CHANGE
  }
}
