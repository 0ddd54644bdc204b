/** The parts that calls with many keys share: writes in batches, and one error for all keys that have failed. */
import { PartialError } from '../../base/errors.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'

/**
 * A batch takes a quarter of a window at most (`cache/client/write-limiter.ts`), so that other callers find capacity
 * too.
 */
const BATCH_MAX = 4_096
const BATCH_BYTES_MAX = 4 * 1024 ** 2
/** Calls of `writer` that one `setMany` or `deleteMany` makes at the same time. A write-behind may make them too. */
const ORIGIN_WRITES_AT_ONCE = 32

/**
 * Runs `work` for all items, in batches. The calls of a batch begin in one turn, so all calls to one member
 * share a frame. The next batch begins when all calls have completed.
 */
export async function inBatches<T, R>(
  { writer }: CacheDefinition,
  items: readonly T[],
  work: (item: T) => R | Promise<R>,
  bytesOf: (item: T) => number
): Promise<PromiseSettledResult<R>[]> {
  // A write-through calls `writer` for each key, and there may be more keys than the origin has connections.
  const atOnce = writer === undefined ? BATCH_MAX : ORIGIN_WRITES_AT_ONCE
  // An async function would do the same with two more promises for each item.
  const begin = (item: T): R | Promise<R> => {
    try {
      return work(item)
    } catch (error) {
      return Promise.reject(error)
    }
  }
  const settled: PromiseSettledResult<R>[] = []
  for (const batch of batchesOf(items, atOnce, bytesOf))
    for (const result of await Promise.allSettled(batch.map(begin))) settled.push(result)
  return settled
}

function* batchesOf<T>(items: readonly T[], countMax: number, bytesOf: (item: T) => number): Iterable<readonly T[]> {
  for (let from = 0, to = 0; from < items.length; from = to) {
    const last = Math.min(items.length, from + countMax)
    for (let bytes = 0; to < last && bytes < BATCH_BYTES_MAX; to++) bytes += bytesOf(items[to] as T)
    yield items.slice(from, to)
  }
}

export function fulfilled<R>(settled: PromiseSettledResult<R>): R {
  if (settled.status === 'rejected') throw settled.reason
  return settled.value
}

/**
 * Returns all results in order. If `resultOf` throws for some, the error has all values and errors by position. `show`
 * turns a result into the value that the error has.
 */
export function allOrPartial<T, R>(
  outcomes: readonly T[],
  cache: string,
  resultOf: (outcome: T) => R,
  show?: (result: R) => unknown
): R[] {
  const errors = new Map<number, Error>()
  const results = outcomes.map((outcome, place) => {
    try {
      return resultOf(outcome)
    } catch (error) {
      errors.set(place, error as Error)
      return undefined
    }
  })
  if (errors.size === 0) return results as R[]
  const [first] = errors.values()
  const values = show === undefined ? results : results.map(result => result && show(result))
  throw new PartialError(
    `${errors.size} of ${outcomes.length} keys of cache '${cache}' failed. See values and errors, by position. The first error: ${first?.message}`,
    values,
    errors,
    { cache }
  )
}
