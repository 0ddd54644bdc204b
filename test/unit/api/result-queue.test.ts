import { expect, it, onTestFinished, vi } from 'vitest'
import { drained, nodeClock } from '../../../lib/adapters/node-runtime.ts'
import { ResultQueue } from '../../../lib/api/result-queue.ts'
import { times } from '../../support/scenario.ts'
import { ManualClock } from '../cluster/rpc/manual-clock.ts'

const TURN_MS = 5

/** A queue whose turns the test runs. As in Node, the promise jobs of a deferred callback run before the next one. */
function setUp() {
  const clock = new ManualClock()
  const deferred: (() => void)[] = []
  clock.defer = run => void deferred.push(run)
  const backlog: boolean[] = []
  const workload = {
    set queuedResults(count: number) {
      backlog.push(count > 0)
    }
  }
  const queue = new ResultQueue(clock, workload, TURN_MS)
  const served: number[] = []

  /** A caller that makes some calls, and then works for `workMs`. */
  async function call(id: number, workMs: number, calls = 1): Promise<void> {
    for (let i = 0; i < calls; i++) await queue.add(Promise.resolve())
    clock.nowMs += workMs
    served.push(id)
  }

  /** Runs one turn, in which other work takes `otherMs` first. Returns the callers that have completed in it. */
  async function turn(otherMs = 0): Promise<number[]> {
    await drained()
    clock.nowMs += otherMs
    for (const run of deferred.splice(0)) {
      run()
      await drained()
    }
    return served.splice(0)
  }

  return { queue, call, turn, backlog }
}

it('serves callers in order until the time of a turn is used up, and reports the backlog', async () => {
  const { queue, call, turn, backlog } = setUp()
  for (let id = 0; id < 6; id++) void call(id, 2)
  expect([await turn(), await turn(), await turn()]).toEqual([[0], [1, 2, 3, 4], [5]])
  expect(backlog).toEqual([true, true, false])
  expect(queue.isActive).toBe(false)
})

it('lets a caller go on with further calls that need no I/O', async () => {
  const { call, turn } = setUp()
  void call(0, 10, 5)
  void call(1, 10, 5)
  expect([await turn(), await turn()]).toEqual([[0], [1]])
})

it('queues a result that needed I/O, even if it becomes ready while the turn has time left', async () => {
  const { queue, turn } = setUp()
  const served: string[] = []
  const reply = Promise.withResolvers<void>()
  const call = (name: string, result = Promise.resolve()) => queue.add(result).then(() => served.push(name))
  void call('first').then(() => call('first again', reply.promise))
  await turn()
  void call('second').then(() => reply.resolve())
  void call('third')
  await turn()
  await turn()
  expect(served).toEqual(['first', 'second', 'third', 'first again'])
})

it('sends an endless loop of calls back to the end of the queue', async () => {
  const { call, turn } = setUp()
  const loop = async (): Promise<void> => {
    for (let i = 0; i < 20; i++) await call(0, 1)
  }
  void loop()
  void call(1, 1)
  expect(await turn()).toEqual([0, 0, 0, 0, 0])
  expect((await turn())[0]).toBe(1)
})

it('gets as much time as the work without cache calls has taken', async () => {
  const { call, turn } = setUp()
  for (let id = 0; id < 30; id++) void call(id, 10)
  await turn(100)
  expect((await turn(100)).length).toBe(10)
})

it('drains a long queue of cheap callers in a few turns', async () => {
  const { call, turn } = setUp()
  for (let id = 0; id < 2_000; id++) void call(id, 0)
  const served: number[] = []
  for (let i = 0; i < 8; i++) served.push(...(await turn()))
  expect(served).toEqual(times(2_000, id => id))
})

it('keeps at most 4,096 results beyond the next turn', async () => {
  const { call, turn } = setUp()
  for (let id = 0; id < 5_000; id++) void call(id, 1)
  expect((await turn()).length).toBe(5_000 - 4_096)
})

it('delivers results while the timers of an application are faked', async () => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const queue = new ResultQueue(nodeClock(), { queuedResults: 0 }, TURN_MS)
  expect(await queue.add(Promise.resolve('row'))).toBe('row')
})
