import { describe, expect, it } from 'vitest'
import { record } from '../../../support/member-record.ts'
import { only, receivers, sent, TestMember } from './test-member.ts'

const LEAVE = { type: 'leave', hasHandedOver: false } as const

describe('a link', () => {
  it('that comes up adds the peer to the view, is gossiped, and starts a view sync at once', () => {
    const t = new TestMember()
    const effects = t.linkUp('a')
    expect(t.status('a')).toBe('alive')
    expect(t.protocol.isLinked('a')).toBe(true)
    expect(receivers(effects, 'view')).toEqual(['a'])
    expect(only(effects, 'gossip')[0]?.records).toMatchObject([{ id: 'a', status: 'alive', firstHand: true }])
    expect(only(effects, 'viewChanged')).toHaveLength(1)
  })

  it('in a large mesh is gossiped with the next tick, unless another member has done so by then', () => {
    const t = TestMember.linkedTo(...'abcdefgh')
    t.tick()
    expect(only([...t.up('x'), ...t.up('y'), ...t.up('z')], 'gossip')).toEqual([])
    t.gossip('a', record('y'))
    expect(only(t.tick(), 'gossip')).toMatchObject([{ records: [{ id: 'x', firstHand: true }, { id: 'z' }] }])
    expect(only(t.tick(), 'gossip')).toEqual([])
  })

  it('to a known member is not gossiped', () => {
    const t = new TestMember()
    t.gossip('b', record('a'))
    const effects = t.linkUp('a')
    expect(only(effects, 'gossip')).toEqual([])
    expect(only(effects, 'viewChanged')).toEqual([])
    expect(receivers(effects, 'view')).toEqual(['a'])
  })

  it('is reported as a change of the view once', () => {
    const t = new TestMember()
    const before = t.protocol.view
    expect(only(t.up('a'), 'viewChanged')).toEqual([{ type: 'viewChanged', before, after: t.protocol.view }])
    expect(only(t.heard('a'), 'viewChanged')).toEqual([])
  })

  it('that never came up has no effects', () => {
    const t = new TestMember()
    const view = { type: 'view', round: 1, stateHash: 5 } as const
    const effects = [...t.heard('x', 5), ...t.message('x', view), ...t.linkDown('x'), ...t.dialFailed('x')]
    expect(effects).toEqual([])
    expect(t.protocol.isLinked('x')).toBe(false)
  })

  it('to this member needs its addresses, so it gossips them with a higher incarnation', () => {
    const t = new TestMember({ addresses: [] })
    const effects = t.step({ type: 'listening', addresses: ['m:7'] })
    expect(t.protocol.self).toMatchObject({ addresses: ['m:7'], incarnation: 2 })
    expect(only(effects, 'gossip')[0]?.records).toMatchObject([{ id: 'm', addresses: ['m:7'], firstHand: true }])
  })
})

