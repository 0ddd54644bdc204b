/**
 * One read under way: who waits for it, which member is asked, and what happens if that goes wrong (requests.md Q2).
 *
 *   next ─┬─ the primary is healthy ─▶ ask it ─┬─ a value · absent · loaded                  ─▶ answer
 *         │                             ▲      ├─ lease: load here, and tell the primary     ─▶ answer
 *         │                             │      ├─ silent: a backup is asked too, and answers ─▶ answer
 *         │                             │      ├─ not the primary: make both views equal     ─▶ next
 *         │                             │      ├─ it is still syncing                        ─▶ next
 *         │                             │      ├─ overloaded: wait a moment                  ─▶ next
 *         │                             │      ├─ no link: wait for one, or for a new view   ─▶ next
 *         │                             │      └─ link lost, or no answer in time            ─▶ next
 *         │                    no value │
 *         └─ it is not ─▶ ask the backups ─ a value                                          ─▶ answer
 *
 * After 2.5 times `timeout`, there is no next step, and the read fails as unavailable. This time begins again after a
 * wait for a load.
 *
 * Meanwhile, a read with a loader waits about 150 ms for the mesh, and then loads here (`fallback-load.ts`).
 *
 * No member forwards a request, so no two members wait for each other. Writes are sent by `write.ts`, because they wait
 * longer and must not be made twice.
 */

