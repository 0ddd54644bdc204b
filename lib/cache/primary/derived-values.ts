/**
 * The values that a primary has made from earlier ones while a clear is under way (deletes.md T4). A `touch` or an `add` may
 * come between the two rounds of the clear. It gives an old value a version above that of the tombstone.
 */

import type { StoredRecord } from '../../store/record.ts'
import { stampOf } from '../../store/version.ts'

/** The second round of a clear has come by then. */
const ROUND_MS_MAX = 60_000
/** The size of one list. It holds about 10,000 values with short keys. */
const LIST_BYTES_MAX = 1024 * 1024
const OVERHEAD_BYTES = 80

type Derived = Pick<StoredRecord, 'namespace' | 'key' | 'stamp'>

export class DerivedValues {
  /** In the order of their versions. A full list replaces the one before it. */
  #lists: [full: Derived[], latest: Derived[]] = [[], []]
  #latestBytes = 0
  /** No clear needs the values with a later version. So counters pay nothing in a mesh without clears. */
  #untilStamp = 0

  /** The first round of a clear has come. Its tombstone will cover all versions up to now. */
  clearBegan(nowMs: number): void {
    this.#untilStamp = stampOf(nowMs + ROUND_MS_MAX)
  }

  note(record: StoredRecord | undefined): void {
    if (record?.kind !== 'value' || record.stamp > this.#untilStamp) return
    const { namespace, key, stamp } = record
    const [, latest] = this.#lists
    // A `touch` may keep the version.
    if (stamp <= (latest.at(-1)?.stamp ?? 0)) return
    latest.push({ namespace, key, stamp })
    this.#latestBytes += key.length + OVERHEAD_BYTES
    if (this.#latestBytes <= LIST_BYTES_MAX) return
    this.#lists = [latest, []]
    this.#latestBytes = 0
  }

  /** The values that have got a version above `stamp`. */
  since(stamp: number): Derived[] {
    return this.#lists.flatMap(list => list.slice(list.findLastIndex(derived => derived.stamp <= stamp) + 1))
  }
}
