/**
 * Deduplicates invalidations by remembering the highest row version for which each key was invalidated. One change of a
 * row then drops the value once, even if it is reported repeatedly or out of order:
 *
 *   1. the row is at 5 ─ invalidate 5: the value is dropped ─ a read loads row 5 ─ invalidate 5 again: nothing is done.
 *   2. the row is at 6 ─ invalidate 6: the value is dropped ─ a read loads row 6 ─ invalidate 5, late: nothing is done.
 *
 * This is safe because an application invalidates a key after it has committed the row, and a load that began before
 * the invalidation is not stored. Any later value therefore comes from this version of the row or a higher one.
 *
 * Row versions are not replicated. Forgetting one only drops a value once more, which costs a load, so the primary
 * forgets it whenever there is doubt:
 * - The key moves to another primary.
 * - A record of the key arrives from another member. It may come from an older row.
 * - The cache is cleared.
 * - There are too many row versions, or `tombstoneTtl` has passed.
 *
 * A row version is a whole number or a position in a log, because a wrong order would leave an outdated value in the
 * cache unnoticed. Arbitrary strings may sort wrongly, as `v9` and `v10` do, and two changes may share a date.
 */
import { LRUCache } from 'lru-cache'
import { recordName } from '../../base/bytes.ts'
import { isHigherRow } from '../../base/codec/numbers.ts'
import type { ChangeOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Store } from '../../store/store.ts'

const ROWS_MAX = 16_384

export interface RowVersionsDeps extends Pick<Context, 'topology' | 'meshClock' | 'tombstoneTtlMs'> {
  readonly store: Pick<Store, 'tombstoneOver'>
}

interface KnownRow {
  readonly namespace: string
  readonly key: string
  readonly row: string
  /** The version of the delete. A repeated invalidation waits for backups that have this version. */
  readonly stamp: number
  readonly partition: number
  readonly untilMs: number
}

export class RowVersions {
  readonly #deps: RowVersionsDeps
  /** Limited by `maxSize`, because `max` would preallocate the memory for all rows in every member. */
  readonly #rows = new LRUCache<string, KnownRow>({ maxSize: ROWS_MAX, sizeCalculation: () => 1 })

  constructor(deps: RowVersionsDeps) {
    this.#deps = deps
  }

  /** If the request is a duplicate, the stamp of the earlier delete for the same or a higher row version. */
  stampOf({ namespace, key, row }: ChangeOf<'remove'>): number | undefined {
    if (row === '') return undefined
    const known = this.#rows.peek(recordName(namespace, key))
    if (known === undefined || known.untilMs <= this.#deps.meshClock.now()) return undefined
    return isHigherRow(row, known.row) || this.#isCleared(known) ? undefined : known.stamp
  }

  /** Records the row version of a delete that was applied under `stamp`. */
  remember({ namespace, key, row }: ChangeOf<'remove'>, stamp: number): void {
    if (row === '') return
    const { meshClock, tombstoneTtlMs, topology } = this.#deps
    const name = recordName(namespace, key)
    const partition = topology.partitionOf(namespace, key)
    this.#rows.set(name, { namespace, key, row, stamp, partition, untilMs: meshClock.now() + tombstoneTtlMs })
  }

  /** Call it when a record of the key arrives from another member. */
  forget(namespace: string, key: string): void {
    this.#rows.delete(recordName(namespace, key))
  }

  /** A clear voids the row version, because it may follow a reset of the origin that restarts the numbering. */
  #isCleared({ namespace, key, stamp }: KnownRow): boolean {
    return this.#deps.store.tombstoneOver({ namespace, key, lifetime: undefined }, stamp) !== undefined
  }

  lose(partitions: ReadonlySet<number>): void {
    for (const [name, { partition }] of [...this.#rows.entries()])
      if (partitions.has(partition)) this.#rows.delete(name)
  }
}
