/**
 * Long work of a client, in pieces. Others are answered in between, because a server runs in the process of the
 * application.
 */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'

const PIECE_MS_MAX = 10
/** In a shorter piece, the write of the replies costs more than the commands. */
const PIECE_MS_MIN = 0.25
/** All clients share the capacity for calls under way with the application. */
const PIECE_ITEMS_MAX = 512

/** The items that are wanted. Each of them may take a while to look at. */
export async function chosenFrom<T>(
  items: Iterable<T> | AsyncIterable<T>,
  isWanted: (item: T) => boolean
): Promise<T[]> {
  const turns = new Turns()
  const chosen: T[] = []
  for await (const item of items) {
    if (isWanted(item)) chosen.push(item)
    if (turns.isOver) await turns.next()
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
  /** The work that waits for the next turn, and shares its time. Otherwise 300 clients would make a turn of 3 s. */
  static #resting = 0
  #startMs = performance.now()

  /** True if this work has kept others waiting. Then `next` lets them run. */
  get isOver(): boolean {
    return performance.now() - this.#startMs > Math.max(PIECE_MS_MIN, PIECE_MS_MAX / (1 + Turns.#resting))
  }

  async next(): Promise<void> {
    Turns.#resting++
    await nextTurn()
    Turns.#resting--
    this.#startMs = performance.now()
  }
}
