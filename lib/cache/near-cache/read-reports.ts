/**
 * Tells the primaries which near copies are read (PROTOCOL N5). Otherwise the most popular keys would look unused there:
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
import { WINDOW_MS } from './hot-keys.ts'

/** The part of a near entry that counts its reads. */
export interface Counted extends RecordKey {
  readonly primary: PeerId | undefined
  /** The number of the report in whose time it was last read, and its reads in that time. Both are 0 before its first read. */
  report: number
  reads: number
}

export class ReadReports {
  readonly #deps: Pick<Context, 'clock' | 'outbox'>
  #number = 1
  #named: Counted[] = []
  #cancelTimer: Cancel | undefined

  constructor(deps: Pick<Context, 'clock' | 'outbox'>) {
    this.#deps = deps
  }

  count(entry: Counted): void {
    if (entry.report === this.#number) return void entry.reads++
    entry.report = this.#number
    entry.reads = 1
    if (this.#named.length < NEAR_KEYS_MAX) this.#named.push(entry)
    this.#cancelTimer ??= this.#deps.clock.after(WINDOW_MS, () => this.#send())
  }

  stop(): void {
    this.#cancelTimer?.()
  }

  #send(): void {
    const byPrimary = new Map<PeerId, (RecordKey & { readonly reads: number })[]>()
    for (const { primary, namespace, key, reads } of this.#named)
      if (primary !== undefined) getOrMake(byPrimary, primary, () => []).push({ namespace, key, reads })
    for (const [primary, keys] of byPrimary) this.#deps.outbox.post(primary, 0, { type: 'nearReads', keys })
    this.#number++
    this.#named = []
    this.#cancelTimer = undefined
  }
}
