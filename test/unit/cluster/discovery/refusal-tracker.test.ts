import { expect, it } from 'vitest'
import { RefusalTracker, TIED_ROUNDS_MAX } from '../../../../lib/cluster/discovery/refusal-tracker.ts'

/** The numbers of members that refuse a process, after each round. */
function countsOf(
  rounds: readonly (readonly [refusedBy: number, members: number, isPastEarlyRounds?: boolean])[]
): number[] {
  const refusalTracker = new RefusalTracker()
  return rounds.map(([refusedBy, members, isPastEarlyRounds = true]) => {
    refusalTracker.roundCompleted(refusedBy, members, isPastEarlyRounds)
    return refusalTracker.count
  })
}

it('counts from the start until one round admits the process', () => {
  const admitted = [
    [3, 1],
    [2, 2],
    [1, 2],
    [3, 1]
  ] as const
  expect(countsOf(admitted)).toEqual([3, 2, 0, 0])
})

it('is not decided by the first rounds, because others may start at the same time', () => {
  const undecided = [
    [0, 1, false],
    [2, 1]
  ] as const
  expect(countsOf(undecided)).toEqual([0, 2])
})

it('ends after ten minutes if as many members are on both sides, and never for a minority', () => {
  const rounds = Array.from({ length: TIED_ROUNDS_MAX + 1 })
  expect(countsOf(rounds.map(() => [1, 1] as const)).slice(-2)).toEqual([1, 0])
  expect(countsOf(rounds.map(() => [2, 1] as const)).slice(-2)).toEqual([2, 2])
})
