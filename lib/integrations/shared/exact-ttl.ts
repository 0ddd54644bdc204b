/**
 * A TTL that comes from another library. Such libraries count in milliseconds or seconds, and take no string like
 * '500ms'.
 *
 * The mesh warns of a bare number below a second, because many people mean seconds. Nobody could follow that advice
 * here. A string causes no warning.
 *
 * A TTL that has elapsed is no mistake there. It still replaces the old value.
 */
import type { Duration } from '../../index.ts'

const WARNED_BELOW_MS = 1_000

export function exactTtl(ttlMs: number): Duration | 'forever' {
  if (ttlMs === Number.POSITIVE_INFINITY) return 'forever'
  // Plain JavaScript may give `false` or a string. The mesh checks such a TTL itself.
  return typeof ttlMs === 'number' && ttlMs < WARNED_BELOW_MS ? `${Math.max(1, ttlMs)}ms` : ttlMs
}
