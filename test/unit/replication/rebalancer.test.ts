import { expect, test, vi } from 'vitest'
import { turn } from '../../../lib/adapters/node-runtime.ts'
import { CallFailed } from '../../../lib/cluster/rpc/client.ts'
import { Rebalancer } from '../../../lib/replication/rebalancer.ts'
import { FakeServer, fake, fakeTopology } from '../../support/fake-context.ts'
import { record } from '../../support/member-record.ts'
import { ManualClock } from '../cluster/rpc/manual-clock.ts'

test.each([
  ['waits for a member that does not answer', true, 0],
  ['does not wait for a member that it has no link to', false, 1]
])('a member that gives up its partitions %s', async (_, hasLink, ends) => {
  const members = [record('self', { nextWeight: 0 }), record('ready'), record('silent')]
  const rebalancer = new Rebalancer({
    self: 'self',
    clock: new ManualClock(),
    server: new FakeServer(),
    client: fake({
      request: async peer => (peer === 'ready' ? { type: 'prepared', isReady: true } : new CallFailed('lost', false))
    }),
    topology: fakeTopology({
      state: 'ready',
      members: () => members,
      dataMembers: () => members,
      isServed: () => true,
      isReachable: peer => peer === 'ready' || hasLink,
      table: () => fake({ partitionsOf: () => [] }),
      nextTable: () => fake({ ids: ['ready', 'silent'] })
    }),
    partitionAt: () => fake(),
    copyPostponer: { copiesRequested: () => {} },
    allowsWeight: () => true
  })
  const onPrepared = vi.fn()
  void rebalancer.prepare(0, Number.POSITIVE_INFINITY).then(onPrepared)
  await turn()
  expect(onPrepared).toHaveBeenCalledTimes(ends)
})
