import { expect, it } from 'vitest'
import { drained } from '../../../lib/adapters/node-runtime.ts'
import { TakeoverQueue } from '../../../lib/partition/takeover-queue.ts'
import { Process, World } from '../../../lib/sim/world.ts'

/** With 8,192 other members, a slice has two partitions. */
function queueAmong(others: number): { world: World; queue: TakeoverQueue; taken: (readonly number[])[] } {
  const world = new World(drained)
  const queue = new TakeoverQueue({ clock: world.clockOf(new Process('a', 0)), countOthers: () => others })
  const taken: (readonly number[])[] = []
  queue.add([1], [2, 3, 4, 5, 6], partitions => taken.push(partitions))
  return { world, queue, taken }
}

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
  for (const partition of [6, 1, 4]) queue.want(partition)
  await world.run(0)
  expect(taken.slice(1)).toEqual([[6, 4]])
  await world.run(1_000)
  expect(taken.slice(2)).toEqual([[2, 3], [5]])
})
