import { describe, expect, it } from 'vitest'
import type { MemberRecord } from '../../../lib/cluster/membership/view.ts'
import { FilterQuorum, GRACE_MS } from '../../../lib/features/key-filter/quorum.ts'

const allAnswer = (): number => Number.POSITIVE_INFINITY

type Listed = Pick<MemberRecord, 'id' | 'status'>

/** Passes a view to the quorum. Each letter is a member. */
function view(
  quorum: FilterQuorum,
  members: string,
  nowMs: number,
  departed: Record<string, Listed['status']> = {}
): void {
  const dataMembers = [...members].map((id): Listed => ({ id, status: 'alive' }))
  quorum.update(dataMembers, id => departed[id], nowMs)
}

function quorumOf(members: string, exited = ''): FilterQuorum {
  const quorum = new FilterQuorum(id => exited.includes(id), allAnswer)
  view(quorum, members, -10_000)
  return quorum
}

describe('the quorum of a filter', () => {
  it('denies nothing for a second after a join', () => {
    const quorum = quorumOf('abc')
    view(quorum, 'abcd', 0)
    expect([quorum.isComplete(999), quorum.mayDeny(999), quorum.mayDeny(1_000)]).toEqual([true, false, true])
  })

  it('counts a lost member for five seconds, and a member that has left not at all', () => {
    const quorum = quorumOf('abcd')
    view(quorum, 'abc', 0, { d: 'left' })
    expect(quorum.mayDeny(0)).toBe(true)
    view(quorum, 'ab', 100, { c: 'dead', d: 'left' })
    expect([quorum.isComplete(99 + GRACE_MS), quorum.isComplete(100 + GRACE_MS)]).toEqual([false, true])
  })

  it('counts the lost members in a minority until they are back', () => {
    const quorum = quorumOf('abcde')
    view(quorum, 'ab', 0, { c: 'dead', d: 'dead', e: 'dead' })
    expect(quorum.isComplete(1e9)).toBe(false)
    view(quorum, 'abc', 2e9)
    expect(quorum.isComplete(2e9)).toBe(true)
  })

  it('is a minority even if the others are lost one by one', () => {
    const quorum = quorumOf('abcde')
    view(quorum, 'abde', 0, { c: 'dead' })
    view(quorum, 'abe', 1_000, { c: 'dead', d: 'dead' })
    view(quorum, 'ab', 2_000, { c: 'dead', d: 'dead', e: 'dead' })
    expect(quorum.isComplete(60_000)).toBe(false)
  })

  it('counts the lost members after a restart in the minority', () => {
    const quorum = new FilterQuorum(() => false, allAnswer)
    view(quorum, 'ab', 0)
    quorum.addLost(['a', 'c', 'd', 'e'], 0)
    expect([quorum.lost(0), quorum.isComplete(60_000)]).toEqual([['c', 'd', 'e'], false])
    quorum.addLost(
      Array.from({ length: 5_000 }, (_, i) => `x${i}`),
      0
    )
    expect(quorum.lost(0)).toHaveLength(1_024)
  })

  it('does not wait for a process that has exited', () => {
    const quorum = quorumOf('abc', 'c')
    view(quorum, 'ab', 0, { c: 'dead' })
    expect(quorum.mayDeny(0)).toBe(true)
  })

  it('neither counts a process that has exited nor tells others of it', () => {
    const quorum = quorumOf('abcde', 'cd')
    view(quorum, 'ab', 0, { c: 'dead', d: 'dead', e: 'dead' })
    expect(quorum.lost(0)).toEqual(['e'])
    expect([quorum.isComplete(GRACE_MS - 1), quorum.isComplete(GRACE_MS)]).toEqual([false, true])
  })

  it('is a majority in the half with the lowest id', () => {
    const half = quorumOf('abcd')
    const otherHalf = quorumOf('abcd')
    view(half, 'ac', 0, { b: 'dead', d: 'dead' })
    view(otherHalf, 'bd', 0, { a: 'dead', c: 'dead' })
    expect([half.isComplete(60_000), otherHalf.isComplete(60_000)]).toEqual([true, false])
  })
})
