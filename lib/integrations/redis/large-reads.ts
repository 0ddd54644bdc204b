/**
 * Limits the memory for reads of several keys, at all doors together. Hundreds of clients may each ask for megabytes.
 *
 * The size of a read is known only when its values arrive. So each read gets a share of the memory. A read that
 * needs more waits in a line, and begins again.
 */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Refusal } from './replies.ts'

/** A new read may take these bytes, divided by the number of running reads. */
const SHARED_BYTES = 128 * 1024 ** 2
const SHARE_BYTES_MIN = 1024 ** 2
const LINES = 4
const WAIT_MS_MAX = 5_000

/** Undefined if the values have more bytes. */
type Read<T> = (bytesMax: number) => Promise<T | undefined>

class LargeReads {
  #running = 0
  readonly #lines = Array.from({ length: LINES }, () => Promise.resolve())

  async run<T>(read: Read<T>, bytesMax: number): Promise<T | undefined> {
    const shareBytes = Math.max(SHARE_BYTES_MIN, Math.floor(SHARED_BYTES / ++this.#running))
    try {
      const values = await read(Math.min(shareBytes, bytesMax))
      if (values !== undefined || shareBytes >= bytesMax) return values
    } finally {
      this.#running--
    }
    return this.#inLine(() => read(bytesMax))
  }

  #inLine<T>(read: () => Promise<T>): Promise<T> {
    const untilMs = performance.now() + WAIT_MS_MAX
    const result = (this.#lines.shift() as Promise<void>).then(() => {
      if (performance.now() <= untilMs) return read()
      throw new Refusal('TRYAGAIN too many large reads are waiting at this door. Ask for fewer keys.')
    })
    // Values of this process would otherwise follow each other in one turn.
    this.#lines.push(Promise.allSettled([result]).then(() => nextTurn()))
    return result
  }
}

export const largeReads = new LargeReads()
