/** The promises of a quorum: which side of a split serves, and that a whole mesh does (membership.md M11, M12). */

import type { Losses } from '../default/losses.ts'
import type { Paths } from '../default/paths.ts'
import type { Excuses } from '../excuses.ts'
import type { WitnessFaults } from '../faults/witness-faults.ts'
import { type Knobs, majorityOf } from '../knobs.ts'
import { isRead } from './changes.ts'
import { type Checker, type ClientCall, type OriginCall, Violation } from './checker.ts'

/** Others take over after so long, and not before. */
const REFUSES_MS = 3_000
/** A row expires within this time after its last renewal. */
export const ROW_EXPIRY_MS = 13_000
/** A member needs this long to notice that the witness is back: a request times out, and the next one follows. */
const RECONNECT_MS = 6_000

type Faults = Pick<WitnessFaults, 'hasHit'>

/**
 * Reports each call that the mesh has answered. The others have failed, or have bypassed the cache: their value comes
 * from a load of their own process that was in flight during the call. Pages never change, and the loads of `audited` are not
 * reported, so the reads of these two are not judged.
 *
 * An overloaded member notices the loss of its quorum late, and its calls wait meanwhile. A `waitForBackups` whose writes
 * all have their backups needs no answer from anybody, so it resolves.
 */
function onServed(losses: Pick<Losses, 'wasOverloaded'>, judge: (call: ClientCall) => void): Checker {
  const loads: OriginCall[] = []
  const isFromOwnLoad = ({ key, member, beganMs, value }: ClientCall): boolean =>
    loads.some(load => load.key === key && load.member === member && load.row === value && load.endedMs >= beganMs)
  return {
    originCallEnded: load => void loads.push(load),
    callEnded: call => {
      const isBypass =
        isRead(call) &&
        (call.cache === 'pages' || call.cache === 'audited' || (call.cache === 'loaded' && isFromOwnLoad(call)))
      const needsNobody =
        call.kind === 'waitForBackups' && losses.wasOverloaded(call.beganMs, call.endedMs, call.member)
      if (call.failed === undefined && !isBypass && !needsNobody) judge(call)
    }
  }
}

function describe({ kind, cache, key, member, beganMs, endedMs }: ClientCall): string {
  return `the ${kind} of ${cache}/${key} by member ${member} from ${beganMs} to ${endedMs}`
}

/**
 * With `minMembers`, a member that has not reached enough others for 3 s serves no call. So it confirms nothing that the
 * larger side replaces. `shop.ts` judges the writes of the first seconds.
 */
export function smallerSideRefuses(
  paths: Pick<Paths, 'lastWithMs' | 'openSinceMs'>,
  losses: Pick<Losses, 'wasOverloaded'>,
  knobs: Knobs
): Checker {
  return onServed(losses, call => {
    const { member, beganMs } = call
    const sinceMs = Math.max(paths.lastWithMs(member, majorityOf(knobs)), paths.openSinceMs(member, member))
    if (sinceMs + REFUSES_MS < beganMs)
      throw new Violation(
        'the smaller side refuses',
        `${describe(call)} was served, although it had reached too few members since ${sinceMs}`
      )
  })
}

/**
 * With a witness, two sides that have been apart for 3 s never both serve. One may only succeed the other, after that
 * has lost members.
 */
export function oneSideServes(
  paths: Pick<Paths, 'apartSinceMs' | 'sideOf' | 'openSinceMs'>,
  losses: Pick<Losses, 'wasInSync' | 'wasMemberLost' | 'wasOverloaded'>,
  faults: Faults,
  excuses: Excuses
): Checker {
  const lastServed = new Map<number, ClientCall>()
  const hasRunSince = (side: readonly number[], sinceMs: number): boolean =>
    side.every(member => paths.openSinceMs(member, member) < sinceMs)

  const isExcused = (sides: readonly (readonly number[])[], apartMs: number, nowMs: number): boolean => {
    // After earlier faults or a crash, the side with more voters need not be the one with more members.
    const isSizeUnclear = !losses.wasInSync(apartMs - 200, apartMs) || losses.wasMemberLost(apartMs, nowMs)
    const sizeOf = (side: readonly number[]): number => side.filter(member => hasRunSince([member], apartMs)).length
    const isLarger = (side: readonly number[]): boolean => sides.every(other => sizeOf(side) >= sizeOf(other))
    const hasLostWitness = (side: readonly number[]): boolean =>
      side.every(member => faults.hasHit(member, apartMs - RECONNECT_MS, nowMs))
    const hadFaults = sides.some(side => hasLostWitness(side) && (isSizeUnclear || isLarger(side)))
    return excuses.accept('the larger side has lost the witness too', hadFaults)
  }

  const areBothServing = (first: ClientCall, second: ClientCall): boolean => {
    const apartMs = paths.apartSinceMs(first.member, second.member)
    if (Math.min(first.beganMs, second.beganMs) <= apartMs + REFUSES_MS) return false
    const sides = [first, second].map(({ member }) => paths.sideOf(member, apartMs))
    const isSuccession = !hasRunSince(sides[0] as number[], first.beganMs - REFUSES_MS)
    // A machine that was paused with its clocks notices the split only 3 s after it has resumed.
    const hasJustResumed = !hasRunSince([second.member], second.beganMs - REFUSES_MS)
    return !isSuccession && !hasJustResumed && !isExcused(sides, apartMs, second.endedMs)
  }

  return onServed(losses, call => {
    const other = lastServed.values().find(earlier => areBothServing(earlier, call))
    if (other !== undefined)
      throw new Violation('one side serves', `${describe(other)} was served, and on another side ${describe(call)}`)
    lastServed.set(call.member, call)
  })
}

/**
 * With a witness, a member that is ready lacks its quorum only after a split, a pause or a crash. Joins, leaves and
 * faults of the witness never cost it, but a witness that is down may keep it from returning.
 */
export function wholeMeshServes(
  paths: Pick<Paths, 'openSinceMs'>,
  losses: Pick<Losses, 'wasSeparated' | 'wasMemberLost'>,
  faults: Faults,
  members: number
): Checker {
  const wasDisturbed = (fromMs: number, toMs: number): boolean =>
    losses.wasSeparated(fromMs, toMs) || losses.wasMemberLost(fromMs, toMs)
  return {
    callEnded: call => {
      const { member, beganMs, endedMs, failed } = call
      if (failed !== 'ERR_MESH_NO_QUORUM' || paths.openSinceMs(member, member) >= beganMs) return
      const sinceMs = beganMs - ROW_EXPIRY_MS
      const wasWitnessHit = Array.from({ length: members }).some((_, other) =>
        faults.hasHit(other, sinceMs - RECONNECT_MS, endedMs)
      )
      if (!wasDisturbed(wasWitnessHit ? 0 : sinceMs, endedMs))
        throw new Violation('a whole mesh serves', `${describe(call)} had no quorum`)
    }
  }
}
