/**
 * Makes the values stale that soft clears select (PROTOCOL T6).
 *
 * A range tombstone cannot do that, because each value needs a version and an expiry of its own. So this member walks
 * through its partitions in slices, and serves other requests in between. Values that are written or loaded meanwhile
 * may become stale too.
 *
 * All soft clears share one walk, which goes in a circle. A clear joins it where it is, and ends one round later.
 *
 * Not promised: that the backups know of the changes when a clear ends. They hear of them shortly after.
 */
import type { Partitions } from '../partition/partitions.ts'
import { PARTITIONS } from '../placement/hash.ts'
import { type RangeTombstone, RangeTombstones } from '../store/range-tombstones.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Store } from '../store/store.ts'
import type { Context } from '../topology/context.ts'
import { SYNCING_MS_MAX } from './key-pages.ts'

const CLEARS_MAX = 8_192
const RECORDS_PER_SLICE = 4_096
/** Changing one record takes as long as reading so many. */
const RECORDS_PER_CHANGE = 16
const SLICE_PAUSE_MS = 1

export interface SoftClearsDeps extends Pick<Context, 'clock' | 'stats' | 'topology'> {
  readonly partitions: Pick<Partitions, 'isSyncing' | 'whenReady'>
  readonly store: Pick<Store, 'namesIn' | 'countOf' | 'record'>
}

interface RunningClear {
  readonly firstStep: number
  /** Its waits for syncing partitions end then. */
  readonly waitsUntilMs: number
  readonly onEnd: (isWhole: boolean) => void
}

export class SoftClears {
  readonly #deps: SoftClearsDeps
  readonly #soften: (record: StoredRecord | undefined) => void
  /** The oldest comes first. */
  readonly #running: RunningClear[] = []
  /** The ranges of the running clears. Their stamps and times count steps, so each range ends with its clear. */
  readonly #ranges: RangeTombstones
  /** The number of partitions that the walk has passed. */
  #step = 0
  #lastSkippedStep = -1

  constructor(deps: SoftClearsDeps, soften: (record: StoredRecord | undefined) => void) {
    this.#deps = deps
    this.#soften = soften
    this.#ranges = new RangeTombstones(PARTITIONS, deps.stats)
  }

  get isFull(): boolean {
    return this.#running.length >= CLEARS_MAX
  }

  /** `isWhole` is false if a partition was left out, because its records had not come, or this member stood still. */
  add(ranges: readonly RangeTombstone[], onEnd: (isWhole: boolean) => void): void {
    const { clock } = this.#deps
    const firstStep = this.#step
    for (const range of ranges)
      this.#ranges.add({ ...range, stamp: firstStep + PARTITIONS, atMs: firstStep }, firstStep)
    const count = this.#running.push({ firstStep, waitsUntilMs: clock.monotonic() + SYNCING_MS_MAX, onEnd })
    if (count === 1) clock.defer(() => this.#walk())
  }

  #walk(): void {
    const { clock, topology, partitions } = this.#deps
    // After a stall, others may have changed these keys. The callers ask again if they still wait.
    if (!topology.isCertain()) {
      this.#step += PARTITIONS
      this.#lastSkippedStep = this.#step - 1
    }
    for (let recordsSeen = 0; recordsSeen < RECORDS_PER_SLICE; this.#step++) {
      this.#endClears()
      const [oldest] = this.#running
      if (oldest === undefined) return
      const partition = this.#step % PARTITIONS
      if (!topology.isPrimaryOf(partition)) continue
      // A record that is here may be outdated. A soft delete would give it a version above that of the newer one.
      if (!partitions.isSyncing(partition)) recordsSeen += this.#softenIn(partition)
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
      clear.onEnd(this.#isWhole(clear))
    }
  }

  #isWhole({ firstStep }: RunningClear): boolean {
    return this.#lastSkippedStep < firstStep
  }

  #walkOnWhenSynced(partition: number, untilMs: number): void {
    const { clock, partitions } = this.#deps
    partitions.whenReady(partition, 'complete', Math.max(0, untilMs - clock.monotonic()), isReady => {
      if (!isReady) this.#lastSkippedStep = this.#step++
      clock.defer(() => this.#walk())
    })
  }

  /** Returns the work that it has done. Reading one record counts as 1. */
  #softenIn(partition: number): number {
    const { store } = this.#deps
    const count = store.countOf(partition, 0)
    if (count === 0) return 0
    const selected = store.namesIn(partition, 0, record => this.#ranges.tombstoneOver(record, this.#step) !== undefined)
    for (const { namespace, key } of selected) this.#soften(store.record(namespace, key))
    return count + selected.length * RECORDS_PER_CHANGE
  }
}
