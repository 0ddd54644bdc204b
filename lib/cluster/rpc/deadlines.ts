/**
 * Deadlines of many calls with few timers, because a timer for each call would cost more than the call.
 *
 * Nearly all calls have the same timeout. Waits with equal timeouts form a queue in the order of their deadlines. One
 * timer for the first of them serves the whole queue. A wait that ends early leaves the queue, and the timer goes on.
 * When it fires, it is set again for the wait that is first by then.
 *
 * Not promised: an order between queues. Waits of different lengths that expire at the same moment expire in any order.
 */
import type { Cancel, Clock } from '../../base/ports/runtime.ts'

/** Empty queues that may stay until their timer fires. Beyond that, an empty queue is removed at once. */
const IDLE_QUEUES_MAX = 8

export class DeadlineQueue<W extends DeadlineEntry> {
  readonly #clock: Clock
  readonly #onDue: (wait: W) => void
  /** By timeout in milliseconds. */
  readonly #queues = new Map<number, Queue>()
  #size = 0

  constructor(clock: Clock, onDue: (wait: W) => void) {
    this.#clock = clock
    this.#onDue = onDue
  }

  /** The number of waits with a deadline. */
  get size(): number {
    return this.#size
  }

  /** Sets the deadline to `timeoutMs` from now. An earlier deadline of this wait no longer counts. */
  set(wait: W, timeoutMs: number): void {
    this.clear(wait)
    const queue = this.#queueOf(timeoutMs)
    wait.dueMs = this.#clock.monotonic() + timeoutMs
    wait.queue = queue
    wait.previous = queue.last
    if (queue.last === undefined) queue.first = wait
    else queue.last.next = wait
    queue.last = wait
    this.#size++
    if (queue.cancelTimer === undefined) this.#startTimer(queue, timeoutMs)
  }

  clear(wait: W): void {
    const { queue, previous, next } = wait
    if (queue === undefined) return
    this.#size--
    if (previous === undefined) queue.first = next
    else previous.next = next
    if (next === undefined) queue.last = previous
    else next.previous = previous
    wait.queue = undefined
    wait.previous = undefined
    wait.next = undefined
    if (queue.first === undefined && this.#queues.size > IDLE_QUEUES_MAX) this.#remove(queue)
  }

  /** The timer of an empty queue would keep a member that has left in memory. */
  removeIdle(): void {
    for (const queue of this.#queues.values()) if (queue.first === undefined) this.#remove(queue)
  }

  #queueOf(timeoutMs: number): Queue {
    let queue = this.#queues.get(timeoutMs)
    if (queue === undefined) {
      queue = { timeoutMs, first: undefined, last: undefined, cancelTimer: undefined }
      this.#queues.set(timeoutMs, queue)
    }
    return queue
  }

  #startTimer(queue: Queue, ms: number): void {
    queue.cancelTimer = this.#clock.after(ms, () => this.#timerFired(queue))
  }

  #timerFired(queue: Queue): void {
    const nowMs = this.#clock.monotonic()
    // The callbacks may add waits. The timer still counts as set, because the queue may have earlier ones.
    for (let wait = queue.first; wait !== undefined && wait.dueMs <= nowMs; wait = queue.first) {
      this.clear(wait as W)
      this.#onDue(wait as W)
    }
    queue.cancelTimer = undefined
    if (queue.first === undefined) this.#remove(queue)
    else this.#startTimer(queue, queue.first.dueMs - nowMs)
  }

  #remove(queue: Queue): void {
    queue.cancelTimer?.()
    queue.cancelTimer = undefined
    if (this.#queues.get(queue.timeoutMs) === queue) this.#queues.delete(queue.timeoutMs)
  }
}

/** Something with a deadline, and its place in a queue. Classes that wait extend it. */
export class DeadlineEntry {
  dueMs = 0
  queue: Queue | undefined
  previous: DeadlineEntry | undefined
  next: DeadlineEntry | undefined
}

/** A linked list of waits with the same timeout. */
interface Queue {
  readonly timeoutMs: number
  first: DeadlineEntry | undefined
  last: DeadlineEntry | undefined
  cancelTimer: Cancel | undefined
}
