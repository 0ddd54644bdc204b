/**
 * Makes a primary evict values on behalf of a backup that is nearly full.
 *
 * A member evicts only its own values, never single copies. If a backup fills up before its primaries do, their copies
 * displace its own values, and in the end it has to drop whole partitions, with the copies of all caches. That happens
 * easily: with three processes on two hosts, or with two of which one holds a few more bytes.
 *
 *   a batch ─▶ the backup replies that it is nearly full of copies ─▶ the primary evicts more than it has sent
 *
 * The mesh thus gives up capacity before it gives up backups, because an application relies on those, most of all for a
 * small cache such as sessions. Three processes on two hosts hold half as many values as they could with missing
 * backups. The backup cannot drop only the copies of its largest cache, because each takeover and merge would have to
 * know which caches a log lacks.
 */
import type { PeerId } from '../base/ports/transport.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'

/** A backup reports that it is full if less than this share of its memory is left for further copies. */
const FREE_SHARE_MIN = 1 / 32
/**
 * Grace period after a new table. While a member restarts, its neighbour is full for only a few seconds, which must not
 * cause evictions at other members.
 */
const SETTLED_MS = 30_000
/** A primary evicts only if it can still use this share of its memory, so that an undersized backup cannot empty it. */
const KEPT_SHARE_MIN = 0.45
/** A primary evicts nothing while it uses less than this fraction of its fair share of the backup's memory. */
const FAIR_FILL = 0.8
/** Some evicted values have their copies at other backups, so the primary evicts this multiple of the batch on top. */
const EXTRA_FACTOR = 3
/** Caps the extra eviction per batch, to keep the turn short. */
const EXTRA_BYTES_MAX = 256 * 1024

export interface BackupPressureDeps extends Pick<Context, 'self' | 'clock' | 'topology' | 'versions'> {
  readonly store: Pick<
    Store,
    'bytesMax' | 'backupCapacity' | 'namespaces' | 'ownBytesOf' | 'withoutBackupsIn' | 'evictOwn'
  >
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

  /**
   * Starts the grace period. A newcomer that arrives soon after a new table may be the restarted member, and extends
   * it. Later newcomers do not, or a crash loop would extend it forever.
   */
  tableChanged(isOnlyUnplaced: boolean): void {
    const nowMs = this.#deps.clock.monotonic()
    if (!isOnlyUnplaced) this.#placedAtMs = nowMs
    if (nowMs < this.#placedAtMs + SETTLED_MS) this.#settledAtMs = nowMs + SETTLED_MS
  }

  /**
   * Evicts after a full backup has received a batch. The cache is chosen as in a full member, but by the estimated
   * sizes of the caches at the backup.
   */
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
   * For each cache with backups, the bytes that a member needs per byte of this primary's own values. This assumes that
   * all partitions are as large as the local ones.
   */
  #factorsOf(member: PeerId): Map<string, number> {
    const { store, topology, versions, self } = this.#deps
    const table = topology.table()
    const ownPartitions = table.countUpTo(self, 0)
    const factorOf = (namespace: string): number => {
      const backups = versions.declared(namespace)?.backups ?? 1
      if (backups === 0 || ownPartitions === 0) return 0
      // A value without a backup takes memory only at its primary.
      const singleShare = Math.min(
        1,
        store.withoutBackupsIn(namespace).bytes / Math.max(1, store.ownBytesOf(namespace))
      )
      const partitions = singleShare * table.countUpTo(member, 0) + (1 - singleShare) * table.countUpTo(member, backups)
      return partitions / ownPartitions
    }
    return new Map(store.namespaces().map(namespace => [namespace, factorOf(namespace)]))
  }

  #neededBytes(factors: ReadonlyMap<string, number>): number {
    return [...factors].reduce((sum, [namespace, factor]) => sum + this.#deps.store.ownBytesOf(namespace) * factor, 0)
  }
}
