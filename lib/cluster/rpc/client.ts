/**
 * Calls to other members. Each call has a number and a deadline. It always completes: with a reply, at its deadline, when
 * its link is lost, or when the caller cancels it.
 *
 * Two kinds of replies do not complete a call:
 * - `waiting` says that a load of the value runs. From then on the call has the longer deadline of a load.
 * - `found` and `changed` may come in parts. The last part completes the call, or the one that answers the last change.
 *
 * `begin` reports completion by a callback. It runs for every read, and a promise would cost as much as the call itself.
 * `ask` returns a promise, for callers that are less frequent.
 *
 * A stall of this process is not blamed on the peer. After a stall, timers fire before sockets are read, so the reply
 * may lie unread in the socket. If a deadline fires late, the call gets a little more time, once.
 */

import { type Durations, Histogram } from '../../base/observe/durations.ts'
import type { Cancel, Clock } from '../../base/ports/runtime.ts'
import type { TraceContext, Tracing } from '../../base/ports/tracing.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { SequenceMap } from '../../base/sequence-map.ts'
import { Signal } from '../../base/signal.ts'
import { CallCapacity } from './call-capacity.ts'
import { DeadlineEntry, DeadlineQueue } from './deadlines.ts'
import { type MessageOf, type Reply, type Request, TRACEPARENT_MAX } from './messages.ts'
import type { Departure, Outbox } from './outbox.ts'
import type { Runtime } from './runtime.ts'

const CALL_ID_MAX = 2 ** 32 - 1
/** So many `waiting` replies extend the deadline of a call. Later ones do not, however often the load is handed on. */
const EXTENSIONS_MAX = 16
/** A deadline that fires this late means that this process was blocked. */
const STALL_MS = 200
/** The additional time for a call after a stall. */
const GRACE_MS = 500
/** A slow primary may answer a little after the deadline. Its answer is worth more than an unknown outcome. */
const LATE_MS_MAX = 100
/** The deadline of a transfer: enough for the largest frame at 1 Mbit a second. */
export const TRANSFER_MS_MAX = 150_000
/** A transfer reports its peer after this time without an answer. In a large mesh, the next regular ping may take long. */
const TRANSFER_TIMEOUT_MS = 2_000

export type CallEnd = 'lost' | 'timeout' | 'overloaded'

/**
 * A call that completed without a reply. `sent` is false if the peer cannot have seen the request. It is no `Error`,
 * because a lost link fails thousands of calls in one turn, and each would take a stack trace.
 */
export class CallFailed {
  /** A caller checks it like the type of a reply. `overloaded` is one too: this member or the peer was at capacity. */
  readonly type: CallEnd
  readonly sent: boolean

  constructor(type: CallEnd, sent: boolean) {
    this.type = type
    this.sent = sent
  }
}

/** Replies that may come in parts. */
type Part = MessageOf<'found' | 'changed'>

export interface RpcOptions {
  readonly timeoutMs: number
  /** After a `waiting` reply the call times out `timeoutMs + loadMs` later. */
  readonly loadMs?: number
  /** Beyond this monotonic time, a `waiting` reply gives the call only `LATE_MS_MAX`. */
  readonly latestMs?: number
  /**
   * Until this monotonic time, `timeoutMs` counts from the last bytes of the peer. The reply may wait behind them, and
   * a second one would only wait longer (requests.md Q9).
   */
  readonly untilMs?: number
  /** A timeout before `untilMs` only reports the peer, and does not complete the call. */
  readonly isTransfer?: boolean
  /**
   * Gets each part of a reply, except for the last `found`, which is the reply of the call. Returns true if it needs no
   * more. A large part may arrive after a later one.
   */
  onPart?(part: Part): unknown
  /** Called for each `waiting` reply. The peer has the request then. */
  onWaiting?(): void
  /**
   * For requests that a healthy peer answers at once, if only with `waiting`. It is called while the peer answers
   * nothing, up to four times for each silence. After a `waiting` reply it is not called any more. The call goes on in
   * any case.
   */
  readonly onSlow?: ((why: Slowness) => void) | undefined
}

