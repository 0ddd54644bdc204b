/**
 * Broadcasts invalidations by gossip: deletes, clears and invalidated tags. Those of one turn share a message.
 *
 * Gossip may be lost, so nothing relies on it. `holders.ts` repeats a delete that is not confirmed, and a clear also
 * reaches each member over a link.
 */
import type { Cancel } from '../../base/ports/runtime.ts'
import { Gossip, type GossipDeps } from '../../cluster/rpc/gossip.ts'
import { type Invalidations, invalidationsGossip, NEAR_KEYS_MAX } from '../../cluster/rpc/near-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { RangeTombstone } from '../../store/range-tombstones.ts'

/** A message with this many characters and lease ids takes no further entry. Gossip carries several times as much. */
const MESSAGE_UNITS_MAX = 32 * 1024

type DroppedKey = Invalidations['keys'][number]

export interface BroadcastsDeps extends GossipDeps, Pick<Context, 'self' | 'clock'> {}

export class Broadcasts {
  readonly #deps: BroadcastsDeps
  readonly #gossip: Gossip<Invalidations>
  #keys: DroppedKey[] = []
  #tombstones: RangeTombstone[] = []
  #units = 0

  constructor(deps: BroadcastsDeps) {
    this.#deps = deps
    this.#gossip = new Gossip('invalidations', invalidationsGossip, deps)
  }

  listen(onInvalidations: (invalidations: Invalidations) => void): Cancel {
    return this.#gossip.listen(onInvalidations)
  }

  dropped(key: DroppedKey): void {
    this.#keys.push(key)
    this.#added(key.namespace.length + key.key.length + key.leases.length)
  }

  cleared(tombstone: RangeTombstone): void {
    this.#tombstones.push(tombstone)
    this.#added(tombstone.namespace.length + tombstone.text.length)
  }

  get #size(): number {
    return this.#keys.length + this.#tombstones.length
  }

  #added(units: number): void {
    this.#units += units
    if (this.#units >= MESSAGE_UNITS_MAX || this.#size === NEAR_KEYS_MAX) this.#publish()
    else if (this.#size === 1) this.#deps.clock.defer(() => this.#publish())
  }

  #publish(): void {
    if (this.#size === 0) return
    this.#gossip.tell({ sender: this.#deps.self, keys: this.#keys, tombstones: this.#tombstones })
    this.#keys = []
    this.#tombstones = []
    this.#units = 0
  }
}
