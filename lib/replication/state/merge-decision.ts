/**
 * Resolves the conflict between two records of one key: that of the primary, and that of a log that it is merging.
 *
 * The later version wins. If both logs have changed the key since their fork, the cache may merge both values instead.
 */
import type { Entry, MergeTerms } from './entries.ts'
import { mayBePurged } from './purge-marks.ts'

/**
 * - `take`: the other record replaces the local one.
 * - `keep`: the local record stays, or the key stays absent.
 * - `renew`: the local record stays, and is sent to the followers again.
 * - `both`: both sides have changed the key.
 */
export type MergeDecision = 'take' | 'keep' | 'renew' | 'both'

/** `isHeld`: the key is among `terms.held`. */
export function decideMerge(
  own: Omit<Entry, 'writes'> | undefined,
  other: Entry,
  terms: MergeTerms,
  isHeld = false
): MergeDecision {
  const { since, purged } = terms
  const { stamp, kind, expiresAtMs } = other.record
  if (own === undefined) return !isHeld && mayBePurged(purged, other.record) ? 'keep' : 'take'
  if (stamp === own.record.stamp) {
    // A tombstone with the version of a value only marks its expiry, which a `touch` may have postponed.
    if (kind === own.record.kind ? expiresAtMs > own.record.expiresAtMs : kind === 'value') return 'take'
    return own.position > since ? 'keep' : 'renew'
  }
  if (own.position > since && other.position > since) return 'both'
  if (stamp > own.record.stamp) return 'take'
  // If the other log has changed the key to an older version, it never had the local record, and may have received the
  // older one from a third log.
  return other.position > since ? 'renew' : 'keep'
}
