import { describe, expect, it } from 'vitest'
import type { Effect } from '../../../../lib/cluster/membership/member-table.ts'
import type { MemberFields } from '../../../../lib/cluster/rpc/messages.ts'
import { record } from '../../../support/member-record.ts'
import { only, sent, TestMember } from './test-member.ts'

const DAY_MS = 24 * 3_600_000

it('a ping carries no changes of the view, because its hash starts a view sync', () => {
  const t = TestMember.meeting('a')
  t.gossip('a', record('z'))
  const pings = sent(t.pass(2_000), 'ping', 'a')
  expect(pings[0]).toMatchObject({ stateHash: t.protocol.view.stateHash })
  expect(pings.flatMap(({ updates }) => updates)).toEqual([])
})

describe('a record with an incarnation far above the known one', () => {
  const wrong = (id: string, status: 'alive' | 'dead'): MemberFields => record(id, { status, incarnation: 2 ** 31 })

  it.each(['alive', 'dead'] as const)('(%s) is ignored, so that its member can still refute', status => {
    const t = TestMember.meeting('a', 'b')
    const before = t.protocol.view
    t.gossip('b', wrong('a', status), wrong('m', status))
    t.pass(2_000)
    expect(t.protocol.view).toBe(before)
    t.gossip('b', record('a', { incarnation: 1_001 }), record('m', { status: 'dead' }))
    expect(t.protocol.view.get('a')?.incarnation).toBe(1_001)
    expect(t.protocol.self.incarnation).toBe(2)
  })

  it('adds no member, but this one dials it, and takes its own word for the number', () => {
    const t = TestMember.linkedTo('b')
    const effects = t.gossip('b', record('a', { incarnation: 5_000 }))
    expect(t.status('a')).toBeUndefined()
    expect(only([...effects, ...t.pass(1_000)], 'dial').map(({ peer }) => peer)).toEqual(['a'])
    t.up('a', { incarnation: 5_000 })
    expect(t.protocol.view.get('a')?.incarnation).toBe(5_000)
  })
})

describe('the record of a departed member', () => {
  /** Passes the time of an idle member with a single late tick. */
  const later = (t: TestMember, ms: number): Effect[] => {
    t.nowMs += ms
    return t.tick()
  }

  it.each(['dead', 'left'] as const)(
    '(%s) is stored for a day, so that outdated records do not bring the member back',
    status => {
      const t = new TestMember()
      t.gossip('a', record('z'))
      t.gossip('a', record('z', { status }))
      const { hash, stateHash } = t.protocol.view
      later(t, DAY_MS - 120_000)
      t.gossip('a', record('z'))
      expect(t.status('z')).toBe(status)
      later(t, 240_000)
      expect(t.status('z')).toBeUndefined()
      expect([t.protocol.view.hash, t.protocol.view.stateHash]).toEqual([hash, stateHash])
      expect(only(t.pass(120_000), 'dial')).toEqual([])
      t.gossip('a', record('z', { instanceId: 2 }))
      expect(t.status('z')).toBe('alive')
    }
  )

  it('is dropped alone, and present members stay', () => {
    const t = TestMember.linkedTo('a')
    t.gossip('a', record('y'), record('z'))
    t.gossip('a', record('z', { status: 'dead' }))
    later(t, DAY_MS + 120_000)
    expect(t.status('z')).toBeUndefined()
    expect([t.status('a'), t.status('y'), t.status('m')]).toEqual(['alive', 'alive', 'alive'])
  })

  it('is dropped even if the member is still linked, and the link stays', () => {
    const t = TestMember.linkedTo('z')
    t.gossip('a', record('z', { status: 'dead' }))
    t.pass(600)
    expect(t.status('z')).toBe('dead')
    later(t, DAY_MS + 120_000)
    expect(t.status('z')).toBeUndefined()
    expect(t.protocol.isLinked('z')).toBe(true)
  })

  it('is stored for a day after the last death', () => {
    const t = new TestMember()
    t.gossip('a', record('z'))
    t.gossip('a', record('z', { status: 'dead' }))
    later(t, DAY_MS / 2)
    t.gossip('a', record('z', { incarnation: 2 }))
    later(t, DAY_MS / 4)
    t.gossip('a', record('z', { incarnation: 2, status: 'dead' }))
    later(t, DAY_MS / 2)
    expect(t.status('z')).toBe('dead')
    later(t, DAY_MS / 2 + 120_000)
    expect(t.status('z')).toBeUndefined()
  })

  it('is not dropped if the member is back, and dials to it go on', () => {
    const t = new TestMember()
    t.gossip('a', record('z'))
    t.gossip('a', record('z', { status: 'dead' }))
    t.pass(200)
    t.dialFailed('z')
    t.gossip('a', record('z', { incarnation: 2 }))
    later(t, DAY_MS + 120_000)
    expect(t.status('z')).toBe('alive')
    t.dialFailed('z')
    expect(only(t.pass(60_000), 'dial').map(({ peer }) => peer)).toEqual(['z'])
  })
})
