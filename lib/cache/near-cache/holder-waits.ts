/**
 * Holds back the replies to writes and clears that are already applied, until each holder of a near copy has confirmed
 * its invalidation or its lease has expired (near-cache.md N3).
 *
 * The last confirmation completes a wait immediately. Lease expiry and timeouts are detected by `check`, which
 * `read-lease-manager.ts` calls periodically.
 */
import { HighChurnMap } from '../../base/high-churn-map.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Invalidation } from './read-lease.ts'

/** The timeout of a caller whose deadline may come before the leases expire. */
export interface WaitTerms {
  readonly timeoutMs: number
  /** Called instead of `onEnd`, with a holder that may still return its copy. */
  readonly onTimeout: (holder: PeerId) => void
  /** Called once, if the wait lasts longer than one check interval. */
  readonly onSlow?: () => void
}

interface Wait {
  /** Settled invalidations are popped from the end. The wait is complete when the list is empty. */
  readonly invalidations: Invalidation[]
  readonly beganMs: number
  readonly onEnd: () => void
  readonly terms: WaitTerms | undefined
  isSlow: boolean
}

export class HolderWaits {
  readonly #deps: Pick<Context, 'clock' | 'stats'>
  readonly #waits = new HighChurnMap<Wait, Wait>()

  constructor(deps: Pick<Context, 'clock' | 'stats'>) {
    this.#deps = deps
  }

  get size(): number {
    return this.#waits.size
  }

  begin(invalidations: readonly Invalidation[], onEnd: () => void, terms: WaitTerms | undefined): void {
    if (invalidations.length === 0) return onEnd()
    const beganMs = this.#deps.clock.monotonic()
    const wait = { invalidations: [...invalidations], beganMs, onEnd, terms, isSlow: false }
    this.#waits.set(wait, wait)
    const onConfirmed = (): void => {
      this.#advance(wait)
    }
    for (const invalidation of invalidations) invalidation.onConfirmed.push(onConfirmed)
    this.#advance(wait)
  }

  /** Completes the waits whose leases have expired, and times out those whose deadline is before the next check. */
  check(nextInMs: number): void {
    const nowMs = this.#deps.clock.monotonic()
    for (const wait of this.#waits.values()) {
      const awaited = this.#advance(wait)
      if (awaited === undefined) continue
      const { terms, beganMs } = wait
      if (terms !== undefined && nowMs + nextInMs > beganMs + terms.timeoutMs) {
        this.#waits.delete(wait)
        terms.onTimeout(awaited.lease.peer)
      } else if (!wait.isSlow && nowMs - beganMs >= nextInMs) {
        wait.isSlow = true
        this.#deps.stats.slowHolderWaitsTotal++
        terms?.onSlow?.()
      }
    }
  }

  /** Returns an invalidation that is still open. If there is none, it completes the wait. */
  #advance(wait: Wait): Invalidation | undefined {
    if (this.#waits.get(wait) === undefined) return undefined
    const { invalidations } = wait
    const nowMs = this.#deps.clock.monotonic()
    while (invalidations.at(-1)?.isOpen(nowMs) === false) invalidations.pop()
    if (invalidations.length > 0) return invalidations.at(-1)
    this.#waits.delete(wait)
    wait.onEnd()
    return undefined
  }
}
