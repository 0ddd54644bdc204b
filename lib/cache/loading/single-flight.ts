/**
 * The loads that this member coordinates. The primary has at most one open load for each key, with any number of
 * waiters.
 *
 *   open ─▶ leased to a worker: this member or a caller
 *              ├─ the result arrives                ─▶ stored, and the waiters get it
 *              ├─ the key is changed or moves first ─▶ the waiters get the result, nothing is stored
 *              ├─ the loader fails                  ─▶ leased once more, to a caller in another process
 *              └─ the holder is lost                ─▶ leased to the next worker
 *
 * The lease has a version, and the result is stored under it. A change of the key or the loss of the partition closes
 * the load (loads.md F1). Earlier callers still get the result, and later ones begin a new load. So a load never undoes
 * a later write:
 *
 *   1. lease v1 ─ the loader reads the old row ─ delete v2 ─ the result arrives: the load is closed, nothing is stored.
 *   2. lease v1 ─ delete v2 ─ a get arrives: no load is open, so it begins one with v3.
 */

import { recordName } from '../../base/bytes.ts'
import { HighChurnMap } from '../../base/high-churn-map.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { LoadReason, MessageOf, Reply } from '../../cluster/rpc/messages.ts'

export interface Waiter {
  readonly peer: PeerId
  readonly mode: MessageOf<'read'>['mode']
  readonly freshness: MessageOf<'read'>['freshness']
  /** When it joined, by the mesh clock (loads.md F3). */
  readonly sinceMs: number
  readonly respond: (reply: Reply) => void
  /** Removes the waiter from its present load. */
  withdraw: () => void
}

const NO_PARTITION = -1
const STALE_TAGS_MAX = 1_024

/** With `load.stop = () => {}`, V8 would make each function in the old generation, and keep its whole load there. */
export function doNothing(): void {}

export class PendingLoad {
  readonly namespace: string
  readonly key: string
  /** See `recordName`. */
  readonly name: string
  readonly partition: number
  readonly reason: LoadReason
  readonly waiters = new Set<Waiter>()
  readonly beganMs: number
  /** The stamp of the current lease. */
  stamp = 0
  /** The member that runs the loader. Undefined if this member runs it. */
  holder: PeerId | undefined
  /** The cache itself wants a fresh value, so the load goes on without waiters. */
  background = false
  /** A source outside of the mesh was asked for the value. */
  hasAskedOutside = false
  /** Tags that were invalidated softly since the load began. A value with one of them is not stored. */
  readonly staleTags: string[] = []
  /** False if the key was changed or has moved. */
  isOpen = true
  /** The last waiter that has left. It decides who loads, if another region answers only after that. */
  lastWaiter: Waiter | undefined
  /** The member in which the first attempt has failed. Undefined unless this is the second attempt (loads.md F6). */
  firstFailedAt: PeerId | undefined
  /** Stops the timer of the lease, the loader, or the wait for another load. */
  stop: () => void = doNothing
  /** See `Running.setAwaited`. */
  setAwaited: (isAwaited: boolean) => void = doNothing
  /** See `Running.unawaitedMs`. */
  unawaitedMs: (() => number) | undefined

  constructor(namespace: string, key: string, partition: number, reason: LoadReason, beganMs: number) {
    this.namespace = namespace
    this.key = key
    this.name = recordName(namespace, key)
    this.partition = partition
    this.reason = reason
    this.beganMs = beganMs
  }

  /** The load runs here without the primary. */
  get isLocal(): boolean {
    return this.partition === NO_PARTITION
  }

  /** The callers that wait, as far as this member knows. The holder of a lease is one, unless the load is a refresh. */
  get callers(): number {
    return this.waiters.size + (this.holder === undefined || this.background ? 0 : 1)
  }
}

export class SingleFlight {
  readonly #open = new HighChurnMap<string, PendingLoad>()
  readonly #leasedLoads = new HighChurnMap<number, PendingLoad>()
  /** The open loads that run here without the primary. */
  readonly #local = new HighChurnMap<string, PendingLoad>()

  get size(): number {
    return this.#leasedLoads.size
  }

  /** Loads that callers wait for. A member that leaves finishes them first. */
  get awaited(): number {
    let count = 0
    for (const { callers } of this.#leasedLoads.values()) if (callers > 0) count++
    return count
  }

  /** The load that a new caller may join. */
  openLoad(namespace: string, key: string): PendingLoad | undefined {
    // Every write asks, and mostly no load runs.
    return this.#open.size === 0 ? undefined : this.#open.get(recordName(namespace, key))
  }

  localLoad(namespace: string, key: string): PendingLoad | undefined {
    return this.#local.size === 0 ? undefined : this.#local.get(recordName(namespace, key))
  }

  begin(namespace: string, key: string, partition: number, reason: LoadReason, nowMs: number): PendingLoad {
    const load = new PendingLoad(namespace, key, partition, reason, nowMs)
    this.#open.set(load.name, load)
    return load
  }

  /** For callers that cannot reach the primary. It closes an earlier such load, which is too old for them. */
  beginLocal(namespace: string, key: string, reason: LoadReason, nowMs: number): PendingLoad {
    this.#close(this.localLoad(namespace, key))
    const load = new PendingLoad(namespace, key, NO_PARTITION, reason, nowMs)
    this.#local.set(load.name, load)
    return load
  }

  lease(load: PendingLoad, stamp: number, holder: PeerId | undefined): void {
    this.#leasedLoads.delete(load.stamp)
    load.stamp = stamp
    load.holder = holder
    load.setAwaited = doNothing
    this.#leasedLoads.set(stamp, load)
  }

  byLease(stamp: number): PendingLoad | undefined {
    return this.#leasedLoads.get(stamp)
  }

  /** The key was changed, so no caller joins its loads any more, and their results are not stored. */
  fence(namespace: string, key: string): void {
    this.#close(this.openLoad(namespace, key))
    this.#close(this.localLoad(namespace, key))
  }

  /** The same for all loads that a soft clear concerns, or whose partition has moved. */
  fenceMatching(matches: (load: PendingLoad) => boolean): void {
    for (const load of this.#openLoads()) if (matches(load)) this.#close(load)
  }

  /** The tags of a value are known only when its load completes. A load that has too many to remember is closed. */
  noteStaleTags(matches: (load: PendingLoad) => boolean, tags: readonly string[]): void {
    for (const load of this.#openLoads().filter(matches)) {
      if (load.staleTags.length + tags.length > STALE_TAGS_MAX) this.#close(load)
      else load.staleTags.push(...tags)
    }
  }

  /** The load has a result, or no caller waits for it. */
  end(load: PendingLoad): void {
    load.stop()
    this.#close(load)
    this.#leasedLoads.delete(load.stamp)
  }

  heldBy(peer: PeerId): PendingLoad[] {
    return this.#leasedLoads.values().filter(load => load.holder === peer)
  }

  #openLoads(): PendingLoad[] {
    return [...this.#open.values(), ...this.#local.values()]
  }

  #close(load: PendingLoad | undefined): void {
    if (!load?.isOpen) return
    load.isOpen = false
    const loads = load.isLocal ? this.#local : this.#open
    loads.delete(load.name)
  }
}
