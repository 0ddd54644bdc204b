/**
 * The near caches of this member. They keep values of other primaries, and drop those that have changed. In turn, this
 * member tells the others by gossip what has changed of its own keys.
 *
 *   a read whose answer will be kept near ─▶ for 2 s this member tells all of its changes ─▶ silence
 *
 * No near entry answers for longer than these 2 s. So nothing depends on gossip but speed, and a change that no member
 * needs to hear of costs nothing.
 *
 * A change may overtake a value that is on its way here (PROTOCOL N3):
 *
 *   a read of k leaves ─▶ the primary answers v1 ─▶ k changes to v2 ─▶ gossip of v2 arrives ─▶ v1 arrives
 *
 * So this member remembers when a key of each partition last changed, and keeps no value whose read began before that.
 */

import type { Key } from '../../base/codec/keys.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import { Gossip, type GossipDeps } from '../../cluster/rpc/gossip.ts'
import { CHANGES_MAX, type Changed, type Changes, changesGossip, DELETED } from '../../cluster/rpc/gossip-messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { freshUntil } from '../../store/lifetime.ts'
import type { RangeTombstone } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { Store } from '../../store/store.ts'
import { HotKeys } from './hot-keys.ts'
import { type FetchedValue, LAG_MS_MAX, NearCache } from './near-cache.ts'

/** Changes within this time share a message. A small mesh carries only some hundreds of gossip messages a second. */
const GATHER_MS = 3
/** A message with this many characters takes no further change. Gossip would carry far more. */
const MESSAGE_TEXT_MAX = 32 * 1024

export interface NearCachesDeps
  extends GossipDeps,
    Pick<Context, 'clock' | 'meshClock' | 'cacheEvents' | 'topology' | 'catalog'> {
  readonly store: Store
}

export class NearCaches {
  readonly #deps: NearCachesDeps
  readonly #caches = new Map<string, NearCache>()
  readonly #gossip: Gossip<Changes>
  readonly hotKeys: HotKeys
  readonly #tombstones = { added: 0 }
  #unsubscribe: Cancel | undefined
  /** When this member last made or heard of a change in each partition. */
  readonly #changedAtMs = new Float64Array(PARTITIONS)
  /** Until then, other members may have near entries of this member's keys, by partition. */
  readonly #readersUntilMs = new Float64Array(PARTITIONS).fill(Number.NEGATIVE_INFINITY)
  /** The latest of these times. */
  #lastReaderUntilMs = Number.NEGATIVE_INFINITY
  /** Changes for the next message, and the characters of their caches and keys. */
  #unsent: { keys: Changed[]; tombstones: RangeTombstone[] } = { keys: [], tombstones: [] }
  #text = 0
  #cancelTimer: Cancel | undefined

  constructor(deps: NearCachesDeps) {
    this.#deps = deps
    this.#gossip = new Gossip('changes', changesGossip, deps)
    this.hotKeys = new HotKeys(deps)
    deps.catalog.declared.on(definition => this.declare(definition))
    deps.store.tombstoneAdded.on(tombstone => this.cleared(tombstone))
    deps.meshClock.wentBack.on(() => this.dropAll())
  }

