/**
 * Tracks the deadlines of many calls with a few timers, because a timer per call would cost more than the call.
 *
 * Nearly all calls have the same timeout. Entries with equal timeouts expire in the order in which they were added, so
 * they form a FIFO queue with a single timer for its head. An entry that is cleared early leaves the queue without
 * touching the timer. When the timer fires, it is set again for the entry that is the head by then.
 *
 * There is no order between queues: entries with different timeouts that are due together expire in any order.
 */
import type { Cancel, Clock } from '../../base/ports/runtime.ts'

/**
 * Up to this number of queues, an empty one is kept for reuse until its timer fires. Beyond it, it is removed at once.
 */
const IDLE_QUEUES_MAX = 8

export class DeadlineQueue<E extends DeadlineEntry> {
  readonly #clock: Clock
  readonly #onDue: (entry: E) => void
  /** By timeout in milliseconds. */
  readonly #queues = new Map<number, Queue>()
  #size = 0

  constructor(clock: Clock, onDue: (entry: E) => void) {
    this.#clock = clock
    this.#onDue = onDue
  }

  /** The number of entries with a deadline. */
  get size(): number {
    return this.#size
  }

  /** Sets the deadline to `timeoutMs` from now, replacing any previous deadline of this entry. */
  set(entry: E, timeoutMs: number): void {
    this.clear(entry)
    const queue = this.#queueOf(timeoutMs)
    entry.dueMs = this.#clock.monotonic() + timeoutMs
    entry.queue = queue
    entry.previous = queue.last
    if (queue.last === undefined) queue.first = entry
    else queue.last.next = entry
    queue.last = entry
    this.#size++
    if (queue.cancelTimer === undefined) this.#startTimer(queue, timeoutMs)
  }

  clear(entry: E): void {
    const { queue, previous, next } = entry
    if (queue === undefined) return
    this.#size--
    if (previous === undefined) queue.first = next
    else previous.next = next
    if (next === undefined) queue.last = previous
    else next.previous = previous
    entry.queue = undefined
    entry.previous = undefined
    entry.next = undefined
    if (queue.first === undefined && this.#queues.size > IDLE_QUEUES_MAX) this.#remove(queue)
  }

  /** Removes the empty queues, whose timers would keep a member in memory after it has left. */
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
    // `cancelTimer` stays set during the loop. Otherwise a callback that adds an entry would start a timer for it,
    // although the queue may hold entries that are due sooner.
    for (let entry = queue.first; entry !== undefined && entry.dueMs <= nowMs; entry = queue.first) {
      this.clear(entry as E)
      this.#onDue(entry as E)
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

/** The base class of anything with a deadline: a node of the intrusive list that forms a queue. */
export class DeadlineEntry {
  dueMs = 0
  queue: Queue | undefined
  previous: DeadlineEntry | undefined
  next: DeadlineEntry | undefined
}

/** A doubly linked list of the entries with the same timeout. */
interface Queue {
  readonly timeoutMs: number
  first: DeadlineEntry | undefined
  last: DeadlineEntry | undefined
  cancelTimer: Cancel | undefined
}
