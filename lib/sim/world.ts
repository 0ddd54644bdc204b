/**
 * Simulates time, processes and randomness, so that a seed replays a whole history.
 *
 * All events are in one queue. A step takes the earliest event, runs it, and lets all promise jobs that it causes run
 * out. Then time jumps to the next event. So a minute of a quiet mesh costs only its few hundred events.
 *
 * JavaScript fixes the order of promise jobs, and randomness comes from the seed. So the same seed gives the same history.
 * A running hash of the trace proves it.
 *
 * The time that code takes is not simulated: a step takes no time, however much it computes. Instead, a process can be
 * made slow.
 */

import type { Cancel, Clock, Random } from '../base/ports/runtime.ts'
import { hash64, saltOf } from '../cluster/placement/hash.ts'

const LAST_EVENTS = 200
const TRACE_SALT = saltOf('trace')
const RANDOM_SALT = saltOf('simulated chance')
/** Virtual time begins above 0, like every monotonic clock. */
const START_MS = 10_000
/** The wall time when the simulation begins. Any fixed day will do. */
const WALL_START_MS = 1_800_000_000_000
/** The real clock reads the sockets before it runs a timer that is this late (`adapters/node-runtime.ts`). */
const LATE_MS = 50

interface ScheduledEvent {
  /** Must not change while the event is in the queue. */
  atMs: number
  /** Set by the queue. */
  order: number
  readonly process: Process | undefined
  readonly isTimer: boolean
  readonly waitMs: number
  run: (() => void) | undefined
}

/** A simulated process. The events of a paused process wait, and those of a dead one are lost. */
export class Process {
  readonly name: string
  alive = true
  paused = false
  /** The duration of one turn of the event loop. Events that arrive meanwhile wait for the next turn. */
  msPerTurn = 0
  /** Other programs have the CPU during these turns. */
  isStarved = false
  /** The share of a core that the application uses in turns that are too short to delay anything. */
  cpuShare = 0
  /** The CPU time of slow turns, and that of `cpuShare` up to `cpuShareSinceMs`. */
  cpuMs = 0
  cpuShareSinceMs = 0
  /** The time of the last turn. All events at this very moment belong to it. */
  lastTurnMs = 0
  readonly heldEvents: ScheduledEvent[] = []
  /** The error of the machine's wall clock. It can change, as if somebody sets the clock. */
  wallSkewMs: number
  /** Both clocks of the machine have been paused since then. */
  clocksStoppedAtMs: number | undefined
  /** The total duration of earlier pauses of both clocks. */
  clocksStoodMs = 0

  constructor(name: string, wallSkewMs: number) {
    this.name = name
    this.wallSkewMs = wallSkewMs
  }
}

export class World {
  readonly #queue = new EventQueue()
  readonly #drain: () => Promise<void>
  readonly #lastNotes: string[] = []
  #traceLow = 0
  #traceHigh = 0
  /** The virtual time, excluding periods in which the processes slept. Events are ordered by it. */
  #awakeMs = START_MS
  #sleptMs = 0
  steps = 0
  /** Called after each step, for checks that must hold at every moment. */
  onStep: (() => void) | undefined

  /** `drain` resolves when all pending promise jobs have run. */
  constructor(drain: () => Promise<void>) {
    this.#drain = drain
  }

  get nowMs(): number {
    return this.#awakeMs + this.#sleptMs
  }

  /** Schedules an event for a process. Events without a process always run. */
  after(ms: number, process: Process | undefined, run: () => void, isTimer = false): Cancel {
    const waitMs = Math.max(0, ms)
    // A timer that is set while the clocks are paused runs only when they resume.
    const fromMs = (isTimer ? process?.clocksStoppedAtMs : undefined) ?? this.#awakeMs
    const event: ScheduledEvent = { atMs: fromMs + waitMs, order: 0, process, isTimer, waitMs, run }
    this.#queue.push(event)
    return () => {
      event.run = undefined
    }
  }

  clockOf(process: Process): Clock {
    const bornMs = this.#awakeMs - 1_000
    const monotonic = (): number => (process.clocksStoppedAtMs ?? this.#awakeMs) - process.clocksStoodMs - bornMs
    return {
      monotonic,
      wall: () => WALL_START_MS + bornMs + monotonic() + this.#sleptMs + process.wallSkewMs,
      cpuMs: () => this.#cpuMsOf(process),
      cpuLimit: () => Number.POSITIVE_INFINITY,
      after: (ms, fn) => this.#setTimer(process, monotonic, Math.max(ms, 0.001), fn),
      defer: fn => {
        this.after(0, process, fn)
      }
    }
  }

  /**
   * A late timer runs after the frames that have arrived meanwhile. A frame takes two events, its arrival and its
   * delivery, so the timer is deferred twice.
   */
  #setTimer(process: Process, monotonic: () => number, ms: number, fn: () => void): Cancel {
    const lateFromMs = monotonic() + ms + LATE_MS
    const defer = (next: () => void): void => {
      cancel = this.after(0, process, next)
    }
    const onDue = (): void => (monotonic() < lateFromMs ? fn() : defer(() => defer(fn)))
    let cancel = this.after(ms, process, onDue, true)
    return () => cancel()
  }

