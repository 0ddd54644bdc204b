/**
 * Lets callers wait for a condition on the membership, for example that all members are linked. That state only changes
 * in a protocol step, so every condition is checked again after each step.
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
  #waiterCount = 0

  constructor(clock: Clock, stopped: AbortSignal) {
    this.#clock = clock
    this.#stopped = stopped
  }

  get hasWaiters(): boolean {
    return this.#waiterCount > 0
  }

  recheck(): void {
    this.#waiters.wakeAll()
  }

  /** Resolves to true when the condition holds or this member has stopped, and to false on timeout. */
  async until(condition: () => boolean, { signal, timeoutMs }: WaitOptions): Promise<boolean> {
    const endMs = timeoutMs === undefined ? undefined : this.#clock.monotonic() + timeoutMs
    this.#waiterCount++
    try {
      while (!this.#stopped.aborted && !condition()) {
        const leftMs = endMs === undefined ? undefined : endMs - this.#clock.monotonic()
        if (leftMs !== undefined && leftMs <= 0) return false
        await unlessAborted(signal, () => this.#waiters.next(this.#clock, leftMs))
      }
      return true
    } finally {
      this.#waiterCount--
    }
  }
}
