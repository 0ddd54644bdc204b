/**
 * Makes a long loop of calls yield to the event loop (requests.md Q12).
 *
 * A call that this process can answer settles without I/O, so `for (…) await cache.get(id)` would never return to the
 * event loop. Other members need this one as a primary, a backup and a holder, and their writes would wait for the loop.
 *
 * Only the result of a call is delayed, never its work. So calls take effect in the order in which they were made.
 */
import type { Clock } from '../base/ports/runtime.ts'
import { TurnTimer } from '../cache/client/turn-timer.ts'

const TURN_MS_MAX = 5
/** Starting the timer costs more than a local read, and most turns make only a few calls. */
const CALLS_PER_TIMER_START = 8

export class CallPacer {
  readonly #timer: TurnTimer
  #untimedCalls = 0

  constructor(clock: Clock) {
    this.#timer = new TurnTimer(clock, TURN_MS_MAX)
  }

  /**
   * Runs a call now. If the turn has lasted too long, the result or error is delivered when the turn ends. An exception
   * becomes a rejection. This is not an async function, because its frame would take half the time of a near read.
   */
  run<T>(call: () => Promise<T>): Promise<T> {
    try {
      return this.#pace(call())
    } catch (error) {
      return this.#pace(Promise.reject(error))
    }
  }

  #pace<T>(result: Promise<T>): Promise<T> {
    if (!this.#timer.isRunning && ++this.#untimedCalls < CALLS_PER_TIMER_START) return result
    this.#untimedCalls = 0
    const turnEnd = this.#timer.endIfOverdue()
    return turnEnd === undefined ? result : result.finally(() => turnEnd)
  }
}
