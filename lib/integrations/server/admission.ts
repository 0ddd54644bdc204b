/**
 * Limits how long clients may start commands in one turn of the event loop. Further clients wait in FIFO order.
 *
 * `Turns` slices the work of one client, but each of a thousand clients may have a single large command. Run in one
 * turn, these would block the process until the other members declare it dead.
 */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'

/** With less time, a server in a busy application would serve too few clients. */
const TURN_MS_MAX = 25

class Admission {
  /** When the first client of this turn began. */
  #startMs: number | undefined
  /** Each client waits at most once. It stays queued if it disconnects, because its commands still run. */
  #waiting = 0
  #last = Promise.resolve()

  /** False if the client has to `wait`. */
  enter(): boolean {
    if (this.#waiting > 0 || this.#isTurnFull) return false
    if (this.#startMs === undefined) this.#beginTurn()
    return true
  }

  /** Each turn admits at least one client. */
  wait(): Promise<void> {
    this.#waiting++
    this.#last = this.#last.then(async () => {
      if (this.#isTurnFull) {
        await nextTurn()
        this.#beginTurn()
      }
      this.#waiting--
    })
    return this.#last
  }

  get #isTurnFull(): boolean {
    return this.#startMs !== undefined && performance.now() - this.#startMs > TURN_MS_MAX
  }

  #beginTurn(): void {
    this.#startMs = performance.now()
    setImmediate(() => {
      this.#startMs = undefined
    })
  }
}

/** All servers share it, as they share the thread of the application. */
export const admission = new Admission()
