/**
 * The order in which the values of one cache are evicted. They wait in two queues, and a read only sets a flag. At the
 * front of its queue, a value that was read meanwhile is spared:
 *
 *     new ─▶ newcomers ─ read ─▶ regulars ◀─ read ─┐
 *               └─ evicted          └──────┴───────┘
 *
 * Values that are never read again are evicted early, so a scan does not empty the cache. This is S3-FIFO (Yang and
 * others, 2023) without its ghost list. Instead, a regular is evicted periodically, regardless of the number of
 * newcomers. Otherwise regulars that are no longer read could stay forever, and crowd out the current working set.
 */
import { LinkedRows } from './linked-rows.ts'
import { EVICTION_LINKS, FLAG, FLAGS, type RowTable } from './rows.ts'

const NEWCOMERS = 0
const REGULARS = 1
/** While newcomers are at most this share of all values, regulars are evicted instead. */
const NEWCOMERS_SHARE = 0.3
/** One in this many evictions takes a regular, regardless of that share. */
const REGULAR_ONE_IN = 64
/** Maximum number of values that are spared in a row, so that no write scans a whole cache. */
const SPARED_MAX = 1_000

export class EvictionOrder {
  readonly #rows: RowTable
  readonly #queues: LinkedRows
  #newcomers = 0
  #regulars = 0
  #evictions = 0

  constructor(rows: RowTable) {
    this.#rows = rows
    this.#queues = new LinkedRows(rows, EVICTION_LINKS, 2)
  }

  add(id: number): void {
    this.#queues.linkLast(NEWCOMERS, id)
    this.#newcomers++
  }

  /** See `LinkedRows.relink`. */
  relink(id: number): void {
    this.#queues.relink(id)
  }

  remove(id: number): void {
    this.#queues.unlink(id)
    const flags = this.#rows.get(id, FLAGS)
    if ((flags & FLAG.regular) === 0) this.#newcomers--
    else this.#regulars--
    // The flag `used` stays, because the value may return with other bytes.
    this.#rows.set(id, FLAGS, flags & ~FLAG.regular)
  }

  /** The value to evict now, or `NO_RECORD`. */
  next(): number {
    const isRegularsTurn = ++this.#evictions % REGULAR_ONE_IN === 0
    for (let spared = 0; ; spared++) {
      const hasManyNewcomers = this.#newcomers > (this.#newcomers + this.#regulars) * NEWCOMERS_SHARE
      const isRegular = this.#regulars > 0 && (isRegularsTurn || !hasManyNewcomers)
      const id = this.#queues.first(isRegular ? REGULARS : NEWCOMERS)
      if (spared === SPARED_MAX || !this.#rows.hasFlag(id, FLAG.used)) return id
      this.remove(id)
      this.#queues.linkLast(REGULARS, id)
      this.#regulars++
      this.#rows.set(id, FLAGS, (this.#rows.get(id, FLAGS) & ~FLAG.used) | FLAG.regular)
    }
  }
}
