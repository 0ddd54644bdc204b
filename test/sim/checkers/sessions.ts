import type { Limitations } from '../default/limitations.ts'
import type { Knobs } from '../knobs.ts'
import { isInSyncAgain, isWrite, nameOf } from './changes.ts'
import { type Checker, type ClientCall, type MeshHistory, Violation } from './checker.ts'
import { Newcomers } from './newcomers.ts'

/**
 * A member never reads an older version of a key than it has written or read before. Calls that overlap are not
 * judged.
 *
 * An older version is allowed in these cases:
 *
 * - The later version may be lost with its members (`losses.ts`), or evicted.
 * - The later version is from before the mesh was in sync again after a separation.
 * - The member that wrote a version did not know any other member yet (`newcomers.ts`).
 */
export function readsGoForward(
  history: MeshHistory,
  limitations: Pick<Limitations, 'isPreviousPrimaryLate'>,
  { pressure }: Pick<Knobs, 'pressure'>
): Checker {
  const seen = new Map<string, ClientCall & { readonly version: string }>()
  const newcomers = new Newcomers(history)
  return {
    ...newcomers.hooks,
    memberDied: member => {
      for (const name of seen.keys()) if (name.startsWith(`${member} `)) seen.delete(name)
    },
    callEnded: call => {
      newcomers.callEnded(call)
      const { member, beganMs, endedMs, backups = 0 } = call
      const version = versionOf(call)
      if (version === undefined) return
      const name = `${member} ${nameOf(call)}`
      const before = seen.get(name)
      const isLater = before === undefined || before.version < version
      // The read of a counter tells its reader no version, so a later read may be older (Q6).
      if (isLater && call.kind !== 'count') seen.set(name, { ...call, version })
      if (before === undefined || !['get', 'count'].includes(call.kind) || version >= before.version) return
      if (
        before.endedMs >= beganMs ||
        !isInSyncAgain(history, before.beganMs) ||
        pressure ||
        newcomers.isWrittenAlone(call) ||
        newcomers.isWrittenAlone(before)
      )
        return
      const acked = typeof before.acks === 'number' ? before.acks : 0
      if (history.losses.mayHaveLost({ sinceMs: before.beganMs, untilMs: endedMs, acked, backups })) return
      if (limitations.isPreviousPrimaryLate(call, before)) return
      throw new Violation(
        'reads go forward',
        `member ${member}, asking for ${nameOf(call)} at ${beganMs}, got ${version}, but it had ${before.version} at ${before.endedMs} by a ${before.kind}`
      )
    }
  }
}

/** A count only rises, so it serves as the version of its counter. */
function versionOf(call: ClientCall): string | undefined {
  if (call.kind === 'add' || call.kind === 'count') return call.value?.toString().padStart(9, '0')
  return call.kind === 'get' || isWrite(call) ? call.version : undefined
}

/**
 * A backup never answers with an older version than its reader has written or read (Q6). It gives no answer instead,
 * even during a split. An older version is allowed if the later one may be lost with its members.
 */
export function backupsGoForward(
  losses: Pick<MeshHistory['losses'], 'mayHaveLost'>,
  limitations: Pick<Limitations, 'isBackupOfOtherSide'>
): Checker {
  const seen = new Map<string, ClientCall>()
  return {
    memberDied: member => {
      for (const name of seen.keys()) if (name.startsWith(`${member} `)) seen.delete(name)
    },
    callEnded: call => {
      const { version, member, beganMs, endedMs, backups = 0 } = call
      if (version === undefined || (call.kind !== 'get' && !isWrite(call))) return
      const name = `${member} ${nameOf(call)}`
      const before = seen.get(name)
      if (before === undefined || (before.version as string) < version) seen.set(name, call)
      if (before === undefined || call.isCopy !== true || version >= (before.version as string)) return
      const acked = typeof before.acks === 'number' ? before.acks : 0
      const change = { sinceMs: before.beganMs, untilMs: endedMs, acked, backups }
      if (before.endedMs < beganMs && !losses.mayHaveLost(change) && !limitations.isBackupOfOtherSide(call, before))
        throw new Violation(
          'backups go forward',
          `member ${member}, asking for ${nameOf(call)} at ${beganMs}, got ${version} from a backup, but it had ${before.version} at ${before.endedMs} by a ${before.kind}`
        )
    }
  }
}
