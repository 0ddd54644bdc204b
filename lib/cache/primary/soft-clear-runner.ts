/**
 * Runs soft clears, which make the selected values stale (deletes.md T6).
 *
 * A range tombstone cannot do that, because each value needs a version and an expiry of its own. So this member walks
 * through its partitions in slices, and serves other requests in between. Values that are written or loaded meanwhile
 * may become stale too.
 *
 * The soft clears of a cache share one circular walk. A clear joins at the current partition, and completes one lap
 * later. Each cache has its own walk, because a lap that changes many values takes long.
 *
 * A clear ends when the backups have its changes, because they answer for a primary that is busy. They must also have
 * the writes in flight: if one has just deleted a value, the walk does not find its tag, but a backup still has it.
 * The same holds for a plain clear in flight, so all data members must have this member's range tombstones. Until then
 * they could answer from their replicas or near copies.
 */

import { PARTITIONS } from '../../cluster/placement/hash.ts'
import { ACKS_ALL } from '../../cluster/rpc/fields.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import { BACKUPS_WAIT_MS } from '../../replication/write-acks.ts'
import { bytesOfTombstones, type RangeTombstone, RangeTombstones } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { Store } from '../../store/store.ts'
import { SYNCING_MS_MAX } from './scan-handler.ts'

const WALKS_MAX = 16
/** Maximum size of the ranges of one walk. It is far below the limits at which `RangeTombstones` would widen them. */
const RANGES_BYTES_MAX = 512 * 1024
const RECORDS_PER_SLICE = 4_096
/** The cost of changing one record, counted in records read. */
const RECORDS_PER_CHANGE = 16
const SLICE_PAUSE_MS = 1

export interface SoftClearRunnerDeps extends Pick<Context, 'clock' | 'stats' | 'topology'> {
  readonly replicator: Pick<
    Replicator,
    'isSyncing' | 'whenReady' | 'awaitAcks' | 'widestPendingWrite' | 'spreadTombstones'
  >
  readonly store: Pick<Store, 'namesIn' | 'countOf' | 'record' | 'lastPosition'>
  readonly soften: (record: StoredRecord | undefined) => void
}

/** `isComplete` is false if a partition was skipped, because it was still syncing or this member had stalled. */
type OnEnd = (isComplete: boolean) => void

type Replicated = Pick<StoredRecord, 'namespace' | 'key' | 'backups'>

interface RunningClear {
  readonly bytes: number
  readonly firstStep: number
  /** The deadline for its waits for syncing partitions. */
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

  /** Schedules a clear, which starts in a later turn. False if there is no capacity for it. */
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
   * The ranges of the running clears. This reuses the tombstone table, with the step of the walk as both its clock and
   * the stamp of every record. A range with the stamp `firstStep + PARTITIONS` thus matches for exactly one lap, and
   * then expires.
   */
  readonly #ranges: RangeTombstones
  #rangesBytes = 0
  /** The number of partitions that the walk has passed. */
  #step = 0
  #lastSkippedStep = -1
  /** Resolves when the backups have all changes of this walk so far. */
  #replicated: Promise<unknown> = Promise.resolve()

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
    // After a stall, other members may have changed these keys. Callers that are still waiting will retry.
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
      // The records of a syncing partition may be outdated, and a soft delete would lift them above the newer ones.
      if (!replicator.isSyncing(partition)) recordsSeen += this.#softenIn(partition)
      else if (this.#isComplete(oldest)) return this.#resumeWhenSynced(partition, oldest.waitsUntilMs)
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
      const isComplete = this.#isComplete(clear)
      const spread = this.#deps.replicator.spreadTombstones(BACKUPS_WAIT_MS)
      void Promise.all([this.#replicated, spread]).then(() => clear.onEnd(isComplete))
    }
  }

  #isComplete({ firstStep }: RunningClear): boolean {
    return this.#lastSkippedStep < firstStep
  }

  #resumeWhenSynced(partition: number, untilMs: number): void {
    const { clock, replicator } = this.#deps
    replicator.whenReady(partition, 'complete', Math.max(0, untilMs - clock.monotonic()), isReady => {
      if (!isReady) {
        this.#lastSkippedStep = this.#step
        this.#step++
      }
      clock.defer(() => this.#walk())
    })
  }

  /** Returns the work done, counted in records read. */
  #softenIn(partition: number): number {
    const { replicator, store, soften } = this.#deps
    const count = store.countOf(partition, 0)
    if (count === 0) return 0
    const selected = store.namesIn(partition, 0, record => this.#ranges.tombstoneOver(record, this.#step) !== undefined)
    let widest: Replicated | undefined = replicator.widestPendingWrite(partition)
    for (const { namespace, key } of selected) {
      const record = store.record(namespace, key)
      if (record !== undefined && record.backups > (widest?.backups ?? 0)) widest = record
      soften(record)
    }
    if (widest !== undefined) this.#awaitBackups(partition, widest)
    return count + selected.length * RECORDS_PER_CHANGE
  }

  /** A timeout counts as done too: a backup that stays silent will not confirm the clear itself either. */
  #awaitBackups(partition: number, { namespace, key, backups }: Replicated): void {
    const { replicator, store } = this.#deps
    const write = { namespace, key, backups, backupAcks: ACKS_ALL, position: store.lastPosition(partition) }
    const acked = new Promise(resolve => replicator.awaitAcks(partition, write, BACKUPS_WAIT_MS, resolve, () => {}))
    this.#replicated = this.#replicated.then(() => acked)
  }
}