  /** Creates the near cache of a declared cache. One for hot keys stays empty until a key is hot. */
  declare(definition: Pick<CacheDefinition, 'namespace' | 'near' | 'counters' | 'refreshAhead'>): void {
    const { namespace, near, counters, refreshAhead } = definition
    if (near === undefined || this.#caches.has(namespace)) return
    const { store } = this.#deps
    const cache = new NearCache(near, {
      ...{ ...this.#deps, counters, refreshesAhead: refreshAhead > 0, tombstones: this.#tombstones },
      isCovered: (key, { tags, stamp }) =>
        store.tombstoneOver({ namespace, key, lifetime: { tags } }, stamp) !== undefined
    })
    if (!near.isForHot) this.#listen()
    this.#caches.set(namespace, cache)
  }

  /** A primary has answered a read that began at `beganMs`. */
  answered(
    { namespace, encodedKey, key }: { namespace: string; encodedKey: string; key: Key },
    answer: FetchedValue,
    beganMs: number,
    isHot: boolean
  ): void {
    const near = this.#caches.get(namespace)
    if (near === undefined || (near.isForHot && !isHot)) return
    const { topology, clock } = this.#deps
    const partition = topology.partitionOf(namespace, encodedKey)
    const primary = topology.primaryOf(partition)
    // Values of this member's own keys are in its store already.
    if (answer.stale || answer.primary !== primary || primary === topology.self) return
    if (beganMs <= (this.#changedAtMs[partition] as number)) return
    this.#listen()
    near.keep(encodedKey, key, answer, clock.monotonic() - beganMs)
  }

  #listen(): void {
    this.#unsubscribe ??= this.#gossip.listen(({ keys, tombstones }) => {
      for (const change of keys) this.#apply(change)
      // If a tombstone is new to the store, `cleared` runs.
      for (const tombstone of tombstones) this.#deps.store.addRangeTombstone(tombstone)
    })
  }

  of(namespace: string): NearCache | undefined {
    return this.#caches.get(namespace)
  }

  get size(): number {
    return [...this.#caches.values()].reduce((sum, cache) => sum + cache.size, 0)
  }

  get bytes(): number {
    return [...this.#caches.values()].reduce((sum, cache) => sum + cache.bytes, 0)
  }

  stop(): void {
    this.#unsubscribe?.()
    this.hotKeys.stop()
    this.#cancelTimer?.()
  }

  /** Another member will keep the answer to its read. So it must hear of changes in this partition, and of no others. */
  readByOther(partition: number): void {
    this.#lastReaderUntilMs = this.#deps.clock.monotonic() + LAG_MS_MAX
    this.#readersUntilMs[partition] = this.#lastReaderUntilMs
  }

  /** A key of this member has another value or another expiry. */
  changed(record: StoredRecord): void {
    const { namespace, key, stamp, partition } = record
    // This member may have become primary of the key a moment ago, and still have a near entry of it.
    this.#caches.get(namespace)?.drop(key)
    const nowMs = this.#deps.clock.monotonic()
    this.#changedAtMs[partition] = nowMs
    if (nowMs >= (this.#readersUntilMs[partition] as number)) return
    const expiresAtMs = record.kind === 'tombstone' ? DELETED : freshUntil(record)
    this.#tell(this.#unsent.keys, { namespace, key, stamp, expiresAtMs }, key)
  }

  /** The store has a new range or tag tombstone. It covers near entries too, and readers must hear of it. */
  cleared(tombstone: RangeTombstone): void {
    const { kind, namespace, text } = tombstone
    const hasReaders = this.#deps.clock.monotonic() < this.#lastReaderUntilMs
    if (hasReaders) this.#tell(this.#unsent.tombstones, tombstone, text)
    this.#tombstones.added++
    this.#noteChange(namespace)
    const { cacheEvents } = this.#deps
    if (cacheEvents.isHeard.invalidate)
      cacheEvents.tell('invalidate', namespace, kind === 'tag' ? { tag: text } : { clear: true })
  }

  #tell<Change extends Changed | RangeTombstone>(list: Change[], change: Change, text: string): void {
    list.push(change)
    this.#text += change.namespace.length + text.length
    if (this.#text >= MESSAGE_TEXT_MAX || list.length === CHANGES_MAX) this.#publish()
    else this.#cancelTimer ??= this.#deps.clock.after(GATHER_MS, () => this.#publish())
  }

  #publish(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.#gossip.tell(this.#unsent)
    this.#deps.stats.invalidationsSentTotal += this.#unsent.keys.length + this.#unsent.tombstones.length
    this.#unsent = { keys: [], tombstones: [] }
    this.#text = 0
  }

  /**
   * A write or a refresh of this process has completed. Even a failed one may have changed the key, so the near entry
   * goes in any case. Without a key, all near entries of the cache go. A caller that knows the `partition` saves a
   * hash.
   */
  written(namespace: string, encodedKey?: string, isRemoval = false, partition?: number): void {
    const near = this.#caches.get(namespace)
    if (near === undefined) return
    this.#noteChange(namespace, encodedKey, partition)
    if (encodedKey === undefined) near.clear()
    else if (near.drop(encodedKey) && isRemoval) this.#tellRemoved(namespace, encodedKey)
  }

  /** A new primary does not know who has near entries of its keys, so it would not tell of their changes. */
  tableChanged(): void {
    const { topology } = this.#deps
    for (const [namespace, near] of this.#caches) near.dropMoved(key => topology.primaryOfKey(namespace, key))
  }

  /** Values of all caches may have changed. */
  dropAll(): void {
    this.#changedAtMs.fill(this.#deps.clock.monotonic())
    for (const near of this.#caches.values()) near.clear()
  }

  /** Without a key, all keys may have changed. */
  #noteChange(namespace: string, key?: string, partition?: number): void {
    const { clock, topology } = this.#deps
    const nowMs = clock.monotonic()
    if (key === undefined) this.#changedAtMs.fill(nowMs)
    else this.#changedAtMs[partition ?? topology.partitionOf(namespace, key)] = nowMs
  }

  /** Tells listeners that the near entry of a deleted key was dropped. A primary in this process tells them itself. */
  #tellRemoved(namespace: string, key: string): void {
    const { topology, cacheEvents } = this.#deps
    if (topology.primaryOfKey(namespace, key) !== topology.self) cacheEvents.tell('invalidate', namespace, { key })
  }

  #apply(change: Changed): void {
    const { namespace, key, expiresAtMs } = change
    this.#noteChange(namespace, key)
    const wasHere = this.#caches.get(namespace)?.changed(change) === true
    if (wasHere && expiresAtMs === DELETED) this.#tellRemoved(namespace, key)
  }
}
