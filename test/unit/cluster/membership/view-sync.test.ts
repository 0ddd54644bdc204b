import { describe, expect, it } from 'vitest'
import type { Effect } from '../../../../lib/cluster/membership/member-table.ts'
import { recordHashOf } from '../../../../lib/cluster/membership/view.ts'
import { record } from '../../../support/member-record.ts'
import { only, receivers, sent, TestMember } from './test-member.ts'

const endedSyncs = (effects: readonly Effect[]): string[] => only(effects, 'viewSyncEnded').map(({ peer }) => peer)

/** Delivers the messages of two members until they have nothing left to send. Returns the types of the messages. */
function exchangeMessages(between: Record<string, TestMember>, effects: readonly Effect[], from: string): string[] {
  const types: string[] = []
  for (const { peer: to, message } of only(effects, 'send')) {
    const receiver = between[to]
    if (receiver === undefined) continue
    types.push(message.type)
    types.push(...exchangeMessages(between, receiver.message(from, message), to))
  }
  return types
}

describe('a view sync', () => {
  it('begins with a hash, is answered by a digest, and ends with the records that each side lacked', () => {
    const m = new TestMember()
    const a = new TestMember({ id: 'a', addresses: ['a:1'] })
    m.meet('p', 'r')
    m.up('q', { incarnation: 2 })
    a.meet('q', 'r')
    a.up('s', { weight: 0 })
    a.up('m')
    const types = exchangeMessages({ m, a }, m.linkUp('a'), 'm')
    expect(types).toEqual(['view', 'digest', 'swap', 'swapped'])
    expect(a.protocol.view.stateHash).toBe(m.protocol.view.stateHash)
    expect(a.protocol.view.hash).toBe(m.protocol.view.hash)
    const ids = m.protocol.view.present().map(({ id }) => id)
    expect(ids.sort()).toEqual(['a', 'm', 'p', 'q', 'r', 's'])
    expect(a.protocol.view.get('q')?.incarnation).toBe(2)
  })

  it('completes after the digest if the views are equal', () => {
    const m = new TestMember()
    const a = new TestMember({ id: 'a', addresses: ['a:1'] })
    a.up('m')
    expect(exchangeMessages({ m, a }, m.linkUp('a'), 'm')).toEqual(['view', 'digest'])
  })

  it('does not add members that the sender has no link to, but starts a dial', () => {
    const m = new TestMember()
    const a = new TestMember({ id: 'a', addresses: ['a:1'] })
    m.gossip('x', record('p'))
    a.up('m')
    exchangeMessages({ m, a }, m.linkUp('a'), 'm')
    expect(a.status('p')).toBeUndefined()
    expect(only(a.pass(200), 'dial').map(({ peer }) => peer)).toEqual(['p'])
  })

  it('tells a member that it counts as dead, and ends with its refutation', () => {
    const m = new TestMember()
    const a = new TestMember({ id: 'a', addresses: ['a:1'] })
    m.gossip('x', record('a'))
    m.gossip('x', record('a', { status: 'dead' }))
    a.up('m')
    const effects = m.linkUp('a')
    expect(m.status('a')).toBe('dead')
    const types = exchangeMessages({ m, a }, effects, 'm')
    // The last two messages repeat the death and the refutation, because `m` cannot know that `a` has heard of them.
    expect(types).toEqual(['view', 'digest', 'swap', 'swapped', 'updates', 'updates', 'updates', 'updates'])
    expect(m.status('a')).toBe('alive')
    expect(a.protocol.self.incarnation).toBe(2)
    expect(a.stats.deathsRefutedTotal).toBe(1)
  })

  it('requests only missing records, and sends all if the peer knows none', () => {
    const t = new TestMember()
    const [view] = sent(t.linkUp('a'), 'view', 'a')
    expect(view).toEqual({ type: 'view', round: 0, stateHash: t.protocol.view.stateHash })
    const known = t.protocol.view.get('a')
    const digests = [recordHashOf(known as never), 17]
    const effects = t.message('a', { type: 'digest', round: 0, same: false, certain: true, digests })
    expect(sent(effects, 'swap', 'a')).toEqual([{ type: 'swap', round: 0, records: [record('m')], wanted: [17] }])
    expect(endedSyncs(effects)).toEqual([])
    const swapped = { type: 'swapped', round: 0, records: [record('z')] } as const
    expect(endedSyncs(t.message('a', swapped))).toEqual(['a'])
    expect(t.status('z')).toBe('alive')
  })

  it('completes at once if the digest differs in nothing that can be sent', () => {
    const t = new TestMember()
    t.linkUp('a')
    const digests = t.protocol.view.present().map(recordHashOf)
    const effects = t.message('a', { type: 'digest', round: 0, same: false, certain: true, digests })
    expect(sent(effects, 'swap')).toEqual([])
    expect(endedSyncs(effects)).toEqual(['a'])
  })

  it('is answered with a digest: the same view, or the digests of present members', () => {
    const t = TestMember.linkedTo('a')
    t.gossip('a', record('y'), record('z'))
    t.gossip('a', record('z', { status: 'dead' }))
    const { view } = t.protocol
    const same = sent(t.message('a', { type: 'view', round: 7, stateHash: view.stateHash }), 'digest', 'a')
    expect(same).toEqual([{ type: 'digest', round: 7, same: true, certain: true, digests: [] }])
    const [other] = sent(t.message('a', { type: 'view', round: 8, stateHash: 5 }), 'digest', 'a')
    expect(other).toMatchObject({ round: 8, same: false, certain: true })
    expect(other?.digests).toEqual(view.present().map(recordHashOf))
    expect(other?.digests).toHaveLength(3)
  })

  it('is answered with the wanted records and those that supersede the received ones', () => {
    const t = TestMember.linkedTo('a')
    t.gossip('a', record('y'), record('z', { incarnation: 5 }))
    const wanted = [recordHashOf(t.protocol.view.get('y') as never), 99]
    const swap = { type: 'swap', round: 3, records: [record('z', { incarnation: 4 })], wanted } as const
    const [swapped] = sent(t.message('a', swap), 'swapped', 'a')
    expect(swapped?.round).toBe(3)
    expect(swapped?.records).toEqual([
      record('y', { firstHand: false }),
      record('z', { incarnation: 5, firstHand: false })
    ])
  })

  it('ignores answers to an earlier one', () => {
    const t = new TestMember()
    t.linkUp('a')
    t.pass(2_400, () => t.heard('a'))
    t.linkDown('a')
    const [view] = sent(t.linkUp('a'), 'view', 'a')
    expect(view?.round).toBe(1)
    for (const same of [true, false])
      expect(t.message('a', { type: 'digest', round: 0, same, certain: true, digests: [9] })).toEqual([])
    expect(endedSyncs(t.message('a', { type: 'swapped', round: 0, records: [] }))).toEqual([])
    expect(endedSyncs(t.agrees('a', [{ type: 'send', peer: 'a', message: view as never }]))).toEqual(['a'])
    expect(t.message('a', { type: 'digest', round: 1, same: false, certain: true, digests: [9] })).toEqual([])
  })

  it('ends if it is not answered within 2 s, or if the link is down', () => {
    const t = new TestMember()
    t.linkUp('a')
    expect(endedSyncs(t.pass(2_000, () => t.heard('a')))).toEqual([])
    expect(endedSyncs(t.pass(200, () => t.heard('a')))).toEqual(['a'])
    t.nowMs += 200
    expect(receivers(t.heard('a', 99), 'view')).toEqual(['a'])
    expect(endedSyncs(t.linkDown('a'))).toEqual(['a'])
  })
})

