/**
 * Measures how long the current turn of the event loop has lasted, so that long work can yield.
 *
 * Node does not report the start of a turn, so the timer starts at its first use, and a deferred callback stops it.
 */
import type { Clock } from '../../base/ports/runtime.ts'

interface Turn {
  readonly beganMs: number
  readonly end: Promise<void>
}

export class TurnTimer {
  readonly #clock: Clock
  readonly #limitMs: number
  #turn: Turn | undefined

  constructor(clock: Clock, limitMs: number) {
    this.#clock = clock
    this.#limitMs = limitMs
  }

  get isRunning(): boolean {
    return this.#turn !== undefined
  }

  /** If this turn has exceeded the limit, returns a promise for its end, which all callers in the turn share. */
  endIfOverdue(): Promise<void> | undefined {
    const nowMs = this.#clock.monotonic()
    this.#turn ??= { beganMs: nowMs, end: this.#stopAfterTurn() }
    return nowMs - this.#turn.beganMs > this.#limitMs ? this.#turn.end : undefined
  }

  #stopAfterTurn(): Promise<void> {
    return new Promise(resolve => {
      this.#clock.defer(() => {
        this.#turn = undefined
        resolve()
      })
    })
  }
}
