/**
 * Decides between two records of one key: that of the primary, and that of another log.
 *
 * Both logs share everything up to their fork. So a record that was changed on one side only is simple. If both sides have
 * changed it, the later version wins, unless the cache can merge both values.
 */
import type { Entry, MergeTerms } from './entries.ts'

/**
 * - `take`: the other record takes the place of the own one.
 * - `keep`: the own record stays. `renew`: the same, and followers must get it again.
 * - `both`: both sides have changed the key.
 */
export type Verdict = 'take' | 'keep' | 'renew' | 'both'

export function verdictOf(own: Omit<Entry, 'writes'> | undefined, other: Entry, terms: MergeTerms): Verdict {
  const { since, goneStamp } = terms
  const { stamp, expiresAtMs } = other.record
  if (own === undefined) return stamp > goneStamp ? 'take' : 'keep'
  if (stamp === own.record.stamp) {
    if (expiresAtMs > own.record.expiresAtMs) return 'take'
    return own.position > since ? 'keep' : 'renew'
  }
  if (own.position > since) return 'both'
  // The other log may be half a copy, with an older record from before the fork.
  return other.position > since || stamp > own.record.stamp ? 'take' : 'keep'
}
