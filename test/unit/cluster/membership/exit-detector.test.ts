import { expect, it } from 'vitest'
import { record } from '../../../support/member-record.ts'
import { TestMember } from './test-member.ts'

/** The link to `a` has closed, and its address has refused a dial. The indirect probes are in flight. */
function refusedByA(...helpers: string[]): TestMember {
  const t = TestMember.linkedTo('a', ...helpers)
  t.nowMs += 1
  t.linkDown('a')
  t.dialFailed('a', { isRefused: true })
  t.nowMs += 1
  return t
}

const fateOfA = (t: TestMember) => ({ status: t.status('a'), hasExited: t.protocol.quorum.hasExited('a') })

it('takes a refusing peer for exited with the reply that gets it declared dead', () => {
  const t = refusedByA('b')
  t.message('b', { type: 'probed', peer: 'a', heard: false })
  expect(fateOfA(t)).toEqual({ status: 'dead', hasExited: true })
})

it('takes a refusing peer for exited with the gossip of its death, if a link has delivered since the refusal', () => {
  const t = refusedByA('b')
  t.heard('b')
  t.gossip('b', record('a', { status: 'dead' }))
  expect(fateOfA(t)).toEqual({ status: 'dead', hasExited: true })
})

it.each(['closes', 'hangs'])('takes no proof from a link that delivers after the refusal, and then %s', end => {
  const t = refusedByA('b')
  t.heard('b')
  if (end === 'closes') t.linkDown('b')
  t.pass(1_000)
  expect(fateOfA(t)).toEqual({ status: 'dead', hasExited: false })
})

it('takes no proof from a link that came up after the refusal, as when a proxy has restarted', () => {
  const t = refusedByA()
  t.up('b')
  t.heard('b')
  expect(fateOfA(t)).toEqual({ status: 'dead', hasExited: false })
})

it('takes no proof from bytes that arrived before the refusal', () => {
  const t = refusedByA('b')
  t.gossip('b', record('a', { status: 'dead' }))
  expect(fateOfA(t)).toEqual({ status: 'dead', hasExited: false })
})
