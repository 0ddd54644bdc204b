import type { Knobs } from '../knobs.ts'
import { Deletes, isWrite, nameOf } from './changes.ts'
import { type Checker, type ClientCall, type MeshHistory, Violation } from './checker.ts'
import { Newcomers } from './newcomers.ts'

/**
 * Joins and leaves lose no acknowledged write, even without backups (P5, P6). A later read finds a value, wherever the
 * record is at that moment. Other checkers judge reads that fail. In the settled mesh, a read returns that version or a
 * newer one.
 *
 * Not judged: keys that may have been deleted, members short of memory, and writes after which a member was lost.
 */
export function joinsAndLeavesLoseNothing(history: MeshHistory, { pressure }: Pick<Knobs, 'pressure'>): Checker {
  const lastWrites = new Map<string, ClientCall & { readonly stableSinceMs: number }>()
  const deletes = new Deletes(history)
  const newcomers = new Newcomers(history)
  const judge = (
    read: Pick<ClientCall, 'cache' | 'key' | 'member' | 'value' | 'version'>,
    beganMs: number,
    isSettled = false
  ): void => {
    const name = nameOf(read)
    const write = lastWrites.get(name)
    if (write === undefined || write.endedMs >= beganMs || pressure) return
    if (history.losses.wasMemberLost(write.beganMs, history.nowMs())) return
    const isOlder = isSettled && read.version !== undefined && read.version < (write.version as string)
    const isMissing = read.value === undefined && !deletes.mayFollow(name, write)
    if (isMissing || isOlder)
      throw new Violation(
        'joins and leaves lose nothing',
        `member ${read.member}, asking for ${name} at ${beganMs}, got ${read.value} ${read.version ?? ''}, but ${write.kind} of ${write.wrote} was acknowledged at ${write.endedMs} as ${write.version}, and members only came and went`
      )
  }
  return {
    ...newcomers.hooks,
    callBegan: call => deletes.began(call),
    callEnded: call => {
      deletes.ended(call)
      if (call.failed !== undefined || call.cache === 'loaded') return
      if (isWrite(call) && call.version !== undefined) {
        const before = lastWrites.get(nameOf(call))?.version
        if (before === undefined || before < call.version)
          lastWrites.set(nameOf(call), { ...call, stableSinceMs: history.stableSinceMs() })
      } else if (call.kind === 'get' && !newcomers.wasAlone(call.member, call.beganMs)) judge(call, call.beganMs)
    },
    settled: ({ finalReads }) => {
      for (const { cache, failed, version, ...read } of finalReads)
        if (failed === undefined && cache !== 'loaded')
          judge({ ...read, ...(version && { version }), cache: cache as ClientCall['cache'] }, history.nowMs(), true)
    }
  }
}
