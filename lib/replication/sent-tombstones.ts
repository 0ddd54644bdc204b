/**
 * Tracks which range and tag tombstones each peer has received. A cache may have thousands, so each one is sent only
 * once per link (deletes.md T5).
 *
 * Tombstones in a request count as received when the peer replies. After a lost link, all of them are sent again,
 * because the peer may have restarted.
 */
import type { PeerId } from '../base/ports/transport.ts'
import type { RangeTombstone } from '../store/range-tombstones.ts'
import type { StoreLogDeps } from './log.ts'

export interface TombstonesToSend {
  readonly tombstones: readonly RangeTombstone[]
  /** The number of tombstones created so far. `sent` stores it as the peer's cursor. */
  readonly laid: number
}

export class SentTombstones {
  readonly #deps: Pick<StoreLogDeps, 'store' | 'meshClock'>
  /** For each peer, how many of the local tombstones it has received. */
  readonly #received = new Map<PeerId, number>()

  constructor(deps: Pick<StoreLogDeps, 'store' | 'meshClock'>) {
    this.#deps = deps
  }

  unsentTo(peer: PeerId): TombstonesToSend {
    return this.#deps.store.rangeTombstonesSince(this.#received.get(peer) ?? 0)
  }

  /** Returns a predicate: does a peer still lack one of the tombstones that exist now? */
  watch(): (peer: PeerId) => boolean {
    const { laid } = this.#deps.store.rangeTombstonesSince(Number.POSITIVE_INFINITY)
    return peer => (this.#received.get(peer) ?? 0) < laid && this.unsentTo(peer).tombstones.length > 0
  }

  sent(peer: PeerId, { laid }: Pick<TombstonesToSend, 'laid'>): void {
    this.#received.set(peer, Math.max(laid, this.#received.get(peer) ?? 0))
  }

  /**
   * The tombstones to attach to a reply. They count as received at once: if the reply is lost with its link, they are
   * sent again over the next one.
   */
  takeForReply(peer: PeerId): readonly RangeTombstone[] {
    const unsent = this.unsentTo(peer)
    this.sent(peer, unsent)
    return unsent.tombstones
  }

  /** Applies the tombstones that a peer has sent. */
  merge(tombstones: readonly RangeTombstone[]): void {
    if (tombstones.length > 0) this.#deps.store.mergeRangeTombstones(tombstones, this.#deps.meshClock.now())
  }

  forget(peer: PeerId): void {
    this.#received.delete(peer)
  }
}
