/**
 * The running calls that take several requests, such as `update` and `size`. A member that leaves finishes them first.
 * Its open requests do not show them, because there is none between two steps.
 */
import { SequenceMap } from '../../base/sequence-map.ts'

export class CallTracker {
  /** By their numbers. A set of promises would keep their results in memory for long (`base/high-churn-map.ts`). */
  readonly #running = new SequenceMap<true>()
  #last = 0

  track<T>(call: Promise<T>): Promise<T> {
    const number = ++this.#last
    this.#running.set(number, true)
    return call.finally(() => this.#running.delete(number))
  }

  /** Returns a function that tells whether all calls that run now have completed. */
  watch(): () => boolean {
    const last = this.#last
    return () => (this.#running.first ?? Number.POSITIVE_INFINITY) > last
  }
}
