import type { Limitations } from '../default/limitations.ts'
import type { Paths } from '../default/paths.ts'
import type { Knobs } from '../knobs.ts'
import { isRead } from './changes.ts'
import { type Checker, type MeshHistory, type OriginCall, type SettledState, Violation } from './checker.ts'

/** A read gives up after 5 s. If another member loads the key, the reader loads by itself after 6 s. */
const READ_MS_MAX = 6_500
/** Pages load at once, and all members hear of a killed process. So a read waits only for a link that is new (Q4). */
const PAGE_MS_MAX = 3_000
/** A slow event loop is late by some turns. And a machine may lose its power while a read already waits for it. */
const LATE_MS_MAX = 2_000

/**
 * Each read completes within 6 s, whatever fails meanwhile. The time begins anew when its member wakes, and when a call
 * of the origin for the key begins, completes or is aborted.
 *
 * After the faults, all calls complete, every read succeeds, and all members return the same value of a key. A member
 * that waits for a lost segment may load by itself, and the mesh does not store that.
 */
export function liveness(
  history: Pick<MeshHistory, 'lateUntilMs' | 'lastSeparatedMs' | 'nowMs'>,
  paths: Pick<Paths, 'openSinceMs'>,
  limitations: Pick<Limitations, 'isReaderOverloaded'>,
  { slowLoops, powerLoss }: Pick<Knobs, 'slowLoops' | 'powerLoss'>
): Checker {
  const loadedMs = new Map<string, number>()
  let lastLoadedMs = 0
  const loads = ({ key }: OriginCall): void => {
    lastLoadedMs = history.nowMs()
    loadedMs.set(key, lastLoadedMs)
  }
  return {
    originCallBegan: loads,
    originCallEnded: loads,
    originCallAborted: loads,
    callEnded: call => {
      const { kind, cache, key, member, beganMs, endedMs, failed = 'an answer' } = call
      if (!isRead(call)) return
      // A `getMany` waits for all of its keys.
      const atOriginMs = call.isPart ? lastLoadedMs : (loadedMs.get(key) ?? 0)
      const sinceMs = Math.max(beganMs, paths.openSinceMs(member, member), atOriginMs)
      const isQuick = cache === 'pages' && history.lastSeparatedMs() < beganMs && !powerLoss
      const msMax = (isQuick ? PAGE_MS_MAX : READ_MS_MAX) + (slowLoops || powerLoss ? LATE_MS_MAX : 0)
      // Once its faults are over, a read must end in the usual time.
      if (endedMs - sinceMs > msMax && !limitations.isReaderOverloaded({ ...call, beganMs: endedMs - msMax }))
        throw new Violation(
          'reads end in time',
          `the ${kind} of ${cache}/${key} by member ${member}, begun at ${beganMs}, got ${failed} at ${endedMs}, although nothing had held it up since ${sinceMs}`
        )
    },
    settled: ({ pendingCalls, readsBeganMs, finalReads }: SettledState) => {
      if (pendingCalls > 0) throw new Violation('everything settles', `${pendingCalls} calls have not come back`)
      const answers = new Map<string, number | undefined>()
      for (const { member, cache, key, value, failed } of finalReads) {
        const name = `${cache}/${key}`
        if (failed !== undefined) throw new Violation('reads succeed', `member ${member} reading ${name}: ${failed}`)
        if (answers.has(name) && answers.get(name) !== value && history.lateUntilMs() <= readsBeganMs) {
          throw new Violation('members agree', `${name} is ${answers.get(name)} and, at member ${member}, ${value}`)
        }
        answers.set(name, value)
      }
    }
  }
}
