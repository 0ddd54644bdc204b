/**
 * Limits the memory for multi-key reads, across all servers of the process. Hundreds of clients may each request
 * megabytes.
 *
 * The size of a read is known only when its values arrive, so each read first runs with a share of the memory. A read
 * that exceeds its share is queued, and retried with the full limit.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Unsupported } from './replies.ts'

/** A new read may take these bytes, divided by the number of running reads. */
const SHARED_BYTES = 128 * 1024 ** 2
const SHARE_BYTES_MIN = 1024 ** 2
/** Maximum number of concurrent retries with the full limit. */
const PLACES = 4
const WAIT_MS_MAX = 5_000

/** Resolves to undefined if the values exceed `bytesMax`. */
type Read<T> = (bytesMax: number) => Promise<T | undefined>

class LargeReads {
  #running = 0
  #freePlaces = PLACES
  /** This line is bounded, because a server limits its clients and their running commands. */
  readonly #line = new Set<() => void>()

  async run<T>(read: Read<T>, bytesMax: number): Promise<T | undefined> {
    this.#running++
    const shareBytes = Math.max(SHARE_BYTES_MIN, Math.floor(SHARED_BYTES / this.#running))
    try {
      const values = await read(Math.min(shareBytes, bytesMax))
      if (values !== undefined || shareBytes >= bytesMax) return values
    } finally {
      this.#running--
    }
    if (this.#freePlaces > 0) this.#freePlaces--
    else await this.#untilPlace()
    // Free the slot in the next turn. Reads of local values would otherwise run back to back and block the event loop.
    return read(bytesMax).finally(() => void nextTurn().then(() => this.#passPlace()))
  }

  #untilPlace(): Promise<void> {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#line.delete(begin)
        reject(new Unsupported('TRYAGAIN too many large reads are waiting at this server. Ask for fewer keys.'))
      }, WAIT_MS_MAX).unref()
      const begin = (): void => {
        this.#line.delete(begin)
        clearTimeout(timer)
        resolve()
      }
      this.#line.add(begin)
    })
  }

  #passPlace(): void {
    const [begin] = this.#line
    if (begin === undefined) this.#freePlaces++
    else begin()
  }
}

export const largeReads = new LargeReads()
