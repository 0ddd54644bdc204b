/** Writes that wait for followers. The scenarios test the usual cases. This race is too short for a scenario. */
import { expect, it, vi } from 'vitest'
import type { Partition } from '../../../lib/replication/state/partition.ts'
import { WriteAcks, type WriteAcksDeps } from '../../../lib/replication/write-acks.ts'
import { ManualClock } from '../cluster/rpc/manual-clock.ts'

it('a write from the smaller side of a split is confirmed only when the returned members have told their logs', () => {
  let isConfirmed = false
  const topology = {
    replicasOf: () => ['self', 'backup'],
    isSuspect: () => false,
    isQuorumConfirmed: () => isConfirmed
  }
  const acks = new WriteAcks({ topology, clock: new ManualClock() } as unknown as WriteAcksDeps)
  const partition = { role: 'primary', isComplete: true, progressTracker: { ackedPositionOf: () => 1 } }
  const onEnd = vi.fn()
  const write = { namespace: 'carts', key: 'k', backups: 1, backupAcks: 1, position: 1 }
  acks.begin(partition as unknown as Partition, write, 5_000, onEnd, () => {})

  isConfirmed = true
  partition.isComplete = false
  acks.changed()
  expect(onEnd).not.toHaveBeenCalled()

  partition.isComplete = true
  acks.changed()
  expect(onEnd).toHaveBeenCalledWith({ end: 'done' })
})

it('writes that wait for a silent follower are not checked one by one, hold up no others, and move in order', () => {
  const topology = {
    replicasOf: () => ['self', 'quick', 'silent'],
    isSuspect: () => false,
    isQuorumConfirmed: () => true
  }
  const acks = new WriteAcks({ topology, clock: new ManualClock() } as unknown as WriteAcksDeps)
  let held = 0
  const ackedPositionOf = vi.fn((id: string) => (id === 'quick' ? held : 0))
  const partition = { role: 'primary', progressTracker: { ackedPositionOf } } as unknown as Partition
  const ended: number[] = []
  for (let position = 1; position <= 1_000; position++) {
    const write = { namespace: 'n', key: 'k', backups: 2, backupAcks: position % 400 === 0 ? 1 : 2, position }
    acks.begin(
      partition,
      write,
      5_000,
      () => ended.push(position),
      () => {}
    )
  }
  held = 400
  ackedPositionOf.mockClear()
  acks.progressed(partition)
  expect(ended.splice(0)).toEqual([400])
  expect(ackedPositionOf.mock.calls.length).toBeLessThan(10)

  acks.progressed(Object.assign(partition, { role: 'follower' }))
  expect(ended).toHaveLength(999)
  expect(ended).toEqual([...ended].sort((a, b) => a - b))
})
