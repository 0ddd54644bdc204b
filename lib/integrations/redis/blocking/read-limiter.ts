/**
 * Limits how many woken clients read one stream at a time.
 *
 * A new entry wakes all readers of its stream, and each gets a copy in its reply. The backlog of the server counts a reply
 * only once it is written. If all readers began at once, a thousand copies would exist before the first one was counted.
 *
 * Each stream has a queue of its own, so a primary that hangs delays only the readers of its streams.
 */
import type { Backlog } from '../../server/backlog.ts'

/** Maximum number of concurrent reads of one stream. It is low, because an entry may have 14 MB. */
export const READS_MAX = 8

interface Queue {
  running: number
  /** Bounded by the server's limit of clients, because each has at most one blocking command. */
  readonly waiting: Set<() => void>
}

export class ReadLimiter {
  readonly #backlog: Pick<Backlog, 'untilCapacity'>
  readonly #queues = new Map<string, Queue>()

  constructor(backlog: Pick<Backlog, 'untilCapacity'>) {
    this.#backlog = backlog
  }

  /** Calls `begin` when the client may read. Returns a function to call once, after the read or to give up the wait. */
  enter(stream: string, begin: () => void): () => void {
    const queue = this.#queues.get(stream) ?? { running: 0, waiting: new Set() }
    this.#queues.set(stream, queue)
    queue.waiting.add(begin)
    this.#admitNext(stream, queue)
    return () => {
      if (queue.waiting.delete(begin)) return
      // By the next turn, the reply is written and counted.
      setImmediate(() => {
        queue.running--
        this.#admitNext(stream, queue)
      })
    }
  }

  #admitNext(stream: string, queue: Queue): void {
    const [begin] = queue.waiting
    if (begin === undefined && queue.running === 0) this.#queues.delete(stream)
    if (begin === undefined || queue.running === READS_MAX) return
    queue.waiting.delete(begin)
    queue.running++
    void this.#backlog.untilCapacity().then(begin)
  }
}
