/**
 * Serves the requests of other members. Each module registers a handler for the requests that it answers. A request gets
 * one final reply at most. Its handler is told when the caller has given up or the link is down.
 *
 *   request ─▶ does this member trust its view? ─ no ─▶ wait until it does ──────────┐
 *                 └─ yes ─▶ is the caller dead in this view? ─ yes ─▶ sync both views ─┤
 *                              └─ no ──────────────────────────────────────────────▶ handler
 *
 * After a stall, other members may have taken over the partitions of this one (membership.md M6). A caller that counts as dead
 * comes from the other side of a split (membership.md M5).
 */

import { HighChurnMap } from '../../base/high-churn-map.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { Tracing } from '../../base/ports/tracing.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { Waiters } from '../../base/waiters.ts'
import type { MessageOf, Reply, Request } from './messages.ts'
import type { Outbox } from './outbox.ts'
import type { Runtime } from './runtime.ts'

/** Open requests of one peer. Beyond that, new ones are refused. */
const REQUESTS_PER_PEER_MAX = 16_384

export type Respond = (reply: Reply) => void

/** Replies through `respond`, now or later. The result is called if no caller waits for the reply any more. */
export type Handler<K extends Request['type']> = (
  peer: PeerId,
  request: MessageOf<K>,
  respond: Respond
) => Cancel | undefined

/** Decides when a request may be served. */
export interface Admission {
  isCertain(): boolean
  /** Undefined if the request may be served now. */
  whenRefuted(peer: PeerId): Promise<void> | undefined
}

export interface RpcServerDeps extends Pick<Runtime, 'self' | 'stats' | 'throttledLog'> {
  readonly outbox: Outbox
  readonly tracing: Pick<Tracing, 'serve'>
}

const OVERLOADED = { type: 'overloaded' } as const

export class RpcServer {
  readonly #deps: RpcServerDeps
  readonly #handlers = new Map<string, Handler<never>>()
  readonly #open = new Map<PeerId, HighChurnMap<number, Cancel>>()
  /** Requests that wait until this member trusts its view. That takes 3 s at most (membership.md M6). */
  readonly #held = new Waiters()
  /** The trace of the next request of a peer. */
  readonly #traceparents = new Map<PeerId, { readonly call: number; readonly text: string }>()
  #admission: Admission | undefined

  constructor(deps: RpcServerDeps) {
    this.#deps = deps
  }

  /** Registers the handler for a type of request. */
  handle<K extends Request['type']>(type: K, handler: Handler<K>): void {
    this.#handlers.set(type, handler as Handler<never>)
  }

  /** The same for requests that are answered at once. */
  answer<K extends Request['type']>(type: K, answer: (peer: PeerId, request: MessageOf<K>) => Reply): void {
    this.handle(type, (peer, request, respond) => {
      respond(answer(peer, request))
      return undefined
    })
  }

  handles(type: string): boolean {
    return this.#handlers.has(type)
  }

  admitBy(admission: Admission): void {
    this.#admission = admission
  }

  /** This member trusts its view again. */
  release(): void {
    this.#held.wakeAll()
  }

  /** Returns the final reply, if it was given at once. */
  request(peer: PeerId, call: number, request: Request): Reply | undefined {
    const open = this.#open.get(peer) ?? this.#firstOf(peer)
    // A peer that uses a call number twice must not leave the earlier request open for ever.
    if (open.get(call) !== undefined) this.cancel(peer, call)
    if (open.size >= REQUESTS_PER_PEER_MAX) return void this.#refuse(peer, call)
    this.#deps.stats.requestsServedTotal++
    let last: Reply | undefined
    const respond = (reply: Reply): void => {
      if (last !== undefined) return
      if (reply.type !== 'waiting' && !('last' in reply && !reply.last)) last = reply
      if (last !== undefined) open.delete(call)
      if (!this.#deps.outbox.post(peer, call, reply)) this.#refuse(peer, call, request.type === 'change')
    }
    const isTraced = this.#traceparents.size > 0
    const withdraw = isTraced ? this.#inTrace(peer, call, request, respond) : this.#guarded(peer, request, respond)
    if (last === undefined && withdraw !== undefined) open.set(call, withdraw)
    return last
  }

  #firstOf(peer: PeerId): HighChurnMap<number, Cancel> {
    const open = new HighChurnMap<number, Cancel>()
    this.#open.set(peer, open)
    return open
  }

