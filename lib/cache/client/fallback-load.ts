/**
 * A load in this process, for a read that the mesh does not answer (requests.md Q4). A read with a loader never fails
 * because of the mesh, and never waits long for it.
 *
 *   150 ms without an answer ─▶ does a healthy member load the value or answer earlier reads, or does the partition move?
 *                                 ├─ yes ─▶ wait as long again, then check again
 *                                 └─ no  ─▶ load here; the first value is the answer, from here or from the mesh
 *   the mesh has failed the read ─▶ load here; if that fails too, the caller gets the error of the loader
 *
 * One load serves all callers of this process, and its result serves later ones for two seconds. The origin gate counts
 * it like any other load. The mesh does not store the result, because only the primary knows of later writes.
 *
 * The 150 ms are for a quick mesh. A member that stalls again and again gets more, and so do all others while this
 * process is slow or new (`cluster/rpc/client.ts`). Otherwise an overloaded mesh, or a deploy, would send every read to the
 * origin.
 */

import { ANSWERS_WITHIN_MS } from '../../cluster/rpc/client.ts'
import { DeadlineEntry, type DeadlineQueue } from '../../cluster/rpc/deadlines.ts'
import { mayBeStale } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { isOriginAnswer } from '../loading/load-result.ts'
import type { Primary } from '../primary/primary.ts'
import { isNoAnswer } from './call-errors.ts'
import type { Answer, FailedLoad, MonotonicReads, OpenRead } from './read-request.ts'

/**
 * The wait has so many parts, and a process ends at most one of them in each turn of its event loop. So a slow process
 * waits longer, and a blocked one does not blame others for its own delay. It needs four turns to notice a silent
 * primary, and the answer of a backup comes after the timers of the fifth.
 */
const WAIT_PARTS = 6

interface FallbackLoadDeps extends Pick<Context, 'client' | 'topology'> {
  readonly primary: Pick<Primary, 'loadCoordinator'>
  readonly monotonicReads: MonotonicReads
  readonly fallbackDeadlines: DeadlineQueue<FallbackLoad>
}

/** Its deadline is the time that the mesh has to answer. */
export class FallbackLoad extends DeadlineEntry {
  readonly #read: OpenRead
  readonly #deps: FallbackLoadDeps
  readonly #load: () => void
  #hasBegun = false
  /** So many parts of that time are left, each of this length. */
  #partsLeft = 0
  #partMs = 0
  #withdraw: (() => void) | undefined
  /** The load has failed, but the mesh may still answer. */
  #failure: FailedLoad | undefined
  hasMeshFailed = false

  private constructor(read: OpenRead, deps: FallbackLoadDeps) {
    super()
    this.#read = read
    this.#deps = deps
    this.#partMs = this.#meshMs() / WAIT_PARTS
    this.#load = read.inCallersContext<void>(() => this.#loadHere())
  }

  /** The mesh is asked now. Undefined if no loader may replace its answer. `warm` needs a result that is stored. */
  static for(read: OpenRead, deps: FallbackLoadDeps): FallbackLoad | undefined {
    const { isExact, loader, freshness } = read.request
    if (isExact === true || loader === undefined || freshness === 'warm') return undefined
    const fallbackLoad = new FallbackLoad(read, deps)
    fallbackLoad.#wait()
    return fallbackLoad
  }

  /** The read is answered, or nobody waits for it any more. */
  readEnded(): void {
    this.#deps.fallbackDeadlines.clear(this)
    this.#withdraw?.()
  }

  /** The mesh has failed the read. True if this load decides what the callers get. */
  beginAfter(error: unknown): boolean {
    if (!isNoAnswer(error)) return false
    this.hasMeshFailed = true
    if (this.#failure === undefined) this.#begin()
    else this.#read.answered(this.#failure)
    return true
  }

  /** The result of a recent load of this key. */
  recentResult(): Answer | FailedLoad | undefined {
    const { request } = this.#read
    if (request.freshness === 'refresh') return undefined
    const { primary, monotonicReads, topology } = this.#deps
    const seenStamp = monotonicReads.seenStamp(this.#read)
    const reply = primary.loadCoordinator.localResult(request.definition.namespace, request.encodedKey, seenStamp)
    return reply && this.#read.answerIn(reply, topology.self)
  }

  partOver(): void {
    // If the member that loads the value is lost later, others have nearly the whole time.
    if (this.#read.isProgressing() || this.#deps.topology.movingMs(this.#read.partition) > 0) return this.#wait()
    // A slow peer gets more time. A read checks that only without progress, because thousands may wait for a slow origin.
    if (this.#partsLeft === WAIT_PARTS) this.#partMs = Math.max(this.#partMs, this.#meshMs() / WAIT_PARTS)
    if (--this.#partsLeft > 0) this.#deps.fallbackDeadlines.set(this, this.#nextPartMs())
    else this.#begin()
  }

  /** A slow backup gets its own time, but only until it answers. If it has no value, the silent primary gets no more. */
  #nextPartMs(): number {
    const peer = this.#read.awaitedPeer
    return Math.max(this.#partMs, peer === undefined ? 0 : this.#deps.client.answersWithinMs(peer) / WAIT_PARTS)
  }

  /** The mesh has its whole time to answer, from now on. */
  #wait(): void {
    this.#partsLeft = WAIT_PARTS
    this.#deps.fallbackDeadlines.set(this, this.#partMs)
  }

  #meshMs(): number {
    const { topology, client } = this.#deps
    // If the primary has no link, a backup has to answer. If this member is the primary, it may have to ask another one.
    const peer = topology
      .replicasOf(this.#read.partition)
      .find(peer => peer !== topology.self && topology.isReachable(peer))
    return peer === undefined ? ANSWERS_WITHIN_MS : client.answersWithinMs(peer)
  }

  #begin(): void {
    if (this.#hasBegun) return
    this.#hasBegun = true
    this.#deps.fallbackDeadlines.clear(this)
    const { awaitedPeer } = this.#read
    if (awaitedPeer !== undefined) this.#deps.client.gaveUpOn.emit(awaitedPeer)
    this.#load()
  }

  #loadHere(): void {
    const { request, isOver } = this.#read
    const { definition, encodedKey: key, loader, freshness } = request
    if (isOver || loader === undefined) return
    const { primary, monotonicReads, topology } = this.#deps
    const seenStamp = monotonicReads.seenStamp(this.#read)
    const localRequest = { namespace: definition.namespace, key, run: { definition, loader }, freshness, seenStamp }
    this.#withdraw = primary.loadCoordinator.loadLocally(topology.self, localRequest, reply =>
      this.#loaded(this.#read.answerIn(reply, topology.self))
    )
  }

  #loaded(answer: Answer | FailedLoad | undefined): void {
    const hasFailed = answer !== undefined && 'failed' in answer && !isOriginAnswer(answer.failed)
    if (hasFailed && !this.hasMeshFailed) {
      this.#failure = answer
      const { definition, freshness } = this.#read.request
      if (freshness === 'usual' && mayBeStale(definition)) void this.#read.answerIfStale()
    } else {
      this.#read.answered(answer)
      // Otherwise the primary would load the value for nobody.
      this.#read.withdraw()
    }
  }
}
