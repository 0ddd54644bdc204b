import { expect, test, vi } from 'vitest'
import { nodeClock, turn } from '../../lib/adapters/node-runtime.ts'
import { Process, World } from '../../lib/sim/world.ts'
import { clockSuite } from './clock.suite.ts'
import { socketPair } from './loopback.ts'
import { settleInRealTime } from './settle.ts'
import { settleInVirtualTime } from './sim-world.ts'

clockSuite('node', () => ({ clock: nodeClock(), settle: settleInRealTime }))
clockSuite('simulated', () => {
  const world = new World(turn)
  return { clock: world.clockOf(new Process('one', 0)), settle: settleInVirtualTime(world) }
})

test('the node clock counts the CPU time of a loop', () => {
  const clock = nodeClock()
  const startMs = clock.monotonic()
  const startCpuMs = clock.cpuMs()
  // The loop ends only if the time rises.
  while (clock.cpuMs() < startCpuMs + 5);
  expect(clock.monotonic()).toBeGreaterThan(startMs)
})

test('the node clock goes on when an application uses fake timers', async () => {
  vi.useFakeTimers()
  const clock = nodeClock()
  const startMs = clock.monotonic()
  try {
    await new Promise<void>(resolve => void clock.after(5, resolve))
    await new Promise<void>(resolve => clock.defer(resolve))
  } finally {
    vi.useRealTimers()
  }
  expect(clock.monotonic() - startMs).toBeGreaterThanOrEqual(5)
})

test.each([2 ** 40, -5])('the node clock takes %i ms without a warning, unlike the timers of Node', async ms => {
  const warnings: string[] = []
  const onWarning = (warning: Error) => warnings.push(warning.name)
  process.on('warning', onWarning)
  const cancel = nodeClock().after(ms, () => {})
  await new Promise<void>(resolve => nodeClock().defer(() => nodeClock().defer(resolve)))
  cancel()
  process.off('warning', onWarning)
  expect(warnings).toEqual([])
})

test('a timer of the node clock that is late comes after the messages that have arrived meanwhile', async () => {
  const { dialer, listener } = await socketPair()
  const order: string[] = []
  const received = new Promise<void>(resolve => {
    listener.on('data', () => {
      order.push('message')
      resolve()
    })
  })
  const fired = new Promise<void>(resolve => {
    nodeClock().after(10, () => {
      order.push('timer')
      resolve()
    })
  })
  dialer.write('answer')
  const startMs = performance.now()
  while (performance.now() - startMs < 100) {
    // This process is blocked.
  }
  await Promise.all([received, fired])
  expect(order).toEqual(['message', 'timer'])
  for (const socket of [dialer, listener]) socket.destroy()
})
