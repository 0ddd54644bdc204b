/**
 * Lets a primary make room for a full backup (replication.md P7).
 *
 * A member evicts only its own values. If a backup is full before its primaries are, their copies push these values out.
 * In the end it must give up whole partitions, with the copies of all caches. This happens easily: three processes on two
 * hosts, or two processes of which one holds a few more bytes.
 *
 *   a batch ─▶ the backup answers that it is nearly full of copies ─▶ the primary evicts more than it has sent
 */
import type { PeerId } from '../base/ports/transport.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'

/** A backup is full if further copies may take less than this part of its memory. */
const FREE_SHARE_MIN = 1 / 32
/** While a member restarts, its neighbour is full only for some seconds. That must not cost the values of others. */
const SETTLED_MS = 30_000
/** A primary helps only if it can still use this part of its memory. A backup that is far too small must not empty it. */
const KEPT_SHARE_MIN = 0.45
/** A primary evicts nothing if it uses less than this part of its share of the backup. */
const FAIR_FILL = 0.8
/** Other backups have some of the evicted values. So the primary evicts so many times more than it has sent. */
const EXTRA_FACTOR = 3
/** This keeps the turn short. */
const EXTRA_BYTES_MAX = 256 * 1024

export interface BackupPressureDeps extends Pick<Context, 'self' | 'clock' | 'topology' | 'versions'> {
  readonly store: Pick<Store, 'bytesMax' | 'backupCapacity' | 'namespaces' | 'ownBytesOf' | 'evictOwn'>
}

export class BackupPressure {
  readonly #deps: BackupPressureDeps
  #settledAtMs = 0
  #placedAtMs = 0

  constructor(deps: BackupPressureDeps) {
    this.#deps = deps
  }

  /** The memory limit of this member, or 0 if it has capacity for copies. */
  get memoryIfFull(): number {
    const { bytesMax, backupCapacity } = this.#deps.store
    return backupCapacity < bytesMax * FREE_SHARE_MIN ? bytesMax : 0
  }

  /** A newcomer soon after a new table may be the restarted member. Later ones do not count, because of crash loops. */
  tableChanged(isOnlyUnplaced: boolean): void {
    const nowMs = this.#deps.clock.monotonic()
    if (!isOnlyUnplaced) this.#placedAtMs = nowMs
    if (nowMs < this.#placedAtMs + SETTLED_MS) this.#settledAtMs = nowMs + SETTLED_MS
  }

  /** A full backup has got a batch. The caches make room by the same rule as in a full member, with their sizes there. */
  makeRoom(backup: PeerId, memoryBytes: number, sentBytes: number): void {
    const { store, clock, self } = this.#deps
    if (clock.monotonic() < this.#settledAtMs) return
    const factors = this.#factorsOf(backup)
    const fill = this.#neededBytes(factors) / memoryBytes
    const ownFill = this.#neededBytes(this.#factorsOf(self)) / store.bytesMax
    if (fill < FAIR_FILL || ownFill / fill < KEPT_SHARE_MIN) return
    const bytes = sentBytes + Math.min(sentBytes * EXTRA_FACTOR, EXTRA_BYTES_MAX)
    store.evictOwn(bytes, namespace => factors.get(namespace) ?? 0)
  }

  /**
   * For each cache with backups, the bytes that a member needs for one byte of this primary's own values. This assumes that
   * all partitions are as large as those here.
   */
  #factorsOf(member: PeerId): Map<string, number> {
    const { store, topology, versions, self } = this.#deps
    const table = topology.table()
    const ownPartitions = table.countUpTo(self, 0)
    const factorOf = (namespace: string): number => {
      const backups = versions.declared(namespace)?.backups ?? 1
      return backups > 0 && ownPartitions > 0 ? table.countUpTo(member, backups) / ownPartitions : 0
    }
    return new Map(store.namespaces().map(namespace => [namespace, factorOf(namespace)]))
  }

  #neededBytes(factors: ReadonlyMap<string, number>): number {
    return [...factors].reduce((sum, [namespace, factor]) => sum + this.#deps.store.ownBytesOf(namespace) * factor, 0)
  }
}
