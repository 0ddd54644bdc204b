/**
 * Slices long work of a client over several turns of the event loop. A server runs in the process of the application,
 * and must not block it or other clients.
 */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'

const PIECE_MS_MAX = 10
/** The shortest time slice. In a shorter one, writing the replies costs more than running the commands. */
const PIECE_MS_MIN = 0.25
/** Maximum number of items per piece, because all clients share the limit on calls in flight with the application. */
const PIECE_ITEMS_MAX = 512

/** Filters the items, and yields to the event loop in between, because each test may take a while. */
export async function chosenFrom<T>(
  items: Iterable<T> | AsyncIterable<T>,
  isWanted: (item: T) => boolean
): Promise<T[]> {
  const turns = new Turns()
  const chosen: T[] = []
  for await (const item of items) {
    if (isWanted(item)) chosen.push(item)
    if (turns.shouldYield) await turns.next()
  }
  return chosen
}

/** Does the work for some hundred items at a time. */
export async function inPieces<T, R>(
  items: readonly T[],
  work: (piece: readonly T[]) => Promise<readonly R[]>
): Promise<R[]> {
  const results: R[][] = []
  for (let from = 0; from < items.length; from += PIECE_ITEMS_MAX) {
    if (from > 0) await nextTurn()
    results.push([...(await work(items.slice(from, from + PIECE_ITEMS_MAX)))])
  }
  return results.flat()
}

export class Turns {
  /** The number of tasks that wait for the next turn, and share its time. Otherwise 300 clients would block for 3 s. */
  static #resting = 0
  #startMs = performance.now()

  /** True if this task has used up its time slice, and should await `next`. */
  get shouldYield(): boolean {
    return performance.now() - this.#startMs > Math.max(PIECE_MS_MIN, PIECE_MS_MAX / (1 + Turns.#resting))
  }

  async next(): Promise<void> {
    Turns.#resting++
    await nextTurn()
    Turns.#resting--
    this.#startMs = performance.now()
  }
}
