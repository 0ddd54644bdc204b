/**
 * A store for `express-rate-limit` and `hono-rate-limiter`:
 *
 *   rateLimit({ limit: 100, windowMs: 60_000, store: expressStore(mesh, 'api') })
 *
 * It cannot be shut down, because the mesh belongs to the application.
 */
import type { Count, Mesh } from '../../index.ts'
import { Hits, type RateLimitOptions } from './hits.ts'

/** The default of both limiters. */
const WINDOW_MS = 60_000

/**
 * Creates a store for one limiter of `express-rate-limit` or `hono-rate-limiter`.
 *
 * @param name Limiters with the same name share their counts across all processes.
 * @example
 * import { expressStore } from 'cachemesh/rate-limit'
 * import { rateLimit } from 'express-rate-limit'
 *
 * app.use(rateLimit({ limit: 100, windowMs: 60_000, store: expressStore(mesh, 'api') }))
 */
export function expressStore(mesh: Mesh, name: string, options?: RateLimitOptions) {
  const hits = new Hits(mesh, name, options)
  let windowMs = WINDOW_MS
  return {
    /** The limiter warns if one request is counted twice under the same prefix. */
    prefix: name,
    localKeys: false,
    init(limit: { readonly windowMs: number }): void {
      windowMs = limit.windowMs
    },
    async get(key: string): Promise<HitInfo | undefined> {
      const count = await hits.get(key)
      return count && infoOf(count)
    },
    async increment(key: string): Promise<HitInfo> {
      return infoOf(await hits.add(key, 1, windowMs))
    },
    async decrement(key: string): Promise<void> {
      await hits.takeBack(key)
    },
    resetKey: (key: string): Promise<void> => hits.reset(key),
    resetAll: (): Promise<void> => hits.resetAll()
  }
}

interface HitInfo {
  totalHits: number
  resetTime: Date
}

function infoOf({ value, expiresAt }: Count): HitInfo {
  return { totalHits: value, resetTime: new Date(expiresAt) }
}