describe('a record from another member', () => {
  it('adds an unknown member if the sender is linked to it, and otherwise starts a dial', () => {
    const t = new TestMember()
    t.gossip('b', record('z', { firstHand: false }))
    expect(t.status('z')).toBeUndefined()
    expect(only(t.pass(200), 'dial').map(({ peer }) => peer)).toEqual(['z'])
    t.dialFailed('z')
    expect(only(t.pass(60_000), 'dial')).toEqual([])
    t.gossip('b', record('z'))
    expect(t.status('z')).toBe('alive')
  })

  it.each(['dead', 'left'] as const)('is ignored if it calls an unknown member %s', status => {
    const t = new TestMember()
    const effects = [...t.gossip('b', record('z', { status })), ...t.pass(10_000)]
    expect(t.status('z')).toBeUndefined()
    expect(effects).toEqual([])
  })

  it('can declare a known member dead, and outdated records do not bring the member back', () => {
    const t = new TestMember()
    t.gossip('b', record('z', { incarnation: 4 }))
    t.gossip('c', record('z', { status: 'dead', firstHand: false, incarnation: 5 }))
    expect(t.status('z')).toBe('dead')
    t.gossip('b', record('z', { incarnation: 4 }), record('z', { incarnation: 5 }))
    expect(t.status('z')).toBe('dead')
    t.gossip('b', record('z', { incarnation: 6 }))
    expect(t.status('z')).toBe('alive')
  })

  it('that calls this member dead is refuted with a higher incarnation', () => {
    const t = new TestMember()
    const effects = t.gossip('b', record('m', { status: 'dead', incarnation: 7 }))
    expect(t.protocol.self).toMatchObject({ status: 'alive', incarnation: 8 })
    expect(t.protocol.view.get('m')).toBe(t.protocol.self)
    expect(only(effects, 'gossip')[0]?.records).toMatchObject([{ id: 'm', incarnation: 8, firstHand: true }])
    expect(t.stats.deathsRefutedTotal).toBe(1)
  })

  it('is refuted if it is from before a restart of this member, and ignored if it is equal or older', () => {
    const t = new TestMember()
    t.gossip('b', record('m', { instanceId: 9, incarnation: 3 }))
    expect(t.protocol.self).toMatchObject({ instanceId: 1, incarnation: 4 })
    const own = t.protocol.self
    for (const received of [
      { ...own, firstHand: true },
      record('m', { instanceId: 9, status: 'dead', incarnation: 2 })
    ])
      expect(t.gossip('b', received)).toEqual([])
    expect(t.stats.deathsRefutedTotal).toBe(0)
  })

  it('that calls a linked member dead is sent to it, and it has time to refute', () => {
    const t = TestMember.linkedTo('a')
    const effects = t.gossip('b', record('a', { status: 'dead' }))
    expect(sent(effects, 'updates', 'a')[0]?.records).toMatchObject([{ id: 'a', status: 'dead' }])
    expect(only(effects, 'viewChanged')).toEqual([])
    expect(only(t.gossip('c', record('a', { status: 'dead' })), 'send')).toEqual([])
    expect(t.status('a')).toBe('alive')
    t.message('a', { type: 'updates', records: [record('a', { incarnation: 2 })] })
    t.pass(600, () => t.heard('a'))
    expect([t.status('a'), t.protocol.view.get('a')?.incarnation]).toEqual(['alive', 2])
  })

  it('that calls a linked member dead is accepted after that time, or when the link is down', () => {
    const t = new TestMember()
    const u = new TestMember()
    for (const table of [t, u]) {
      table.up('a')
      table.gossip('b', record('a', { status: 'dead' }))
    }
    t.pass(600, () => t.heard('a'))
    u.linkDown('a')
    expect([t.status('a'), u.status('a')]).toEqual(['dead', 'dead'])
  })

  it('that calls a silent member dead is accepted at once', () => {
    const t = TestMember.linkedTo('a')
    t.pass(1_400)
    t.gossip('b', record('a', { status: 'dead' }))
    expect(t.status('a')).toBe('dead')
  })

  it('is answered with a newer one if this member has one', () => {
    const t = TestMember.meeting('a')
    t.gossip('a', record('z', { incarnation: 3 }))
    for (const message of [
      { type: 'updates', records: [record('z', { incarnation: 2 })] },
      { type: 'pong', stateHash: 1, updates: [record('z', { incarnation: 2 })] },
      { type: 'swapped', round: 0, records: [record('z', { incarnation: 2 })] }
    ] as const)
      expect(sent(t.message('a', message), 'updates', 'a')).toMatchObject([{ records: [{ id: 'z', incarnation: 3 }] }])
    const same = { type: 'updates', records: [record('z', { incarnation: 3 })] } as const
    expect(sent(t.message('a', same), 'updates')).toEqual([])
  })

  it('is answered in the pong if it came with a ping', () => {
    const t = TestMember.meeting('a')
    t.gossip('a', record('z', { incarnation: 3 }))
    t.pass(9_800)
    const pong = (incarnation: number) =>
      sent(t.message('a', { type: 'ping', stateHash: 1, updates: [record('z', { incarnation })] }), 'pong', 'a')[0]
    expect(pong(3)?.updates).toEqual([])
    expect(pong(2)?.updates).toEqual([record('z', { incarnation: 3, firstHand: false })])
  })

  it('is passed on with a flag that says whether this member is linked to its subject', () => {
    const t = TestMember.linkedTo('a')
    t.gossip('a', record('z'))
    const wanted = { type: 'digest', round: 1, same: false, certain: true, digests: [] } as const
    t.nowMs += 400
    t.heard('a', 99)
    const [swap] = sent(t.message('a', wanted), 'swap', 'a')
    const firstHandById = Object.fromEntries(swap?.records.map(({ id, firstHand }) => [id, firstHand]) ?? [])
    expect(firstHandById).toEqual({ m: true, a: true, z: false })
  })
})

