/**
 * Tracks calls that consist of several requests, such as `update` and `size`, so that a leaving member can finish them
 * first. Waiting for the open requests is not enough, because such a call has none between two of its steps.
 */
import { SequenceMap } from '../../base/sequence-map.ts'

export class CallTracker {
  /**
   * Keyed by sequence number. A set of promises would keep their results alive for too long (`base/high-churn-map.ts`).
   */
  readonly #running = new SequenceMap<true>()
  #last = 0

  track<T>(call: Promise<T>): Promise<T> {
    const number = ++this.#last
    this.#running.set(number, true)
    return call.finally(() => this.#running.delete(number))
  }

  /** Returns a predicate that becomes true once all calls that are running now have completed. */
  watch(): () => boolean {
    const last = this.#last
    return () => (this.#running.first ?? Number.POSITIVE_INFINITY) > last
  }
}
