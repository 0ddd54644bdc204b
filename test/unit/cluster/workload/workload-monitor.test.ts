import { describe, expect, it } from 'vitest'
import { TICK_EVERY_MS } from '../../../../lib/cluster/membership/peer-state.ts'
import { WorkloadMonitor } from '../../../../lib/cluster/workload/workload-monitor.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

/** A monitor with the ticks of a membership. */
function setUp() {
  const clock = new ManualClock()
  const monitor = new WorkloadMonitor(clock)
  const scheduleTick = (): void => {
    const dueMs = clock.nowMs + TICK_EVERY_MS
    clock.after(TICK_EVERY_MS, () => {
      monitor.ticked(clock.nowMs - dueMs + TICK_EVERY_MS, clock.nowMs - dueMs)
      scheduleTick()
    })
  }
  scheduleTick()
  /** Blocks the event loop `count` times, and lets it run for `gapMs` in between. */
  const block = (count: number, ms: number, gapMs = 0): void => {
    for (let i = 0; i < count; i++) {
      if (i > 0) clock.pass(gapMs)
      clock.pause(ms)
    }
  }
  /** Uses this many cores for a time, in turns that delay no timer. */
  const compute = (cores: number, ms: number): void => {
    for (let passedMs = 0; passedMs < ms; passedMs += 10) {
      clock.usedCpuMs += 10 * cores
      clock.pass(10)
    }
  }
  return { clock, monitor, block, compute }
}

const CALM = { isLagging: false, hasHiccups: false, isBusy: false }

it('runs no timer of its own while the event loop is calm', () => {
  const { clock, monitor, block } = setUp()
  clock.pass(10_000)
  expect(clock.armed).toBe(1)
  block(5, 1_000)
  expect(clock.armed).toBe(2)
  clock.pass(5_100)
  expect(clock.armed).toBe(1)
  expect(monitor).toMatchObject(CALM)
})

it.each([300, 1_000, 30_000])('draws no verdict from a single pause of %i ms', ms => {
  const { clock, monitor, block } = setUp()
  block(1, ms)
  clock.pass(50)
  expect(monitor).toMatchObject(CALM)
})

describe('a process has hiccups', () => {
  it.each([
    [1_000, 0],
    [215, 0],
    [300, 1_000],
    [1_000, 4_000]
  ])('if it blocks for %i ms with gaps of %i ms', (ms, gapMs) => {
    const { monitor, block } = setUp()
    block(8, ms, gapMs)
    expect(monitor.hasHiccups).toBe(true)
  })

  it.each([
    [120, 0],
    [300, 2_000],
    [1_000, 6_000]
  ])('not if it blocks for %i ms with gaps of %i ms', (ms, gapMs) => {
    const { monitor, block } = setUp()
    block(20, ms, gapMs)
    expect(monitor.hasHiccups).toBe(false)
  })

  it('not if a pause is followed by one long turn of backlog', () => {
    const { monitor, block } = setUp()
    block(1, 3_000)
    block(1, 500)
    expect(monitor.hasHiccups).toBe(false)
  })

  it('until it has run for five times the length of its hiccups', () => {
    const { clock, monitor, block } = setUp()
    block(5, 425)
    clock.pass(1_950)
    expect(monitor.hasHiccups).toBe(true)
    clock.pass(100)
    expect(monitor.hasHiccups).toBe(false)
  })
})

describe('a process is busy', () => {
  it.each([
    { cores: 0.225, limit: 0.25, isBusy: true },
    { cores: 0.175, limit: 0.25, isBusy: false },
    { cores: 0.9, limit: 4, isBusy: true },
    { cores: 0.9, limit: Number.POSITIVE_INFINITY, isBusy: true },
    { cores: 0.7, limit: Number.POSITIVE_INFINITY, isBusy: false }
  ])('with $cores of $limit cores: $isBusy', ({ cores, limit, isBusy }) => {
    const { clock, monitor, compute } = setUp()
    clock.cores = limit
    compute(cores, 16_000)
    expect(monitor).toMatchObject({ isBusy, isLagging: false })
  })

  it('while every timer is late, although it gets no CPU time', () => {
    const { clock, monitor, block } = setUp()
    block(40, 500)
    expect(monitor.isBusy).toBe(true)
    clock.pass(1_000)
    expect(monitor.isBusy).toBe(false)
  })

  it('while results queue, although its turns are short', () => {
    const { clock, monitor, block } = setUp()
    block(2, 500)
    monitor.queuedResults = 1
    clock.pass(20_000)
    expect(monitor.isBusy).toBe(true)
  })

  it('not for a burst', () => {
    const { monitor, compute } = setUp()
    compute(0.3, 20_000)
    compute(1, 1_000)
    expect(monitor.isBusy).toBe(false)
  })

  it('not in the first 15 s after its start', () => {
    const { monitor, compute } = setUp()
    compute(1, 14_900)
    expect(monitor.isBusy).toBe(false)
  })

  it('not for 15 s after keys have moved', () => {
    const { monitor, compute } = setUp()
    compute(0.6, 20_000)
    monitor.keysMoved()
    compute(1, 14_900)
    expect(monitor.isBusy).toBe(false)
    compute(1, 200)
    expect(monitor.isBusy).toBe(true)
  })

  it('still after keys have moved, if it was before', () => {
    const { monitor, compute } = setUp()
    compute(1, 20_000)
    monitor.keysMoved()
    compute(1, 1_000)
    expect(monitor.isBusy).toBe(true)
    compute(0.5, 3_000)
    expect(monitor.isBusy).toBe(false)
  })
})
