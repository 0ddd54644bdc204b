/**
 * The range and tag tombstones that each peer has received. A cache may have thousands, so each peer gets each one only
 * once per link (deletes.md T5).
 *
 * Tombstones in a request count as received when the peer has answered. After a lost link it gets all of them again,
 * because it may be another process.
 */
import type { PeerId } from '../base/ports/transport.ts'
import type { RangeTombstone } from '../store/range-tombstones.ts'
import type { StoreLogDeps } from './log.ts'

export interface TombstonesToSend {
  readonly tombstones: readonly RangeTombstone[]
  /** The number of tombstones until now, for `sent`. */
  readonly laid: number
}

export class SentTombstones {
  readonly #deps: Pick<StoreLogDeps, 'store' | 'meshClock'>
  /** By peer: how many of the tombstones here it has received. */
  readonly #received = new Map<PeerId, number>()

  constructor(deps: Pick<StoreLogDeps, 'store' | 'meshClock'>) {
    this.#deps = deps
  }

  unsentTo(peer: PeerId): TombstonesToSend {
    return this.#deps.store.rangeTombstonesSince(this.#received.get(peer) ?? 0)
  }

  /** Returns a function that tells whether a peer still lacks one of the tombstones that are here now. */
  watch(): (peer: PeerId) => boolean {
    const { laid } = this.#deps.store.rangeTombstonesSince(Number.POSITIVE_INFINITY)
    return peer => (this.#received.get(peer) ?? 0) < laid && this.unsentTo(peer).tombstones.length > 0
  }

  sent(peer: PeerId, { laid }: Pick<TombstonesToSend, 'laid'>): void {
    this.#received.set(peer, Math.max(laid, this.#received.get(peer) ?? 0))
  }

  /** The tombstones for a reply. If it is lost with its link, the peer gets them again over the next one. */
  answerTo(peer: PeerId): readonly RangeTombstone[] {
    const unsent = this.unsentTo(peer)
    this.sent(peer, unsent)
    return unsent.tombstones
  }

  heard(tombstones: readonly RangeTombstone[]): void {
    if (tombstones.length > 0) this.#deps.store.mergeRangeTombstones(tombstones, this.#deps.meshClock.now())
  }

  forget(peer: PeerId): void {
    this.#received.delete(peer)
  }
}
