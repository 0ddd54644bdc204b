/**
 * Reports to replication the records that the store removes on its own: by eviction, by expiry, or under a range
 * tombstone. Such a removal is no entry in the log. This module therefore notifies the partition, which keeps a purge
 * mark (replication.md P7), and then the other readers of the log.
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
   * A record was removed without an entry in the log. If there is a `position`, a reader that has the log up to there
   * may ignore the removal.
   */
  readonly dropped = new Signal<RecordKey & { readonly partition: number; readonly position?: number }>()
  /** A record was removed without a tombstone, and another log may still have an older record of its key. */
  readonly purged = new Signal<{ readonly partition: number; readonly position: number; readonly purge: Purge }>()
  /** The local copy of a partition was dropped for lack of memory. */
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
    // If the eviction left a tombstone in the record's place, the followers need that too.
    if (!store.isUnacknowledged(namespace, key)) return
    store.renew(namespace, key)
    onChanged(store.record(namespace, key) as StoredRecord)
  }

  tombstoneExpired(partition: number, position: number, { namespace, stamp, backups }: Purge): void {
    // The mark covers only lower versions. A value of the same version has expired too, unless a `touch` extended it.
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

  partitionDropped(partition: number, bytes: number): void {
    this.#deps.partitionAt(partition).dropped()
    this.#deps.periodicNotices.givenUp(partition, bytes)
    this.emptied.emit(partition)
  }

  isUnread(partition: number): boolean {
    return this.#deps.partitionAt(partition).isUnread
  }
}
