import { GAVE_UP } from '../default/calls.ts'
import type { Paths } from '../default/paths.ts'
import type { Knobs } from '../knobs.ts'
import { isRead } from './changes.ts'
import { type Checker, type ClientCall, Violation } from './checker.ts'

/**
 * A `get` with a healthy loader never fails because of the mesh, because the caller can load by itself (Q4). Judged are
 * pages that nobody has read, and the loaded cache if its origin is healthy.
 *
 * A read may fail if its caller gave up, or if the member was starting, leaving or paused. Without a quorum, it bypasses the
 * cache.
 */
export function loadersAreEnough(
  paths: Pick<Paths, 'openSinceMs'>,
  knobs: Pick<Knobs, 'failingOrigin' | 'downOrigin' | 'slowOrigin'>
): Checker {
  const isOriginWell = !(knobs.failingOrigin || knobs.downOrigin || knobs.slowOrigin)
  const isJudged = (call: ClientCall): boolean =>
    isRead(call) && (call.cache === 'pages' || (call.cache === 'loaded' && isOriginWell))
  return {
    callEnded: call => {
      const { cache, key, member, beganMs, endedMs, failed } = call
      if (failed === undefined || !isJudged(call) || failed.includes(GAVE_UP)) return
      if (paths.openSinceMs(member, member) >= beganMs) return
      throw new Violation(
        'a loader is enough',
        `member ${member}, asking for ${cache}/${key} from ${beganMs} to ${endedMs}, got ${failed}`
      )
    }
  }
}
