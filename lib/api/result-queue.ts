/**
 * Delivers the results of calls a few milliseconds at a time, while the event loop lags (`call-pacer.ts`).
 *
 * An overloaded server renders the pages of all its connections in one turn, and each message of a peer waits for that.
 * The work of an application follows its cache calls, so holding their results back spreads it over many short turns.
 * The requests wait as long as before, but the peers do not.
 *
 *   a result is ready ─▶ queue ─▶ next turn: step, step, step … until 5 ms have passed ─▶ I/O ─▶ next turn …
 *
 * The time that a caller takes is only known after it has run. Each step is therefore a deferred callback of its own:
 * when it begins, the callers of the previous step have run, and the clock shows what they took.
 */
import type { Clock } from '../base/ports/runtime.ts'
import type { WorkloadMonitor } from '../cluster/workload/workload-monitor.ts'

const STEPS_PER_TURN_MAX = 16
/** Results beyond this number are delivered in the next turn, however long it gets. That slows the intake down again. */
const QUEUED_MAX = 4_096

export class ResultQueue {
  /** True from the first queued result until the queue has drained. */
  isActive = false
  readonly #clock: Clock
  readonly #workload: Pick<WorkloadMonitor, 'queuedResults'>
  readonly #turnMs: number
  /** The callers whose results are ready, oldest first. */
  readonly #waiting: (() => void)[] = []
  /** Identifies the step whose callers are running. Undefined between two turns. */
  #step: symbol | undefined
  #turnEndMs = 0
  /** It grows while callers are cheap, so that a long queue does not need a step for each. */
  #resultsPerStep = 1

  constructor(clock: Clock, workload: Pick<WorkloadMonitor, 'queuedResults'>, turnMs: number) {
    this.#clock = clock
    this.#workload = workload
    this.#turnMs = turnMs
  }

  /**
   * Returns a promise that settles like `result`, when its turn has come. A caller that has just been served goes on
   * while its further calls need no I/O and the turn has time left. Otherwise a page would queue once for each read.
   */
  add<T>(result: Promise<T>): Promise<T> {
    const step = this.#step
    return result.finally(() => {
      const mayGoOn = step !== undefined && step === this.#step && this.#hasTimeLeft
      return mayGoOn ? undefined : this.#enqueue()
    })
  }

  get #hasTimeLeft(): boolean {
    return this.#clock.monotonic() < this.#turnEndMs
  }

  #enqueue(): Promise<void> {
    return new Promise(resolve => {
      this.#waiting.push(resolve)
      if (!this.isActive) this.#scheduleTurn()
    })
  }

  #scheduleTurn(): void {
    const clock = this.#clock
    const pausedAtMs = clock.monotonic()
    const steps = Math.min(STEPS_PER_TURN_MAX, this.#waiting.length)
    this.isActive = true
    clock.defer(() => this.#beginTurn(pausedAtMs))
    for (let step = 0; step < steps; step++) clock.defer(() => this.#runStep())
    clock.defer(() => this.#endTurn())
  }

  /** The queue gets at least as much time as the rest of the turn took, or work without cache calls would starve it. */
  #beginTurn(pausedAtMs: number): void {
    const nowMs = this.#clock.monotonic()
    this.#turnEndMs = nowMs + Math.max(this.#turnMs, nowMs - pausedAtMs)
    if (this.#waiting.length > QUEUED_MAX) this.#deliver(this.#waiting.length - QUEUED_MAX)
  }

  #runStep(): void {
    if (this.#hasTimeLeft) this.#deliver(this.#resultsPerStep)
  }

  #deliver(count: number): void {
    this.#step = Symbol()
    for (const resolve of this.#waiting.splice(0, count)) resolve()
  }

  #endTurn(): void {
    const { length } = this.#waiting
    this.#step = undefined
    this.#resultsPerStep = length > 0 && this.#hasTimeLeft ? Math.min(2 * this.#resultsPerStep, length) : 1
    this.#workload.queuedResults = length
    if (length > 0) this.#scheduleTurn()
    else this.isActive = false
  }
}
