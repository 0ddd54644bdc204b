/**
 * Limits the keys that all calls of `getMany` in this process load one by one, for each cache.
 *
 * The origin takes `loadConcurrency` calls at a time, and a load that waits too long for it fails. So the other keys of a
 * `getMany` wait here.
 */
import { HighChurnMap } from '../../base/high-churn-map.ts'

export class BatchLoadLimiter {
  #calls = 0
  /** The number of reads under way, by their encoded key. */
  readonly #reads = new HighChurnMap<string, number>()

  async duringCall<T>(call: () => Promise<T>): Promise<T> {
    this.#calls++
    try {
      return await call()
    } finally {
      this.#calls--
    }
  }

  /**
   * Whether a call with `running` reads may begin one more. A key that is under way adds no load. Each call also has its
   * share of the limit, so that a small call does not wait for a large one.
   */
  hasCapacity(key: string, running: number, loadConcurrency: number): boolean {
    if (this.#reads.size < loadConcurrency || this.#reads.get(key) !== undefined) return true
    return running + 1 <= loadConcurrency / this.#calls
  }

  /** Whether a call without running reads may begin `count` of them at once. */
  hasCapacityForAll(count: number, loadConcurrency: number): boolean {
    return this.#reads.size + count <= loadConcurrency || count <= loadConcurrency / this.#calls
  }

  count(key: string, by: 1 | -1): void {
    const reads = (this.#reads.get(key) ?? 0) + by
    if (reads > 0) this.#reads.set(key, reads)
    else this.#reads.delete(key)
  }
}