/** `silent`: the silence is longer than the limit of this peer. `slow`: it is longer than a quarter of that. */
export type Slowness = 'slow' | 'silent'

type OnEnd = (result: Reply | CallFailed) => void
type EndTrace = (failure?: CallEnd) => void

export interface RpcClientDeps extends Pick<Runtime, 'clock' | 'stats'> {
  readonly outbox: Outbox
  readonly tracing: Pick<Tracing, 'call'>
  /** The time of the last bytes from a peer. */
  readonly heardAtMs: (peer: PeerId) => number
}

export class RpcClient {
  /** A peer did not answer a call in time. It may be unreachable. */
  readonly unanswered = new Signal<PeerId>()
  /** A read or a write has given up on a peer that had sent neither a reply nor `waiting`. */
  readonly gaveUpOn = new Signal<PeerId>()
  /** A request to this peer is about to be posted. A listener may post earlier ones before it. */
  readonly requesting = new Signal<PeerId>()
  readonly #deps: RpcClientDeps
  readonly #openCalls = new SequenceMap<OpenCall>()
  /** Peers with a link. */
  readonly #latencies = new Map<PeerId, PeerLatency>()
  readonly #deadlines: DeadlineQueue<OpenCall>
  #firstLinkAtMs = 0
  #lastId = 0
  readonly #durations = new Map<Request['type'], Histogram>()

  constructor(deps: RpcClientDeps) {
    this.#deps = deps
    this.#deadlines = new DeadlineQueue(deps.clock, call => this.#deadlineReached(call))
  }

  ask(peer: PeerId, request: Request, terms: RpcOptions): Promise<Reply | CallFailed> {
    return new Promise(resolve => this.begin(peer, request, terms, resolve))
  }

  /**
   * Begins a call that carries values. No other member could answer it, so it waits as long as its link is up. A second
   * one would wait behind it, and be late too (requests.md Q9).
   */
  transfer(peer: PeerId, request: Request, onEnd: OnEnd): void {
    const untilMs = this.#deps.clock.monotonic() + TRANSFER_MS_MAX
    this.begin(peer, request, { timeoutMs: TRANSFER_TIMEOUT_MS, untilMs, isTransfer: true }, onEnd)
  }

  /** `onEnd` is called once, unless the call is cancelled. For a refused call, that happens before `begin` returns. */
  begin(peer: PeerId, request: Request, terms: RpcOptions, onEnd: OnEnd): OpenCall {
    this.requesting.emit(peer)
    const known = this.#latencies.get(peer)
    const latency = known ?? this.#newLatency(peer)
    const { tracing, outbox } = this.#deps
    const trace = tracing.call.hasSubscribers ? this.#trace(peer, request) : undefined
    const call = new OpenCall(this.#nextId(), peer, request.type, terms, onEnd, latency)
    call.endTrace = trace?.end
    // The peer gets it just before the request.
    if (trace?.traceparent !== undefined)
      outbox.post(peer, call.id, { type: 'traceparent', text: trace.traceparent.slice(0, TRACEPARENT_MAX) })
    call.spare = latency.capacity.spareFor(request)
    const departure = latency.capacity.has(call.spare) ? outbox.post(peer, call.id, request) : undefined
    if (departure === undefined) {
      if (outbox.isOpen(peer)) this.#deps.stats.requestsOverloadedTotal++
      call.endTrace?.('overloaded')
      onEnd(new CallFailed('overloaded', false))
      return call
    }
    call.departure = departure
    latency.capacity.count(call.spare, 1)
    if (known === undefined) this.#latencies.set(peer, latency)
    this.#openCalls.set(call.id, call)
    this.#deadlines.set(call, terms.timeoutMs)
    const nowMs = call.dueMs - terms.timeoutMs
    call.sampleWeight = terms.onSlow === undefined ? 1 : latency.requestSent(call, nowMs)
    if (call.sampleWeight > 0) call.measuredFromMs = nowMs
    return call
  }

  /** A listener may give the peer a `traceparent`, so that its work belongs to the same trace. */
  #trace(peer: PeerId, request: Request): { readonly end: EndTrace; readonly traceparent: string | undefined } {
    const context: TraceContext = { request: request.type, member: peer }
    let ended = (): void => {}
    const work = new Promise<void>(resolve => {
      ended = resolve
    })
    void this.#deps.tracing.call.trace(context, () => work)
    const end: EndTrace = failure => {
      if (failure !== undefined) context.error = new Error(`call ${failure}`)
      ended()
    }
    return { end, traceparent: context.traceparent }
  }

