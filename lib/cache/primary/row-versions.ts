/**
 * Remembers the row version up to which each key was invalidated (deletes.md T7). So one change of a row drops one value,
 * even if it is reported repeatedly or out of order:
 *
 *   1. the row is at 5 ─ invalidate 5: the value is dropped ─ a read loads row 5 ─ invalidate 5 again: nothing is done.
 *   2. the row is at 6 ─ invalidate 6: the value is dropped ─ a read loads row 6 ─ invalidate 5, late: nothing is done.
 *
 * An application invalidates a key after it has committed the row. A load that began before the invalidation is not
 * stored. So any later value comes from this version of the row or a higher one.
 *
 * Only the primary knows the row versions, and its backups do not. If it forgets one, a value is dropped once more,
 * which only costs a load. So it forgets a row version in all cases of doubt:
 * - The key moves to another primary.
 * - Another member brings a record of the key. That record may come from an older row.
 * - The cache is cleared.
 * - There are too many row versions, or `tombstoneTtl` is over.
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
  /** With `max`, each member would take the memory for all rows at its start. */
  readonly #rows = new LRUCache<string, KnownRow>({ maxSize: ROWS_MAX, sizeCalculation: () => 1 })

  constructor(deps: RowVersionsDeps) {
    this.#deps = deps
  }

  /** The version of an earlier delete, if this row version or a higher one is known. Then nothing is left to do. */
  stampOf({ namespace, key, row }: ChangeOf<'remove'>): number | undefined {
    if (row === '') return undefined
    const known = this.#rows.peek(recordName(namespace, key))
    if (known === undefined || known.untilMs <= this.#deps.meshClock.now()) return undefined
    return isHigherRow(row, known.row) || this.#isCleared(known) ? undefined : known.stamp
  }

  /** The key was deleted, in this version. */
  remember({ namespace, key, row }: ChangeOf<'remove'>, stamp: number): void {
    if (row === '') return
    const { meshClock, tombstoneTtlMs, topology } = this.#deps
    const name = recordName(namespace, key)
    const partition = topology.partitionOf(namespace, key)
    this.#rows.set(name, { namespace, key, row, stamp, partition, untilMs: meshClock.now() + tombstoneTtlMs })
  }

  /** Another member has brought a record of the key. */
  forget(namespace: string, key: string): void {
    this.#rows.delete(recordName(namespace, key))
  }

  /** A clear may follow a reset of the origin, whose row versions then begin anew. */
  #isCleared({ namespace, key, stamp }: KnownRow): boolean {
    return this.#deps.store.tombstoneOver({ namespace, key, lifetime: undefined }, stamp) !== undefined
  }

  lose(partitions: ReadonlySet<number>): void {
    for (const [name, { partition }] of [...this.#rows.entries()])
      if (partitions.has(partition)) this.#rows.delete(name)
  }
}
