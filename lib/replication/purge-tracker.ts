/**
 * The store removes records by itself: it evicts them, they expire, or a range tombstone covers them. Such a removal has
 * no position in the log. So this module tells the partition of it, and then the readers of the log.
 */
import { Signal } from '../base/signal.ts'
import type { Evicted, Purge, RemovalListener } from '../store/memory-limit.ts'
import type { StoredRecord } from '../store/record.ts'
import type { RecordKey } from '../store/scan.ts'
import type { Store } from '../store/store.ts'
import type { PeriodicNotices } from './periodic-notices.ts'
import type { Partition } from './state/partition.ts'

export interface PurgeTrackerDeps {
  readonly store: Store
  readonly periodicNotices: Pick<PeriodicNotices, 'givenUp'>
  readonly partitionAt: (number: number) => Partition
  readonly onChanged: (record: StoredRecord) => void
}

export class PurgeTracker implements RemovalListener {
  /**
   * A record was purged, and the log does not show it. With a `position`, a reader that has the log up to there may
   * ignore it.
   */
  readonly dropped = new Signal<RecordKey & { readonly partition: number; readonly position?: number }>()
  /** A record has left no tombstone, and another log may still have an older one of its key. */
  readonly purged = new Signal<{ readonly partition: number; readonly position: number; readonly purge: Purge }>()
  /** The partition did not fit here. */
  readonly emptied = new Signal<number>()
  readonly #deps: PurgeTrackerDeps

  constructor(deps: PurgeTrackerDeps) {
    this.#deps = deps
    deps.store.reportRemovalsTo(this)
  }

  evicted(record: Evicted): void {
    const { store, partitionAt, onChanged } = this.#deps
    const { namespace, key, partition } = record
    partitionAt(partition).evicted(record)
    this.dropped.emit(record)
    // A tombstone has taken its place, and followers need it too.
    if (!store.isUnacknowledged(namespace, key)) return
    store.renew(namespace, key)
    onChanged(store.record(namespace, key) as StoredRecord)
  }

  ended(partition: number, position: number, { namespace, stamp, backups }: Purge): void {
    // Only older records were purged. A value of the same version has expired too, unless a `touch` has prolonged it.
    const purge = { namespace, stamp: stamp - 1, backups }
    this.#deps.partitionAt(partition).recordPurged(position, purge)
    this.purged.emit({ partition, position, purge })
  }

  cleared(partition: number, position: number, purge: Purge, isLate: boolean): void {
    this.#deps.partitionAt(partition).cleared(position, purge, isLate)
    this.purged.emit({ partition, position, purge })
  }

  vanished({ namespace, key }: RecordKey, partition: number, position: number): void {
    this.dropped.emit({ namespace, key, partition, position })
  }

  givenUp(partition: number, bytes: number): void {
    this.#deps.partitionAt(partition).dropped()
    this.#deps.periodicNotices.givenUp(partition, bytes)
    this.emptied.emit(partition)
  }

  isUnread(partition: number): boolean {
    return this.#deps.partitionAt(partition).isUnread
  }
}
