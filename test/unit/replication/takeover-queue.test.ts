import { expect, it } from 'vitest'
import { drained } from '../../../lib/adapters/node-runtime.ts'
import { TakeoverQueue } from '../../../lib/replication/takeover-queue.ts'
import { Process, World } from '../../../lib/sim/world.ts'

/** With 8,192 other members, a slice has two partitions. */
function queueAmong(others: number, kept = [1], passing = [2, 3, 4, 5, 6]) {
  const world = new World(drained)
  const asking = new Set<number>()
  const queue = new TakeoverQueue({
    clock: world.clockOf(new Process('a', 0)),
    countOthers: () => others,
    isAwaitingReplies: partition => asking.has(partition)
  })
  const taken: (readonly number[])[] = []
  queue.add(kept, passing, partitions => taken.push(partitions))
  return { world, queue, taken, asking }
}

const MANY = Array.from({ length: 300 }, (_, partition) => partition)

it('takes all partitions at once if that makes few questions', () => {
  expect(queueAmong(100).taken).toEqual([[1, 2, 3, 4, 5, 6]])
})

it('takes many passing partitions later and in slices, and leaves out those that are lost meanwhile', async () => {
  const { world, queue, taken } = queueAmong(8_192)
  expect(taken).toEqual([[1]])
  queue.remove(3)
  await world.run(1_000)
  expect(taken).toEqual([[1], [2, 4], [5, 6]])
})

it('takes the partitions for which callers wait at the end of the turn, together', async () => {
  const { world, queue, taken } = queueAmong(8_192)
  for (const partition of [6, 1, 4]) queue.prioritize(partition)
  await world.run(0)
  expect(taken.slice(1)).toEqual([[6, 4]])
  await world.run(1_000)
  expect(taken.slice(2)).toEqual([[2, 3], [5]])
})

it('takes the next slice only when the members have answered the last one', async () => {
  const { world, taken, asking } = queueAmong(2, MANY, [])
  asking.add(5)
  await world.run(1_000)
  expect(taken.map(slice => slice.length)).toEqual([128])
  asking.clear()
  await world.run(20)
  expect(taken.map(slice => slice.length)).toEqual([128, 128, 44])
})

it('takes all partitions at once if the member is alone', { tags: ['all-partitions'] }, () => {
  expect(queueAmong(0, MANY, []).taken).toEqual([MANY])
})