describe('all members agree', () => {
  it('if all members are linked and hold the same view', () => {
    const t = new TestMember()
    expect(t.protocol.isAgreed()).toBe(true)
    t.up('a')
    expect(t.protocol.isAgreed()).toBe(false)
    t.heard('a')
    expect(t.protocol.isAgreed()).toBe(true)
    t.heard('a', 99)
    expect(t.protocol.isAgreed()).toBe(false)
    t.heard('a')
    t.gossip('a', record('z'))
    expect(t.protocol.isAgreed()).toBe(false)
  })

  it('for a client only after the sync that tells it of members without keys', () => {
    const t = new TestMember({ addresses: [], weight: 0 })
    const effects = t.linkUp('a')
    t.heard('a')
    expect(t.protocol.isAgreed()).toBe(false)
    t.agrees('a', effects)
    expect(t.protocol.isAgreed()).toBe(true)
  })

  it('even if two members without addresses have no link', () => {
    const t = new TestMember({ addresses: [] })
    t.gossip('b', record('z', { addresses: [] }))
    expect(t.protocol.isAgreed()).toBe(true)
  })

  it('as soon as all peers say so, and they are asked every 400 ms while a caller waits', () => {
    const t = TestMember.linkedTo('a', 'b', 'c')
    const hearing = (): [] => {
      for (const peer of ['a', 'b', 'c']) t.heard(peer)
      return []
    }
    const disagreeing = (): [] => {
      for (const peer of ['a', 'b', 'c']) t.heard(peer, 99)
      return []
    }
    t.pass(1_000, disagreeing)
    expect(receivers(t.pass(2_000, disagreeing), 'ping')).toEqual([])
    t.awaited = true
    expect(receivers(t.pass(400, disagreeing), 'ping')).toEqual(['a', 'b', 'c'])
    expect(receivers(t.pass(2_000, disagreeing), 'ping')).toHaveLength(15)
    expect(receivers(t.pass(2_000, hearing), 'ping')).toEqual([])
  })

  it('as soon as all peers say so, and at most 64 are asked in one tick', () => {
    const t = new TestMember()
    for (let i = 0; i < 100; i++) t.up(`p${i}`)
    t.awaited = true
    expect(receivers(t.pass(200), 'ping')).toHaveLength(64)
    expect(new Set(receivers(t.pass(200), 'ping')).size).toBe(36)
  })
})

