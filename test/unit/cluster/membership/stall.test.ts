import { describe, expect, it } from 'vitest'
import type { Effect } from '../../../../lib/cluster/membership/member-table.ts'
import type { MemberFields, MembershipMessage } from '../../../../lib/cluster/rpc/messages.ts'
import { record } from '../../../support/member-record.ts'
import { only, receivers, sent, TestMember } from './test-member.ts'

const endedSyncs = (effects: readonly Effect[]): string[] => only(effects, 'viewSyncEnded').map(({ peer }) => peer)

describe('a member that stalled for 2.5 s', () => {
  /** A member with these links that has stalled for this time. */
  const asleep = (ms: number, ...peers: string[]): { t: TestMember; effects: Effect[] } => {
    const t = TestMember.linkedTo(...peers)
    t.pass(400, () => peers.flatMap(peer => t.heard(peer)))
    t.nowMs += ms
    return { t, effects: t.tick() }
  }
  const digest = (effects: readonly Effect[], peer: string, certain: boolean) =>
    ({ type: 'digest', round: sent(effects, 'view', peer)[0]?.round ?? -1, same: true, certain, digests: [] }) as const

  it('is uncertain even before it notices the stall', () => {
    const t = TestMember.linkedTo('a')
    t.nowMs += 2_499
    expect(t.isCertain).toBe(true)
    t.nowMs += 1
    expect(t.isCertain).toBe(false)
  })

  it('syncs with three others before it trusts its view again, and one certain peer is enough', () => {
    const { t, effects } = asleep(2_500, 'a', 'b', 'c', 'd')
    expect(t.isCertain).toBe(false)
    expect(receivers(effects, 'view')).toEqual(['a', 'b', 'c'])
    expect(only([...effects, ...t.message('a', digest(effects, 'a', false))], 'certain')).toEqual([])
    expect(t.isCertain).toBe(false)
    const heard = t.message('b', digest(effects, 'b', true))
    expect(only(heard, 'certain')).toEqual([{ type: 'certain', isLeftBehind: false }])
    expect(t.isCertain).toBe(true)
    expect(only(t.message('c', digest(effects, 'c', true)), 'certain')).toEqual([])
  })

  it('counts as declared dead if that peer has started since, and so cannot know', () => {
    const { t } = asleep(5_000, 'a', 'b')
    const started = t.linkUp('a', { instanceId: 2, incarnation: 9 })
    const effects = t.agrees('a', started)
    expect(effects.map(({ type }) => type)).toEqual(['viewSyncEnded', 'declaredDead', 'certain'])
    expect(only(effects, 'declaredDead')).toEqual([{ type: 'declaredDead', wasAsleep: true }])
  })

  it('counts as declared dead if that peer was dead before, and may have slept too', () => {
    const t = TestMember.linkedTo('a', 'b')
    t.linkDown('a')
    t.gossip('b', { ...record('a'), status: 'dead' })
    t.nowMs += 5_000
    t.tick()
    const effects = t.agrees('a', t.linkUp('a', { incarnation: 9 }))
    expect(only(effects, 'declaredDead')).toEqual([{ type: 'declaredDead', wasAsleep: true }])
  })

  it('stays certain after a shorter stall', () => {
    const { t, effects } = asleep(2_400, 'a', 'b')
    expect(t.isCertain).toBe(true)
    expect(receivers(effects, 'view')).toEqual([])
  })

  it('is certain as soon as it notices the stall if it is alone', () => {
    const { t, effects } = asleep(20_000)
    expect(t.isCertain).toBe(true)
    expect(effects).toEqual([{ type: 'certain', isLeftBehind: false }])
  })

  it('tells others that it is uncertain', () => {
    const { t } = asleep(5_000, 'a', 'b')
    expect(sent(t.message('b', { type: 'view', round: 1, stateHash: 1 }), 'digest', 'b')[0]?.certain).toBe(false)
  })

  it('has to sync with all members if none is certain, as after the sleep of a whole machine', () => {
    const { t, effects } = asleep(5_000, 'a', 'b', 'c', 'd', 'e')
    const asked = [...receivers(effects, 'view')]
    const results = ['a', 'b', 'c'].flatMap(peer => t.message(peer, digest(effects, peer, false)))
    for (let ticks = 0; ticks < 5; ticks++) {
      const later = t.pass(200)
      for (const peer of receivers(later, 'view')) {
        expect(only(results, 'certain')).toEqual([])
        asked.push(peer)
        results.push(...t.message(peer, digest(later, peer, false)))
      }
    }
    expect(only(results, 'certain')).toHaveLength(1)
    expect(asked).toEqual(['a', 'b', 'c', 'd', 'e'])
  })

  it('waits for the end of the view sync if the views differ', () => {
    const { t, effects } = asleep(5_000, 'a')
    const differs = { ...digest(effects, 'a', true), same: false, digests: [9] }
    expect(only(t.message('a', differs), 'certain')).toEqual([])
    expect(t.isCertain).toBe(false)
    const records = [record('m', { status: 'dead' })]
    const result = t.message('a', { type: 'swapped', round: differs.round, records })
    expect(t.protocol.self.incarnation).toBe(2)
    expect(only(result, 'certain')).toHaveLength(1)
    expect(t.isCertain).toBe(true)
  })

  it('changes its view before it is certain, so that waiting requests use the new view', () => {
    const { t, effects } = asleep(5_000, 'a', 'b')
    const differs = { ...digest(effects, 'a', true), same: false, digests: [9] }
    t.message('a', differs)
    const records = [record('b', { status: 'left' })]
    const result = t.message('a', { type: 'swapped', round: differs.round, records })
    expect(result.map(({ type }) => type)).toEqual(['viewChanged', 'viewSyncEnded', 'certain'])
  })

  it('stays uncertain if a link goes down during the view sync', () => {
    const { t, effects } = asleep(5_000, 'a', 'b')
    t.message('a', { ...digest(effects, 'a', true), same: false, digests: [9] })
    expect(only(t.linkDown('a'), 'certain')).toEqual([])
    expect(t.isCertain).toBe(false)
  })

  it('ignores answers to view syncs from before the stall', () => {
    const t = new TestMember()
    const before = t.linkUp('a')
    t.nowMs += 2_500
    const effects = t.tick()
    expect(endedSyncs(effects)).toEqual(['a'])
    expect(sent(effects, 'view', 'a')[0]?.round).toBe(1)
    t.message('a', digest(before, 'a', true))
    expect(t.isCertain).toBe(false)
    t.message('a', digest(effects, 'a', true))
    expect(t.isCertain).toBe(true)
  })

  it('counts as left behind after 3 s of silence, until a certain peer answers', () => {
    const { t } = asleep(5_000, 'a', 'b')
    // They send something, and do not answer the question.
    const sending = (): Effect[] => [...t.heard('a'), ...t.heard('b')]
    expect(only(t.pass(2_900, sending), 'certain')).toEqual([])
    const effects = t.pass(200, sending)
    expect(only(effects, 'certain')).toEqual([{ type: 'certain', isLeftBehind: true }])
    const again = t.pass(2_400, () => t.heard('a'))
    const answered = t.message('a', digest(again, 'a', true))
    expect(only(answered, 'certain')).toEqual([{ type: 'certain', isLeftBehind: false }])
  })

  it('was not left behind if a certain peer told it that the others are dead', () => {
    const { t, effects } = asleep(5_000, 'a', 'b')
    t.gossip('a', record('b', { status: 'dead' }))
    const result = t.message('a', digest(effects, 'a', true))
    expect(only(result, 'certain')).toEqual([{ type: 'certain', isLeftBehind: false }])
  })

  it('syncs again if a view sync has failed', () => {
    const { t } = asleep(5_000, 'a')
    const again = t.pass(2_600, () => t.heard('a'))
    expect(receivers(again, 'view')).toEqual(['a'])
    t.agrees('a', again)
    expect(t.isCertain).toBe(true)
  })

  it('is uncertain again after another stall', () => {
    const { t, effects } = asleep(5_000, 'a')
    t.message('a', digest(effects, 'a', true))
    t.nowMs += 3_000
    const again = t.heard('a')
    expect(t.isCertain).toBe(false)
    t.agrees('a', again, true)
    expect(t.isCertain).toBe(true)
  })
})

