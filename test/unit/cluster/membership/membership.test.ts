import { expect, it, vi } from 'vitest'
import { noLog } from '../../../../lib/base/ports/runtime.ts'
import { Signal } from '../../../../lib/base/signal.ts'
import { Membership, type MembershipDeps } from '../../../../lib/cluster/membership/membership.ts'
import type { GossipDeps } from '../../../../lib/cluster/rpc/gossip.ts'
import { fake } from '../../../support/fake-context.ts'
import { ManualClock } from '../rpc/manual-clock.ts'
import { TestMember } from './test-member.ts'

it.each([
  ['gossips a change of its record', undefined, 1],
  ['does not gossip while others refuse its clock, or it would enter their views', 'its clock is ahead', 0]
])('a member %s', (_, clockRefusal, messages) => {
  const publish = vi.fn()
  const membership = new Membership(
    fake<MembershipDeps & GossipDeps>({
      mesh: 'm',
      clock: new ManualClock(),
      log: noLog,
      region: '',
      sources: [],
      witness: undefined,
      pubsub: fake({ publish }),
      outbox: fake({ viewHash: 0, post: () => undefined }),
      links: fake({ clockRefusal, listen: () => {}, viewHashReceived: new Signal() })
    }),
    TestMember.linkedTo('a').protocol
  )
  membership.planWeight(2)
  expect(publish).toHaveBeenCalledTimes(messages)
})
