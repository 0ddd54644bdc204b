import type { Knobs } from '../knobs.ts'
import { type Checker, type MeshHistory, type OriginCall, TAKING_MS_MAX, Violation } from './checker.ts'
import { type Wait, Waiters } from './waiters.ts'

/** Members hear within this time that a caller has come or gone. The second value is for runs with lost frames. */
const NOTICE_MS = 100
const NOTICE_WITH_LOSSES_MS = 2_000
/** The shortest rest of a key after a failed load (`backoff.ts`). */
const BACKOFF_MS = 100

/** The promises about loads, apart from the single flight (`single-load.ts`). */
export function loadCheckers(history: MeshHistory, { loss }: Pick<Knobs, 'loss'>): Checker[] {
  const noticeMs = loss ? NOTICE_WITH_LOSSES_MS : NOTICE_MS
  return [abortsWithLastWaiter(history, noticeMs), reportsFailuresOnce(history, noticeMs), backsOff(history)]
}

/**
 * A load of the primary is aborted when its last waiter in the mesh has gone, and not before (`load-coordinator.ts`).
 *
 * This is judged in a stable view, and for callers whose request had time to arrive. Callers before and after a change
 * of the key wait for different loads. So do callers before and after a change of the primary.
 */
function abortsWithLastWaiter(history: MeshHistory, noticeMs: number): Checker {
  const waiters = new Waiters()
  /** Callers that still waited when their load was aborted. The call of the last waiter completes just after the abort. */
  const abortedWaits = new Map<Wait, { call: OriginCall; abortedMs: number }>()
  const judge = (wait: Wait): void => {
    const found = abortedWaits.get(wait)
    abortedWaits.delete(wait)
    if (found === undefined || wait.endedMs <= found.abortedMs) return
    throw new Violation(
      'not aborted before the last has gone',
      `call ${found.call.number} for ${found.call.key} was aborted at ${found.abortedMs}, but member ${wait.member} waited for it from ${wait.beganMs} to ${wait.endedMs}`
    )
  }
  return {
    callBegan: call => waiters.began(call),
    callEnded: call => {
      const before = [...waiters.waitsFor(call.key)]
      waiters.ended(call)
      for (const wait of before) if (Number.isFinite(wait.endedMs)) judge(wait)
    },
    memberDied: member => {
      waiters.died(member, history.nowMs())
      for (const wait of abortedWaits.keys()) if (wait.member === member) abortedWaits.delete(wait)
    },
    originCallAborted: call => {
      const abortedMs = history.nowMs()
      // The member may have loaded only for its own callers (Q4).
      if (history.lateUntilMs() > call.askedMs - noticeMs) return
      for (const wait of waiters.waitsFor(call.key)) {
        const sinceMs = Math.min(wait.beganMs, call.askedMs - noticeMs)
        const isStable = history.stableSinceMs() < sinceMs && waiters.isUnchangedSince(call.key, sinceMs)
        if (isStable && !wait.isPart && wait.beganMs < abortedMs - noticeMs) abortedWaits.set(wait, { call, abortedMs })
      }
    },
    originCallEnded: call => {
      const sinceMs = Math.max(waiters.idleSinceMs(call.key), call.beganMs)
      if (
        call.aborted ||
        call.isLeased ||
        sinceMs > call.endedMs - noticeMs ||
        history.stableSinceMs() >= Math.min(call.askedMs, sinceMs)
      )
        return
      throw new Violation(
        'aborted when the last has gone',
        `call ${call.number} for ${call.key}, begun at ${call.beganMs} by member ${call.member}, ran until ${call.endedMs} although nobody had waited since ${sinceMs}`
      )
    }
  }
}

/**
 * Each waiter gets a failure of the origin at most once, and as an error object of its own. Later callers do not get
 * it.
 */
function reportsFailuresOnce(history: MeshHistory, noticeMs: number): Checker {
  const reportedErrors = new WeakSet<Error>()
  const endedAtMs = new Map<number, number>()
  const reportedAtMs = new Map<string, number>()
  return {
    originCallEnded: ({ number, endedMs }) => {
      endedAtMs.set(number, endedMs)
    },
    callFailed: (error, { key, member, toldOf, beganMs, endedMs }) => {
      if (!(error instanceof Error) || toldOf === undefined) return
      if (reportedErrors.has(error))
        throw new Violation('each caller gets its own error', `${key}: one error for two callers: ${error}`)
      reportedErrors.add(error)
      const name = `${toldOf} ${member}`
      const beforeMs = reportedAtMs.get(name)
      reportedAtMs.set(name, Math.min(beforeMs ?? endedMs, endedMs))
      const failedMs = endedAtMs.get(toldOf) ?? Number.POSITIVE_INFINITY
      if (history.stableSinceMs() >= failedMs) return
      if ((beforeMs ?? Number.POSITIVE_INFINITY) < beganMs || failedMs < beganMs - noticeMs)
        throw new Violation(
          'a failure is told once',
          `member ${member}, asking for ${key} at ${beganMs}, was told of call ${toldOf}, which failed at ${failedMs}${beforeMs === undefined ? '' : ` and of which it was told at ${beforeMs}`}`
        )
    }
  }
}

/**
 * After a failed load, the key rests before the next one, apart from one second attempt in another member. A member may
 * load earlier if it cannot know of the failure yet.
 */
function backsOff(history: MeshHistory): Checker {
  const waiters = new Waiters()
  const lastCall = new Map<string, { call: OriginCall; askedMs: number }>()
  /** Loads that failed when nobody waited any more, so nobody was told. */
  const unwanted = new Set<OriginCall>()
  const secondAttempts = new Set<OriginCall>()
  return {
    callBegan: call => waiters.began(call),
    callEnded: call => waiters.ended(call),
    memberDied: member => waiters.died(member, history.nowMs()),
    originCallEnded: call => {
      if (Number.isFinite(waiters.idleSinceMs(call.key))) unwanted.add(call)
    },
    originCallBegan: call => {
      const last = lastCall.get(call.key)
      lastCall.set(call.key, { call, askedMs: waiters.firstAskedMs(call) })
      if (last === undefined) return
      const { call: before, askedMs } = last
      if (before.ok || before.aborted || unwanted.has(before) || !Number.isFinite(before.endedMs)) return
      if (call.beganMs >= before.endedMs + BACKOFF_MS || !waiters.isUnchangedSince(call.key, askedMs)) return
      if (history.stableSinceMs() + TAKING_MS_MAX >= askedMs || history.lateUntilMs() > askedMs) return
      if (call.member !== before.member && !secondAttempts.has(before)) secondAttempts.add(call)
      else
        throw new Violation(
          'a failed key rests',
          `${call.key} failed at ${before.endedMs} and was loaded again at ${call.beganMs}`
        )
    }
  }
}
