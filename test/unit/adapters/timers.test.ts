/** The timers that the clock asks Node for. Time is paused here, and no timer fires by itself. */
import { beforeEach, expect, it, vi } from 'vitest'
import { drained, nodeClock } from '../../../lib/adapters/node-runtime.ts'

const node = vi.hoisted(() => ({ nowMs: 0, timers: [] as { fire: () => void; ms: number }[] }))

vi.mock('node:perf_hooks', () => ({ performance: { now: () => node.nowMs } }))
vi.mock('node:timers', async original => ({
  ...(await original<object>()),
  setTimeout: (fire: () => void, ms: number) => {
    node.timers.push({ fire, ms })
    return { unref: () => {} }
  }
}))

beforeEach(() => {
  node.timers = []
})

/** Waits for so long, while the first timer of Node fires a little too early. Returns the lengths of all timers. */
function timersFor(waitMs: number): number[] {
  const dueMs = node.nowMs + waitMs
  const calledAtMs: number[] = []
  nodeClock().after(waitMs, () => calledAtMs.push(node.nowMs))
  node.nowMs -= 0.5
  for (const { fire, ms } of node.timers) {
    node.nowMs += ms
    fire()
  }
  expect(calledAtMs).toEqual([dueMs + 0.5])
  return node.timers.map(({ ms }) => ms)
}

it('a long wait wakes the process once, because its timer has a millisecond more', () => {
  expect(timersFor(100)).toEqual([101])
})

it('a short wait has no millisecond more, and takes a second timer if the first one is early', () => {
  expect(timersFor(99)).toEqual([99, 1])
})

it('the simulator does not wait on functions that the fake timers of a test have replaced', async () => {
  const replaced = [vi.spyOn(process, 'nextTick'), vi.spyOn(globalThis, 'queueMicrotask')]
  await drained()
  expect(replaced.map(({ mock }) => mock.calls.length)).toEqual([0, 0])
  vi.restoreAllMocks()
})
