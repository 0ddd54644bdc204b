import { IN_SYNC_AFTER_MS } from '../default/losses.ts'
import { SHORT_TOMBSTONE_MS } from '../default/trouble.ts'
import type { Knobs } from '../knobs.ts'
import { confirmedBackups, isDelete, isWrite, nameOf } from './changes.ts'
import { type Checker, type ClientCall, type MeshHistory, Violation } from './checker.ts'

const DELETES_KEPT = 64
/** A tombstone may expire this much earlier at some members. */
const MARGIN_MS = 1_000

/**
 * A deleted key stays deleted (T1). Once a delete is acknowledged, a read in a mesh in sync returns no older value.
 * This also holds after a split, after the end of the tombstone, and when a member comes back.
 *
 * A value is older if its write had completed and spread before the delete began (`isOrdered`). In the loaded cache, it is
 * a lower row than the delete names, and was loaded before the delete.
 *
 * A delete is judged until all its tombstones may be lost. If a split outlasts tombstones, the delete must come from
 * the larger side or from before the split.
 *
 * `freshness.ts` judges reads in a stable view at once.
 */
export function deletesStay(history: MeshHistory, { longSplits, loss }: Pick<Knobs, 'longSplits' | 'loss'>): Checker {
  const written = new Map<string, ClientCall>()
  const deletes = new Map<string, Deleted[]>()
  const loads = new Map<string, { beganMs: number }>()
  const { losses } = history

  const mustHold = (deletion: Deleted, readMs: number): boolean => {
    const { acked, backups = 0, endedMs, beganMs, member } = deletion
    if (losses.mayHaveLost({ sinceMs: beganMs, untilMs: readMs, acked, backups })) return false
    if (!longSplits) return true
    const separations = losses.longSeparations(beganMs, readMs, SHORT_TOMBSTONE_MS - MARGIN_MS)
    return separations.every(separation => separation.fromMs > endedMs || separation.largerSide?.has(member) === true)
  }
  const isOlderThan = (call: Pick<ClientCall, 'cache' | 'key' | 'value'>, deletion: ClientCall): boolean => {
    if (call.cache === 'loaded') {
      const load = loads.get(`${call.key} ${call.value}`)
      const isOlder = (call.value as number) < (deletion.wrote ?? 0)
      return isOlder && load !== undefined && losses.isOrdered(load.beganMs, deletion.beganMs)
    }
    const write = written.get(`${nameOf(call)} ${call.value}`)
    return write !== undefined && losses.isOrdered(write.endedMs, deletion.beganMs)
  }
  const judge = (call: Pick<ClientCall, 'cache' | 'key' | 'value' | 'member'>, beganMs: number): void => {
    if (call.value === undefined) return
    for (const deletion of deletes.get(nameOf(call)) ?? [])
      if (deletion.endedMs < beganMs && isOlderThan(call, deletion) && mustHold(deletion, beganMs))
        throw new Violation(
          'deletes stay deleted',
          `member ${call.member} read ${call.value} of ${nameOf(call)} at ${beganMs}, although it was deleted by member ${deletion.member} from ${deletion.beganMs} to ${deletion.endedMs}`
        )
  }

  return {
    originCallEnded: ({ key, row, beganMs, ok }) => {
      const name = `${key} ${row}`
      // Several loads may return the same row, and the last of them may be stored.
      if (ok) loads.set(name, { beganMs: Math.max(beganMs, loads.get(name)?.beganMs ?? 0) })
    },
    callEnded: call => {
      const name = nameOf(call)
      if (call.failed !== undefined) return
      if (isWrite(call) && call.version !== undefined) written.set(`${name} ${call.wrote}`, call)
      else if (isDelete(call)) {
        const deletion = { ...call, acked: confirmedBackups(call, history) }
        deletes.set(name, [...(deletes.get(name) ?? []).slice(1 - DELETES_KEPT), deletion])
      } else if (call.kind === 'get' && history.stableSinceMs() + IN_SYNC_AFTER_MS * (loss ? 2 : 1) < call.beganMs)
        judge(call, call.beganMs)
    },
    settled: ({ finalReads }) => {
      for (const { member, cache, key, value, failed } of finalReads)
        if (failed === undefined) judge({ member, cache: cache as ClientCall['cache'], key, value }, history.nowMs())
    }
  }
}

interface Deleted extends ClientCall {
  readonly acked: number
}