describe('view syncs', () => {
  it('begin if view hashes differ, one at a time and 200 ms apart', () => {
    const t = new TestMember()
    const first = t.linkUp('a')
    expect(receivers(t.heard('a', 99), 'view')).toEqual([])
    t.agrees('a', first)
    t.nowMs += 100
    expect(receivers(t.heard('a', 99), 'view')).toEqual([])
    t.nowMs += 100
    const second = t.heard('a', 99)
    expect(receivers(second, 'view')).toEqual(['a'])
    t.nowMs += 400
    expect(receivers(t.heard('a', 98), 'view')).toEqual([])
    t.agrees('a', second)
    expect(receivers(t.heard('a', 98), 'view')).toEqual(['a'])
    expect(t.stats.viewSyncsTotal).toBe(3)
  })

  it.each(['ping', 'pong'] as const)('begin if a %s shows that anything else differs', type => {
    const t = TestMember.linkedTo('a')
    t.nowMs += 200
    t.heard('a')
    const { stateHash } = t.protocol.view
    expect(receivers(t.message('a', { type, stateHash, updates: [] }), 'view')).toEqual([])
    expect(receivers(t.message('a', { type, stateHash: 5, updates: [] }), 'view')).toEqual(['a'])
  })

  it('do not begin while all views are equal', () => {
    const t = TestMember.meeting('a', 'b', 'c')
    const before = t.stats.viewSyncsTotal
    t.pass(600_000)
    expect(t.stats.viewSyncsTotal).toBe(before)
  })

  it('begin at most ten times a second, and the others follow later', () => {
    const t = new TestMember()
    const peers = Array.from({ length: 25 }, (_, i) => `p${i}`)
    const begun = peers.flatMap(peer => receivers(t.up(peer), 'view'))
    expect(begun).toHaveLength(10)
    const alive = (): Effect[] => peers.flatMap(peer => t.heard(peer))
    expect(receivers(t.pass(800, alive), 'view')).toEqual([])
    begun.push(...receivers(t.pass(200, alive), 'view'))
    expect(begun).toHaveLength(20)
    begun.push(...receivers(t.pass(1_000, alive), 'view'))
    expect(begun.sort()).toEqual(peers.sort())
  })

  it('that have to wait for their turn keep no caller waiting, once the views are equal', () => {
    const t = new TestMember()
    for (let i = 0; i < 12; i++) t.up(`p${i}`)
    const { hash } = t.protocol.view
    t.step({ type: 'viewHash', peer: 'p10', viewHash: hash })
    t.step({ type: 'viewHash', peer: 'p11', viewHash: hash + 1 })
    expect(endedSyncs(t.step({ type: 'syncView', peer: 'p10' }))).toEqual(['p10'])
    expect(endedSyncs(t.step({ type: 'syncView', peer: 'p11' }))).toEqual([])
  })

  it('that change neither side are counted, and repeated after 5 s, then 10 s, doubling to 60 s', () => {
    const t = TestMember.linkedTo('a')
    const at: number[] = []
    t.pass(400_000, () => {
      const effects = t.heard('a', 99)
      if (receivers(effects, 'view').length > 0) at.push(t.nowMs)
      t.agrees('a', effects)
      return []
    })
    const gaps = at.slice(1).map((time, i) => Math.round((time - (at[i] as number)) / 1_000))
    expect(gaps.slice(0, 6)).toEqual([5, 10, 20, 40, 60, 60])
    expect(t.stats.viewSyncsFutileTotal).toBe(at.length)
  })

  it('begin again at once if any of the hashes changes', () => {
    const t = TestMember.linkedTo('a')
    t.nowMs += 200
    const began = (effects: Effect[]): number => {
      t.agrees('a', effects)
      t.nowMs += 400
      t.tick()
      return receivers(effects, 'view').length
    }
    expect([began(t.heard('a', 99)), began(t.heard('a', 99)), began(t.heard('a', 99))]).toEqual([1, 0, 0])
    expect(began(t.heard('a', 98))).toBe(1)
    expect(began(t.heard('a', 98))).toBe(0)
    expect(began(t.message('a', { type: 'ping', stateHash: 5, updates: [] }))).toBe(1)
    expect(began(t.heard('a', 98))).toBe(0)
    t.gossip('b', record('z'))
    expect(began(t.heard('a', 98))).toBe(1)
  })

  it('begin at once on request, even after one that changed neither side', () => {
    const t = TestMember.linkedTo('a')
    for (let i = 0; i < 3; i++) {
      t.nowMs += 200
      t.agrees('a', t.heard('a', 99))
    }
    const effects = t.step({ type: 'syncView', peer: 'a' })
    expect(receivers(effects, 'view')).toEqual(['a'])
    expect(endedSyncs(effects)).toEqual([])
    expect(endedSyncs(t.agrees('a', effects))).toEqual(['a'])
  })

  it('begin on request after a running one has completed', () => {
    const t = new TestMember()
    const first = t.linkUp('a')
    expect(t.step({ type: 'syncView', peer: 'a' })).toEqual([])
    expect(endedSyncs(t.agrees('a', first))).toEqual(['a'])
    const second = t.pass(200)
    expect(sent(second, 'view', 'a')).toMatchObject([{ round: 1 }])
    expect(endedSyncs(t.agrees('a', second))).toEqual(['a'])
    expect(receivers(t.pass(200), 'view')).toEqual([])
  })

  it('with a peer without a link complete at once', () => {
    const t = new TestMember()
    expect(t.step({ type: 'syncView', peer: 'x' })).toEqual([{ type: 'viewSyncEnded', peer: 'x' }])
    t.up('a')
    t.linkDown('a')
    expect(endedSyncs(t.step({ type: 'syncView', peer: 'a' }))).toEqual(['a'])
  })

  it('that wait to begin complete if the peer shows that it has the same view', () => {
    const t = new TestMember()
    const peers = Array.from({ length: 11 }, (_, i) => `p${i}`)
    for (const peer of peers) t.up(peer)
    const { stateHash } = t.protocol.view
    expect(endedSyncs(t.message('p10', { type: 'view', round: 0, stateHash }))).toEqual(['p10'])
    const later = t.pass(2_000, () => peers.flatMap(peer => t.heard(peer)))
    expect(receivers(later, 'view')).toEqual([])
  })

  it('that wait to begin end if the link is down', () => {
    const t = new TestMember()
    for (let i = 0; i < 11; i++) t.up(`p${i}`)
    expect(endedSyncs(t.linkDown('p10'))).toEqual(['p10'])
  })
})
