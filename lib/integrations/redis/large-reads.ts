/**
 * Limits the memory for reads of several keys, at all doors together. Hundreds of clients may each ask for megabytes.
 *
 * The size of a read is known only when its values arrive. So a busy door first tries it with a small limit. A read that
 * needs more waits in a line, and begins again.
 */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Refusal } from './replies.ts'

/** So many reads get their full limit at once, and so many lines serve the others. */
const LARGE_MAX = 4
const SMALL_BYTES_MAX = 1024 ** 2
const WAIT_MS_MAX = 5_000

/** Undefined if the values have more bytes. */
type Read<T> = (bytesMax: number) => Promise<T | undefined>

class LargeReads {
  #running = 0
  readonly #lines = Array.from({ length: LARGE_MAX }, () => Promise.resolve())

  async run<T>(read: Read<T>, bytesMax: number): Promise<T | undefined> {
    if (this.#running >= LARGE_MAX) return (await read(SMALL_BYTES_MAX)) ?? this.#inLine(() => read(bytesMax))
    this.#running++
    try {
      return await read(bytesMax)
    } finally {
      this.#running--
    }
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
