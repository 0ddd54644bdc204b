/**
 * The permits to call the origin of a cache, for the whole mesh (loads.md F9). One member hands them out, the
 * coordinator. It is the primary of a key that no application can write, so no election is needed.
 *
 *   askPermit ─▶ breaker open? ─ yes ─▶ refused, with the time until the next try
 *                 └─ no ─▶ a permit is free? ─ no ─▶ wait in line
 *                           └─ yes ─▶ permit ─▶ the member calls the origin ─ permitOver ─▶ the next in line
 *
 * A permit is also released when the link of its holder closes, and when the call must be over. So nothing has to be
 * counted again after a crash. A new coordinator knows no permits of the one before. There may be more calls than
 * `loadConcurrency` until those have completed.
 *
 * A few calls need no permit: a quarter of all is divided among the members. So most loads wait for no other member.
 * With a circuit breaker, each call needs one, because its end tells the coordinator how the origin is.
 */

import { LRUCache } from 'lru-cache'
import { getOrMake } from '../../base/get-or-make.ts'
import { HighChurnMap } from '../../base/high-churn-map.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { SequenceMap } from '../../base/sequence-map.ts'
import type { CallFailed, Slowness } from '../../cluster/rpc/client.ts'
import type { MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { type CallOutcome, CircuitBreaker } from './circuit-breaker.ts'

/** No encoded key begins like this, so no application can write it. */
export const COORDINATOR_KEY = 'guard'
/** Caches that one member coordinates. Each version counts, so the one that was not used for longest makes room. */
const NAMESPACES_MAX = 4_096
/** One call in so many needs no permit. */
const FREE_PART = 4

type PermitTerms = Pick<MessageOf<'askPermit'>, 'loadConcurrency' | 'breakerFailures' | 'breakerOpenMs' | 'lifeMs'>

/** The right to call the origin once, or why there is none. `late`: the question is outdated, so ask again. */
export type PermitAnswer =
  | { readonly end: (outcome: CallOutcome) => void }
  | { readonly retryAfterMs: number }
  | 'late'
  | 'unreachable'

export type OriginPermitsDeps = Pick<
  Context,
  'self' | 'clock' | 'stats' | 'topology' | 'links' | 'outbox' | 'client' | 'server'
>

export class OriginPermits {
  readonly #deps: OriginPermitsDeps
  /** The caches whose permits this member hands out, or has handed out before. */
  readonly #coordinated = new LRUCache<string, PermitCoordinator>({ maxSize: NAMESPACES_MAX, sizeCalculation: () => 1 })

  constructor(deps: OriginPermitsDeps) {
    this.#deps = deps
    deps.server.handle('askPermit', (peer, request, respond) => this.#serve(peer, request, respond))
    deps.links.listen(['permitOver'], (peer, notice) => this.#over(peer, notice))
  }

  /** The calls that need no permit in this member. */
  freeCalls(definition: CacheDefinition): number {
    return freeCalls(definition, this.#deps.topology.members().length)
  }

  /** The calls that this member may make while the coordinator does not answer. */
  evenShare({ loadConcurrency }: CacheDefinition): number {
    return Math.max(1, Math.floor(loadConcurrency / Math.max(1, this.#deps.topology.members().length)))
  }

  canAsk({ namespace }: CacheDefinition): boolean {
    const { topology } = this.#deps
    const coordinator = topology.primaryOfKey(namespace, COORDINATOR_KEY)
    return coordinator !== undefined && (coordinator === topology.self || topology.isHealthy(coordinator))
  }

  /** `onSilent` is called if the coordinator seems to be dead. Its answer may still come. */
  ask(definition: CacheDefinition, onAnswer: (answer: PermitAnswer) => void, onSilent: () => void): void {
    const { self, client, topology } = this.#deps
    const { namespace, loadConcurrency, breakerFailures, breakerOpenMs, loadTimeoutMs } = definition
    const coordinatorNow = (): PeerId => topology.primaryOfKey(namespace, COORDINATOR_KEY) ?? self
    const coordinator = coordinatorNow()
    const terms = { loadConcurrency, breakerFailures, breakerOpenMs, lifeMs: 2 * loadTimeoutMs }
    const request = { type: 'askPermit', namespace, ...terms } as const
    const answered = (reply: Reply | CallFailed): void => {
      if (reply.type !== 'permit') return onAnswer(reply.type === 'timeout' ? 'late' : 'unreachable')
      const { permit, retryAfterMs } = reply
      if (permit === 0) return onAnswer(retryAfterMs === 0 ? 'late' : { retryAfterMs })
      const end = (outcome: CallOutcome): void =>
        this.#end(coordinator, { type: 'permitOver', namespace, permit, outcome })
      if (coordinator === coordinatorNow()) return onAnswer({ end })
      // The coordinator has changed. Permits of the old one would come on top of those of the new one.
      end('aborted')
      onAnswer('late')
    }
    const onSlow = (why: Slowness): void => {
      if (why === 'silent') onSilent()
    }
    // The coordinator ends an old question when the next permit is free. A timeout here must come later. Otherwise a
    // permit crosses the `cancel`, and is lost for twice `loadTimeout`.
    const loadMs = 2 * terms.lifeMs
    if (coordinator === self) this.#serve(self, request, reply => reply.type !== 'waiting' && answered(reply))
    else client.begin(coordinator, request, { timeoutMs: loadTimeoutMs, loadMs, onSlow }, answered)
  }

  linkDown(peer: PeerId): void {
    // A free permit may lead to another question, which changes the order.
    for (const coordinator of [...this.#coordinated.values()]) coordinator.holderLost(peer)
  }

  #end(coordinator: PeerId, notice: MessageOf<'permitOver'>): void {
    if (coordinator === this.#deps.self) this.#over(coordinator, notice)
    else this.#deps.outbox.post(coordinator, 0, notice)
  }

  #serve(peer: PeerId, { namespace, ...terms }: MessageOf<'askPermit'>, respond: Respond): Cancel {
    return getOrMake(this.#coordinated, namespace, () => new PermitCoordinator(this.#deps)).ask(peer, terms, respond)
  }

  #over(peer: PeerId, { namespace, permit, outcome }: MessageOf<'permitOver'>): void {
    this.#coordinated.get(namespace)?.over(peer, permit, outcome)
  }
}

function freeCalls({ loadConcurrency, breakerFailures }: PermitTerms | CacheDefinition, members: number): number {
  return breakerFailures > 0 ? 0 : Math.floor(loadConcurrency / FREE_PART / Math.max(1, members))
}

/** The number of a permit has 32 bits in messages, and 0 is a refusal. */
export function permitAfter(last: number): number {
  return (last % (2 ** 32 - 1)) + 1
}

interface PermitRequest {
  readonly peer: PeerId
  readonly respond: Respond
  readonly untilMs: number
}

interface HeldPermit {
  readonly peer: PeerId
  readonly cancelTimer: Cancel
  readonly isProbe: boolean
}

/** The permits of one cache, in the member that hands them out. */
class PermitCoordinator {
  readonly #deps: Pick<OriginPermitsDeps, 'clock' | 'stats' | 'topology'>
  readonly #breaker = new CircuitBreaker()
  readonly #held = new HighChurnMap<number, HeldPermit>()
  /** Each member asks for `loadConcurrency` permits at most. */
  readonly #line = new SequenceMap<PermitRequest>()
  #arrivals = 0
  /** During a deploy the options may differ. The latest count. */
  #terms: PermitTerms = { loadConcurrency: 0, breakerFailures: 0, breakerOpenMs: 0, lifeMs: 0 }
  #lastPermit = 0
  #isHandingOut = false

  constructor(deps: Pick<OriginPermitsDeps, 'clock' | 'stats' | 'topology'>) {
    this.#deps = deps
  }

  ask(peer: PeerId, terms: PermitTerms, respond: Respond): Cancel {
    this.#terms = terms
    const loadTimeoutMs = terms.lifeMs / 2
    const number = ++this.#arrivals
    this.#line.set(number, { peer, respond, untilMs: this.#deps.clock.monotonic() + loadTimeoutMs })
    this.#handOut()
    if (this.#line.get(number) !== undefined) respond({ type: 'waiting' })
    return () => this.#line.delete(number)
  }

  over(peer: PeerId, permit: number, outcome: CallOutcome): void {
    const held = this.#held.get(permit)
    if (held?.peer !== peer) return
    this.#held.delete(permit)
    held.cancelTimer()
    const nowMs = this.#deps.clock.monotonic()
    if (this.#breaker.callEnded(outcome, held.isProbe, this.#terms, nowMs)) this.#deps.stats.breakersOpenedTotal++
    this.#handOut()
  }

  holderLost(peer: PeerId): void {
    for (const permit of this.#held.keys())
      if (this.#held.get(permit)?.peer === peer) this.over(peer, permit, 'aborted')
  }

  /** This member may give a permit back inside the loop. A nested loop for each one would overflow the stack. */
  #handOut(): void {
    if (this.#isHandingOut) return
    this.#isHandingOut = true
    try {
      this.#serveLine()
    } finally {
      this.#isHandingOut = false
    }
  }

  #serveLine(): void {
    const nowMs = this.#deps.clock.monotonic()
    const members = this.#deps.topology.members().length
    const permits = Math.max(1, this.#terms.loadConcurrency - members * freeCalls(this.#terms, members))
    for (let number = this.#line.first; number !== undefined; number = this.#line.first) {
      const retryAfterMs = this.#breaker.retryAfterMs(this.#terms, nowMs)
      if (retryAfterMs === 0 && this.#held.size >= permits) return
      const asking = this.#line.get(number) as PermitRequest
      this.#line.delete(number)
      let permit = 0
      // The call behind a question waits only for `loadTimeout`. With a longer line, a single call would never get a permit.
      if (retryAfterMs === 0 && nowMs <= asking.untilMs) {
        permit = permitAfter(this.#lastPermit)
        this.#lastPermit = permit
        const isProbe = this.#breaker.callBegins()
        // The message about the end of a call can be lost.
        const cancelTimer = this.#deps.clock.after(this.#terms.lifeMs, () => this.over(asking.peer, permit, 'aborted'))
        this.#held.set(permit, { peer: asking.peer, cancelTimer, isProbe })
      }
      asking.respond({ type: 'permit', permit, retryAfterMs })
    }
  }
}
