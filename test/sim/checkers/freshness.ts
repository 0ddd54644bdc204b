import type { Limitations } from '../default/limitations.ts'
import type { Knobs } from '../knobs.ts'
import { confirmedBackups } from './changes.ts'
import { type Checker, type ClientCall, type MeshHistory, READ_LEASE_MS, Violation } from './checker.ts'

const CHANGES_KEPT = 64
/** If segments are lost, a read may go to a backup that is behind by this much. */
const LAG_MS = 3_000

/**
 * In a stable view, no read returns a value that was overwritten or deleted before the read began.
 *
 * In the caches with a loader, values are rows of the origin, which only rise. A delete names a row, and a later read must
 * return this row or a higher one.
 *
 * In the plain cache, each set writes a new number. A read must not return it if a later set was acknowledged before
 * the read began. Two sets that overlap may take effect in either order.
 */
export function noStaleReads(
  history: MeshHistory,
  limitations: Pick<Limitations, 'mayComeFromFiles' | 'reusesLocalLoad'>,
  { backups: defaultBackups, loss }: Pick<Knobs, 'backups' | 'loss'>
): Checker {
  const changes = new Map<string, Change[]>()
  return {
    callEnded: call => {
      const name = `${call.cache}/${call.key}`
      const changesOfKey = changes.get(name) ?? []
      if (call.kind === 'set' || call.kind === 'delete') {
        // While views differ, a change may reach a member that is about to hand over the key.
        const stableSinceMs = history.stableSinceMs()
        if (stableSinceMs > call.beganMs) return
        const backups = call.backups ?? defaultBackups
        const change = { ...call, stableSinceMs, backups, acked: confirmedBackups(call, history) }
        changes.set(name, [...changesOfKey.slice(1 - CHANGES_KEPT), change])
        return
      }
      if (call.value === undefined || call.failed !== undefined) return
      const newer = changesOfKey.find(
        change =>
          change.failed === undefined &&
          isOverwritten(call, change, changesOfKey) &&
          isJudged(call, change, history, loss)
      )
      if (newer === undefined || limitations.mayComeFromFiles(newer.backups, newer.beganMs)) return
      if (hasLoader(call) && limitations.reusesLocalLoad(call, newer)) return
      throw new Violation('no stale read', describe(call, newer))
    }
  }
}

interface Change extends ClientCall {
  readonly stableSinceMs: number
  readonly backups: number
  /** The number of backups that had the change when it was acknowledged. */
  readonly acked: number
}

/**
 * True if the read had to see the change. The change was acknowledged before the read began, both in a stable view.
 *
 * - Members may have joined and left, but there was no separation. After a split, each side keeps its values until they
 *   are merged.
 * - Members may have crashed. Without backups, a lost value is a miss. With backups, an older copy may take its place,
 *   unless enough backups had the change.
 * - If the primary is silent, a backup answers, which may be behind.
 * - After keys have moved, a near copy from the previous primary may answer until its lease expires. That is no excuse
 *   for the member that has made the change.
 */
function isJudged(read: ClientCall, change: Change, history: MeshHistory, loss: boolean): boolean {
  const { acked, backups, endedMs } = change
  if (loss && acked < backups && read.beganMs < endedMs + LAG_MS) return false
  if (read.isNear && read.member !== change.member && read.beganMs < change.stableSinceMs + READ_LEASE_MS) return false
  const isStable =
    endedMs < read.beganMs && history.stableSinceMs() < read.beganMs && history.lastSeparatedMs() < change.beganMs
  return (
    isStable &&
    !(backups > 0 && history.losses.mayHaveLost({ sinceMs: change.beganMs, untilMs: history.nowMs(), acked, backups }))
  )
}

function hasLoader({ cache }: ClientCall): boolean {
  return cache === 'loaded' || cache === 'audited'
}

function isOverwritten(read: ClientCall, change: ClientCall, changesOfKey: readonly ClientCall[]): boolean {
  if (hasLoader(read)) return (read.value as number) < (change.wrote ?? 0)
  const writer = changesOfKey.find(call => call.kind === 'set' && call.wrote === read.value)
  // A set that failed, is still open, or was made in an unstable view may take effect at any time.
  return writer !== undefined && writer.failed === undefined && writer.endedMs < change.beganMs
}

function describe(read: ClientCall, change: ClientCall): string {
  return (
    `member ${read.member} read ${read.value} of ${read.cache}/${read.key} in a read begun at ${read.beganMs}, ` +
    `but ${change.kind} of ${change.wrote} was acknowledged at ${change.endedMs}`
  )
}
