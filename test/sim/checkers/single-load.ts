import { type Checker, type MeshHistory, type OriginCall, TAKING_MS_MAX, Violation } from './checker.ts'
import { Waiters } from './waiters.ts'

/**
 * In a stable view, the origin is called once for each missing key. A second call is wrong under these conditions:
 *
 * - The view was stable before both calls were requested, and all partitions were taken over.
 * - Somebody waited for the first call until its end, and it did not fail.
 * - Nobody has written or deleted the key since. Nothing expires during a run.
 *
 * A member that gets no answer in time may load by itself (Q4). That includes one whose quorum is not confirmed, which
 * can outlast a change of the view while the witness decides.
 */
export function oneOriginCall(history: MeshHistory, isQuorumConfirmed: (member: number) => boolean): Checker {
  const lastCall = new Map<string, { call: OriginCall; askedMs: number; hadQuorum: boolean }>()
  const waiters = new Waiters()
  /**
   * Calls that nobody waited for at some moment. The mesh gives up such a load, but the member that runs it may not
   * know yet.
   */
  const unwanted = new WeakSet<OriginCall>()
  const noteUnwanted = (key: string): void => {
    const running = lastCall.get(key)?.call
    if (running?.endedMs === Number.POSITIVE_INFINITY && !waiters.isAwaited(key)) unwanted.add(running)
  }

  return {
    callBegan: call => waiters.began(call),
    callEnded: call => {
      waiters.ended(call)
      noteUnwanted(call.key)
    },
    memberDied: member => {
      waiters.died(member, history.nowMs())
      for (const key of lastCall.keys()) noteUnwanted(key)
    },
    originCallEnded: call => {
      if (!waiters.isAwaited(call.key)) unwanted.add(call)
    },
    originCallBegan: call => {
      const askedMs = waiters.firstAskedMs(call)
      const last = lastCall.get(call.key)
      lastCall.set(call.key, { call, askedMs, hadQuorum: isQuorumConfirmed(call.member) })
      if (last === undefined || !last.hadQuorum || history.lateUntilMs() > last.askedMs) return
      const before = last.call
      if (before.aborted || unwanted.has(before) || (before.endedMs !== Number.POSITIVE_INFINITY && !before.ok)) return
      const isStable = history.stableSinceMs() + TAKING_MS_MAX < Math.min(last.askedMs, askedMs)
      if (isStable && waiters.isUnchangedSince(call.key, last.askedMs))
        throw new Violation(
          'one origin call',
          `${call.key} loaded at ${before.beganMs} by member ${before.member} and again at ${call.beganMs} by member ${call.member} in a stable view`
        )
    }
  }
}
