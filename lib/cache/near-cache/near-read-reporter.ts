/**
 * Tells the primaries which near copies are read (near-cache.md N5). Otherwise the most popular keys would look unused there:
 * they would be evicted first, and be missing from `hotKeys()`.
 *
 * A report covers half a second, and names only the first keys that were read in it. That bounds its cost. A popular key
 * is nearly always among the first, and a rare one now and then.
 */
import { getOrMake } from '../../base/get-or-make.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { NEAR_KEYS_MAX } from '../../cluster/rpc/near-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { VersionedKey } from './frozen-values.ts'
import { WINDOW_MS } from './hot-key-tracker.ts'

interface CountedKey extends RecordKey {
  readonly primary: PeerId
  reads: number
}

export class NearReadReporter {
  readonly #deps: Pick<Context, 'clock' | 'outbox'>
  /** By the hash of the key. If two keys share one, the first gets the reads of both. */
  readonly #named = new Map<number, CountedKey>()
  #cancelTimer: Cancel | undefined

  constructor(deps: Pick<Context, 'clock' | 'outbox'>) {
    this.#deps = deps
  }

  count({ namespace, key, hash }: Omit<VersionedKey, 'stamp'>, primary: PeerId): void {
    const named = this.#named.get(hash)
    if (named !== undefined) return void named.reads++
    if (this.#named.size < NEAR_KEYS_MAX) this.#named.set(hash, { primary, namespace, key, reads: 1 })
    this.#cancelTimer ??= this.#deps.clock.after(WINDOW_MS, () => this.#send())
  }

  stop(): void {
    this.#cancelTimer?.()
  }

  #send(): void {
    const byPrimary = new Map<PeerId, (RecordKey & { readonly reads: number })[]>()
    for (const { primary, namespace, key, reads } of this.#named.values())
      getOrMake(byPrimary, primary, () => []).push({ namespace, key, reads })
    for (const [primary, keys] of byPrimary) this.#deps.outbox.post(primary, 0, { type: 'nearReads', keys })
    this.#named.clear()
    this.#cancelTimer = undefined
  }
}
