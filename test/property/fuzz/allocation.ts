/**
 * Measures how much memory one call allocates, with garbage and with buffers outside the heap.
 *
 * V8 reports exactly how much memory is in use. So the difference over a call is what the call has allocated, unless
 * the garbage collector runs meanwhile. To avoid that, the meter runs it after every few megabytes, before the young
 * generation is full. If it runs all the same, less memory is in use after the call than before. Then the result is
 * unknown, and the caller measures again.
 *
 * A call that fills the young generation can never be measured, and counts as a failure. So `npm run fuzz` gives it
 * 256 MB. A frame of 7 MB in 65,536 messages rightly takes 46 MB.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

const ALLOCATED_BYTES_MAX = 4 * 1024 ** 2
const TRIES_MAX = 10

export class AllocationMeter {
  readonly #collect: (options?: { type: 'minor' }) => void
  #usedAfterClean = 0

  constructor() {
    setFlagsFromString('--expose-gc')
    this.#collect = runInNewContext('gc') as (options?: { type: 'minor' }) => void
    this.clean()
  }

  /** Collects all garbage. The second run frees memory outside the heap that belonged to collected buffers. */
  clean(): void {
    this.#collect()
    this.#collect()
    this.#usedAfterClean = sumOf(used())
  }

  /** The bytes that the work allocates, or undefined if they are unknown. An error of the work is passed on. */
  bytesOf(work: () => void): number | undefined {
    let before = used()
    if (sumOf(before) - this.#usedAfterClean > ALLOCATED_BYTES_MAX) {
      this.#collect({ type: 'minor' })
      this.#collect({ type: 'minor' })
      before = used()
      this.#usedAfterClean = sumOf(before)
    }
    work()
    const after = used()
    return after.heap < before.heap || after.outside < before.outside ? undefined : sumOf(after) - sumOf(before)
  }

  /** The same for work that may run again. V8 may free the buffers of earlier tests at any moment. */
  knownBytesOf(work: () => void): number {
    for (let tries = 0; tries < TRIES_MAX; tries++) {
      const bytes = this.bytesOf(work)
      if (bytes !== undefined) return bytes
      this.clean()
    }
    throw new Error(`the garbage collector ran during each of ${TRIES_MAX} measurements`)
  }
}

interface Used {
  readonly heap: number
  readonly outside: number
}

function used(): Used {
  const { used_heap_size: heap, external_memory: outside } = getHeapStatistics()
  return { heap, outside }
}

function sumOf({ heap, outside }: Used): number {
  return heap + outside
}