  traceparent(peer: PeerId, call: number, text: string): void {
    if (this.#deps.tracing.serve.hasSubscribers) this.#traceparents.set(peer, { call, text })
  }

  /** A load that the request begins belongs to the trace of the caller. */
  #inTrace(peer: PeerId, call: number, request: Request, respond: Respond): Cancel | undefined {
    const serve = () => this.#guarded(peer, request, respond)
    const traceparent = this.#traceparents.get(peer)
    if (traceparent?.call !== call) return serve()
    this.#traceparents.delete(peer)
    let withdraw: Cancel | undefined
    const context = { request: request.type, member: peer, traceparent: traceparent.text }
    void this.#deps.tracing.serve.trace(context, async () => {
      withdraw = serve()
    })
    return withdraw
  }

  /** `hasWaited`: this request has waited for a refutation of the peer already. */
  serve(peer: PeerId, request: Request, respond: Respond, hasWaited = false): Cancel | undefined {
    if (this.#admission?.isCertain() === false) return this.#hold(peer, request, respond, hasWaited)
    const refuted = hasWaited ? undefined : this.#admission?.whenRefuted(peer)
    if (refuted !== undefined) return this.#hold(peer, request, respond, true, refuted)
    return this.#handle(peer, request, respond)
  }

  /** Serves a request of this member itself. */
  serveSelf(request: Request, respond: Respond): void {
    this.#handle(this.#deps.self, request, respond)
  }

  #handle(peer: PeerId, request: Request, respond: Respond): Cancel | undefined {
    const handler = this.#handlers.get(request.type) as Handler<Request['type']>
    return handler(peer, request, respond)
  }

  cancel(peer: PeerId, call: number): void {
    const open = this.#open.get(peer)
    const withdraw = open?.get(call)
    open?.delete(call)
    withdraw?.()
    this.#deps.outbox.dropValue(peer, call)
  }

  linkDown(peer: PeerId): void {
    this.#traceparents.delete(peer)
    const open = this.#open.get(peer)
    this.#open.delete(peer)
    // The end of one request may answer a later one.
    for (const call of open?.keys() ?? []) open?.get(call)?.()
  }

  #hold(peer: PeerId, request: Request, respond: Respond, hasWaited: boolean, until?: Promise<void>): Cancel {
    let withdraw: Cancel | undefined
    const serve = (): void => {
      withdraw = this.#guarded(peer, request, respond, hasWaited)
    }
    let isWithdrawn = false
    if (until === undefined) this.#held.add(serve)
    else
      void until.then(() => {
        if (!isWithdrawn) serve()
      })
    return () => {
      isWithdrawn = true
      this.#held.delete(serve)
      withdraw?.()
    }
  }

  /** An error here must neither crash the process nor leave the caller without a reply. */
  #guarded(peer: PeerId, request: Request, respond: Respond, hasWaited = false): Cancel | undefined {
    try {
      return this.serve(peer, request, respond, hasWaited)
    } catch (error) {
      respond(this.failure(peer, request.type, error))
      return undefined
    }
  }

  /** Logs the error of a handler, and returns the reply for its caller. */
  failure(peer: PeerId, type: Request['type'], error: unknown): Reply {
    this.#deps.throttledLog.error({ err: error, peer, type }, 'a request of another member failed inside cachemesh')
    return { type: 'internalError', reason: `${(error as Error).name} while serving ${type}` }
  }

  /** If even this message does not fit, the caller waits until its deadline. */
  #refuse(peer: PeerId, call: number, mayHaveChanged = false): void {
    if (this.#deps.outbox.isOpen(peer)) this.#deps.stats.requestsOverloadedTotal++
    // After `overloaded`, the caller would take its changes for not made.
    const reply = mayHaveChanged
      ? ({ type: 'internalError', reason: 'no capacity for the answer' } as const)
      : OVERLOADED
    this.#deps.outbox.post(peer, call, reply)
  }
}
