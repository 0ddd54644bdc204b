import { describe, expect, it } from 'vitest'
import type { Effect } from '../../../../lib/cluster/membership/member-table.ts'
import { record } from '../../../support/member-record.ts'
import { only, receivers, TestMember } from './test-member.ts'

const dialled = (effects: readonly Effect[]): string[] => only(effects, 'dial').map(({ peer }) => peer)
const ids = (prefix: string, count: number): string[] => Array.from({ length: count }, (_, i) => `${prefix}${i}`)

describe('a dial', () => {
  it('follows at once when a stable link goes down, and its failure is gossiped as a death', () => {
    const t = TestMember.linkedTo('a')
    t.pass(2_000, () => t.heard('a'))
    expect(only(t.linkDown('a'), 'dial')).toEqual([{ type: 'dial', peer: 'a', addresses: ['a:1'], hasDeparted: false }])
    expect(t.status('a')).toBe('alive')
    const effects = t.dialFailed('a', { isRefused: true })
    expect(t.status('a')).toBe('dead')
    expect(only(effects, 'gossip')[0]?.records).toMatchObject([{ id: 'a', status: 'dead', firstHand: false }])
  })

  it('has to wait if the link went down right after it came up', () => {
    const t = new TestMember()
    let dials = 0
    for (let i = 0; i < 50; i++) {
      t.up('a')
      dials += dialled(t.linkDown('a')).length
      dials += dialled(t.pass(200)).length
    }
    expect(dials).toBeGreaterThan(0)
    expect(dials).toBeLessThan(20)
  })

  it('is repeated for ever after a refused link, with growing pauses', () => {
    const t = new TestMember()
    t.gossip('b', record('z'))
    const gaps: number[] = []
    let lastMs = t.nowMs
    t.step({ type: 'linkRefused', peer: 'z' })
    for (let i = 0; i < 12; i++) {
      while (dialled(t.pass(200)).length === 0) if (t.nowMs - lastMs > 60_000) throw new Error('never again')
      gaps.push(t.nowMs - lastMs)
      lastMs = t.nowMs
      t.step({ type: 'linkRefused', peer: 'z' })
    }
    expect(gaps[0]).toBeLessThan(500)
    expect(gaps.at(-1)).toBeGreaterThan(gaps[0] as number)
  })

  it('is left to the member with the smaller id for a moment, so that two do not dial each other at once', () => {
    const t = new TestMember()
    t.gossip('b', record('z'), record('a'))
    expect(dialled(t.pass(600))).toEqual(['z'])
    expect(dialled(t.pass(200))).toEqual(['a'])
  })

  it('does not wait if this member has no address, because the other cannot dial it', () => {
    const t = new TestMember({ addresses: [] })
    t.gossip('b', record('a'))
    expect(dialled(t.pass(200))).toEqual(['a'])
  })

  it('is not repeated while it is running', () => {
    const t = new TestMember()
    t.gossip('b', record('z'))
    expect(dialled(t.pass(9_000))).toEqual(['z'])
    t.dialFailed('z')
    expect(dialled(t.pass(1_000))).toEqual(['z'])
  })

  it('is not made if the other member has linked itself meanwhile', () => {
    const t = new TestMember()
    t.gossip('b', record('a'))
    t.linkUp('a')
    expect(dialled(t.pass(3_000, () => t.heard('a')))).toEqual([])
  })

  it('that fails does not matter if the other member has linked itself meanwhile', () => {
    const t = new TestMember()
    t.gossip('b', record('z'))
    t.pass(200)
    t.up('z')
    expect(t.dialFailed('z', { foundOther: true })).toEqual([])
    expect(t.status('z')).toBe('alive')
  })

  it('uses the latest addresses', () => {
    const t = new TestMember()
    t.gossip('b', record('z'))
    t.pass(200)
    t.gossip('b', record('z', { incarnation: 2, addresses: ['y:5', 'y:6'] }))
    t.dialFailed('z')
    expect(only(t.pass(1_000), 'dial')).toEqual([
      { type: 'dial', peer: 'z', addresses: ['y:5', 'y:6'], hasDeparted: false }
    ])
  })

  it('is repeated to a dead member, rarely after a minute, and finds it when it is back', () => {
    const t = TestMember.linkedTo('z')
    t.pass(2_000, () => t.heard('z'))
    t.linkDown('z')
    t.dialFailed('z', { isRefused: true })
    const dialsIn = (ms: number): number => {
      let dials = 0
      for (const untilMs = t.nowMs + ms; t.nowMs < untilMs;) {
        for (const peer of dialled(t.pass(200))) {
          dials++
          t.dialFailed(peer)
        }
      }
      return dials
    }
    expect(t.status('z')).toBe('dead')
    expect(dialsIn(60_000)).toBeGreaterThan(20)
    dialsIn(60_000)
    const seldom = dialsIn(600_000)
    expect(seldom).toBeGreaterThan(10)
    expect(seldom).toBeLessThan(40)
    t.up('z', { incarnation: 2 })
    expect(t.status('z')).toBe('alive')
  })

  it('is made at once to a dead member if another member reports it back', () => {
    const t = TestMember.meeting('b')
    t.gossip('b', record('z'))
    t.gossip('b', record('z', { status: 'dead' }))
    for (let i = 0; i < 1_000; i++) for (const peer of dialled(t.pass(200))) t.dialFailed(peer)
    const waiting = t.until(effects => dialled(effects).includes('z'))
    t.dialFailed('z')
    expect(waiting).toBeGreaterThan(1_000)
    t.gossip('b', record('z', { incarnation: 2 }))
    expect(dialled(t.pass(200))).toEqual(['z'])
  })

  it('that hangs does not block a new one if another member reports the peer back', () => {
    const t = TestMember.meeting('b')
    t.gossip('b', record('z'))
    expect(dialled(t.pass(3_000))).toEqual(['z'])
    t.gossip('b', record('z', { status: 'dead' }))
    expect(dialled(t.pass(3_000))).toEqual([])
    t.gossip('b', record('z', { incarnation: 2 }))
    expect(dialled(t.pass(3_000))).toEqual(['z'])
    // A report that the peer is still there causes no third dial.
    t.gossip('b', record('z', { incarnation: 3 }))
    expect(dialled(t.pass(3_000))).toEqual([])
  })

  it('that finds another member at the address makes the old one dead, and is soon not repeated', () => {
    const t = TestMember.linkedTo('z')
    t.pass(1_200, () => t.heard('z'))
    t.linkDown('z')
    t.dialFailed('z', { foundOther: true, isRefused: true })
    expect(t.status('z')).toBe('dead')
    const more = (ms: number): number => {
      let dials = 0
      for (let i = 0; i < ms; i += 200)
        for (const _ of dialled(t.pass(200))) dials += dialled(t.dialFailed('z', { foundOther: true })).length + 1
      return dials
    }
    expect(more(2_000)).toBeLessThanOrEqual(1)
    expect(more(120_000)).toBe(0)
  })

  it('that finds another member leaves the old one alive if another member reaches it', () => {
    const t = TestMember.meeting('b')
    t.up('z')
    t.pass(1_200, () => t.heard('z'))
    t.linkDown('z')
    expect(receivers(t.dialFailed('z', { foundOther: true }), 'probe')).toEqual(['b'])
    const heard = (): Effect[] => t.message('b', { type: 'probed', peer: 'z', heard: true })
    expect(dialled(t.pass(20_000, heard))).toEqual([])
    expect(t.status('z')).toBe('alive')
    t.gossip('b', record('z', { incarnation: 2, addresses: ['z:2'] }))
    expect(only(t.pass(400, heard), 'dial')).toEqual([
      { type: 'dial', peer: 'z', addresses: ['z:2'], hasDeparted: false }
    ])
  })

  it('may fail for 3 s before a member that was never linked is declared dead', () => {
    const t = new TestMember()
    t.gossip('b', record('z'))
    const fail = (): Effect[] => t.dialFailed('z')
    t.pass(2_800, fail)
    expect(t.status('z')).toBe('alive')
    t.pass(1_000, fail)
    expect(t.status('z')).toBe('dead')
  })

  it('is one of at most 64, and one of at most 32 after a flood of rumours', () => {
    const t = new TestMember()
    t.gossip('b', ...ids('z', 3_000).map(id => record(id, { firstHand: false })))
    const dials = dialled(t.pass(1_000))
    expect(dials).toHaveLength(32)
    for (const peer of dials.slice(0, 10)) t.dialFailed(peer)
    expect(dialled(t.pass(200))).toHaveLength(10)
    t.gossip('b', ...ids('a', 100).map(id => record(id)))
    expect(dialled(t.pass(1_000))).toHaveLength(32)
  })
})