  /** How long other members took to answer, by type of request. Calls that waited for a load are left out. */
  durations(): { readonly [type: string]: Durations } {
    return Object.fromEntries([...this.#durations].map(([type, histogram]) => [type, histogram.durations()]))
  }

  /** An answer of this peer has arrived, so it is not silent. */
  heard(peer: PeerId, nowMs: number): void {
    const latency = this.#latencies.get(peer)
    if (latency === undefined) this.#latencies.set(peer, this.#newLatency(peer))
    else latency.answered(nowMs)
  }

  #newLatency(peer: PeerId): PeerLatency {
    this.#firstLinkAtMs ||= this.#deps.clock.monotonic()
    return new PeerLatency(this.#deps.clock, why => this.#peerIsLate(peer, why))
  }

  /** The peer was sent a request, and answers nothing. Other members are asked first. */
  isSilent(peer: PeerId): boolean {
    return this.#latencies.get(peer)?.isSilent === true
  }

  /** A healthy peer answers within this time. Without an answer, the peer or the way to it has a problem. */
  answersWithinMs(peer: PeerId): number {
    if (this.#deps.clock.monotonic() - this.#firstLinkAtMs < START_MS) return START_ANSWERS_WITHIN_MS
    return this.#latencies.get(peer)?.answersWithinMs ?? ANSWERS_WITHIN_MS
  }

  /** Takes a reply from the network. A reply to a call that has completed is late, not wrong. */
  reply(peer: PeerId, callId: number, reply: Reply): void {
    const call = this.#openCalls.get(callId)
    if (call?.peer !== peer) {
      // The caller gave up while its lease was on the way. The lease goes back, because others wait for the load.
      const granted = reply.type === 'hit' ? reply.details?.lease : reply.type === 'lease' ? reply : undefined
      if (granted !== undefined)
        this.#deps.outbox.post(peer, 0, { lease: granted.lease, instanceId: granted.instanceId, type: 'releaseLease' })
      return
    }
    if (reply.type === 'waiting') return this.#extend(call)
    if (isPartOf(call, reply)) return this.#partReceived(call, reply)
    this.#close(call)
    if (call.measuredFromMs > 0) this.#measured(call)
    if (reply.type === 'hit') call.latency.lastHitId = callId
    call.onEnd(reply)
  }

  #extend(call: OpenCall): void {
    const { timeoutMs, loadMs = 0, latestMs = Number.POSITIVE_INFINITY } = call.terms
    call.terms.onWaiting?.()
    call.measuredFromMs = 0
    const leftMs = Math.max(0, latestMs - this.#deps.clock.monotonic()) + LATE_MS_MAX
    if (++call.waits <= EXTENSIONS_MAX) this.#deadlines.set(call, Math.min(timeoutMs + loadMs, leftMs))
  }

  #measured({ type, measuredFromMs, sampleWeight }: OpenCall): void {
    const tookMs = this.#deps.clock.monotonic() - measuredFromMs
    const histogram = this.#durations.get(type) ?? new Histogram()
    this.#durations.set(type, histogram)
    histogram.add(tookMs, sampleWeight)
  }

  #partReceived(call: OpenCall, part: Part): void {
    const isOver = call.terms.onPart?.(part) === true
    if (isOver) this.#close(call)
    if (isOver && call.measuredFromMs > 0) this.#measured(call)
    // The time for several parts says nothing about the speed of the peer.
    call.measuredFromMs = 0
  }

  /** Fails all calls to this peer, because their replies are lost with the link. */
  linkDown(peer: PeerId): void {
    this.#latencies.get(peer)?.stop()
    this.#latencies.delete(peer)
    // The callback of a call before may have cancelled this one.
    for (const call of this.#callsTo(peer)) if (this.#isOpen(call)) this.#fail(call, 'lost')
    if (this.#latencies.size === 0) this.#deadlines.removeIdle()
  }

  /**
   * Returns a function that tells whether any of the calls that are open now is still open. A transfer that has timed
   * out does not count. A member that has left closes no silent link, so it would wait minutes for a peer that hangs.
   */
  watch(): () => boolean {
    const calls = Array.from(this.#openCalls, ([, call]) => call)
    return () => calls.some(call => this.#isOpen(call) && !call.hasTimedOut)
  }

  /** Nobody waits for the reply any more, and the peer may stop its work. */
  cancel(call: OpenCall): void {
    if (!this.#isOpen(call)) return
    this.#deps.outbox.post(call.peer, call.id, { type: 'cancel' })
    this.#close(call)
  }

  #peerIsLate(peer: PeerId, why: Slowness): void {
    if (why === 'silent') this.unanswered.emit(peer)
    for (const call of this.#callsTo(peer)) if (call.waits === 0 && this.#isOpen(call)) call.terms.onSlow?.(why)
  }

  #deadlineReached(call: OpenCall): void {
    const nowMs = this.#deps.clock.monotonic()
    const { timeoutMs, untilMs = 0, isTransfer } = call.terms
    const moreMs = Math.floor(Math.min(untilMs, this.#deps.heardAtMs(call.peer) + timeoutMs) - nowMs)
    if (moreMs > 0) return this.#deadlines.set(call, moreMs)
    if (isTransfer && nowMs + timeoutMs <= untilMs) {
      call.hasTimedOut = true
      this.#deadlines.set(call, timeoutMs)
      return this.unanswered.emit(call.peer)
    }
    if (!call.isInGrace && nowMs - call.dueMs > STALL_MS) {
      call.isInGrace = true
      this.#deadlines.set(call, GRACE_MS)
      return
    }
    this.#deps.stats.requestsTimedOutTotal++
    if (call.waits === 0 && (call.type === 'read' || call.type === 'change')) this.gaveUpOn.emit(call.peer)
    this.unanswered.emit(call.peer)
    this.#deps.outbox.post(call.peer, call.id, { type: 'cancel' })
    this.#fail(call, 'timeout')
  }

  #fail(call: OpenCall, end: CallEnd): void {
    this.#close(call, end)
    call.onEnd(new CallFailed(end, call.departure.sent))
  }

  /** A number comes again only after 2³² others, when no late reply is under way. Notices have the number 0. */
  #nextId(): number {
    this.#lastId = (this.#lastId % CALL_ID_MAX) + 1
    return this.#lastId
  }

  #callsTo(peer: PeerId): OpenCall[] {
    return Array.from(this.#openCalls, ([, call]) => call).filter(call => call.peer === peer)
  }

  #isOpen(call: OpenCall): boolean {
    return this.#openCalls.get(call.id) === call
  }

  #close(call: OpenCall, failure?: CallEnd): void {
    this.#deadlines.clear(call)
    this.#openCalls.delete(call.id)
    call.latency.capacity.count(call.spare, -1)
    call.endTrace?.(failure)
  }
}

/** A part of another kind completes the call, like any reply that does not fit. */
function isPartOf({ type }: OpenCall, reply: Reply): reply is Part {
  if (type === 'change') return reply.type === 'changed'
  return (type === 'readMany' || type === 'refill') && reply.type === 'found' && !reply.last
}

const NOT_SENT: Departure = { sent: false }

/** A call under way. */
export class OpenCall extends DeadlineEntry {
  readonly id: number
  readonly peer: PeerId
  readonly type: Request['type']
  readonly terms: RpcOptions
  readonly onEnd: OnEnd
  readonly latency: PeerLatency
  departure: Departure = NOT_SENT
  /** See `CallCapacity.spareFor`. */
  spare: string | undefined
  /** The number of `waiting` replies. */
  waits = 0
  /** Only a transfer stays open after a timeout. */
  hasTimedOut = false
  /** The call has its additional time after a stall of this process. */
  isInGrace = false
  /** When the request was sent, if this call measures the speed of the peer; otherwise 0. */
  measuredFromMs = 0
  /** The number of calls that its duration stands for. */
  sampleWeight = 0
  /** Each call ends its trace. One that is cancelled, or that completes with a part, never calls `onEnd`. */
  endTrace: EndTrace | undefined
  #seenHitId: number

  constructor(id: number, peer: PeerId, type: Request['type'], terms: RpcOptions, onEnd: OnEnd, latency: PeerLatency) {
    super()
    this.id = id
    this.peer = peer
    this.type = type
    this.terms = terms
    this.onEnd = onEnd
    this.latency = latency
    this.#seenHitId = latency.lastHitId
  }

  /** True if the peer has sent a value for an earlier call since the last check. The reply then only waits for its turn. */
  hasMovedUp(): boolean {
    const before = this.#seenHitId
    this.#seenHitId = this.latency.lastHitId
    return this.#seenHitId !== before && this.#seenHitId < this.id
  }

  /** Neither a reply nor a `waiting` has come. */
  get isUnanswered(): boolean {
    return this.waits === 0 && this.queue !== undefined
  }
}

/**
 * Whether a peer answers, and how much time it gets for that.
 *
 * A peer is *silent* if it has answered nothing for 100 ms since a request that it answers at once. After a quarter of
 * that time it counts as *slow*. An answer to any call or ping ends the silence. One timer
 * for each peer checks this. A call or an answer only sets a number.
 *
 * An earlier answer may cross a request on its way, and then the peer falls silent. So the timer goes on while the latest request
 * is unanswered.
 *
 * A dead peer and a slow one look the same at first. But the slow one comes back, and soon stalls again. So the limit
 * follows the last two stalls, and one stall alone raises it only a little:
 *
 *   1. A is blocked for 3 s, and goes on ─ A freezes. No read may wait for 3 s because of that.
 *
 * An overloaded mesh is slow everywhere. So a stall of this process counts like one of the peer.
 *
 * Not promised: that a silent peer is dead, or that any other peer answers. Silence only decides which member is asked
 * first, and how long a read waits. `membership/` decides which members are alive.
 */

/** Only one in so many frequent calls is measured, because reading the clock takes a share of their time. */
const SAMPLE_EVERY = 16
/** After this time without a sample, the next call is measured. Otherwise light traffic would show no latency. */
const SAMPLE_GAP_MS = 20

/** A backup may lack the last writes, so a primary that is only busy must not count as silent (requests.md Q2). */
const SILENCE_MS_MIN = 100
/** The limit after one stall, however long that was. Reads then wait for up to 300 ms. */
const SILENCE_MS_AFTER_STALL = 150
const SILENCE_MS_MAX = 800
const QUARTERS = 4
/** Stalls are forgotten when the peer has not been silent for a quarter of its limit for so long. */
const REMEMBERED_MS = 10_000
/** A timer may fire this much too early. */
const TIMER_EARLY_MS = 1

/** By then a healthy member has answered or said that it loads the value, or else a backup has (requests.md Q4). */
export const ANSWERS_WITHIN_MS = 150
/**
 * Processes that have just started compile their code, often several at once on one machine. So a process gives all
 * others more time after its first link. Otherwise each one would call the origin for the first keys after a deploy.
 */
const START_MS = 5_000
const START_ANSWERS_WITHIN_MS = 2_000

export class PeerLatency {
  readonly capacity = new CallCapacity()
  isSilent = false
  /** The call that the peer has last answered with a stored value. */
  lastHitId = 0
  readonly #clock: Clock
  readonly #onLate: (why: Slowness) => void
  /** When the first request was sent after the last answer of the peer; 0 if there was none. */
  #waitingSinceMs = 0
  /** The quarters of the limit that have passed since then. */
  #quarters = 0
  #latest: OpenCall | undefined
  #requestsSinceSample = 0
  #sampledAtMs = Number.NEGATIVE_INFINITY
  /** The peer is silent after this time without an answer. */
  #limitMs = SILENCE_MS_MIN
  /** The last time for which the peer or this process was paused beyond the limit; 0 if that is forgotten. */
  #lastStallMs = 0
  #slowAtMs = 0
  #cancelTimer: Cancel | undefined

  /** `onLate` is called in each quarter of a silence, until the peer counts as silent. */
  constructor(clock: Clock, onLate: (why: Slowness) => void) {
    this.#clock = clock
    this.#onLate = onLate
  }

  /**
   * Notes a request that a healthy peer answers at once. Returns the number of calls that its duration stands for, or 0
   * if it is not to be measured.
   */
  requestSent(call: OpenCall, nowMs: number): number {
    this.#latest = call
    if (this.#waitingSinceMs === 0) {
      this.#waitingSinceMs = nowMs
      this.#quarters = 0
      if (this.#cancelTimer === undefined) this.#lookIn(this.#currentLimitMs() / QUARTERS)
    }
    const requests = ++this.#requestsSinceSample
    if (requests < SAMPLE_EVERY && nowMs - this.#sampledAtMs < SAMPLE_GAP_MS) return 0
    this.#requestsSinceSample = 0
    this.#sampledAtMs = nowMs
    return requests
  }

  answered(nowMs = this.#clock.monotonic()): void {
    if (this.isSilent) this.#stalled(nowMs - this.#waitingSinceMs)
    this.#waitingSinceMs = 0
    this.isSilent = false
  }

  /**
   * `ANSWERS_WITHIN_MS` for this peer. After a stall it is twice the limit for a silence, because no two stalls are equal.
   * A peer that is silent for longer than that limit is probably dead.
   */
  get answersWithinMs(): number {
    const limitMs = this.#currentLimitMs()
    return this.isSilent || limitMs === SILENCE_MS_MIN ? ANSWERS_WITHIN_MS : 2 * limitMs
  }

  stop(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = undefined
    this.answered()
  }

  #currentLimitMs(): number {
    // Most peers have never stalled. Then a call need not look at the clock.
    if (this.#limitMs > SILENCE_MS_MIN && this.#clock.monotonic() - this.#slowAtMs > REMEMBERED_MS) {
      this.#limitMs = SILENCE_MS_MIN
      this.#lastStallMs = 0
    }
    return this.#limitMs
  }

  #stalled(ms: number): void {
    const usualMs = Math.min(ms, this.#lastStallMs)
    this.#limitMs = Math.min(Math.max(usualMs, SILENCE_MS_AFTER_STALL), SILENCE_MS_MAX)
    this.#lastStallMs = ms
    this.#slowAtMs = this.#clock.monotonic()
  }

  #lookIn(ms: number): void {
    const dueMs = this.#clock.monotonic() + ms
    this.#cancelTimer = this.#clock.after(ms, () => {
      this.#cancelTimer = undefined
      const lateMs = this.#clock.monotonic() - dueMs
      if (lateMs > this.#currentLimitMs()) this.#stalled(lateMs)
      // Without an open question, there is nothing to wait for. A later request starts the timer again.
      if (!this.isSilent && (this.#waitingSinceMs > 0 || this.#latest?.isUnanswered === true)) this.#look()
    })
  }

  #look(): void {
    const nowMs = this.#clock.monotonic()
    const quarterMs = this.#currentLimitMs() / QUARTERS
    // After a stall of this process, an answer may lie unread in the socket. So no turn counts for more than a quarter.
    const earliestMs = nowMs - (this.#quarters + 1) * quarterMs
    this.#waitingSinceMs = this.#waitingSinceMs === 0 ? nowMs : Math.max(this.#waitingSinceMs, earliestMs)
    this.#quarters = Math.floor((nowMs - this.#waitingSinceMs + TIMER_EARLY_MS) / quarterMs)
    this.isSilent = this.#quarters >= QUARTERS
    if (!this.isSilent) this.#lookIn(this.#waitingSinceMs + (this.#quarters + 1) * quarterMs - nowMs)
    if (this.#quarters === 0) return
    this.#slowAtMs = nowMs
    this.#onLate(this.isSilent ? 'silent' : 'slow')
  }
}
