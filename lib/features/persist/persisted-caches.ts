/**
 * Tracks which caches are persisted (persistence.md D1). The declaration of a cache decides that. But records outlive
 * the processes that declared their cache, and an application may declare it only on first use, so members also pass
 * the setting on to their peers:
 *
 *   a declaration ─▶ this member ─▶ each new peer, while this member has records of the cache
 *   the files ───────────┘
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import { NAMESPACES_MAX } from '../../cluster/placement/partitioner.ts'
import { DECLARED_MAX } from '../../cluster/rpc/messages.ts'
import { isCounter } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { ALL_CACHES } from '../../store/range-tombstones.ts'
import type { Store } from '../../store/store.ts'

export interface PersistedCachesDeps extends Pick<Context, 'versions' | 'links' | 'outbox'> {
  readonly store: Pick<Store, 'usageOf'>
}

export class PersistedCaches {
  /** The files have records that must not be there. */
  readonly excluded = new Signal<void>()
  /** The files lack records that must be there. */
  readonly included = new Signal<void>()
  readonly #deps: PersistedCachesDeps
  readonly #known = new Map<string, boolean>()

  constructor(deps: PersistedCachesDeps) {
    this.#deps = deps
    const { versions, links } = deps
    versions.learned.on(({ namespace, persist }) => this.#set(namespace, persist))
    links.up.on(({ peer }) => this.#announceTo([peer]))
    links.listen(['persisted'], (_, { caches }) => {
      for (const { namespace, persist } of caches)
        if (this.isPersisted(namespace) === undefined && this.#known.size < NAMESPACES_MAX)
          this.#set(namespace, persist)
    })
  }

  /** Undefined if the setting is not known from a declaration, a peer or the files. */
  isPersisted(namespace: string): boolean | undefined {
    return namespace === ALL_CACHES || isCounter(namespace) || this.#known.get(namespace)
  }

  /** Marks the caches that were restored from the files as persisted, unless their setting is already known. */
  restored(namespaces: Iterable<string>): void {
    for (const namespace of namespaces) {
      const isPersisted = this.isPersisted(namespace)
      if (isPersisted === undefined) this.#known.set(namespace, true)
      else if (!isPersisted) this.excluded.emit()
    }
    this.#announceTo(this.#deps.links.peers())
  }

  #set(namespace: string, persist: boolean): void {
    const wasPersisted = this.isPersisted(namespace) === true
    this.#known.set(namespace, persist)
    if (wasPersisted && !persist) this.excluded.emit()
    else if (!wasPersisted && persist && this.#hasRecords(namespace)) this.included.emit()
  }

  #hasRecords(namespace: string): boolean {
    return this.#deps.store.usageOf(namespace).records > 0
  }

  #announceTo(peers: readonly PeerId[]): void {
    const { outbox } = this.#deps
    const held = [...this.#known]
      .filter(([namespace]) => this.#hasRecords(namespace))
      .map(([namespace, persist]) => ({ namespace, persist }))
    for (let from = 0; from < held.length; from += DECLARED_MAX)
      for (const peer of peers)
        outbox.post(peer, 0, { type: 'persisted', caches: held.slice(from, from + DECLARED_MAX) })
  }
}