import { inThisContext, pause } from '../../base/async.ts'
import { decodeFailure } from '../../base/codec/errors.ts'
import { decodeKey } from '../../base/codec/keys.ts'
import { NO_TAGS } from '../../base/codec/tags.ts'
import type { MeshError } from '../../base/errors.ts'
import { retain } from '../../base/memory.ts'
import type { ReadSource } from '../../base/observe/cache-counters.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { CallFailed, type OpenCall, type Slowness } from '../../cluster/rpc/client.ts'
import type { DeadlineQueue } from '../../cluster/rpc/deadlines.ts'
import type { MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import type { ReadLeaseGrant } from '../../cluster/rpc/near-messages.ts'
import { type CacheDefinition, mayBeStale } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { asksFirst } from '../../store/region-mode.ts'
import type { LeasedLoadRunner, LeasedResult } from '../loading/leased-load-runner.ts'
import { type FailedMember, isLoaderFailure, type Loader, loadErrorOf } from '../loading/load-result.ts'
import type { FetchedValue } from '../near-cache/copy-table.ts'
import type { NearCacheManager } from '../near-cache/near-cache-manager.ts'
import { type Primary, SYNCING_WAIT_MS } from '../primary/primary.ts'
import {
  isNoAnswer,
  noPrimary,
  notInTime,
  OVERLOADED_PAUSE_MS,
  overloaded,
  stillSyncing,
  unavailable,
  unexpected
} from './call-errors.ts'
import type { DecodePacer } from './decode-pacer.ts'
import { type BackupClient, Failover, type HedgeBudget } from './failover.ts'
import { FallbackLoad } from './fallback-load.ts'
import {
  type Answer,
  answerOf,
  type FailedLoad,
  isRetained,
  type MonotonicReads,
  mayAskBackups,
  type OpenRead,
  type ReadRequest,
  requestOf,
  STORED,
  storedAnswer
} from './read-request.ts'

/** After this many times `timeout`, a read makes no further attempt. A write has the same limit. */
export const TIMEOUT_FACTOR = 2.5
/** A caller joins a read only if this many times `timeout` are left until its deadline. */
const JOINED_FACTOR_MIN = 2
/** A read waits no longer than this for two views to become equal. */
const VIEW_SYNC_MS_MAX = 20
/** After this wait for a link or a new view, the read checks whether it was answered meanwhile. */
const CHANGE_WAIT_MS_MAX = 500
/**
 * Calls that stay open after `softTimeout`. While the origin hangs, more of them would leave no capacity for other
 * calls.
 */
const STAYING_MAX = 1_024

export interface PendingReadDeps
  extends Pick<
    Context,
    'clock' | 'meshClock' | 'client' | 'stats' | 'topology' | 'throttledLog' | 'timeoutMs' | 'tracing'
  > {
  readonly primary: Primary
  readonly leasedLoadRunner: LeasedLoadRunner
  readonly backupClient: BackupClient
  readonly monotonicReads: MonotonicReads
  readonly budget: HedgeBudget
  readonly near: Pick<NearCacheManager, 'granted' | 'of'>
  readonly decodePacer: DecodePacer
  readonly fallbackDeadlines: DeadlineQueue<FallbackLoad>
  /** Reads that `softTimeout` has answered, and whose calls stay open for a lease. */
  readonly staying: Set<PendingRead>
}

/** A caller that waits for a read. Each one keeps its own deadline and signal. */
export interface Caller {
  readonly resolve: (answer: Answer | undefined) => void
  readonly reject: (error: unknown) => void
  /** Cancels the deadline and the signal of this caller. */
  clearLimits: (() => void) | undefined
  isWaiting: boolean
}

export class PendingRead implements OpenRead {
  readonly request: ReadRequest
  readonly partition: number
  readonly callers: Caller[] = []
  waitingCallers = 0
  /** The result of a load under a lease. A caller whose time is over gets it, even if the primary lacks it yet. */
  loaded: Answer | FailedLoad | undefined
  isOver = false
  /** This member wants a near copy of the value. */
  keepsCopy = false
  readonly #deps: PendingReadDeps
  readonly #onOver: (read: PendingRead) => void

  #beganMs = 0
  #untilMs = 0
  /** How often the member that was asked has said that it is not the primary. */
  #misroutes = 0
  /** A primary that has answered nothing for `timeout`. */
  #timedOutAt: PeerId | undefined
  /** A primary that has had no capacity for the read. */
  #overloadedAt: PeerId | undefined
  /** The way through the backups. Undefined until the first of them is needed. */
  #failover: Failover | undefined
  /** The load that this process may run if the mesh does not answer (requests.md Q4). */
  #fallbackLoad: FallbackLoad | undefined
  #cancelSoftTimeout: Cancel | undefined
  /** This member loads the value, or waits for the load as the primary. */
  #isLoadingHere = false
  #hasAsked = false
  /** The latest call. Undefined if this member itself is asked. */
  #call: OpenCall | undefined
  /** Cancels the wait at this member, or the hedge of the call. */
  #onWithdraw: Cancel | undefined

  constructor(request: ReadRequest, partition: number, deps: PendingReadDeps, onOver: (read: PendingRead) => void) {
    this.request = request
    this.partition = partition
    this.#deps = deps
    this.#onOver = onOver
  }

  begin(): void {
    const { definition, mode } = this.request
    this.#beganMs = this.#deps.clock.monotonic()
    this.#untilMs = this.#beganMs + this.#deps.timeoutMs * TIMEOUT_FACTOR
    if (definition.backups > 0) this.#deps.budget.earn()
    if (mode !== 'stored') {
      this.#fallbackLoad = FallbackLoad.for(this, this.#deps)
      if (definition.softTimeoutMs < Number.POSITIVE_INFINITY) this.#limitLoad()
    }
    if (this.request.isLocal === true) this.#meshFailed(unavailable(definition))
    else this.#next()
  }

  /**
   * Once the request is sent, later callers need one of their own (requests.md Q5). A request to this member itself is sent at
   * once. An old read takes no callers either, because they would share its deadline.
   */
  get takesCallers(): boolean {
    return !(this.#call?.departure.sent ?? this.#hasAsked) && this.#leftMs >= this.#deps.timeoutMs * JOINED_FACTOR_MIN
  }

  get attemptMs(): number {
    return Math.min(this.#deps.timeoutMs, this.#leftMs)
  }

  get awaitedPeer(): PeerId | undefined {
    return this.#call?.isUnanswered === true ? this.#call.peer : undefined
  }

  isProgressing(): boolean {
    if (this.#isLoadingHere) return true
    const call = this.#call
    if (call === undefined || !this.#deps.topology.isHealthy(call.peer)) return false
    return call.waits > 0 || call.peer === this.#overloadedAt || call.hasMovedUp()
  }

  askedAt(call: OpenCall | undefined, onWithdraw?: Cancel): void {
    this.#hasAsked = true
    this.#call = call
    this.#onWithdraw = onWithdraw
    if (this.isOver) this.withdraw()
  }

  callEnded(): void {
    if (this.#call !== undefined && this.#call.waits > 0) this.#waitedForLoad()
  }

  withdraw(): void {
    const call = this.#call
    this.#onWithdraw?.()
    if (call !== undefined) this.#deps.client.cancel(call)
  }

  inCallersContext<T>(work: (value: T) => void): (value: T) => void {
    const { mode } = this.request
    return mode === 'lease' || (mode === 'load' && this.#deps.tracing.load.hasSubscribers) ? inThisContext(work) : work
  }

  // ── the next step ──

  /** Each way through the diagram completes the read, or comes back to here. */
  #next(): void {
    if (this.isOver) return
    if (this.#misroutes > 1 || this.#isPrimaryUnhealthy()) this.#askBackups()
    else this.#askPrimary()
  }

  #nextAfter(ended: Promise<unknown>): void {
    ended.then(() => this.#next()).catch((error: unknown) => this.#meshFailed(error))
  }

  /** A loader replaces the answer of the mesh. Without one, an older value is better than an error. */
  #meshFailed(error: unknown): void {
    if (this.#fallbackLoad?.beginAfter(error) === true) return
    const mayBeOld = isNoAnswer(error) && mayAskBackups(this.request) && this.request.isExact !== true
    const here = mayBeOld ? this.#deps.backupClient.storedHere(this) : undefined
    if (here === undefined) this.#failed(error)
    else this.answered(here)
  }

  get #leftMs(): number {
    return Math.max(0, this.#untilMs - this.#deps.clock.monotonic())
  }

  #noPrimary(): MeshError {
    return noPrimary(this.#deps.topology, this.request.definition)
  }

  // ── without the primary ──

  /** Undefined if only the primary may answer. */
  #wayThroughBackups(): Failover | undefined {
    if (mayAskBackups(this.request)) this.#failover ??= new Failover(this, this.#deps)
    return this.#failover
  }

  #askBackups(): void {
    const asked = this.#wayThroughBackups()?.read(() => this.#isPrimaryCutOff()) ?? Promise.resolve(undefined)
    asked
      .then(answer => {
        const found = answer ?? this.#fallbackLoad?.recentResult()
        if (found !== undefined) this.answered(found)
        else if (this.#isWaitPointless()) this.#meshFailed(unavailable(this.request.definition))
        else this.#askPrimary()
      })
      .catch((error: unknown) => this.#meshFailed(error))
  }

  #isPrimaryUnhealthy(): boolean {
    const { topology } = this.#deps
    const primary = topology.primaryOf(this.partition)
    if (primary === undefined || primary === topology.self) return false
    return this.request.isExact === true ? topology.isCutOff(primary) : !topology.isHealthy(primary)
  }

  /**
   * For a read without a loader, a primary also counts as cut off after one timeout. Otherwise the loss of two primaries
   * in a row would fail the read.
   */
  #isPrimaryCutOff(): boolean {
    const { topology } = this.#deps
    const primary = topology.primaryOf(this.partition)
    if (primary === undefined || primary === topology.self) return false
    const mayBeOld = this.request.mode === 'stored' && this.request.isExact !== true
    return topology.isCutOff(primary) || (mayBeOld && primary === this.#timedOutAt)
  }

  /**
   * No backup has a value, and the primary that would load it cannot be reached. So the read fails, and this process
   * loads. A read with the caller's own loader waits on, because a new primary would let only one process load. So does
   * one that may not load here.
   */
  #isWaitPointless(): boolean {
    if (this.#failover?.isAbsentEverywhere !== true || this.request.mode !== 'load') return false
    if (this.#fallbackLoad === undefined) return false
    const primary = this.#deps.topology.primaryOf(this.partition)
    return primary !== undefined && !this.#deps.topology.isReachable(primary)
  }

  // ── asking the primary ──

  #askPrimary(): void {
    if (this.isOver) return
    if (this.#leftMs === 0) return this.#meshFailed(this.#noPrimary())
    const { topology } = this.#deps
    if (topology.state === 'left') return this.#meshFailed(topology.leftError())
    // The read may have begun before this member noticed that it is on the smaller side of a split.
    if (!topology.hearsEnough()) return this.#failed(topology.tooFewMembers())
    // Looked up again, because another member may have become primary while backups were asked.
    const primary = topology.primaryOf(this.partition)
    if (primary === undefined || !topology.isReachable(primary))
      return this.#nextAfter(topology.nextChange(Math.min(this.#leftMs, CHANGE_WAIT_MS_MAX)))
    const onReply = this.inCallersContext((reply: Reply | CallFailed) => this.#replied(primary, reply))
    if (primary === topology.self) this.#askSelf(onReply)
    else this.#askPeer(primary, onReply)
  }

  #askSelf(onReply: (reply: Reply) => void): void {
    const { primary, topology } = this.#deps
    const cancel = primary.read(topology.self, requestOf(this.request, false), reply => {
      if (this.#isLoadingHere) this.#waitedForLoad()
      this.#isLoadingHere = reply.type === 'waiting'
      if (!this.#isLoadingHere) onReply(reply)
    })
    this.askedAt(undefined, cancel)
  }

  #askPeer(primary: PeerId, onReply: (reply: Reply | CallFailed) => void): void {
    const { request } = this
    const { client, backupClient } = this.#deps
    let cancelHedge: Cancel | undefined
    const hedge = (why: Slowness): void => {
      if (cancelHedge !== undefined || this.isOver) return
      cancelHedge = backupClient.hedge(this, primary, why, answer => {
        client.cancel(call)
        this.answered(answer)
      })
    }
    // Backups that were asked already have no value.
    const mayHedge = mayAskBackups(request) && request.isExact !== true && this.#failover?.hasBegun !== true
    const loadMs = request.definition.loadTimeoutMs * 2
    const terms = { timeoutMs: this.attemptMs, loadMs, untilMs: this.#untilMs, onSlow: mayHedge ? hedge : notHedged }
    const call = client.begin(primary, requestOf(request, this.keepsCopy), terms, reply => {
      cancelHedge?.()
      this.callEnded()
      onReply(reply)
    })
    this.askedAt(call, () => cancelHedge?.())
  }

  /** If a slow load used up the time of the mesh, each reader would call the origin after the loss of the primary. */
  #waitedForLoad(): void {
    const { clock, timeoutMs } = this.#deps
    const { mode, definition } = this.request
    const nowMs = clock.monotonic()
    const hasTime = nowMs - this.#beganMs < definition.loadTimeoutMs * 2
    if (mode !== 'stored' && hasTime) this.#untilMs = nowMs + timeoutMs * TIMEOUT_FACTOR
  }

  #replied(primary: PeerId, reply: Reply | CallFailed): void {
    try {
      if (reply.type === 'overloaded') this.#waitForCapacity(primary)
      else if (reply instanceof CallFailed) this.#callFailed(primary, reply)
      else if (reply.type === 'notPrimary') this.#misrouted(primary)
      else if (reply.type === 'syncing') this.#primaryIsSyncing(primary)
      else if (reply.type === 'lease') this.#loadForPrimary(primary, reply)
      else this.answered(this.answerIn(reply, primary))
    } catch (error) {
      this.#meshFailed(error)
    }
  }

  #callFailed(primary: PeerId, failure: CallFailed): void {
    const { topology } = this.#deps
    const isTimeout = failure.type === 'timeout'
    if (isTimeout) this.#timedOutAt = primary
    if (this.#leftMs > 0) this.#next()
    else this.#meshFailed(isTimeout ? notInTime(topology, this.request.definition, primary) : this.#noPrimary())
  }

  /** The primary has waited before it said so. At the deadline, no copy here can stand in for what it does not know. */
  #primaryIsSyncing(primary: PeerId): void {
    if (this.#leftMs > SYNCING_WAIT_MS) this.#next()
    else this.#failed(stillSyncing(this.#deps.topology, this.request.definition, primary))
  }

  /** A burst of reads must not go to the origin only because its requests or replies do not fit into the link at once. */
  #waitForCapacity(primary: PeerId): void {
    this.#overloadedAt = primary
    if (this.#leftMs > OVERLOADED_PAUSE_MS) this.#nextAfter(pause(this.#deps.clock, OVERLOADED_PAUSE_MS))
    else this.#meshFailed(overloaded(this.request.definition, primary))
  }

  /**
   * Makes the two views equal. If that did not help, the peer may need a moment to learn of a death. It is a backup by its
   * own view, so it is asked as one.
   */
  #misrouted(primary: PeerId): void {
    if (this.#leftMs === 0) return this.#meshFailed(this.#noPrimary())
    const { topology } = this.#deps
    this.#misroutes++
    if (primary === topology.self) return this.#nextAfter(topology.nextChange(VIEW_SYNC_MS_MAX))
    this.#wayThroughBackups()?.treatAsBackup(primary)
    // No pause before the first round of backups. Otherwise the 150 ms pass, and the read calls the origin.
    if (this.#misroutes === 2) return this.#next()
    const changed = topology.nextChange(VIEW_SYNC_MS_MAX)
    this.#nextAfter(this.#misroutes === 1 ? Promise.race([topology.syncViewWith(primary), changed]) : changed)
  }

  // ── replies ──

  answerIn(reply: Reply, primary: PeerId): Answer | FailedLoad | undefined {
    switch (reply.type) {
      case 'hit':
        return this.#storedIn(reply, primary)
      case 'absent':
        return undefined
      case 'loaded':
        if (reply.expiresAtMs > this.#deps.meshClock.now()) this.#noteSeen(reply.stamp)
        if (reply.loadMs > 0) this.request.definition.counters.noteLoadTime(reply.loadMs)
        this.#keepCopy(primary, reply.readLease, reply)
        return answerOf(reply, reply)
      default:
        throw unexpected(this.request.definition, reply)
    }
  }

  #noteSeen(stamp: number): void {
    this.#deps.monotonicReads.seen(this.partition, this.request.definition.backups, stamp)
  }

  #keepCopy(primary: PeerId, readLease: ReadLeaseGrant | undefined, value: FetchedValue): void {
    if (readLease === undefined) return
    const { definition, encodedKey } = this.request
    const key = { namespace: definition.namespace, key: encodedKey, partition: this.partition }
    this.#deps.near.granted({ primary, readLease, beganMs: this.#beganMs }, key, value)
  }

  /** The callers get the stored value. With a lease, this member also loads a new one for later readers. */
  #storedIn(hit: MessageOf<'hit'>, primary: PeerId): Answer {
    this.#noteSeen(hit.stamp)
    const answer = storedAnswer(hit, primary === this.#deps.topology.self ? 'local' : 'primary', primary)
    const { readLease, lease } = hit.details ?? {}
    this.#keepCopy(primary, readLease, answer)
    if (lease !== undefined) {
      // The loader may ask for this value at any time.
      retain(answer.bytes)
      const previous = answer.negative ? undefined : answer
      void this.#beginLeased(primary, { ...lease, previous }, 'refresh')
    }
    return answer
  }

  #beginLeased(
    primary: PeerId,
    { lease, instanceId, reason, previous }: Omit<MessageOf<'lease'>, 'type'>,
    urgency: 'user' | 'refresh'
  ): Promise<LeasedResult> {
    const { definition, encodedKey, freshness, loader = noLoader(definition) } = this.request
    const run = { definition, loader, encodedKey, key: decodeKey(encodedKey), reason, previous, urgency }
    return this.#deps.leasedLoadRunner.begin(
      { primary, lease, instanceId },
      run,
      freshness === 'refresh' || freshness === 'warm'
    )
  }

  /** Loads the value here for the primary, even if the callers have a stale one already. */
  #loadForPrimary(primary: PeerId, lease: MessageOf<'lease'>): void {
    this.loadUnderLease(primary, lease, 'primary')
      .then(answer => this.answered(answer))
      .catch((error: unknown) => this.#meshFailed(error))
  }

  async loadUnderLease(
    grantor: PeerId,
    lease: MessageOf<'lease'>,
    role: 'primary' | 'backup'
  ): Promise<Answer | FailedLoad> {
    const { leasedLoadRunner, meshClock, topology } = this.#deps
    this.#isLoadingHere = true
    const done = this.#beginLeased(grantor, lease, lease.reason === 'warm' ? 'refresh' : 'user')
    this.askedAt(undefined, () => leasedLoadRunner.demote(lease))
    const { result, arrival } = await done
    const expiresAtMs = meshClock.now() + (role === 'primary' ? Math.max(0, result.ttlMs) : 0)
    const tags = result.keep?.tags ?? NO_TAGS
    const failedAt = isLoaderFailure(result) ? topology.self : undefined
    this.loaded = answerOf(result, { stamp: lease.lease, negative: result.negative, expiresAtMs, tags, failedAt })
    if (arrival !== undefined) await arrival
    return this.loaded
  }

  /** After `softTimeout`, the callers get the stale value. The load goes on. */
  #limitLoad(): void {
    const { clock, stats } = this.#deps
    const onLate = (): void => void this.answerIfStale(() => stats.softTimeoutsTotal++)
    if (this.request.freshness === 'usual')
      this.#cancelSoftTimeout = clock.after(this.request.definition.softTimeoutMs, onLate)
  }

  async answerIfStale(onFound?: () => void): Promise<void> {
    const found = await this.#storedNow()
    if (found?.stale !== true || this.isOver) return
    onFound?.()
    this.answered(found)
    this.#stayForLease()
  }

  /** A primary grants its lease late if it is slow, or if it asks other regions first (loads.md F5). */
  #stayForLease(): void {
    const { clock, staying } = this.#deps
    const mayBeLate = this.#call?.waits === 0 || asksFirst(this.request.definition.regions)
    if (!mayBeLate || staying.size >= STAYING_MAX) return this.withdraw()
    staying.add(this)
    clock.after(this.attemptMs, () => {
      staying.delete(this)
      this.withdraw()
    })
  }

  /** The value that is stored now, even a stale one. This is a read of its own, because the primary may be lost. */
  #storedNow(): Promise<Answer | undefined> {
    const where = this.#isMeshStillDown() ? ({ isLocal: true } as const) : undefined
    const read = new PendingRead({ ...this.request, ...STORED, ...where }, this.partition, this.#deps, () => {})
    return new Promise(resolve => {
      // Without a stored value, the callers get the result of the load, even if it is a failure.
      read.callers.push({ resolve, reject: () => resolve(undefined), clearLimits: undefined, isWaiting: true })
      read.begin()
    })
  }

  /** The mesh may have recovered during the local load. After a stall, this member does not know yet, so it asks again. */
  #isMeshStillDown(): boolean {
    const { topology } = this.#deps
    if (this.#fallbackLoad?.hasMeshFailed !== true || !topology.isCertain()) return false
    const primary = topology.primaryOf(this.partition)
    return primary === undefined || !topology.isHealthy(primary)
  }

  // ── the end ──

  answered(answer: Answer | FailedLoad | undefined): void {
    if (answer !== undefined && 'failed' in answer) {
      if (answer.failed.code === 'expectedError') return this.#throwExpected(answer.failed.failure)
      return void this.#loadFailed(answer)
    }
    this.#count(sourceOf(answer))
    if (answer?.from === 'backup') this.#outdateCopy(answer.stamp)
    // `Links` has counted the first caller.
    if (answer !== undefined && isRetained(answer)) for (let i = 1; i < this.waitingCallers; i++) retain(answer.bytes)
    this.#end(caller => this.#deps.decodePacer.give(answer, caller))
  }

  /** A backup may be ahead of the link from the primary. An older value on that link must not fill an empty copy. */
  #outdateCopy(stamp: number): void {
    const { definition, encodedKey } = this.request
    this.#deps.near.of(definition.namespace)?.outdate(encodedKey, stamp)
  }

  /** The origin has answered, so no stale value may replace the error. Each caller gets a copy of its own. */
  #throwExpected(failure: string): void {
    this.#count('load')
    this.#end(caller => fail(caller, decodeFailure(failure)))
  }

  /** The member that has loaded may lack the stale value: it holds a lease, or the key has moved meanwhile. */
  async #loadFailed({ failed, failedAt }: FailedLoad): Promise<void> {
    const { definition, key, freshness } = this.request
    this.#fallbackLoad?.readEnded()
    const stale = !this.isOver && freshness === 'usual' && mayBeStale(definition) ? await this.#storedNow() : undefined
    if (stale !== undefined) return this.answered(stale)
    this.#count('failed')
    const member = failedAt === undefined ? undefined : this.#describe(failedAt)
    this.#end(caller => fail(caller, loadErrorOf(failed, definition, key, member)))
  }

  #describe(id: PeerId): FailedMember {
    const { topology } = this.#deps
    return { id, name: id === topology.self ? undefined : topology.nameOf(id) }
  }

  #failed(error: unknown): void {
    this.#count('failed')
    this.#end(caller => fail(caller, error))
  }

  /** The last caller has given up. The request is withdrawn, so nobody may join it any more. */
  abandon(): void {
    this.#end(() => {})
    this.withdraw()
  }

  /** The reads that `warm` makes do not count. */
  #count(source: ReadSource): void {
    const { definition, freshness } = this.request
    if (!this.isOver && freshness !== 'warm') definition.counters.reads[source] += this.waitingCallers
  }

  #end(tell: (caller: Caller) => void): void {
    if (this.isOver) return
    this.isOver = true
    this.#cancelSoftTimeout?.()
    this.#fallbackLoad?.readEnded()
    this.#onOver(this)
    for (const caller of this.callers) {
      if (!caller.isWaiting) continue
      caller.isWaiting = false
      try {
        tell(caller)
      } catch (error) {
        // The caller may have no deadline, so nothing else would end its wait.
        fail(caller, error)
      }
    }
  }
}

export function fail(caller: Caller, error: unknown): void {
  caller.clearLimits?.()
  caller.reject(error)
}

function sourceOf(answer: Answer | undefined): ReadSource {
  if (answer === undefined) return 'miss'
  return answer.stale ? 'stale' : answer.from
}

/** No backup is asked. But only a call with `onSlow` shows whether the peer is silent. */
function notHedged(): void {}

function noLoader(definition: CacheDefinition): Loader {
  return { load: () => Promise.reject(unavailable(definition)), loadMany: undefined }
}
