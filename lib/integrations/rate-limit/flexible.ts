/**
 * A limiter of `rate-limiter-flexible`, like its `RateLimiterRedis`:
 *
 *   import * as flexible from 'rate-limiter-flexible'
 *   const logins = flexibleLimiter(flexible, mesh, { keyPrefix: 'login', points: 5, duration: 60, blockDuration: 900 })
 *
 * The package is an argument, because a limiter must extend its base class. Its insuranceLimiter takes over only with
 * `localFallback: false`, because otherwise no call fails.
 */
import type { Count, Mesh } from '../../index.ts'
import { Hits, msLeft, type RateLimitOptions } from './hits.ts'

interface Flexible<Options, Limiter> {
  /** The package has it only as a type. */
  readonly RateLimiterStoreAbstract: new (
    options: Options
  ) => Limiter
  readonly RateLimiterRedis: object
  readonly RateLimiterRes: new (remaining: number, msBeforeNext: number, consumed: number, isFirst: boolean) => object
}

type Base = new (options: object) => { readonly points: number }

/**
 * Creates a limiter of `rate-limiter-flexible`, and accepts the options of that package too. Limiters with the same
 * `keyPrefix` share their counts across all processes.
 *
 * @param flexible The module `rate-limiter-flexible`.
 * @example
 * import { flexibleLimiter } from 'cachemesh/rate-limit'
 * import * as flexible from 'rate-limiter-flexible'
 *
 * const logins = flexibleLimiter(flexible, mesh, { keyPrefix: 'login', points: 5, duration: 60 })
 * await logins.consume('ada')
 */
export function flexibleLimiter<Options extends object, Limiter>(
  flexible: Flexible<Options, Limiter>,
  mesh: Mesh,
  options: Omit<Options, 'storeClient'> & RateLimitOptions
): Limiter {
  const hits = new Hits(mesh, 'flexible', options)

  /** The package prescribes the names of the methods. */
  class RateLimiterMesh extends (Object.getPrototypeOf(flexible.RateLimiterRedis) as Base) {
    async _upsert(key: string, points: number, durationMs: number, replaces: boolean): Promise<Count> {
      const windowMs = durationMs > 0 ? durationMs : Number.POSITIVE_INFINITY
      return replaces ? hits.set(key, points, windowMs) : hits.add(key, points, windowMs)
    }

    async _get(key: string): Promise<Count | null> {
      return (await hits.get(key)) ?? null
    }

    async _delete(key: string): Promise<boolean> {
      const isThere = (await hits.get(key)) !== undefined
      await hits.reset(key)
      return isThere
    }

    _getRateLimiterRes(_key: string, added: number, count: Count): object {
      const ms = count.expiresAt === Number.POSITIVE_INFINITY ? -1 : msLeft(count)
      return new flexible.RateLimiterRes(Math.max(0, this.points - count.value), ms, count.value, count.value === added)
    }
  }
  return new RateLimiterMesh(options) as Limiter
}
