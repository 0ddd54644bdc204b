/**
 * The gates to the origin: before this member calls the origin of a cache, it asks here. Each cache has a gate with a
 * queue. The permits limit the calls of the whole mesh (`permits.ts`).
 *
 *   call ─▶ breaker open? ─ yes ─▶ refuse('open')
 *            └─ space in the queue? ─ no ─▶ refuse('full')
 *                └─ wait ─┬▶ no permit is needed, or one comes ─▶ begin
 *                         ├▶ `loadTimeout` is over             ─▶ refuse('late')
 *                         └▶ the breaker opens                 ─▶ refuse('open')
 */

import { inThisContext } from '../../base/async.ts'
import { getOrMake } from '../../base/get-or-make.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import { SequenceMap } from '../../base/sequence-map.ts'
import type { Runtime } from '../../cluster/rpc/runtime.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { CallOutcome } from './circuit-breaker.ts'
import type { OriginPermits, PermitAnswer } from './permits.ts'

/**
 * Calls of one cache that wait in one member: as many as a process may have callers (`cache/client/read-coalescer.ts`). A healthy origin
 * serves each of them in the end, and `loadTimeout` limits the wait.
 */
const QUEUED_MAX = 262_144

export type GateRefusal = 'full' | 'late' | 'open'
/** No caller waits for a refresh. */
export type Urgency = 'user' | 'refresh'

/** A call that runs. `over` resolves when it has settled or timed out. */
export interface OriginCall {
  readonly over: Promise<'ok' | 'failed'>
  abort(): void
}

/** Exactly one of the two is called, once, if the call is not aborted before. */
interface GatedWork {
  begin(): OriginCall
  refuse(why: GateRefusal, retryAfterMs: number): void
}

/** A call that waits at the gate or runs. */
export interface GatedCall {
  /** A call that loses its users keeps its place until its turn comes, because the next user of a popular key comes soon. */
  setUrgency(urgency: Urgency): void
  /** The call keeps its permit until it has completed, because the origin is busy until then. */
  abort(): void
}

/** The state of a gate, as the application sees it. */
export interface GateState {
  readonly running: number
  readonly queued: number
  /** Above 0 while the circuit breaker is open. */
  readonly retryAfterMs: number
}

interface GateDeps extends Pick<Runtime, 'clock' | 'stats'> {
  readonly permits: Pick<OriginPermits, 'ask' | 'canAsk' | 'evenShare' | 'freeCalls'>
}

export class OriginGates {
  readonly #deps: GateDeps
  /** One for each cache that this member has declared or uses by name, at most. */
  readonly #gates = new Map<string, Gate>()

  constructor(deps: GateDeps) {
    this.#deps = deps
  }

  /** Makes a call of the origin as soon as that is possible. */
  call(definition: CacheDefinition, urgency: Urgency, work: GatedWork): GatedCall {
    const gate = getOrMake(this.#gates, definition.namespace, () => new Gate(this.#deps, definition))
    gate.definition = definition
    return gate.call(urgency, work)
  }

  state(namespace: string): GateState {
    const { running = 0, queued = 0, retryAfterMs = 0 } = this.#gates.get(namespace) ?? {}
    return { running, queued, retryAfterMs }
  }

  get queued(): number {
    return this.#sum(gate => gate.queued)
  }

  get breakersOpen(): number {
    return this.#sum(gate => (gate.retryAfterMs > 0 ? 1 : 0))
  }

  /** Calls of origins that run here. */
  get running(): number {
    return this.#sum(gate => gate.running)
  }

  #sum(numberOf: (gate: Gate) => number): number {
    let total = 0
    for (const gate of this.#gates.values()) total += numberOf(gate)
    return total
  }
}

interface QueuedCall {
  /** Its place in the order of arrival. */
  number: number
  urgency: Urgency
  /** Calls the origin in a moment, and calls `end` when that is over. */
  readonly start: (end: (outcome: CallOutcome) => void) => void
  readonly refuse: GatedWork['refuse']
  cancelTimer: Cancel
}

type Permit = Extract<PermitAnswer, { end: unknown }>

/** The calls of one cache: first those for users, then refreshes, each in the order of arrival. */
class Gate {
  definition: CacheDefinition
  readonly #deps: GateDeps
  // A `Set` finds its first entry by passing over all deleted ones. That is slow for a long queue.
  readonly #users = new SequenceMap<QueuedCall>()
  readonly #refreshes = new SequenceMap<QueuedCall>()
  #arrivals = 0
  running = 0
  /** Calls that run without a permit. */
  #unpermitted = 0
  /** Questions for a permit under way. */
  #asked = 0
  #retryAtMs = 0

  constructor(deps: GateDeps, definition: CacheDefinition) {
    this.#deps = deps
    this.definition = definition
  }

  get queued(): number {
    return this.#users.size + this.#refreshes.size
  }

  get retryAfterMs(): number {
    return this.#retryAtMs === 0 ? 0 : Math.max(0, this.#retryAtMs - this.#deps.clock.monotonic())
  }

