/**
 * Lets a primary make room for a full backup (PROTOCOL P7).
 *
 * A member evicts only its own values. If a backup is full before its primaries are, their copies push these values out.
 * In the end it must give up whole partitions, with the copies of all caches. That needs little: three processes on two
 * hosts, or two processes of which one holds a few more bytes.
 *
 *   a batch of writes ─▶ the backup answers that it is nearly full of copies ─▶ the primary evicts more than it has sent
 *
 * So the primaries shrink only while they get writes, and only until their copies fit.
 */
import { PARTITIONS } from '../placement/hash.ts'
import type { PartitionTable } from '../placement/partition-table.ts'
import type { Store } from '../store/store.ts'
import type { Context } from '../topology/context.ts'

/** A backup is full if further copies may take less than this part of its memory. */
const ROOM_SHARE_MIN = 1 / 32
/** A primary helps only if it can keep own values in this part of its memory. Usually they take half of it. */
const KEPT_SHARE_MIN = 0.3
/** Other backups have some of the evicted values. So the primary evicts so many times more than it has sent. */
const EXTRA_FACTOR = 3
/** This keeps the turn short. */
const EXTRA_BYTES_MAX = 256 * 1024

export interface FullBackupsDeps extends Pick<Context, 'self' | 'topology'> {
  readonly store: Pick<Store, 'bytesMax' | 'copyRoom' | 'evictOwn'>
}

/** The partitions that a member is primary of, and first backup of. */
interface Counts {
  readonly table: PartitionTable
  readonly own: number
  readonly copied: number
}

export class FullBackups {
  readonly #deps: FullBackupsDeps
  #counts: Counts | undefined

  constructor(deps: FullBackupsDeps) {
    this.#deps = deps
  }

  /** The memory of this member for each of its partitions. 0 if it has room, or has no partitions yet. */
  get partitionBytesIfFull(): number {
    const { bytesMax, copyRoom } = this.#deps.store
    if (copyRoom >= bytesMax * ROOM_SHARE_MIN) return 0
    const { own, copied } = this.#count()
    return own === 0 ? 0 : Math.ceil(bytesMax / (own + copied))
  }

  /** A full backup has got writes. One that is far too small must not empty the other members. */
  makeRoom(partitionBytes: number, sentBytes: number): void {
    const { store } = this.#deps
    if (partitionBytes * this.#count().own < store.bytesMax * KEPT_SHARE_MIN) return
    store.evictOwn(sentBytes + Math.min(sentBytes * EXTRA_FACTOR, EXTRA_BYTES_MAX))
  }

  #count(): Counts {
    const { topology, self } = this.#deps
    const table = topology.table()
    if (this.#counts?.table === table) return this.#counts
    let copied = 0
    for (let partition = 0; partition < PARTITIONS; partition++) if (table.replicaAt(partition, 1) === self) copied++
    this.#counts = { table, own: table.partitionsOf(self).length, copied }
    return this.#counts
  }
}
