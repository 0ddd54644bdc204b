/**
 * Limits the memory of all clients of a server together. Each client has limits of its own, but a few dozen that stop
 * reading would use up the memory of the application.
 *
 *   too many replies ──▶ no new commands begin ─▶ still full after 2 s ─▶ the server cuts off the slowest readers
 *   too many messages ─▶ it does so at once, because other processes go on publishing
 *   too many requests ─▶ it cuts off the client that holds the most, because half a request cannot be run
 */
import type { DisconnectReason } from './warnings.ts'

/** The limit for unread replies. Unread messages of subscribers have a separate limit of the same size. */
const BYTES_MAX = 128 * 1024 ** 2
/**
 * The limit for the heap objects of pending requests and subscriptions. A client can create one with a few bytes, and a
 * full heap terminates the process.
 */
const HELD_BYTES_MAX = 256 * 1024 ** 2
/** Values are off the heap, and many clients may send large ones at once. With this weight, they may take 1 GB. */
export const VALUE_BYTE_WEIGHT = 1 / 4
const FULL_MS_MAX = 2_000
const CHECK_EVERY_BYTES = 4 * 1024 ** 2
const CHECK_EVERY_MS = 250
const CHECK_EVERY_MS_IF_FULL = 10

export interface Reader {
  /** 0 if its socket has taken everything, or has closed. */
  readonly unreadBytes: number
  readonly isSubscriber: boolean
  cutOff(trouble: DisconnectReason): void
}

export class Backlog {
  readonly #behind = new Set<Reader>()
  readonly #waiting: (() => void)[] = []
  readonly #held = new Map<Reader, number>()
  #heldBytes = 0
  #uncheckedBytes = 0
  #fullSinceMs: number | undefined
  #timer: NodeJS.Timeout | undefined

  get isFull(): boolean {
    return this.#fullSinceMs !== undefined
  }

  untilCapacity(): Promise<void> {
    return new Promise(resolve => {
      if (this.isFull) this.#waiting.push(resolve)
      else resolve()
    })
  }

  /**
   * Records the current memory of a client's requests and subscriptions. Over the limit, the largest client is cut off.
   */
  setHeldBytes(client: Reader, bytes: number): void {
    this.#heldBytes += bytes - (this.#held.get(client) ?? 0)
    if (bytes === 0) this.#held.delete(client)
    else this.#held.set(client, bytes)
    if (this.#heldBytes <= HELD_BYTES_MAX) return
    const [largest] = [...this.#held].reduce((a, b) => (b[1] > a[1] ? b : a))
    largest.cutOff('requests')
    this.setHeldBytes(largest, 0)
  }

  /** Records that more bytes are queued for this reader. */
  addUnread(reader: Reader, bytes: number): void {
    this.#behind.add(reader)
    this.#uncheckedBytes += bytes
    if (this.#uncheckedBytes >= CHECK_EVERY_BYTES || this.#timer === undefined) this.#check()
  }

  #check(): void {
    this.#uncheckedBytes = 0
    for (const reader of this.#behind) if (reader.unreadBytes === 0) this.#behind.delete(reader)
    const readers = [...this.#behind]
    const subscribers = readers.filter(({ isSubscriber }) => isSubscriber)
    for (const subscriber of beyond(BYTES_MAX, subscribers)) subscriber.cutOff('messages')
    this.#limitReplies(readers.filter(({ isSubscriber }) => !isSubscriber))
    clearTimeout(this.#timer)
    const waitMs = this.isFull ? CHECK_EVERY_MS_IF_FULL : CHECK_EVERY_MS
    this.#timer = readers.length > 0 ? setTimeout(() => this.#check(), waitMs).unref() : undefined
  }

  #limitReplies(readers: readonly Reader[]): void {
    if (beyond(BYTES_MAX, readers).length > 0) {
      this.#fullSinceMs ??= performance.now()
      if (performance.now() - this.#fullSinceMs < FULL_MS_MAX) return
      // With less headroom, the next large reply would stop the server again.
      for (const reader of beyond(BYTES_MAX / 2, readers)) reader.cutOff('replies')
    }
    if (this.isFull) this.#resumeNext()
    this.#fullSinceMs = undefined
  }

  /** Resumes one client per turn. Otherwise all would produce their replies before the first one is counted. */
  #resumeNext(): void {
    setImmediate(() => {
      if (this.isFull || this.#waiting.length === 0) return
      this.#waiting.shift()?.()
      this.#resumeNext()
    })
  }
}

/** Returns the readers that are furthest behind, as many as it takes to bring the rest within `bytesMax`. */
function beyond(bytesMax: number, readers: readonly Reader[]): Reader[] {
  let bytes = 0
  return readers
    .toSorted((a, b) => a.unreadBytes - b.unreadBytes)
    .filter(({ unreadBytes }) => {
      bytes += unreadBytes
      return bytes > bytesMax
    })
}
