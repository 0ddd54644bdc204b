/**
 * Batches changes by primary. Changes that start in the same turn for the same primary share a request, because a
 * request costs both sides more than a change in it.
 *
 *   change ─▶ open request of its primary ─(end of the turn, or full)─▶ sent ─▶ replies, in one part or several
 *
 * Each change keeps its own write id and gets its own reply, so batching does not affect its semantics.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import { CHANGES_MAX } from '../../cluster/rpc/change-messages.ts'
import type { CallFailed } from '../../cluster/rpc/client.ts'
import { changeBytes } from '../../cluster/rpc/frame.ts'
import type { ChangeAnswer, ChangeWithId, MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Claim, WriteLimiter } from './write-limiter.ts'

/**
 * Maximum size of a batch. It still fits the data lane (`cluster/rpc/outbox.ts`), and smaller batches would wake both
 * sides more often.
 */
const REQUEST_BYTES_MAX = 52 * 1024
/** Changes share a request only if their deadlines differ by at most this much. */
const SAME_DEADLINE_MS = 5

export type ChangeEnd = ChangeAnswer | MessageOf<'internalError'> | CallFailed
type OnEnd = (result: ChangeEnd) => void

export type WriteBatcherDeps = Pick<Context, 'clock' | 'client' | 'timeoutMs' | 'tracing'>

export interface SendTerms {
  /** The monotonic time at which the caller gives up. */
  readonly endMs: number
  /** Undefined if the write needs no capacity in a window. */
  readonly claim: Claim | undefined
}

interface OpenRequest {
  readonly peer: PeerId
  readonly endMs: number
  readonly changes: ChangeWithId[]
  readonly claims: Claim[]
  /** The callback of each change, by its index in `changes`. Undefined once it has been called. */
  readonly onEnds: (OnEnd | undefined)[]
  /** The number of changes that still await their reply. */
  left: number
  bytes: number
}

export class WriteBatcher {
  readonly #deps: WriteBatcherDeps
  readonly #limiter: WriteLimiter
  /** The batches that are still being filled. */
  readonly #open = new Map<PeerId, OpenRequest>()

  constructor(deps: WriteBatcherDeps, limiter: WriteLimiter) {
    this.#deps = deps
    this.#limiter = limiter
    // Flush before any other request to the peer. A read must not overtake an earlier write, even an unawaited one.
    deps.client.requesting.on(peer => {
      const open = this.#open.get(peer)
      if (open !== undefined) this.#send(open)
    })
  }

  /** `onEnd` is called once. */
  send(peer: PeerId, change: ChangeWithId, { endMs, claim }: SendTerms, onEnd: OnEnd): void {
    const bytes = changeBytes(change)
    const request = this.#requestFor(peer, bytes, endMs)
    request.changes.push(change)
    request.onEnds.push(onEnd)
    if (claim !== undefined) request.claims.push(claim)
    request.left++
    request.bytes += bytes
    const isFull = request.bytes >= REQUEST_BYTES_MAX || request.changes.length === CHANGES_MAX
    // A request carries only one trace context, so a traced write-behind is sent at once. No other change needs its
    // trace at the primary, where write-behind calls `writer`.
    if (isFull || (isBehind(change) && this.#deps.tracing.call.hasSubscribers)) this.#send(request)
  }

  #requestFor(peer: PeerId, bytes: number, endMs: number): OpenRequest {
    const open = this.#open.get(peer)
    const hasCapacity = open !== undefined && open.bytes + bytes <= REQUEST_BYTES_MAX
    if (hasCapacity && Math.abs(endMs - open.endMs) <= SAME_DEADLINE_MS) return open
    if (open !== undefined) this.#send(open)
    const request: OpenRequest = { peer, endMs, changes: [], claims: [], onEnds: [], left: 0, bytes: 0 }
    this.#open.set(peer, request)
    // Flush in a microtask. By then, all callers that the last replies have woken have started their next writes.
    void Promise.resolve().then(() => this.#send(request))
    return request
  }

  #send(request: OpenRequest): void {
    const { clock, client, timeoutMs: attemptMs } = this.#deps
    const { peer, endMs, changes } = request
    if (this.#open.get(peer) !== request) return
    this.#open.delete(peer)
    const leftMs = Math.max(1, endMs - clock.monotonic())
    const timeoutMs = Math.min(attemptMs, leftMs)
    const onPart = ({ replies }: MessageOf<'changed'>): boolean => {
      for (const { place, reply } of replies) this.#end(request, place, reply)
      return request.left === 0
    }
    const onWaiting = (): void => {
      for (const claim of request.claims) this.#limiter.arrived(claim)
    }
    // A `waiting` reply shows that the primary has received the changes, and extends the timeout to the deadline.
    const terms = { timeoutMs, loadMs: leftMs - timeoutMs, latestMs: endMs, untilMs: endMs, onPart, onWaiting }
    client.begin(peer, { type: 'change', changes }, terms, result => {
      for (let place = 0; place < changes.length; place++) this.#end(request, place, result as ChangeEnd)
    })
  }

  #end(request: OpenRequest, place: number, result: ChangeEnd): void {
    const { onEnds } = request
    const onEnd = onEnds[place]
    if (onEnd === undefined) return
    onEnds[place] = undefined
    request.left--
    onEnd(result)
  }
}

function isBehind({ change }: ChangeWithId): boolean {
  return 'origin' in change && change.origin === 'behind'
}
