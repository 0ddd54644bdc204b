/**
 * How long something took, counted in buckets. All members have the same buckets, so their counts can be added.
 */

/** The upper limits of the buckets in milliseconds. One more bucket has no limit. */
export const BUCKETS_MS = [0.1, 0.25, 0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000] as const

/** A latency histogram. */
export interface Durations {
  /** The number of measured calls. */
  readonly count: number
  /** Their total duration. */
  readonly sumMs: number
  /** The median, estimated from the buckets. 0 if there were no calls. */
  readonly p50Ms: number
  /** The 99th percentile, estimated in the same way. */
  readonly p99Ms: number
  /** The number in each bucket, the fastest first. The limits are 0.1, 0.25, 0.5, 1 … 10,000 ms, and none. */
  readonly buckets: readonly number[]
}

export class Histogram {
  readonly #buckets = new Array<number>(BUCKETS_MS.length + 1).fill(0)
  #sumMs = 0

  /** With sampling, `weight` is the number of calls that this measurement stands for. */
  add(ms: number, weight = 1): void {
    let bucket = 0
    while (bucket < BUCKETS_MS.length && ms > (BUCKETS_MS[bucket] as number)) bucket++
    this.#buckets[bucket] = (this.#buckets[bucket] as number) + weight
    this.#sumMs += ms * weight
  }

  durations(): Durations {
    return durationsOf([...this.#buckets], this.#sumMs)
  }
}

function durationsOf(buckets: readonly number[], sumMs: number): Durations {
  const count = buckets.reduce((sum, one) => sum + one, 0)
  const p50Ms = quantileMs(buckets, 0.5) ?? 0
  const p99Ms = quantileMs(buckets, 0.99) ?? 0
  return { count, sumMs, p50Ms, p99Ms, buckets }
}

/**
 * Estimates a latency quantile from a histogram. It assumes that the durations within a bucket are evenly distributed.
 *
 * @param buckets The `buckets` of a `Durations` object, or the sums of several.
 * @param share The quantile, from 0 to 1.
 * @returns The duration in milliseconds, or undefined if the histogram is empty.
 * @example
 * import { quantileMs } from 'cachemesh'
 *
 * for (const [request, { buckets }] of Object.entries(mesh.memberStats().calls)) {
 *   console.log(request, quantileMs(buckets, 0.95))
 * }
 */
export function quantileMs(buckets: readonly number[], share: number): number | undefined {
  let left = share * buckets.reduce((sum, count) => sum + count, 0)
  if (left <= 0) return undefined
  for (const [i, count] of buckets.entries()) {
    const fromMs = BUCKETS_MS[i - 1] ?? 0
    // The last bucket has no upper limit, so its lower limit is used.
    const toMs = BUCKETS_MS[i] ?? fromMs
    if (left <= count) return fromMs + ((toMs - fromMs) * left) / count
    left -= count
  }
  return BUCKETS_MS.at(-1)
}
