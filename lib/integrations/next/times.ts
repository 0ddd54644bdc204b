/** The times of Next: moments by its own clock, and durations in seconds. */
import type { CallOptions, Duration } from '../../index.ts'
import { exactTtl } from '../shared/exact-ttl.ts'

/** How long a page waits for one call of the mesh. After that, Next goes on without the cache. */
export const WAIT_MS_MAX = 1_000
export const READ_OPTIONS: CallOptions = { timeout: WAIT_MS_MAX }

/** Next uses this clock for the age of its entries. `Date.now()` may differ from it after the system time was set. */
export function nowMs(): number {
  return performance.timeOrigin + performance.now()
}

/** Converts Next's `expire` in seconds to a TTL. Infinity and undefined mean never. */
export function ttlOf(expireSeconds = Number.POSITIVE_INFINITY): Duration | 'forever' {
  return Number.isFinite(expireSeconds) ? exactTtl(expireSeconds * 1_000) : 'forever'
}
