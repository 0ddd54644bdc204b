import type { Limitations } from '../default/limitations.ts'
import type { Knobs } from '../knobs.ts'
import { confirmedBackups, Deletes, nameOf } from './changes.ts'
import { type Checker, type ClientCall, type MeshHistory, Violation } from './checker.ts'

/**
 * Only one `compareAndSet` succeeds with each version. This holds through crashes, unless all replicas of the first
 * success may be lost. It does not hold through a separation, or if lost frames made members look dead.
 *
 * With `null`, only one succeeds while no view changes and nobody deletes the key. Otherwise the value may be lost and
 * set again.
 */
export function oneCompareWins(
  history: MeshHistory,
  limitations: Pick<Limitations, 'mayComeFromFiles'>,
  { loss }: Pick<Knobs, 'loss'>
): Checker {
  const winners = new Map<string, Winner>()
  const deletes = new Deletes(history)
  return {
    callBegan: call => deletes.began(call),
    callEnded: call => {
      deletes.ended(call)
      if (call.kind !== 'compareAndSet' || call.version === undefined) return
      const name = `${nameOf(call)} ${call.expected}`
      const before = winners.get(name)
      winners.set(name, { ...call, acked: confirmedBackups(call, history), stableSinceMs: history.stableSinceMs() })
      if (before !== undefined && call.expected === null && deletes.mayFollow(nameOf(call), before)) return
      const quietSinceMs = call.expected === null || loss ? history.lastDisturbedMs() : history.lastSeparatedMs()
      if (before === undefined || quietSinceMs >= before.beganMs) return
      const { acked, backups = 0, beganMs, stableSinceMs } = before
      // After the network has healed, the sides of a split may take seconds to meet.
      const separatedMs = history.lastSeparatedMs()
      if (separatedMs > 0 && stableSinceMs > beganMs && !history.losses.wasInSync(separatedMs, beganMs)) return
      if (backups > 0 && history.losses.mayHaveLost({ sinceMs: beganMs, untilMs: history.nowMs(), acked, backups }))
        return
      if (limitations.mayComeFromFiles(backups, beganMs)) return
      throw new Violation(
        'one compare wins',
        `${nameOf(call)} was ${call.expected} for member ${before.member}, which set ${before.version}, and for member ${call.member}, which set ${call.version}`
      )
    }
  }
}

interface Winner extends ClientCall {
  readonly acked: number
  readonly stableSinceMs: number
}
