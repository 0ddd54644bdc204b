/**
 * Broadcasts invalidations by gossip: deletes, clears and invalidated tags (near-cache.md N3).
 *
 * Each of them also reaches its holders over their links, and writes wait only for that. The broadcast is a second path,
 * which ends a copy long before its lease would if the first one is blocked. A delete passes a full data lane, because
 * gossip has a stream of its own. A clear comes from its caller, so it also reaches a holder that is cut off from a primary.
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

/** A broadcast costs as much CPU time as fifty messages over links, so the deletes of this time share one. */
export const DELETE_BATCH_MS = 100
/** A message with this many characters takes no further entry. Gossip carries several times as much. */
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
    if (this.#keys.push(key) === 1) this.#deps.clock.after(DELETE_BATCH_MS, () => this.#publish())
    this.#added(key.namespace.length + key.key.length)
  }

  cleared(tombstone: RangeTombstone): void {
    if (this.#tombstones.push(tombstone) === 1) this.#deps.clock.defer(() => this.#publish())
    this.#added(tombstone.namespace.length + tombstone.text.length)
  }

  get #size(): number {
    return this.#keys.length + this.#tombstones.length
  }

  #added(units: number): void {
    this.#units += units
    if (this.#units >= MESSAGE_UNITS_MAX || this.#size === NEAR_KEYS_MAX) this.#publish()
  }

  #publish(): void {
    if (this.#size === 0) return
    this.#gossip.tell({ keys: this.#keys, tombstones: this.#tombstones })
    this.#keys = []
    this.#tombstones = []
    this.#units = 0
  }
}
