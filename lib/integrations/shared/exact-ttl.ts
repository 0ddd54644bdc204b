/**
 * Converts a TTL that comes from another library.
 *
 * The mesh warns of a bare number below 1,000, because many people mean seconds. Users of other libraries cannot pass a
 * string like '500ms' instead, so this function does it for them.
 *
 * Those libraries also allow a TTL that has already elapsed. It becomes 1 ms, so the write still replaces the old
 * value.
 */
import type { Duration } from '../../index.ts'

const WARNED_BELOW_MS = 1_000

export function exactTtl(ttlMs: number): Duration | 'forever' {
  if (ttlMs === Number.POSITIVE_INFINITY) return 'forever'
  // Plain JavaScript may give `false` or a string. The mesh checks such a TTL itself.
  return typeof ttlMs === 'number' && ttlMs < WARNED_BELOW_MS ? `${Math.max(1, ttlMs)}ms` : ttlMs
}