describe('a starved member', () => {
  it('dials each lost peer at once, repeats two dials at a time, and asks for no relay', () => {
    const lost = ids('p', 6)
    const t = TestMember.meeting('relay', ...lost)
    t.graceMs = 10_000
    t.pass(2_000)
    expect(dialled(lost.flatMap(peer => t.linkDown(peer)))).toEqual(lost)
    const effects = [...lost.flatMap(peer => t.dialFailed(peer)), ...t.pass(2_000)]
    expect([dialled(effects).length, only(effects, 'relay')]).toEqual([2, []])
  })
})

describe('a dead member that others report back', () => {
  it('has another 3 s to answer', () => {
    const t = TestMember.linkedTo('a')
    t.until(() => t.status('a') === 'dead')
    t.gossip('b', record('a', { incarnation: 9 }))
    expect(t.until(() => t.status('a') === 'dead')).toBeGreaterThanOrEqual(3_000)
  })
})

describe('a member that has seen many crashes', () => {
  function withDead(count: number): TestMember {
    const t = new TestMember()
    for (const id of ids('d', count)) t.gossip('b', record(id))
    for (const id of ids('d', count)) t.gossip('b', record(id, { status: 'dead' }))
    return t
  }

  /** The machines are down, so each dial fails only after 3 s. The last ones are still under way. */
  function inVain(t: TestMember, ms: number): string[] {
    const byTick: string[][] = []
    for (let tick = 0; tick < ms / 200; tick++) {
      for (const peer of byTick[tick - 15] ?? []) t.dialFailed(peer)
      byTick.push(dialled(t.pass(200)))
    }
    return byTick.flat()
  }

  it('dials a living member at once if their link breaks', () => {
    const t = withDead(1_000)
    t.meet('z')
    inVain(t, 10_000)
    expect(dialled(t.linkDown('z'))).toEqual(['z'])
  })

  it('dials each dead member in turn, because it may live behind a split', { tags: ['long'] }, () => {
    const t = withDead(1_000)
    expect(new Set(inVain(t, 200_000)).size).toBe(1_000)
  })

  it('dials only the latest 1,024 of them', { tags: ['long'] }, () => {
    const t = withDead(1_500)
    const failAtOnce = (): string[] => dialled(t.pass(200)).filter(peer => t.dialFailed(peer))
    for (let tick = 0; tick < 310; tick++) failAtOnce()
    expect(new Set(Array.from({ length: 500 }, failAtOnce).flat())).toEqual(new Set(ids('d', 1_500).slice(-1_024)))
  })

  it('still dials after their records have expired during a dial', () => {
    const t = withDead(100)
    const dials = dialled(t.pass(1_000))
    t.nowMs += 25 * 3_600_000
    t.tick()
    for (const peer of dials) t.dialFailed(peer)
    t.gossip('b', ...ids('a', 100).map(id => record(id)))
    expect(dialled(t.pass(1_000))).toHaveLength(64)
  })
})

