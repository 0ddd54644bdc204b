import type { Knobs } from '../knobs.ts'
import { nameOf } from './changes.ts'
import { type Checker, type MeshHistory, Violation } from './checker.ts'
import { Newcomers } from './newcomers.ts'

/**
 * A key that moves is taken from the member that has it, and not loaded again (P3). While members only join and leave,
 * the origin is not asked for a stored key. A key counts as stored if it was read in a stable view and not deleted
 * since.
 */
export function movedKeysAreNotLoaded(history: MeshHistory, { pressure }: Pick<Knobs, 'pressure'>): Checker {
  const storedSinceMs = new Map<string, number>()
  const openDeletes = new Map<string, number>()
  /** A read from before a delete may return a load that was not stored (F1). */
  const deletedAtMs = new Map<string, number>()
  const newcomers = new Newcomers(history)
  return {
    ...newcomers.hooks,
    callBegan: ({ cache, key, kind }) => {
      if (cache !== 'loaded' || kind !== 'delete') return
      storedSinceMs.delete(key)
      openDeletes.set(key, (openDeletes.get(key) ?? 0) + 1)
    },
    callEnded: call => {
      const { cache, key, kind, failed, value, beganMs } = call
      if (cache !== 'loaded') return
      if (kind === 'delete') {
        // A failed delete may still arrive.
        if (failed === undefined) openDeletes.set(key, (openDeletes.get(key) ?? 0) - 1)
        storedSinceMs.delete(key)
        deletedAtMs.set(key, history.nowMs())
        return
      }
      const isStored =
        value !== undefined &&
        failed === undefined &&
        Math.max(history.stableSinceMs(), deletedAtMs.get(key) ?? 0) < beganMs
      if (isStored && (openDeletes.get(key) ?? 0) === 0 && !storedSinceMs.has(key))
        storedSinceMs.set(key, history.nowMs())
    },
    originCallBegan: ({ key, member, askedMs, beganMs }) => {
      const sinceMs = storedSinceMs.get(key)
      if (pressure || sinceMs === undefined || askedMs <= sinceMs) return
      if (history.losses.wasMemberLost(sinceMs, beganMs)) return
      if (newcomers.wasAlone(member, askedMs)) return
      throw new Violation(
        'moved keys are not loaded',
        `${nameOf({ cache: 'loaded', key })} was loaded at ${beganMs} by member ${member}, although it has been there since ${sinceMs}`
      )
    }
  }
}
