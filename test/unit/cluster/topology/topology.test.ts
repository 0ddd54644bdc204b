import { describe, expect, it } from 'vitest'
import type { Topology, TopologyDeps } from '../../../../lib/cluster/topology/topology.ts'
import { fake, fakeTopology } from '../../../support/fake-context.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

const tableOf = (...replicas: string[]) => fake<TopologyDeps['partitionMap']['table']>({ replicas: () => replicas })

describe('the replicas of a partition', () => {
  it('are the primary and as many backups as the record has, as far as there are members', () => {
    const table = tableOf('a', 'b', 'c', 'd')
    const topology = fakeTopology({}, { partitionMap: fake({ table, next: table }) })
    expect(topology.replicasOf(7, 0)).toEqual(['a'])
    expect(topology.replicasOf(7, 2)).toEqual(['a', 'b', 'c'])
    expect(topology.replicasOf(7, 9)).toEqual(['a', 'b', 'c', 'd'])
    expect(topology.replicasOf(7)).toEqual(['a', 'b', 'c', 'd'])
  })

  it('are also those that are about to take partitions, if there are too few others', () => {
    const partitionMap = fake<TopologyDeps['partitionMap']>({ table: tableOf('b'), next: tableOf('a', 'b', 'c') })
    const topology = fakeTopology({}, { partitionMap })
    expect([0, 1, 2].map(backups => topology.replicasOf(7, backups))).toEqual([['b'], ['b', 'a'], ['b', 'a', 'c']])
    expect(topology.replicasOf(7)).toEqual(['b'])
  })
})

describe('a peer', () => {
  const peer = (is: { linked?: boolean; silent?: boolean; suspected?: boolean; straggling?: boolean }): Topology =>
    fakeTopology(
      {},
      {
        links: fake({ has: () => is.linked ?? true }),
        client: fake({ isSilent: () => is.silent ?? false }),
        stragglerDetector: { stragglers: new Set(is.straggling ? ['a'] : []) },
        membership: fake({ quorum: fake(), peers: fake({ isSuspect: () => is.suspected ?? false }) })
      }
    )

  it.each([
    ['prompt', {}],
    ['silent', { silent: true }],
    ['straggling', { straggling: true }],
    ['straggling', { straggling: true, silent: true }],
    ['cutOff', { straggling: true, suspected: true }],
    ['cutOff', { silent: true, linked: false }]
  ])('is %s if it is %j', (responsiveness, is) => {
    expect(peer(is).responsivenessOf('a')).toBe(responsiveness)
  })

  it('is responsive if it is linked and answers, even late', () => {
    for (const is of [{}, { straggling: true }]) expect(peer(is).isResponsive('a')).toBe(true)
    for (const is of [{ linked: false }, { silent: true }, { suspected: true }])
      expect(peer(is).isResponsive('a')).toBe(false)
  })

  it('is cut off if it has no link or is suspected, and not if it is merely slow', () => {
    expect([{}, { silent: true }].map(is => peer(is).isCutOff('a'))).toEqual([false, false])
    expect([{ linked: false }, { suspected: true }].map(is => peer(is).isCutOff('a'))).toEqual([true, true])
  })
})

describe('a caller that waits for a change', () => {
  it('goes on when something has changed, or when its time is up', async () => {
    const clock = new ManualClock()
    const topology = fakeTopology({}, { clock })
    const first = topology.nextChange(100)
    const second = topology.nextChange(200)
    clock.pass(100)
    await first
    expect(clock.armed).toBe(1)
    topology.changed()
    await second
    expect(clock.armed).toBe(0)
  })
})
