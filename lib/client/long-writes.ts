/**
 * The running calls that take several requests, such as `update` and `size`. A member that leaves finishes them first. Its open
 * requests do not show them, because there is none between two steps.
 */
export class LongWrites {
  readonly #running = new Set<Promise<unknown>>()

  track<T>(write: Promise<T>): Promise<T> {
    this.#running.add(write)
    return write.finally(() => this.#running.delete(write))
  }

  /** Returns a function that tells whether all writes that run now have ended. */
  watch(): () => boolean {
    const writes = [...this.#running]
    return () => !writes.some(write => this.#running.has(write))
  }
}