describe('leaving', () => {
  it('is announced over every link, and this member does not refute it', () => {
    const t = TestMember.linkedTo('a', 'z')
    const effects = t.step(LEAVE)
    expect(receivers(effects, 'updates')).toEqual(['a', 'z'])
    expect(receivers(effects, 'ping')).toEqual(['a', 'z'])
    expect(sent(effects, 'updates', 'a')).toMatchObject([{ records: [{ id: 'm', status: 'left', incarnation: 2 }] }])
    expect(only(effects, 'gossip')[0]?.records).toMatchObject([{ id: 'm', status: 'left' }])
    expect(t.protocol.view.present().map(({ id }) => id)).toEqual(['a', 'z'])
    expect(t.gossip('a', record('m', { incarnation: 50 }))).toEqual([])
    expect(t.protocol.self).toMatchObject({ status: 'left', incarnation: 2 })
  })

  it('is acknowledged when every linked member has answered, and is repeated until then', () => {
    const t = TestMember.linkedTo('a', 'z')
    t.step(LEAVE)
    expect(t.protocol.isLeaveAcknowledged()).toBe(false)
    // A frame that was sent before the leave is no acknowledgement.
    t.heard('a')
    t.heard('z')
    expect(t.protocol.isLeaveAcknowledged()).toBe(false)
    t.message('a', { type: 'pong', stateHash: t.protocol.view.stateHash, updates: [] })
    expect(t.protocol.isLeaveAcknowledged()).toBe(false)
    const effects = t.pass(1_000)
    expect(receivers(effects, 'updates')).toEqual(['z', 'z'])
    expect(receivers(effects, 'ping')).toEqual(['z', 'z'])
    expect(sent(effects, 'updates', 'z')[1]).toMatchObject({ records: [{ id: 'm', status: 'left' }] })
    t.message('z', { type: 'pong', stateHash: t.protocol.view.stateHash, updates: [] })
    expect(t.protocol.isLeaveAcknowledged()).toBe(true)
    expect(t.pass(2_000)).toEqual([])
  })

  it('needs no acknowledgement from members without a link', () => {
    const alone = new TestMember()
    alone.step(LEAVE)
    expect(alone.protocol.isLeaveAcknowledged()).toBe(true)
    const t = TestMember.linkedTo('a')
    t.step(LEAVE)
    t.linkDown('a')
    expect(t.protocol.isLeaveAcknowledged()).toBe(true)
  })

  it('cancels all dials and inquiries about a member that has left', () => {
    const t = TestMember.meeting('b')
    t.up('a')
    t.pass(2_000, () => t.heard('a'))
    t.gossip('b', record('a', { status: 'left', incarnation: 2 }))
    const effects = t.linkDown('a')
    t.gossip('b', record('a', { incarnation: 1 }))
    effects.push(...t.pass(60_000))
    expect(only(effects, 'dial')).toEqual([])
    expect(receivers(effects, 'probe')).toEqual([])
    expect(t.status('a')).toBe('left')
  })

  it('cancels all dials, inquiries and suspicions of the member that leaves', () => {
    const t = TestMember.linkedTo('a', 'b')
    t.pass(2_000, () => [...t.heard('a'), ...t.heard('b')])
    t.step(LEAVE)
    const effects = [...t.linkDown('a'), ...t.pass(60_000)]
    expect(only(effects, 'dial')).toEqual([])
    expect(receivers(effects, 'probe')).toEqual([])
    expect([t.status('a'), t.status('b')]).toEqual(['alive', 'alive'])
  })
})

describe('a member that has just started', () => {
  it('has weight 0 until it has joined, and then tells its real weight to all linked members', () => {
    const t = new TestMember({ weight: 0 })
    t.up('a')
    t.up('b')
    expect(t.protocol.view.dataMembers().map(({ id }) => id)).toEqual(['a', 'b'])
    const effects = t.step({ type: 'weighed', change: { weight: 2, servesSinceMs: 5 } })
    for (const peer of ['a', 'b'])
      expect(sent(effects, 'updates', peer)[0]?.records).toMatchObject([{ id: 'm', weight: 2 }])
    expect(t.protocol.view.dataMembers()).toHaveLength(3)
  })

  it('names the same start of the mesh as the others, also if they began at the same time', () => {
    const t = new TestMember({ weight: 0 })
    expect(t.protocol.servesSinceMs).toBe(Number.POSITIVE_INFINITY)
    t.step({ type: 'weighed', change: { weight: 1, servesSinceMs: 5 } })
    expect(t.protocol.servesSinceMs).toBe(5)
    t.gossip('b', record('a', { servesSinceMs: 3 }))
    t.pass(200)
    expect(t.protocol.self.servesSinceMs).toBe(5)
    t.linkUp('a', { servesSinceMs: 3 })
    t.pass(200)
    expect(t.protocol.self.servesSinceMs).toBe(3)
  })

  it('keeps weight 0 if it leaves before it has joined', () => {
    const t = new TestMember({ weight: 0 })
    t.step(LEAVE)
    expect(t.step({ type: 'weighed', change: { weight: 1, servesSinceMs: 5 } })).toEqual([])
    expect(t.protocol.self).toMatchObject({ status: 'left', weight: 0 })
  })
})
