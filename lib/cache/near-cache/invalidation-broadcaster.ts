/**
 * Broadcasts invalidations by gossip: deletes, clears and invalidated tags (near-cache.md N3).
 *
 * Each invalidation is also sent to the holders over their links, and writes wait only for that path. If a link is
 * blocked, the broadcast invalidates a copy long before its lease would expire. Gossip has its own stream, so a delete
 * bypasses a full data lane. A clear is broadcast by its caller, so it also reaches a holder that is cut off from a
 * primary.
 */
import type { Cancel } from '../../base/ports/runtime.ts'
import { Gossip, type GossipDeps } from '../../cluster/rpc/gossip.ts'
import {
  type EmptiedKey,
  type Invalidations,
  invalidationsGossip,
  NEAR_KEYS_MAX
} from '../../cluster/rpc/near-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { RangeTombstone } from '../../store/range-tombstones.ts'

/** Deletes are batched for this long, because a broadcast costs as much CPU time as fifty messages over links. */
export const DELETE_BATCH_MS = 100
/** A batch is published early once its names have this many characters. Gossip's own limit is several times higher. */
const MESSAGE_UNITS_MAX = 32 * 1024

export interface InvalidationBroadcasterDeps extends GossipDeps, Pick<Context, 'clock'> {}

export class InvalidationBroadcaster {
  readonly #deps: InvalidationBroadcasterDeps
  readonly #gossip: Gossip<Invalidations>
  #keys: EmptiedKey[] = []
  #tombstones: RangeTombstone[] = []
  #units = 0

  constructor(deps: InvalidationBroadcasterDeps) {
    this.#deps = deps
    this.#gossip = new Gossip('invalidations', invalidationsGossip, deps)
  }

  listen(onInvalidations: (invalidations: Invalidations) => void): Cancel {
    return this.#gossip.listen(onInvalidations)
  }

  emptied(key: EmptiedKey): void {
    this.#keys.push(key)
    if (this.#keys.length === 1) this.#deps.clock.after(DELETE_BATCH_MS, () => this.#publish())
    this.#growBatch(key.namespace.length + key.key.length)
  }

  cleared(tombstone: RangeTombstone): void {
    this.#tombstones.push(tombstone)
    if (this.#tombstones.length === 1) this.#deps.clock.defer(() => this.#publish())
    this.#growBatch(tombstone.namespace.length + tombstone.text.length)
  }

  get #size(): number {
    return this.#keys.length + this.#tombstones.length
  }

  #growBatch(units: number): void {
    this.#units += units
    if (this.#units >= MESSAGE_UNITS_MAX || this.#size === NEAR_KEYS_MAX) this.#publish()
  }

  #publish(): void {
    if (this.#size === 0) return
    this.#gossip.publish({ keys: this.#keys, tombstones: this.#tombstones })
    this.#keys = []
    this.#tombstones = []
    this.#units = 0
  }
}
