/**
 * A priority queue of the keys that a refill has yet to fetch, the most read first. It merges the lists of several
 * primaries. Keys are only bucketed by powers of two of their read counts, which avoids a long blocking sort.
 */
import type { PopularKey } from '../../cluster/rpc/near-messages.ts'

export class RefillQueue {
  /** Indexed by the number of leading zeros in the read count, so the most read keys come first. */
  readonly #groups = Array.from({ length: 33 }, (): PopularKey[] => [])
  #added = 0
  #size = 0

  get size(): number {
    return this.#size
  }

  /** The share of the keys that have left the queue. */
  get takenShare(): number {
    return this.#added === 0 ? 1 : 1 - this.#size / this.#added
  }

  add(popular: PopularKey): void {
    this.#groups[Math.clz32(popular.reads)]?.push(popular)
    this.#added++
    this.#size++
  }

  /** The next `count` keys, or all if there are fewer. */
  peek(count: number): PopularKey[] {
    const keys: PopularKey[] = []
    for (const group of this.#groups) keys.push(...group.slice(0, count - keys.length))
    return keys
  }

  remove(count: number): void {
    let removed = 0
    for (const group of this.#groups) removed += group.splice(0, count - removed).length
    this.#size -= removed
  }
}
