/**
 * The time limit of one script. A script must not fail for a delay that it has not caused: a blocked event loop of the
 * application, or the backpressure of `PUBLISH`. So the timer counts ticks, and each such delay counts as one tick at most.
 * If it counted as none, an endless loop of `PUBLISH` could hold up all other scripts for ever.
 */
export const SCRIPT_MS_MAX = 1_000
const TICK_MS = 50

export class ScriptTimer {
  readonly #interval: NodeJS.Timeout
  #elapsedMs = 0
  /** While the script waits for a command, `#elapsedMs` does not exceed this. */
  #ceilingMs = Number.POSITIVE_INFINITY

  constructor(onTimeout: () => void) {
    this.#interval = setInterval(() => {
      this.#elapsedMs = Math.min(this.#elapsedMs + TICK_MS, this.#ceilingMs)
      if (this.#elapsedMs > SCRIPT_MS_MAX) onTimeout()
    }, TICK_MS)
  }

  async pausedFor<T>(command: Promise<T>): Promise<T> {
    this.#ceilingMs = this.#elapsedMs + TICK_MS
    try {
      return await command
    } finally {
      this.#ceilingMs = Number.POSITIVE_INFINITY
    }
  }

  stop(): void {
    clearInterval(this.#interval)
  }
}