describe('a member without addresses', () => {
  it('has 3 s to come back before it is declared dead', () => {
    const t = new TestMember()
    t.up('z', { addresses: [], weight: 0 })
    t.linkDown('z')
    t.pass(2_800)
    expect(t.status('z')).toBe('alive')
    t.pass(600)
    expect(t.status('z')).toBe('dead')
  })

  it('stays alive if another member reaches it, even if it never comes back here', () => {
    const t = TestMember.meeting('b')
    t.up('z', { addresses: [] })
    t.linkDown('z')
    let asked = 0
    for (let i = 0; i < 100; i++) {
      for (const by of receivers(t.pass(200), 'probe')) {
        asked++
        t.message(by, { type: 'probed', peer: 'z', heard: true })
      }
    }
    expect(asked).toBeGreaterThan(2)
    expect(t.status('z')).toBe('alive')
  })

  it('is not dialled after its death', () => {
    const t = new TestMember()
    t.up('z', { addresses: [] })
    t.gossip('b', record('z', { status: 'dead', addresses: [] }))
    const effects = [...t.linkDown('z'), ...t.pass(60_000)]
    expect(dialled(effects)).toEqual([])
    expect(receivers(effects, 'probe')).toEqual([])
  })
})

describe('between a newcomer and a data member', () => {
  const dialledIn = (t: TestMember, ms: number): string[] => only(t.pass(ms), 'dial').map(({ peer }) => peer)

  it('the newcomer dials first, also with the higher id', () => {
    const t = new TestMember({ weight: 0 })
    t.gossip('b', record('a'))
    expect(dialledIn(t, 200)).toEqual(['a'])
  })

  it('the data member dials only if the newcomer has not done so', () => {
    const t = new TestMember()
    t.gossip('b', record('z', { weight: 0 }))
    expect([dialledIn(t, 1_400), dialledIn(t, 200)]).toEqual([[], ['z']])
  })
})
