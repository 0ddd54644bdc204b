/**
 * The running calls that take several requests, such as `update` and `size`. A member that leaves finishes them first.
 * Its open requests do not show them, because there is none between two steps.
 */
export class LongCalls {
  readonly #running = new Set<Promise<unknown>>()

  track<T>(call: Promise<T>): Promise<T> {
    this.#running.add(call)
    return call.finally(() => this.#running.delete(call))
  }

  /** Returns a function that tells whether all calls that run now have ended. */
  watch(): () => boolean {
    const calls = [...this.#running]
    return () => !calls.some(call => this.#running.has(call))
  }
}