describe('an uncertain member', () => {
  const inDoubt = (): { t: TestMember; effects: Effect[] } => {
    const t = TestMember.linkedTo('a')
    t.nowMs += 5_000
    return { t, effects: t.tick() }
  }

  it('refutes its death, and stays uncertain', () => {
    const { t } = inDoubt()
    const effects = t.gossip('b', record('m', { status: 'dead' }))
    expect(only(effects, 'declaredDead')).toHaveLength(1)
    expect(t.protocol.self).toMatchObject({ status: 'alive', incarnation: 2 })
    expect(t.isCertain).toBe(false)
  })

  it('is certain when all others have left', () => {
    const { t } = inDoubt()
    const effects = t.gossip('a', record('a', { status: 'left', incarnation: 2 }))
    expect(only(effects, 'certain')).toEqual([{ type: 'certain', isLeftBehind: false }])
    expect(t.isCertain).toBe(true)
  })
})

describe('a member that others declared dead', () => {
  const awakeAfter = (stoodMs: number, thenMs: number): TestMember => {
    const t = TestMember.linkedTo('a')
    t.nowMs += stoodMs
    t.tick()
    t.pass(thenMs, () => t.heard('a'))
    return t
  }
  const died = (over: Partial<MemberFields> = {}): MembershipMessage => ({
    type: 'updates',
    records: [record('m', { status: 'dead', ...over })]
  })

  it('refutes that, and reports whether it was asleep or only unreachable', () => {
    const asleep = [awakeAfter(2_500, 0), awakeAfter(20_000, 9_800)]
    const awake = [awakeAfter(200, 0), awakeAfter(2_400, 0), awakeAfter(20_000, 10_000)]
    for (const t of [...asleep, ...awake]) {
      const effects = t.message('a', died())
      expect(only(effects, 'declaredDead')).toEqual([{ type: 'declaredDead', wasAsleep: asleep.includes(t) }])
      expect(only(effects, 'gossip')[0]?.records).toEqual([record('m', { incarnation: 2 })])
    }
  })

  it('reports each death once, however often it hears of it', () => {
    const t = awakeAfter(200, 0)
    const messages = [died(), died(), died({ incarnation: 2 }), died(), died({ incarnation: 2 })]
    expect(messages.map(message => only(t.message('a', message), 'declaredDead').length)).toEqual([1, 0, 1, 0, 0])
  })

  it('does not report the death of the process before a restart', () => {
    const t = awakeAfter(200, 0)
    expect(only(t.message('a', died({ instanceId: 9, incarnation: 3 })), 'declaredDead')).toEqual([])
    expect(t.protocol.self.incarnation).toBe(4)
  })

  it('reports once that it is back, because others went on without it until then', () => {
    const t = awakeAfter(200, 0)
    expect(only(t.message('a', died()), 'declaredDead')).toHaveLength(1)
    const back = (incarnation: number): MembershipMessage => ({
      type: 'updates',
      records: [record('m', { status: 'dead' }), record('m', { incarnation })]
    })
    const messages = [back(2), died(), back(2), back(2), back(3)]
    expect(messages.map(message => only(t.message('a', message), 'declaredDead').length)).toEqual([1, 0, 0, 0, 1])
  })

  it('hears of its death from the members that it has refuted it to', () => {
    const t = TestMember.linkedTo('a')
    declareDead(t, 'a')
    const back = t.message('a', { type: 'updates', records: [record('a', { incarnation: 2 })] })
    const expected = [record('a', { status: 'dead' }), record('a', { incarnation: 2 })]
    expect(sent(back, 'updates', 'a').map(({ records }) => records)).toEqual([expected])
    const later = t.message('a', { type: 'updates', records: [record('a', { incarnation: 3 })] })
    expect(sent(later, 'updates', 'a')).toEqual([])
  })

  it('hears of its death when it is linked, if others reported it back before', () => {
    const t = TestMember.linkedTo('a')
    t.linkDown('a')
    t.gossip('b', record('a', { status: 'dead' }))
    expect(sent(t.gossip('b', record('a', { incarnation: 2 })), 'updates')).toEqual([])
    const linked = t.linkUp('a', { incarnation: 2 })
    expect(sent(linked, 'updates', 'a')[0]?.records.map(({ status }) => status)).toEqual(['dead', 'alive'])
  })

  it('does not hear of it if it is a new process with the same id', () => {
    const t = TestMember.linkedTo('a')
    declareDead(t, 'a')
    const back = t.message('a', { type: 'updates', records: [record('a', { instanceId: 2, incarnation: 2 })] })
    t.linkDown('a')
    expect(sent([...back, ...t.linkUp('a', { instanceId: 2, incarnation: 2 })], 'updates', 'a')).toEqual([])
  })
})

