/**
 * Lets a primary make room for a full backup (PROTOCOL P7).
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

export interface FullBackupsDeps extends Pick<Context, 'self' | 'clock' | 'topology' | 'versions'> {
  readonly store: Pick<Store, 'bytesMax' | 'backupCapacity' | 'namespaces' | 'ownBytesOf' | 'evictOwn'>
}

export class FullBackups {
  readonly #deps: FullBackupsDeps
  #settledAtMs = 0
  #placedAtMs = 0

  constructor(deps: FullBackupsDeps) {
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

  /** A full backup has got a batch. A replaced version makes room, or else the cache that takes most of its memory. */
  makeRoom(backup: PeerId, memoryBytes: number, sentBytes: number): void {
    const { store, clock, versions, self } = this.#deps
    if (clock.monotonic() < this.#settledAtMs) return
    const needs = this.#needsOf(backup)
    const fill = sumOf(needs) / memoryBytes
    const ownFill = sumOf(this.#needsOf(self)) / store.bytesMax
    if (fill < FAIR_FILL || ownFill / fill < KEPT_SHARE_MIN) return
    const replaced = needs.filter(({ namespace, bytes }) => bytes > 0 && versions.isReplaced(namespace))
    const largest = (replaced.length > 0 ? replaced : needs).reduce((one, other) =>
      other.bytes > one.bytes ? other : one
    )
    store.evictOwn(largest.namespace, sentBytes + Math.min(sentBytes * EXTRA_FACTOR, EXTRA_BYTES_MAX))
  }

  /** The bytes that a member needs for each cache with backups, if all partitions are as large as those of this primary. */
  #needsOf(member: PeerId): Need[] {
    const { store, topology, versions, self } = this.#deps
    const table = topology.table()
    const ownPartitions = table.countUpTo(self, 0)
    return store.namespaces().map(namespace => {
      const backups = versions.declared(namespace)?.backups ?? 1
      const factor = backups > 0 && ownPartitions > 0 ? table.countUpTo(member, backups) / ownPartitions : 0
      return { namespace, bytes: store.ownBytesOf(namespace) * factor }
    })
  }
}

interface Need {
  readonly namespace: string
  readonly bytes: number
}

function sumOf(needs: readonly Need[]): number {
  return needs.reduce((sum, { bytes }) => sum + bytes, 0)
}
