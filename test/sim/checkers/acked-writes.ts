import { SHORT_TOMBSTONE_MS } from '../default/trouble.ts'
import type { Knobs } from '../knobs.ts'
import { confirmedBackups, Deletes, isInSyncAgain, isWrite, nameOf } from './changes.ts'
import { type Checker, type ClientCall, type MeshHistory, Violation } from './checker.ts'
import { Newcomers } from './newcomers.ts'

/** Others take over the keys of a member that is separated for so long. */
const TAKEOVER_MS = 3_000

/**
 * A write that k backups have acknowledged outlives the loss of k members (P4). A later read returns that version or a
 * newer one, or nothing after a delete.
 *
 * Only `safe` and `copied` are judged, because their reads return versions. The number k is what the write waited for,
 * or a later `waitForBackups` of its member. `all` counts only if the view was stable during the write.
 *
 * Before the mesh has settled, a read is judged only under these conditions:
 *
 * - The primary answered in a stable view, and the mesh was in sync again after the last separation.
 * - The caller knew other members (`newcomers.ts`).
 *
 * Some writes may be lost:
 *
 * - All replicas may be lost with their members (`losses.ts`).
 * - A miss is right if the key may have been deleted or evicted.
 * - After a split that outlasts tombstones, the smaller side drops its records (P7).
 * - A value without backups may be dropped if others were primary meanwhile (P6).
 */
export function ackedWritesSurvive(
  history: MeshHistory,
  { pressure, longSplits }: Pick<Knobs, 'pressure' | 'longSplits'>
): Checker {
  const writes = new Map<string, Acked[]>()
  const deletes = new Deletes(history)
  const newcomers = new Newcomers(history)

  const judge = (
    read: Pick<ClientCall, 'cache' | 'key' | 'member' | 'version'>,
    beganMs: number,
    isSettled = false
  ): void => {
    if (!isSettled && newcomers.isWrittenAlone(read)) return
    const name = nameOf(read)
    for (const write of writes.get(name) ?? []) {
      if (write.ackedMs >= beganMs || (!isSettled && write.wasAlone)) continue
      if (read.version === undefined && (pressure || deletes.mayFollow(name, write))) continue
      if (read.version !== undefined && read.version >= write.version) continue
      const { acked, backups } = write
      if (backups === 0 && history.losses.longSeparations(write.beganMs, history.nowMs(), TAKEOVER_MS).length > 0)
        continue
      if (history.losses.mayHaveLost({ sinceMs: write.beganMs, untilMs: history.nowMs(), acked, backups })) continue
      if (longSplits && history.losses.longSeparations(write.beganMs, history.nowMs(), SHORT_TOMBSTONE_MS).length > 0)
        continue
      throw new Violation(
        'acked writes survive',
        `member ${read.member}, asking for ${name} at ${beganMs}, got ${read.version ?? 'nothing'}, but ${write.version} was acknowledged at ${write.ackedMs} with ${acked} backups`
      )
    }
  }

  return {
    ...newcomers.hooks,
    memberDied: member => {
      for (const write of [...writes.values()].flat()) if (write.member === member) write.ignoresLaterWaits = true
    },
    callFailed: (error, { kind, cache, member }) => {
      if (kind !== 'waitForBackups' || (error as { outcome?: string }).outcome !== 'unknown') return
      for (const [name, writesOfKey] of writes)
        for (const write of writesOfKey)
          write.ignoresLaterWaits ||= write.member === member && name.startsWith(`${cache}/`)
    },
    callBegan: call => deletes.began(call),
    callEnded: call => {
      const name = nameOf(call)
      deletes.ended(call)
      newcomers.callEnded(call)
      if (call.kind === 'waitForBackups' && call.failed === undefined) raiseAcks(writes, call)
      else if (isWrite(call) && call.version !== undefined && call.backups !== undefined && isJudged(call)) {
        const { member, beganMs, endedMs, version, backups } = call
        // A member that is alone confirms its writes alone.
        const acked = newcomers.wasAlone(member, endedMs) ? 0 : confirmedBackups(call, history)
        const wasAlone = newcomers.wasAlone(member, beganMs)
        const known = writes.get(name) ?? []
        writes.set(name, [
          ...known,
          {
            member,
            beganMs,
            endedMs,
            ackedMs: endedMs,
            stableSinceMs: history.stableSinceMs(),
            version,
            backups,
            acked,
            wasAlone,
            ignoresLaterWaits: false
          }
        ])
      } else if (call.kind === 'get' && isJudged(call) && call.failed === undefined) {
        const isStable =
          call.isCopy !== true && history.stableSinceMs() < call.beganMs && isInSyncAgain(history, call.beganMs)
        if (isStable) judge(call, call.beganMs)
      }
    },
    settled: ({ finalReads }) => {
      for (const { member, cache, key, version, failed } of finalReads)
        if (failed === undefined && isJudged({ cache }))
          judge(
            { member, cache: cache as ClientCall['cache'], key, ...(version && { version }) },
            history.nowMs(),
            true
          )
    }
  }
}

interface Acked extends Pick<ClientCall, 'member' | 'beganMs' | 'endedMs'> {
  readonly stableSinceMs: number
  /** The caller did not know any other member yet. */
  readonly wasAlone: boolean
  readonly version: string
  readonly backups: number
  /** A later `waitForBackups` says nothing about this write: its caller has died, or was told of a departed member. */
  ignoresLaterWaits: boolean
  /** The number of backups that are known to have the write. A `waitForBackups` may raise it. */
  acked: number
  ackedMs: number
}

/** All earlier writes of a member are at as many backups as its `waitForBackups` waited for. */
function raiseAcks(writes: ReadonlyMap<string, Acked[]>, wait: ClientCall): void {
  for (const [name, writesOfKey] of writes) {
    if (!name.startsWith(`${wait.cache}/`)) continue
    for (const write of writesOfKey)
      if (write.member === wait.member && !write.ignoresLaterWaits && write.endedMs < wait.beganMs)
        write.acked = Math.max(write.acked, Math.min(write.backups, Number(wait.acks)))
  }
}

function isJudged({ cache }: { readonly cache: string }): boolean {
  return cache === 'safe' || cache === 'copied'
}