  call(urgency: Urgency, { begin, refuse }: GatedWork): GatedCall {
    let running: OriginCall | undefined
    let isAborted = false
    // The end of another call may start this one, and that call has another async context.
    const start = inThisContext<(outcome: CallOutcome) => void>(end => {
      if (isAborted) return end('aborted')
      running = begin()
      void running.over.then(outcome => end(isAborted ? 'aborted' : outcome))
    })
    const call: QueuedCall = { number: 0, urgency, start, refuse, cancelTimer: () => {} }
    this.#enter(call, urgency)
    return {
      setUrgency: next => {
        call.urgency = next
        if (next === 'user' && this.#refreshes.delete(call.number)) this.#promote(call)
      },
      abort: () => {
        isAborted = true
        running?.abort()
        if (this.#remove(call)) call.cancelTimer()
      }
    }
  }

  #enter(call: QueuedCall, urgency: Urgency): void {
    if (this.retryAfterMs > 0) return this.#refuse(call, 'open')
    if (!this.#hasCapacityFor(urgency)) return this.#refuse(call, 'full')
    const lane = this.#laneOf(urgency)
    this.#append(call, lane)
    this.#goOn()
    if (lane.get(call.number) !== undefined) this.#limitWait(call)
  }

  /** A user that has just come must not be refused because the call has waited long as a refresh. */
  #promote(call: QueuedCall): void {
    this.#append(call, this.#users)
    this.#limitWait(call)
  }

  #limitWait(call: QueuedCall): void {
    call.cancelTimer()
    call.cancelTimer = this.#deps.clock.after(this.definition.loadTimeoutMs, () => {
      if (this.#remove(call)) this.#refuse(call, 'late')
    })
  }

  #laneOf(urgency: Urgency): SequenceMap<QueuedCall> {
    return urgency === 'user' ? this.#users : this.#refreshes
  }

  #append(call: QueuedCall, lane: SequenceMap<QueuedCall>): void {
    call.number = ++this.#arrivals
    lane.set(call.number, call)
  }

  /** Refreshes leave half of the queue to users. */
  #hasCapacityFor(urgency: Urgency): boolean {
    return this.queued < (urgency === 'user' ? QUEUED_MAX : QUEUED_MAX / 2)
  }

  /** Starts the calls that need no permit, and asks for permits for the others. */
  #goOn(): void {
    const canAsk = this.#deps.permits.canAsk(this.definition)
    this.#startWithoutPermits(canAsk)
    if (!canAsk) return
    const lacking = Math.min(this.queued, this.definition.loadConcurrency) - this.#asked
    for (let i = 0; i < lacking; i++) this.#ask()
  }

  /** If the coordinator does not answer, this member makes an even share of the calls. At least one runs then. */
  #startWithoutPermits(canAsk: boolean): void {
    const { permits } = this.#deps
    const permitted = this.running - this.#unpermitted
    const max = canAsk ? permits.freeCalls(this.definition) : permits.evenShare(this.definition) - permitted
    while (this.queued > 0 && this.#unpermitted < max) this.#startNext(undefined)
  }

  #ask(): void {
    this.#asked++
    const onAnswer = (answer: PermitAnswer): void => {
      this.#asked--
      // The end of a call leads to the next question.
      if (answer === 'unreachable') this.#startWithoutPermits(false)
      else if (answer === 'late') this.#goOn()
      else if ('end' in answer) this.#startNext(answer)
      else this.#breakerIsOpen(answer.retryAfterMs)
    }
    this.#deps.permits.ask(this.definition, onAnswer, () => this.#goOn())
  }

  #startNext(permit: Permit | undefined): void {
    const call = this.#takeFirst()
    if (call === undefined) return permit?.end('aborted')
    call.cancelTimer()
    this.running++
    if (permit === undefined) this.#unpermitted++
    call.start(outcome => {
      this.running--
      if (permit === undefined) this.#unpermitted--
      else permit.end(outcome)
      this.#goOn()
    })
  }

  #breakerIsOpen(retryAfterMs: number): void {
    this.#retryAtMs = this.#deps.clock.monotonic() + retryAfterMs
    for (let call = this.#takeFirst(); call !== undefined; call = this.#takeFirst()) this.#refuse(call, 'open')
  }

  #refuse({ refuse, cancelTimer }: QueuedCall, why: GateRefusal): void {
    cancelTimer()
    this.#deps.stats.loadsRefusedTotal++
    refuse(why, this.retryAfterMs)
  }

  #takeFirst(): QueuedCall | undefined {
    for (let call = shift(this.#users); call !== undefined; call = shift(this.#users)) {
      if (call.urgency === 'user') return call
      this.#append(call, this.#refreshes)
    }
    return shift(this.#refreshes)
  }

  #remove({ number }: QueuedCall): boolean {
    return this.#users.delete(number) || this.#refreshes.delete(number)
  }
}

function shift(lane: SequenceMap<QueuedCall>): QueuedCall | undefined {
  const call = lane.first === undefined ? undefined : lane.get(lane.first)
  if (call !== undefined) lane.delete(call.number)
  return call
}
