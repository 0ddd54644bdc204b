/**
 * Limits how many single-key loads the `getMany` calls of this process have in flight. Each cache has one limiter.
 *
 * At most `loadConcurrency` calls of the origin run at a time, and a load that waits too long at the gate fails. A
 * large `getMany` therefore holds its remaining keys back until this limiter has capacity.
 */
import { HighChurnMap } from '../../base/high-churn-map.ts'

export class BatchLoadLimiter {
  #calls = 0
  /** The number of reads in flight, by encoded key. */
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
   * Whether a call with `running` reads in flight may start another. A key that is already being read causes no extra
   * load, so it always may. Each call is also guaranteed an equal share of the limit, so that a small call does not
   * wait behind a large one.
   */
  hasCapacity(key: string, running: number, loadConcurrency: number): boolean {
    if (this.#reads.size < loadConcurrency || this.#reads.get(key) !== undefined) return true
    return running + 1 <= loadConcurrency / this.#calls
  }

  /** Whether a call with no reads in flight may start `count` of them at once. */
  hasCapacityForAll(count: number, loadConcurrency: number): boolean {
    return this.#reads.size + count <= loadConcurrency || count <= loadConcurrency / this.#calls
  }

  count(key: string, by: 1 | -1): void {
    const reads = (this.#reads.get(key) ?? 0) + by
    if (reads > 0) this.#reads.set(key, reads)
    else this.#reads.delete(key)
  }
}
