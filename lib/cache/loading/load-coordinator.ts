/**
 * Loads missing and stale values for their primary. It decides who runs the loader, and who waits for the result.
 *
 *   a read finds nothing ─▶ it joins the load of the key, or begins one ─▶ who runs the loader?
 *        │                                                                   ├─ this member, if its loader works
 *        │                                                                   └─ the first caller, under a lease
 *        └─ the last load has just failed ─▶ a stale value, an error, or a second attempt in another process
 *   a read finds a stale value ─▶ it gets that value, and a load runs in the background
 *
 * A load that runs here goes on while a caller waits for it. Refreshes and leased loads go on without callers (loads.md
 * F5).
 *
 * `load-result-handler.ts` stores the result and answers the waiters.
 */

import { decodeKey } from '../../base/codec/keys.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import type { LoadReason, MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { ReadLeaseManager } from '../near-cache/read-lease-manager.ts'
import { type Loader, type LoadResult, type LoadRun, refused } from './load-result.ts'
import { LoadResultHandler, type LoadResultHandlerDeps, type Reader, withoutValue } from './load-result-handler.ts'
import type { LoaderRunner } from './loader-runner.ts'
import { doNothing, type PendingLoad, type Waiter } from './single-flight.ts'

/** A holder that does not return its lease loses it this long after its load must be over. */
const LATE_MS_MAX = 3_000
/** What the waiters of a load without the primary get if its lease ends without a result. They start over. */
const HOLDER_LOST: Reply = { type: 'absent' }

export type LoadRequest = Omit<MessageOf<'read'>, 'keepsCopy' | 'needsBytes'>
/** The reason for a load, by the freshness that the read asks for. */
const REASONS = { usual: 'miss', fresh: 'miss', refresh: 'stale', warm: 'warm' } as const

/** Asks for a load without the primary. */
interface LocalLoadRequest {
  readonly namespace: string
  readonly key: string
  /** What this member runs. Without it, the caller loads under a lease. */
  readonly run: Pick<LoadRun, 'definition' | 'loader'> | undefined
  readonly freshness: LoadRequest['freshness']
  /** The highest stamp that the caller has seen in the partition. Older results do not count. */
  readonly seenStamp: number
}

export interface LoadCoordinatorDeps
  extends LoadResultHandlerDeps,
    Pick<Context, 'instanceId' | 'server' | 'links' | 'outbox' | 'catalog'> {
  readonly loaderRunner: LoaderRunner
  readonly readLeases: Pick<ReadLeaseManager, 'unconfirmedOf' | 'afterConfirmed'>
}

export class LoadCoordinator {
  /** Says whether callers wait at the primary for the load that this member runs under this lease. */
  readonly leaseAwaited = new Signal<MessageOf<'leaseAwaited'>>()
  readonly #deps: LoadCoordinatorDeps
  readonly #resultHandler: LoadResultHandler
  /** Begins a new read of a key. */
  readonly #read: (peer: PeerId, request: LoadRequest, respond: Respond) => Cancel | undefined

  constructor(
    deps: LoadCoordinatorDeps,
    read: (peer: PeerId, request: LoadRequest, respond: Respond) => Cancel | undefined
  ) {
    this.#deps = deps
    this.#resultHandler = new LoadResultHandler(deps, (load, waiter) => this.#readAgain(load, waiter))
    this.#read = read
    // The result is accepted even if the key has moved, because callers may still wait here for it.
    deps.server.handle('finishLoad', (peer, result, respond) => {
      const isRefresh = this.#leasedBy(peer, result)?.reason === REASONS.refresh
      const reply = this.leasedLoadDone(peer, result)
      if (isRefresh) this.#afterHolders(result, () => respond(reply))
      else respond(reply)
      return undefined
    })
    deps.links.listen(['releaseLease'], (peer, notice) => this.leaseReleased(peer, notice))
    deps.links.listen(['leaseAwaited'], (_, notice) => this.leaseAwaited.emit(notice))
  }

