/**
 * The table of loads in flight that this member coordinates, like singleflight in groupcache. The primary has at most
 * one open load for each key, and any number of callers can wait for it.
 *
 *   open ─▶ leased to a worker: this member or a caller
 *              ├─ the result arrives                ─▶ stored, and the waiters get it
 *              ├─ the key is changed or moves first ─▶ the waiters get the result, nothing is stored
 *              ├─ the loader fails                  ─▶ leased once more, to a caller in another process
 *              └─ the loading member is lost        ─▶ leased to the next worker
 *
 * The lease has a version, and the result is stored under that version. A change of the key or the loss of the
 * partition *closes* the load (loads.md F1): its waiters still get the result, but it is not stored, and later callers
 * start a new load. A load therefore never undoes a later write:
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

/**
 * A shared no-op. With `load.stop = () => {}`, V8 would allocate each closure in the old generation, where it would
 * keep its whole load alive.
 */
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
  leasedTo: PeerId | undefined
  /** The lease is held for a `refresh`, which may have joined a load that began for another reason. */
  isLeasedToRefresh = false
  /** True for a background refresh, which continues without waiters. */
  background = false
  /** True once the value has been requested from outside the mesh. A load does that at most once. */
  hasRequestedOutside = false
  /** Tags that were softly invalidated since the load began. A value with one of them is not stored (loads.md F3). */
  readonly staleTags: string[] = []
  /** False if the key was changed or has moved. */
  isOpen = true
  /**
   * The last waiter that has left. If another region replies only after that, it determines whether this member may run
   * its loader.
   */
  lastWaiter: Waiter | undefined
  /** The member in which the first attempt has failed. Undefined unless this is the second attempt (`backoff.ts`). */
  firstFailedAt: PeerId | undefined
  /** Cancels whatever the load is waiting for: the lease timer, the loader or another region. */
  stop: () => void = doNothing
  /** See `RunningLoad.setAwaited`. */
  setAwaited: (isAwaited: boolean) => void = doNothing
  /** See `RunningLoad.unawaitedMs`. */
  unawaitedMs: (() => number) | undefined

  constructor(namespace: string, key: string, partition: number, reason: LoadReason, beganMs: number) {
    this.namespace = namespace
    this.key = key
    this.name = recordName(namespace, key)
    this.partition = partition
    this.reason = reason
    this.beganMs = beganMs
  }

  /** True for a *local load*, which serves callers that cannot reach the primary. Its result is not stored. */
  get isLocal(): boolean {
    return this.partition === NO_PARTITION
  }

  /** The number of waiting callers known to this member. The loading member counts, except in a background refresh. */
  get callers(): number {
    return this.waiters.size + (this.leasedTo === undefined || this.background ? 0 : 1)
  }
}

export class SingleFlight {
  readonly #open = new HighChurnMap<string, PendingLoad>()
  readonly #leasedLoads = new HighChurnMap<number, PendingLoad>()
  /** The open local loads (see `PendingLoad.isLocal`). */
  readonly #local = new HighChurnMap<string, PendingLoad>()

  get size(): number {
    return this.#leasedLoads.size
  }

  /** The number of loads that callers are waiting for. A leaving member finishes them first. */
  get awaited(): number {
    let count = 0
    for (const { callers } of this.#leasedLoads.values()) if (callers > 0) count++
    return count
  }

  /** The load that a new caller may join. */
  openLoad(namespace: string, key: string): PendingLoad | undefined {
    // Every write calls this, usually with no load in flight, so the name is built only if needed.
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

  /**
   * Starts a load for callers that cannot reach the primary. It closes an earlier local load of the key, which is too
   * old for them.
   */
  beginLocal(namespace: string, key: string, nowMs: number): PendingLoad {
    this.#close(this.localLoad(namespace, key))
    const load = new PendingLoad(namespace, key, NO_PARTITION, 'miss', nowMs)
    this.#local.set(load.name, load)
    return load
  }

  lease(load: PendingLoad, stamp: number, leasedTo: PeerId | undefined): void {
    this.#leasedLoads.delete(load.stamp)
    load.stamp = stamp
    load.leasedTo = leasedTo
    load.isLeasedToRefresh = false
    load.setAwaited = doNothing
    this.#leasedLoads.set(stamp, load)
  }

  byLease(stamp: number): PendingLoad | undefined {
    return this.#leasedLoads.get(stamp)
  }

  /** Closes the loads of a key that has changed: no further caller joins them, and their results are not stored. */
  fence(namespace: string, key: string): void {
    this.#close(this.openLoad(namespace, key))
    this.#close(this.localLoad(namespace, key))
  }

  /** Closes all matching loads, after a soft clear or when their partition has moved. */
  fenceMatching(matches: (load: PendingLoad) => boolean): void {
    for (const load of this.#openLoads()) if (matches(load)) this.#close(load)
  }

  /**
   * Records softly invalidated tags in each matching load, because the tags of its value are known only when it
   * completes. A load that would exceed `STALE_TAGS_MAX` is closed instead.
   */
  noteStaleTags(matches: (load: PendingLoad) => boolean, tags: readonly string[]): void {
    for (const load of this.#openLoads().filter(matches)) {
      if (load.staleTags.length + tags.length > STALE_TAGS_MAX) this.#close(load)
      else load.staleTags.push(...tags)
    }
  }

  /** Stops and removes a load, because it has a result or no caller waits for it any more. */
  end(load: PendingLoad): void {
    load.stop()
    this.#close(load)
    this.#leasedLoads.delete(load.stamp)
  }

  loadsLeasedTo(peer: PeerId): PendingLoad[] {
    return this.#leasedLoads.values().filter(load => load.leasedTo === peer)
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
