import { describe, expect, it } from 'vitest'
import type { MemberRecord } from '../../../lib/cluster/membership/view.ts'
import { FilterQuorum, GRACE_MS } from '../../../lib/features/key-filter/quorum.ts'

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

function quorumOf(members: string, exited = '', isMajorityByWitness?: boolean): FilterQuorum {
  const quorum = new FilterQuorum({
    hasEnded: id => exited.includes(id),
    lastReceivedAtMs: () => Number.POSITIVE_INFINITY,
    isMajorityByWitness: () => isMajorityByWitness
  })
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

  it('counts the lost members after a restart in the minority, but does not pass them on', () => {
    const quorum = quorumOf('ab')
    quorum.addReported(['a', 'c', 'd', 'e'], 0)
    expect([quorum.lossesToReport(0), quorum.isComplete(60_000)]).toEqual([[], false])
  })

  it('keeps a limited number of lost members', () => {
    const quorum = quorumOf('ab')
    const many = Array.from({ length: 5_000 }, (_, i): Listed => ({ id: `x${i}`, status: 'alive' }))
    quorum.update(many, () => 'left', 0)
    quorum.update([], () => 'dead', 0)
    expect(quorum.lossesToReport(0)).toHaveLength(1_024)
  })

  it('does not restart the five seconds when a loss is reported again', () => {
    const quorum = quorumOf('abc')
    view(quorum, 'ab', 0, { c: 'dead' })
    quorum.addReported(['c'], GRACE_MS - 1)
    expect(quorum.isComplete(GRACE_MS)).toBe(true)
  })

  it('does not add up losses that follow each other without five quiet seconds', () => {
    const quorum = quorumOf('abc')
    const views = ['bcd', 'cde', 'def', 'efg']
    for (const [i, members] of views.entries()) view(quorum, members, i * 4_000, { ['abcd'.charAt(i)]: 'dead' })
    expect(quorum.isComplete(60_000)).toBe(true)
  })

  it.each([true, false])('lets a witness decide which half is the majority (%s)', isServing => {
    const quorum = quorumOf('ab', '', isServing)
    view(quorum, isServing ? 'b' : 'a', 0, { a: 'dead', b: 'dead' })
    expect(quorum.isComplete(GRACE_MS)).toBe(isServing)
  })

  it('does not wait for a process that has exited', () => {
    const quorum = quorumOf('abc', 'c')
    view(quorum, 'ab', 0, { c: 'dead' })
    expect(quorum.mayDeny(0)).toBe(true)
  })

  it('neither counts a process that has exited nor tells others of it', () => {
    const quorum = quorumOf('abcde', 'cd')
    view(quorum, 'ab', 0, { c: 'dead', d: 'dead', e: 'dead' })
    expect(quorum.lossesToReport(0)).toEqual(['e'])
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