describe('a peer that counts as dead', () => {
  it('has to refute that, as long as it has a link', () => {
    const t = TestMember.meeting('a', 'b')
    expect(t.protocol.isAwaitingRefutation('a')).toBe(false)
    declareDead(t, 'a')
    expect(t.protocol.isAwaitingRefutation('a')).toBe(true)
    t.gossip('b', record('a', { incarnation: 2 }))
    expect(t.protocol.isAwaitingRefutation('a')).toBe(false)
    declareDead(t, 'a', 2)
    t.linkDown('a')
    expect(t.protocol.isAwaitingRefutation('a')).toBe(false)
  })
})

/** The linked peer does not refute the report in time. */
function declareDead(t: TestMember, peer: string, incarnation = 1): void {
  t.gossip('b', record(peer, { status: 'dead', incarnation }))
  t.pass(600)
  expect(t.status(peer)).toBe('dead')
}

it('a member that was left behind asks again, also if all views are equal', () => {
  const t = TestMember.linkedTo('a', 'b')
  t.agrees('a', t.step({ type: 'lapsed' }), false)
  const late = t.pass(4_000, () => [...t.heard('a'), ...t.heard('b')])
  expect(only(late, 'certain')).toEqual([{ type: 'certain', isLeftBehind: true }])
  const asked = t.pass(4_000, () => [...t.heard('a'), ...t.heard('b')])
  expect(only(t.agrees('a', asked), 'certain')).toEqual([{ type: 'certain', isLeftBehind: false }])
})

it('a member that was left behind confirms no other while more members may die', () => {
  const t = TestMember.linkedTo('a', 'b', 'c', 'd')
  const hear = (): Effect[] => ['a', 'b', 'c', 'd'].flatMap(peer => t.heard(peer))
  t.agrees('a', t.step({ type: 'lapsed' }), false)
  const asked = t.pass(3_200, hear)
  for (const peer of ['b', 'c', 'd']) t.linkDown(peer)
  t.gossip('a', record('b', { status: 'dead' }), record('c', { status: 'dead' }))
  t.agrees('a', [...asked, ...t.tick()], false)
  expect(sent(t.message('a', { type: 'view', round: 1, stateHash: 1 }), 'digest', 'a')[0]?.certain).toBe(false)
})
