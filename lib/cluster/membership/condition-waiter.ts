/**
 * Waits for a state that members reach together, for example that all are linked. Only a step of the protocol can
 * change that state, so each condition is checked again after every step.
 */
import { unlessAborted } from '../../base/async.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import { Waiters } from '../../base/waiters.ts'

export interface WaitOptions {
  readonly signal?: AbortSignal | undefined
  readonly timeoutMs?: number | undefined
}

export class ConditionWaiter {
  readonly #clock: Clock
  readonly #stopped: AbortSignal
  readonly #waiters = new Waiters()
  #openWaits = 0

  constructor(clock: Clock, stopped: AbortSignal) {
    this.#clock = clock
    this.#stopped = stopped
  }

  get isAnyOpen(): boolean {
    return this.#openWaits > 0
  }

  recheck(): void {
    this.#waiters.wakeAll()
  }

  /** True when the condition holds or this member has stopped; false if the time is up first. */
  async until(condition: () => boolean, { signal, timeoutMs }: WaitOptions): Promise<boolean> {
    const endMs = timeoutMs === undefined ? undefined : this.#clock.monotonic() + timeoutMs
    this.#openWaits++
    try {
      while (!this.#stopped.aborted && !condition()) {
        const leftMs = endMs === undefined ? undefined : endMs - this.#clock.monotonic()
        if (leftMs !== undefined && leftMs <= 0) return false
        await unlessAborted(signal, () => this.#waiters.next(this.#clock, leftMs))
      }
      return true
    } finally {
      this.#openWaits--
    }
  }
}