  /** Waits for the load of a key, and begins one if none runs. The returned function cancels the wait. */
  join(peer: PeerId, request: LoadRequest, respond: Respond): Cancel | undefined {
    const { singleFlight, meshClock } = this.#deps
    const { namespace, key, mode, freshness } = request
    const running = singleFlight.openLoad(namespace, key)
    const load = running ?? this.#beginUnlessPaused(peer, request, respond)
    if (load === undefined) return undefined
    const waiter = this.#wait(load, {
      peer,
      mode,
      freshness,
      sinceMs: meshClock.now(),
      respond: this.#respondTo(request, respond)
    })
    if (running === undefined) this.#findWorker(load)
    else if (freshness !== 'warm') load.setAwaited(true)
    if (load.waiters.has(waiter)) waiter.respond({ type: 'waiting' })
    // The waiter may have joined another load since, and then it has another `withdraw`.
    return () => waiter.withdraw()
  }

  /** Undefined if the key is in backoff. The read has its answer then. */
  #beginUnlessPaused(peer: PeerId, request: LoadRequest, respond: Respond): PendingLoad | undefined {
    const { singleFlight, loadBackoffs, clock, topology } = this.#deps
    const { namespace, key, mode, freshness } = request
    // An invalid key throws here, before anything has changed.
    decodeKey(key)
    const failure = loadBackoffs.of(namespace, key)?.last
    const isSecondAttempt =
      failure?.isConfirmed === false &&
      this.#resultHandler.deservesAttempt(request, { peer, mode, freshness }, failure.failedAt)
    if (!isSecondAttempt && this.#resultHandler.answerInPause(request, respond)) return undefined
    const partition = topology.partitionOf(namespace, key)
    const load = singleFlight.begin(namespace, key, partition, REASONS[freshness], clock.monotonic())
    load.firstFailedAt = failure?.failedAt
    return load
  }

  #respondTo(request: LoadRequest, respond: Respond): Respond {
    if (request.freshness === 'warm') return withoutValue(respond)
    if (request.freshness !== 'refresh') return respond
    return reply => (reply.type === 'loaded' ? this.#afterHolders(request, () => respond(reply)) : respond(reply))
  }

  /** `refresh` replaces a value, so it waits for the near copies like a write (near-cache.md N3). */
  #afterHolders({ namespace, key }: Pick<LoadRequest, 'namespace' | 'key'>, onEnd: () => void): void {
    const { readLeases } = this.#deps
    readLeases.afterConfirmed(readLeases.unconfirmedOf(namespace, key), onEnd)
  }

  /**
   * Begins a refresh, while the reader gets the old value. The loader runs here, or at the reader under the returned
   * lease. Nothing happens if a load runs already, or if the last one has just failed.
   */
  inBackground(
    peer: PeerId,
    { namespace, key, mode }: LoadRequest,
    reason: LoadReason
  ): MessageOf<'lease'> | undefined {
    const { singleFlight, loadBackoffs, clock, topology } = this.#deps
    if (singleFlight.openLoad(namespace, key) !== undefined || loadBackoffs.of(namespace, key) !== undefined)
      return undefined
    if (mode === 'stored') return undefined
    const load = singleFlight.begin(namespace, key, topology.partitionOf(namespace, key), reason, clock.monotonic())
    load.background = true
    const definition = this.loaderFor(namespace, { peer, mode })
    if (definition === undefined) return this.#grant(load, peer)
    this.#loadHere(load, definition)
    return undefined
  }

  /**
   * The declared loader of a cache, if this member may run it for the reader. Other processes rely on it only after it
   * has worked here (loads.md F12). Another region has no choice, because it cannot load under a lease.
   */
  loaderFor(namespace: string, { peer, mode }: Pick<Reader, 'peer' | 'mode'>): CacheDefinition | undefined {
    const { self, catalog, loaderRunner } = this.#deps
    const definition = catalog.definition(namespace)
    if (mode === 'lease' || definition?.load === undefined) return undefined
    return peer === self || mode === 'region' || loaderRunner.hasWorkingLoader(namespace) ? definition : undefined
  }

  /**
   * Loads a key for callers that cannot reach its primary (requests.md Q2, Q4). They share one load, and the result is not
   * stored.
   */
  loadLocally(peer: PeerId, request: LocalLoadRequest, respond: Respond): Cancel | undefined {
    const { singleFlight, clock } = this.#deps
    const { namespace, key, run, seenStamp } = request
    // A copy here may be older than `seenStamp`. So it never replaces a failure, and the reader asks again (loads.md F6).
    const freshness = request.freshness === 'refresh' ? 'refresh' : 'fresh'
    const localResult = this.localResult(namespace, key, seenStamp)
    if (localResult !== undefined && freshness !== 'refresh') {
      respond(localResult)
      return undefined
    }
    const latest = singleFlight.localLoad(namespace, key)
    const isShared = latest && this.#resultHandler.isShared(namespace, key, latest.stamp, seenStamp)
    const running = isShared ? latest : undefined
    if (running === undefined && this.#resultHandler.answerInPause({ namespace, key, freshness }, respond))
      return undefined
    const load = running ?? singleFlight.beginLocal(namespace, key, REASONS[freshness], clock.monotonic())
    const onReply = (reply: Reply): void => {
      if (reply !== HOLDER_LOST) return respond(reply)
      waiter.withdraw = this.loadLocally(peer, request, respond) ?? doNothing
    }
    const waiter = this.#wait(load, { peer, mode: 'load', freshness, sinceMs: 0, respond: onReply })
    if (running === undefined) this.#beginLocal(load, waiter, run)
    else load.setAwaited(true)
    return () => waiter.withdraw()
  }

  #beginLocal(load: PendingLoad, waiter: Waiter, run: LocalLoadRequest['run']): void {
    const { singleFlight, stats, meshClock } = this.#deps
    stats.loadsUnstoredTotal++
    if (run === undefined) return this.#leaseTo(load, waiter)
    singleFlight.lease(load, meshClock.passingStamp(), undefined)
    this.#runLoader(load, run.definition, run.loader)
  }

  /** The result of such a load that began in the last 2 s, unless the caller has seen a newer version. */
  localResult(namespace: string, key: string, seenStamp: number): MessageOf<'loaded'> | undefined {
    return this.#resultHandler.localResult(namespace, key, seenStamp)
  }

  /** A write-behind may be tried for minutes. A read waits for it no longer than a load waits at the gate (loads.md F8). */
  limitWaitForWriter(request: LoadRequest, onLate: Respond): Cancel {
    const { versions, clock } = this.#deps
    const waitMs = versions.loadTimeoutMs(request.namespace)
    return clock.after(waitMs, () => {
      const why = `A load waited ${waitMs} ms for a queued write of its key and was not started. The writer is slow or fails: look for the warning CACHEMESH_WRITER.`
      onLate(this.#resultHandler.withoutLoad(request, refused('ERR_MESH_OVERLOADED', why)))
    })
  }

  #wait(load: PendingLoad, { peer, mode, freshness, sinceMs, respond }: Omit<Waiter, 'withdraw'>): Waiter {
    const waiter: Waiter = { peer, mode, freshness, sinceMs, respond, withdraw: () => this.#removeWaiter(load, waiter) }
    load.waiters.add(waiter)
    return waiter
  }

  /** The holder of a lease returns the result of its load. */
  leasedLoadDone(peer: PeerId, result: MessageOf<'finishLoad'>): MessageOf<'loadFinished'> {
    const load = this.#leasedBy(peer, result)
    const stored = load !== undefined && load.key === result.key && this.#finish(load, result)
    return { type: 'loadFinished', stored }
  }

  /** The holder gives its lease back. */
  leaseReleased(peer: PeerId, notice: MessageOf<'releaseLease'>): void {
    const load = this.#leasedBy(peer, notice)
    if (load !== undefined) this.#leaseEnded(load)
  }

  #leasedBy(
    peer: PeerId,
    { lease, instanceId }: Pick<MessageOf<'releaseLease'>, 'lease' | 'instanceId'>
  ): PendingLoad | undefined {
    const load = instanceId === this.#deps.instanceId ? this.#deps.singleFlight.byLease(lease) : undefined
    return load?.holder === peer ? load : undefined
  }

  /** The loads of the peer get other workers. */
  linkDown(peer: PeerId): void {
    for (const load of this.#deps.singleFlight.heldBy(peer)) this.#leaseEnded(load)
  }

  /** The key has changed in another way than by its load. */
  changed(namespace: string, key: string): void {
    const { singleFlight, loadBackoffs } = this.#deps
    singleFlight.fence(namespace, key)
    loadBackoffs.forget(namespace, key)
    this.#resultHandler.forgetLocalResult(namespace, key)
  }

  /** A soft clear leaves no tombstone, so nothing else would keep older results from being stored as fresh values. */
  softCleared(hasKey: (load: PendingLoad) => boolean, tags: readonly string[] | undefined): void {
    const { singleFlight } = this.#deps
    if (tags === undefined) singleFlight.fenceMatching(hasKey)
    else singleFlight.noteStaleTags(hasKey, tags)
    this.#resultHandler.forgetLocalResults()
  }

  /** Finds a worker for the load: a source outside of the mesh, this member, or the oldest waiter. */
  #findWorker(load: PendingLoad): void {
    const { self, catalog, singleFlight } = this.#deps
    // A load without the primary has not waited for queued writes, so it may have the old row (loads.md F4).
    const mayUseLocal = catalog.definition(load.namespace)?.writeBehind === undefined
    if (mayUseLocal && (this.#resultHandler.finishWithLocalResult(load) || this.#joinLocal(load))) return
    if (this.#askOutside(load)) return
    const [waiter] = load.waiters
    const reader = waiter ?? load.lastWaiter
    const mayLoadHere = reader !== undefined && load.firstFailedAt !== self
    const definition = mayLoadHere ? this.loaderFor(load.namespace, reader) : undefined
    if (definition !== undefined) this.#loadHere(load, definition)
    else if (waiter === undefined) singleFlight.end(load)
    else this.#leaseTo(load, waiter)
  }

  /** A source outside of the mesh may have the value, or a newer row than the origin (regions.md R6). */
  #askOutside(load: PendingLoad): boolean {
    const { loadRules, singleFlight, meshClock, topology } = this.#deps
    if (!load.isOpen || load.hasAskedOutside || load.reason === 'stale') return false
    load.hasAskedOutside = true
    let isOver = false
    const cancel = loadRules.askOutside(load, result => {
      isOver = true
      load.stop = doNothing
      if (result !== undefined) this.#resultHandler.finish(load, result)
      else if (!topology.isPrimaryOf(load.partition)) this.#readAllAgain(load)
      // Also after a change of the key. Otherwise a key that changes all the time would never be loaded.
      else this.#findWorker(load)
    })
    if (cancel === undefined || isOver) return cancel !== undefined
    singleFlight.lease(load, meshClock.stamp(), undefined)
    load.stop = cancel
    this.#note(load, 'asked another region')
    return true
  }

  /**
   * Waits for a load that this member began before it was primary, for callers that could not reach one. After that,
   * `finishWithLocalResult` finds its result (loads.md F4).
   */
  #joinLocal(load: PendingLoad): boolean {
    const { singleFlight, meshClock, self } = this.#deps
    const localLoad = load.isOpen ? singleFlight.localLoad(load.namespace, load.key) : undefined
    if (localLoad === undefined) return false
    this.#note(load, 'joined a load that began here before this member was primary')
    singleFlight.lease(load, meshClock.stamp(), undefined)
    const respond = (): void => this.#findNextWorker(load)
    load.stop = this.#wait(localLoad, { peer: self, mode: 'load', freshness: 'fresh', sinceMs: 0, respond }).withdraw
    return true
  }

  #loadHere(load: PendingLoad, definition: CacheDefinition): void {
    this.#deps.singleFlight.lease(load, this.#deps.meshClock.stamp(), undefined)
    this.#runLoader(load, definition, definition)
  }

  #runLoader(load: PendingLoad, definition: CacheDefinition, loader: Loader): void {
    const { namespace, key: encodedKey, reason, waiters } = load
    this.#note(load, `load begun here, ${reason}`)
    const running = this.#deps.loaderRunner.begin({
      definition,
      loader,
      encodedKey,
      key: decodeKey(encodedKey),
      reason,
      previous: this.#resultHandler.previous(namespace, encodedKey),
      urgency: waiters.size > 0 && reason !== 'warm' ? 'user' : 'refresh'
    })
    load.stop = running.abort
    load.setAwaited = running.setAwaited
    load.unawaitedMs = running.unawaitedMs
    void running.done.then(result => {
      // The load was aborted meanwhile.
      if (load.stop !== running.abort) return
      load.stop = doNothing
      this.#finish(load, result)
    })
  }

  /** Returns whether the result was stored. */
  #finish(load: PendingLoad, result: LoadResult): boolean {
    if (!this.#resultHandler.keepsWaitersForRetry(load, result)) return this.#resultHandler.finish(load, result)
    load.stop()
    this.#findNextWorker(load)
    return false
  }

  #leaseTo(load: PendingLoad, waiter: Waiter): void {
    load.waiters.delete(waiter)
    waiter.respond(this.#grant(load, waiter.peer))
    if ([...load.waiters].some(({ freshness }) => freshness !== 'warm')) load.setAwaited(true)
  }

  /** The lease ends with its load, with the link of its holder, or when the load must be over (loads.md F2). */
  #grant(load: PendingLoad, holder: PeerId): MessageOf<'lease'> {
    const { singleFlight, meshClock, clock, versions, instanceId } = this.#deps
    const { reason, namespace, key } = load
    singleFlight.lease(load, load.isLocal ? meshClock.passingStamp() : meshClock.stamp(), holder)
    this.#note(load, `leased to ${holder}, ${reason}`)
    const loadMs = versions.loadWaitMs(namespace, holder)
    load.stop = clock.after(loadMs + LATE_MS_MAX, () => this.#leaseEnded(load))
    let callers = 0
    load.setAwaited = isAwaited => {
      callers = isAwaited ? callers + 1 : 0
      this.#tellAwaited(holder, load.stamp, callers)
    }
    return {
      type: 'lease',
      lease: load.stamp,
      instanceId,
      reason,
      previous: this.#resultHandler.previous(namespace, key)
    }
  }

  /** The first notice may overtake a lease that comes with a large value. So callers 2, 4, 8 and so on cause one too. */
  #tellAwaited(holder: PeerId, lease: number, callers: number): void {
    if (callers > 0 && !Number.isInteger(Math.log2(callers))) return
    const { self, instanceId, outbox } = this.#deps
    const notice = { type: 'leaseAwaited', lease, instanceId, isAwaited: callers > 0 } as const
    if (holder === self) this.leaseAwaited.emit(notice)
    else outbox.post(holder, 0, notice)
  }

  #leaseEnded(load: PendingLoad): void {
    load.stop()
    this.#deps.stats.leasesLostTotal++
    this.#note(load, `lease of ${load.holder} ended without a result`)
    if (!load.isLocal) return this.#findNextWorker(load)
    this.#deps.singleFlight.end(load)
    for (const waiter of load.waiters) waiter.respond(HOLDER_LOST)
  }

  /** If the key was changed or has moved, the waiters may find a stored value. */
  #findNextWorker(load: PendingLoad): void {
    load.stop = doNothing
    if (!load.isOpen) return this.#readAllAgain(load)
    this.#findWorker(load)
    // A new load has begun, so the calls of the waiters get more time.
    for (const waiter of load.waiters) waiter.respond({ type: 'waiting' })
  }

  #readAllAgain(load: PendingLoad): void {
    this.#deps.singleFlight.end(load)
    for (const waiter of load.waiters) this.#readAgain(load, waiter)
  }

  #readAgain({ waiters, namespace, key, partition }: PendingLoad, waiter: Waiter): void {
    waiters.delete(waiter)
    const { mode, freshness, respond, peer } = waiter
    if (!this.#deps.topology.isPrimaryOf(partition)) respond({ type: 'notPrimary' })
    else waiter.withdraw = this.#read(peer, { type: 'read', namespace, key, mode, freshness }, respond) ?? doNothing
  }

  /** With its last waiter, a load that runs here ends too, unless it is still of use (loads.md F5). */
  #removeWaiter(load: PendingLoad, waiter: Waiter): void {
    const { singleFlight, stats, clock } = this.#deps
    load.waiters.delete(waiter)
    if (load.waiters.size > 0 || singleFlight.byLease(load.stamp) !== load) return
    const goesOn = load.background || load.holder !== undefined
    if (!goesOn) load.lastWaiter = waiter
    // The callers may have taken the stale value after `softTimeout`.
    if (this.#resultHandler.previous(load.namespace, load.key)?.stale === true) return
    if (goesOn) return load.setAwaited(false)
    const unawaitedMs = load.unawaitedMs?.() ?? 0
    if (unawaitedMs > 0) return void clock.after(unawaitedMs, () => this.#removeWaiter(load, waiter))
    stats.loadsAbortedTotal++
    this.#note(load, 'load aborted: no caller waited any more')
    singleFlight.end(load)
    load.stop = doNothing
  }

  #note({ namespace, key }: PendingLoad, event: string): void {
    this.#deps.keyHistory.note(namespace, key, event)
  }
}
