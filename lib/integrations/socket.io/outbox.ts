/**
 * Collects frames into batches, because each message of a topic costs a round trip to every server, whatever its size.
 * The first frames are sent at the end of their turn, and those that follow closely are batched. Batching also keeps a
 * loop that emits to each user from overflowing the topic's queue.
 *
 * The outbox never waits for other servers. The topic does the queueing, and there a slow server delays no other.
 */

const BATCH_BYTES = 32 * 1024
/** The time between two batches that are not full. */
const PAUSE_MS = 5

export class Outbox<T> {
  readonly #publish: (batch: T[]) => void
  readonly #batch: T[] = []
  #bytes = 0
  #isScheduled = false

  constructor(publish: (batch: T[]) => void) {
    this.#publish = publish
  }

  add(frame: T, payloadBytes = 0): void {
    this.#batch.push(frame)
    this.#bytes += payloadBytes
    if (this.#bytes >= BATCH_BYTES) return this.flush()
    if (!this.#isScheduled) queueMicrotask(() => this.#flushAndPause())
    this.#isScheduled = true
  }

  flush(): void {
    this.#bytes = 0
    if (this.#batch.length > 0) this.#publish(this.#batch.splice(0))
  }

  #flushAndPause(): void {
    this.#isScheduled = this.#batch.length > 0
    if (this.#isScheduled) setTimeout(() => this.#flushAndPause(), PAUSE_MS)
    this.flush()
  }
}
