/**
 * Writes and clears that are made, and wait until the holders of near copies have heard of them (near-cache.md N3). A
 * confirmation ends a wait at once. `read-lease-manager.ts` calls `check` for everything that depends on the time.
 */
import { HighChurnMap } from '../../base/high-churn-map.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Invalidation } from './read-lease.ts'

/** For a caller that may have less time than a lease lasts. */
export interface WaitTerms {
  readonly timeoutMs: number
  /** Called instead of `onEnd`, with a holder that may still return its copy. */
  readonly onTimeout: (holder: PeerId) => void
  /** Called once, if the holders do not answer at once. */
  readonly onSlow?: () => void
}

interface Wait {
  /** The wait is for the last of them. Each one is removed when it is no longer open. */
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
    const onConfirmed = (): void => void this.#awaited(wait)
    for (const invalidation of invalidations) invalidation.onConfirmed.push(onConfirmed)
    this.#awaited(wait)
  }

  /** Ends the waits whose leases have expired, and those that would be late at the next check. */
  check(nextInMs: number): void {
    const nowMs = this.#deps.clock.monotonic()
    for (const wait of this.#waits.values()) {
      const awaited = this.#awaited(wait)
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

  /** Returns an invalidation that is still open, or ends the wait. */
  #awaited(wait: Wait): Invalidation | undefined {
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
