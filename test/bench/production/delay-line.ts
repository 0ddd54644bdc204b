/**
 * Delays callbacks by fractions of a millisecond, which the timers of Node.js cannot do. It blocks its thread in short
 * sleeps, and lets the event loop read the sockets between them. So it belongs in a process that does nothing else.
 */

/** Bytes that arrive during a sleep are noticed only after it, so this is the jitter under load. */
const SLEEP_MS_MAX = 0.1
const NEVER_NOTIFIED = new Int32Array(new SharedArrayBuffer(4))

export class DelayLine {
  delayMs = 0
  readonly #queue: { readonly dueMs: number; readonly deliver: () => void }[] = []

  add(deliver: () => void): void {
    if (this.#queue.length === 0) setImmediate(() => this.#advance())
    this.#queue.push({ dueMs: performance.now() + this.delayMs, deliver })
  }

  #advance(): void {
    const waitMs = this.#untilNextMs()
    if (waitMs > 0) Atomics.wait(NEVER_NOTIFIED, 0, 0, Math.min(waitMs, SLEEP_MS_MAX))
    while (this.#untilNextMs() <= 0) this.#queue.shift()?.deliver()
    if (this.#queue.length > 0) setImmediate(() => this.#advance())
  }

  #untilNextMs(): number {
    return (this.#queue[0]?.dueMs ?? Infinity) - performance.now()
  }
}
