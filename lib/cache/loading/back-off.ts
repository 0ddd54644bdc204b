/**
 * Keys whose last load failed. The primary does not load them again until their pause is over (loads.md F6).
 *
 * The pause is `errorBackoff`, and doubles with each failure in a row, up to 5 seconds. Each key has its own, so one
 * bad row does not stop the others. The primary keeps the pause, so it holds for all members. A change of the key ends
 * it, because the cause may be gone.
 *
 * The cause may also be one broken process. So a pause remembers where the load failed, and whether a second member has
 * confirmed the failure.
 *
 * Not promised: that a pause survives a move of the key. Beyond a limit, the oldest keys are forgotten.
 */
import { LRUCache } from 'lru-cache'
import { recordName } from '../../base/bytes.ts'
import { isInRange, rangeOf } from '../../base/codec/keys.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { LoadOutcome } from '../../cluster/rpc/messages.ts'

/** Each key counts as this many UTF-16 units at least, besides its error. So at most 10,000 keys are remembered. */
const KEY_UNITS = 400
/** UTF-16 units of all remembered keys and errors: at most 8 MB. */
const UNITS_MAX = 10_000 * KEY_UNITS
const BACK_OFF_MS_MAX = 5_000
/** A failure this long after the last pause counts as the first again. */
const FORGET_AFTER_MS = 60_000

export interface FailedAttempt extends LoadOutcome {
  /** The member that ran the loader. */
  readonly failedAt: PeerId
  /** True if this was the second attempt, after the load had failed in another member. */
  readonly isConfirmed: boolean
}

interface FailedKey {
  failures: number
  waitMs: number
  untilMs: number
  last: FailedAttempt
}

export interface LoadBackoff {
  readonly failures: number
  readonly leftMs: number
  readonly last: FailedAttempt
}

export class LoadBackoffs {
  readonly #clock: Clock
  readonly #failedKeys = new LRUCache<string, FailedKey>({
    maxSize: UNITS_MAX,
    sizeCalculation: ({ last }, name) => last.failure.length + Math.max(KEY_UNITS, name.length)
  })

  constructor(clock: Clock) {
    this.#clock = clock
  }

  of(namespace: string, key: string): LoadBackoff | undefined {
    const failed = this.#failedKeys.size === 0 ? undefined : this.#failedKeys.peek(recordName(namespace, key))
    const leftMs = failed === undefined ? 0 : failed.untilMs - this.#clock.monotonic()
    return failed === undefined || leftMs <= 0 ? undefined : { failures: failed.failures, leftMs, last: failed.last }
  }

  failed(namespace: string, key: string, last: FailedAttempt, baseMs: number): void {
    if (baseMs === 0) return
    const name = recordName(namespace, key)
    const nowMs = this.#clock.monotonic()
    const before = this.#recent(name)
    // A second attempt belongs to the same pause as the first.
    const nextMs = before === undefined ? baseMs : before.waitMs * (last.isConfirmed ? 1 : 2)
    const waitMs = Math.min(nextMs, Math.max(baseMs, BACK_OFF_MS_MAX))
    this.#failedKeys.set(name, { failures: (before?.failures ?? 0) + 1, waitMs, untilMs: nowMs + waitMs, last })
  }

  /** The circuit breaker has refused a load. Without a new pause, a popular bad key would be nearly every probe. */
  refused(namespace: string, key: string): void {
    const failed = this.#recent(recordName(namespace, key))
    if (failed !== undefined) failed.untilMs = this.#clock.monotonic() + failed.waitMs
  }

  #recent(name: string): FailedKey | undefined {
    const failed = this.#failedKeys.peek(name)
    return failed !== undefined && this.#clock.monotonic() - failed.untilMs < FORGET_AFTER_MS ? failed : undefined
  }

  /** All keys of a cache with this prefix were cleared. Old failures go too, or each later clear would look at them. */
  cleared(namespace: string, prefix: string): void {
    const range = rangeOf(prefix)
    const cache = recordName(namespace, '')
    const oldMs = this.#clock.monotonic() - FORGET_AFTER_MS
    for (const [name, { untilMs }] of this.#failedKeys.entries())
      if (untilMs <= oldMs || (name.startsWith(cache) && isInRange(name.slice(cache.length), range)))
        this.#failedKeys.delete(name)
  }

  forget(namespace: string, key: string): void {
    if (this.#failedKeys.size > 0) this.#failedKeys.delete(recordName(namespace, key))
  }
}
