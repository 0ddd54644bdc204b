import { isPeaceful, type Knobs } from '../knobs.ts'
import { type Checker, type ClientCall, type MeshHistory, Violation } from './checker.ts'
import { Newcomers } from './newcomers.ts'

interface Tally {
  /** Adds that may have been counted: acknowledged, under way, or with an unknown outcome. */
  possible: number
  readonly acknowledgedAtMs: number[]
  /** `lastDisturbedMs` when the first add began. */
  readonly disturbedMs: number
  /** A member has added that knew no other one. */
  hasLoner: boolean
}

/**
 * No add counts twice (Q1), so a counter never shows more than the adds that were made. While no view changes, it shows
 * at least the adds that were acknowledged before. Lost links do not matter. Every add of a run adds 1.
 *
 * If members only join and leave in the whole run, changes of the view lose no add either.
 *
 * With backups, a read is judged only if all links were up before it. Otherwise a backup may answer, and it may be
 * behind. For the same reason, the answer of a backup to a hedge may be lower.
 */
export function countsAreExact(history: MeshHistory, knobs: Knobs): Checker {
  const tallies = new Map<string, Tally>()
  const newcomers = new Newcomers(history)
  const mayLose = ({ disturbedMs, hasLoner }: Tally): boolean => {
    if (isPeaceful(knobs) && !knobs.pressure) return hasLoner
    return !Number.isFinite(disturbedMs) || history.lastDisturbedMs() !== disturbedMs
  }
  return {
    ...newcomers.hooks,
    callBegan: ({ kind, key, member, beganMs }) => {
      if (kind !== 'add') return
      const begun = { possible: 0, acknowledgedAtMs: [], disturbedMs: history.lastDisturbedMs(), hasLoner: false }
      const tally = tallies.get(key) ?? begun
      tallies.set(key, tally)
      tally.possible++
      if (newcomers.wasAlone(member, beganMs)) tally.hasLoner = true
    },
    callEnded: call => {
      const tally = tallies.get(call.key)
      if ((call.kind !== 'add' && call.kind !== 'count') || tally === undefined) return
      if (call.kind === 'add' && call.failed !== undefined && call.isUnknown !== true) tally.possible--
      const mayUseBackups = call.kind === 'count' && knobs.backups > 0 && history.stableSinceMs() >= call.beganMs
      if (call.value !== undefined) judge(call, call.value, tally, call.isCopy || mayUseBackups || mayLose(tally))
      if (call.kind === 'add' && call.failed === undefined) tally.acknowledgedAtMs.push(call.endedMs)
    }
  }
}

function judge(call: ClientCall, value: number, tally: Tally, mayBeLess: boolean): void {
  const where = `${call.kind} of ${call.key} by member ${call.member}, begun at ${call.beganMs}`
  if (value > tally.possible)
    throw new Violation('no add twice', `${where}: ${value}, but at most ${tally.possible} adds can have been counted`)
  if (mayBeLess) return
  const acknowledged = tally.acknowledgedAtMs.filter(endedMs => endedMs < call.beganMs).length
  const ownAdd = call.kind === 'add' ? 1 : 0
  if (value < acknowledged + ownAdd)
    throw new Violation('no add lost', `${where}: ${value}, but ${acknowledged} adds had been acknowledged`)
}