  /** Runs the simulation for this time. */
  async run(ms: number): Promise<void> {
    const untilMs = this.#awakeMs + ms
    await this.#drain()
    while ((this.#queue.first?.atMs ?? Number.POSITIVE_INFINITY) <= untilMs) await this.#step()
    this.#awakeMs = untilMs
  }

  /** Runs the simulation until the promise settles. Fails if that takes longer than `limitMs`. */
  async until<T>(promise: Promise<T>, limitMs: number): Promise<T> {
    let isSettled = false
    const markSettled = (): void => {
      isSettled = true
    }
    promise.then(markSettled, markSettled)
    const untilMs = this.#awakeMs + limitMs
    await this.#drain()
    while (!isSettled) {
      const next = this.#queue.first
      if (next === undefined || next.atMs > untilMs)
        throw new Error(
          `The promise did not settle within ${limitMs} ms of virtual time. It may wait for a crashed or paused member, or for real time. To wait longer, write t.until(promise, '10m').`
        )
      await this.#step()
    }
    return promise
  }

  /** Runs the next event, however late it is. So a history can be walked event by event. */
  async step(): Promise<void> {
    const { steps } = this
    while (this.steps === steps && this.#queue.first !== undefined) await this.#step()
  }

  /**
   * Lets all processes sleep at once, as if their machines were suspended. Their monotonic clocks and their timers stand
   * still. Only wall clocks and events without a process go on. No such event may be due meanwhile.
   */
  sleep(ms: number): void {
    this.#delay(-ms, event => event.process === undefined)
    this.#sleptMs += ms
  }

  #delay(ms: number, isDelayed: (event: ScheduledEvent) => boolean): void {
    for (const event of this.#queue.takeAll()) {
      if (isDelayed(event)) event.atMs += ms
      this.#queue.push(event)
    }
  }

  /** The time of the next event without a process. It belongs to the test, or to a loader that sleeps. */
  get nextOutsideMs(): number {
    const outside = this.#queue.all.filter(({ process, run }) => process === undefined && run !== undefined)
    return outside.reduce((nextMs, { atMs }) => Math.min(nextMs, atMs + this.#sleptMs), Number.POSITIVE_INFINITY)
  }

  /** True if a live process has set a timer of this length or a longer one. */
  hasTimerOf(ms: number): boolean {
    return this.#queue.all.some(
      ({ process, isTimer, waitMs, run }) => isTimer && waitMs >= ms && process?.alive === true && run !== undefined
    )
  }

  /** Stops a process. With `withClocks`, its whole machine pauses. */
  pause(process: Process, withClocks = false): void {
    process.paused = true
    if (withClocks) process.clocksStoppedAtMs ??= this.#awakeMs
  }

  resume(process: Process): void {
    process.paused = false
    for (const event of process.heldEvents.splice(0)) this.#queue.push(event)
    if (process.clocksStoppedAtMs === undefined) return
    const stoodMs = this.#awakeMs - process.clocksStoppedAtMs
    process.clocksStoppedAtMs = undefined
    process.clocksStoodMs += stoodMs
    this.#delay(stoodMs, event => event.process === process && event.isTimer)
  }

  slow(process: Process, msPerTurn: number, isStarved = false): void {
    process.msPerTurn = msPerTurn
    process.isStarved = isStarved
    if (!process.paused) this.#release(process.heldEvents.splice(0))
  }

  useCpu(process: Process, share: number): void {
    process.cpuMs = this.#cpuMsOf(process)
    process.cpuShare = share
    process.cpuShareSinceMs = this.#awakeMs
  }

  #cpuMsOf({ cpuMs, cpuShare, cpuShareSinceMs }: Process): number {
    return cpuMs + cpuShare * (this.#awakeMs - cpuShareSinceMs)
  }

  /**
   * Adds a line to the trace. The trace hash covers all lines, and the last ones are stored for the report of a
   * failure.
   */
  note(what: string): void {
    const line = `${this.nowMs.toFixed(3)} ${what}`
    const { low, high } = hash64(line, {
      low: this.#traceLow ^ TRACE_SALT.low,
      high: this.#traceHigh ^ TRACE_SALT.high
    })
    this.#traceLow = low
    this.#traceHigh = high
    this.#lastNotes.push(line)
    if (this.#lastNotes.length > LAST_EVENTS * 2) this.#lastNotes.splice(0, LAST_EVENTS)
  }

  get traceHash(): string {
    return [this.#traceHigh, this.#traceLow].map(word => (word >>> 0).toString(16).padStart(8, '0')).join('')
  }

  get lastEvents(): readonly string[] {
    return this.#lastNotes.slice(-LAST_EVENTS)
  }

  async #step(): Promise<void> {
    const event = this.#queue.pop()
    if (event === undefined) return
    this.#awakeMs = Math.max(this.#awakeMs, event.atMs)
    const { process } = event
    if (event.run === undefined || process?.alive === false) return
    if (process !== undefined && this.#mustWait(process)) {
      process.heldEvents.push(event)
      return
    }
    this.steps++
    event.run()
    await this.#drain()
    this.onStep?.()
  }

  #mustWait(process: Process): boolean {
    const { paused, msPerTurn, lastTurnMs, heldEvents } = process
    if (paused) return true
    if (msPerTurn === 0 || this.#awakeMs === lastTurnMs) return false
    if (heldEvents.length === 0)
      this.after(msPerTurn - (this.#awakeMs % msPerTurn), undefined, () => this.#turn(process))
    return true
  }

  /** Runs a turn of a slow process. Timers run before other events, as in Node, unless they are late. */
  #turn(process: Process): void {
    if (process.paused) return
    process.lastTurnMs = this.#awakeMs
    if (!process.isStarved) process.cpuMs += process.msPerTurn
    const held = process.heldEvents.splice(0)
    this.#release([...held.filter(event => event.isTimer), ...held.filter(event => !event.isTimer)])
  }

  #release(events: readonly ScheduledEvent[]): void {
    for (const event of events) {
      event.atMs = this.#awakeMs
      this.#queue.push(event)
    }
  }
}

/**
 * A queue of events by time. Events at the same time come in the order in which they were added. It is a binary heap
 * with the earliest event at the front. No event is later than its two children.
 */
class EventQueue {
  readonly #heap: ScheduledEvent[] = []
  #order = 0

  get first(): ScheduledEvent | undefined {
    return this.#heap[0]
  }

  /** All events, in no order. */
  get all(): readonly ScheduledEvent[] {
    return this.#heap
  }

  /** Removes and returns all events, the earliest first. */
  takeAll(): ScheduledEvent[] {
    return this.#heap.splice(0).sort((a, b) => (isBefore(a, b) ? -1 : 1))
  }

  push(event: ScheduledEvent): void {
    event.order = this.#order++
    const heap = this.#heap
    let index = heap.push(event) - 1
    while (index > 0) {
      const parent = (index - 1) >> 1
      if (!isBefore(event, heap[parent] as ScheduledEvent)) break
      heap[index] = heap[parent] as ScheduledEvent
      index = parent
    }
    heap[index] = event
  }

  /** Removes and returns the first event. */
  pop(): ScheduledEvent | undefined {
    const heap = this.#heap
    const first = heap[0]
    const last = heap.pop()
    if (last === undefined || heap.length === 0) return first
    let index = 0
    for (;;) {
      let child = index * 2 + 1
      if (child >= heap.length) break
      const right = heap[child + 1]
      if (right !== undefined && isBefore(right, heap[child] as ScheduledEvent)) child++
      const earlier = heap[child] as ScheduledEvent
      if (!isBefore(earlier, last)) break
      heap[index] = earlier
      index = child
    }
    heap[index] = last
    return first
  }
}

function isBefore(a: ScheduledEvent, b: ScheduledEvent): boolean {
  return a.atMs !== b.atMs ? a.atMs < b.atMs : a.order < b.order
}

/**
 * Random numbers from a seed. The generator is sfc32, which is small and fast, passes the usual test batteries, and
 * fits 32-bit integers.
 *
 * The seed of a fork depends only on its label, not on the numbers that its parent has drawn. So one part of a scenario
 * can draw more numbers without changing another part.
 */
export function seededRandom(seed: string | number): Random {
  const first = hash64(`${seed}/1`, RANDOM_SALT)
  const second = hash64(`${seed}/2`, RANDOM_SALT)
  let a = first.low | 0
  let b = first.high | 0
  let c = second.low | 0
  let count = 1

  const next = (): number => {
    const sum = (((a + b) | 0) + count) | 0
    count = (count + 1) | 0
    a = b ^ (b >>> 9)
    b = (c + (c << 3)) | 0
    c = (((c << 21) | (c >>> 11)) + sum) | 0
    return sum >>> 0
  }
  for (let i = 0; i < 12; i++) next()

  const float = (): number => ((next() >>> 5) * 67_108_864 + (next() >>> 6)) / 9_007_199_254_740_992
  return {
    float,
    integer: belowExclusive => Math.floor(float() * belowExclusive),
    fork: label => seededRandom(`${seed}/${label}`)
  }
}
