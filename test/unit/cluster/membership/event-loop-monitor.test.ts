import { describe, expect, it } from 'vitest'
import { EventLoopMonitor } from '../../../../lib/cluster/membership/event-loop-monitor.ts'
import { TICK_EVERY_MS } from '../../../../lib/cluster/membership/peer-state.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

/** A monitor with the ticks of a membership. */
function setUp() {
  const clock = new ManualClock()
  const monitor = new EventLoopMonitor(clock)
  const scheduleTick = (): void => {
    const dueMs = clock.nowMs + TICK_EVERY_MS
    clock.after(TICK_EVERY_MS, () => {
      monitor.ticked(clock.nowMs - dueMs)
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
  return { clock, monitor, block }
}

const CALM = { isLagging: false, isStalling: false, overloadedMs: 0 }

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

it.each([300, 1_000, 30_000])('draws no conclusion from a single pause of %i ms', ms => {
  const { clock, monitor, block } = setUp()
  block(1, ms)
  clock.pass(50)
  expect(monitor).toMatchObject(CALM)
})

describe('a process stalls', () => {
  it.each([
    [1_000, 0],
    [215, 0],
    [300, 1_000],
    [1_000, 4_000]
  ])('if it blocks for %i ms with gaps of %i ms', (ms, gapMs) => {
    const { monitor, block } = setUp()
    block(8, ms, gapMs)
    expect(monitor.isStalling).toBe(true)
  })

  it.each([
    [120, 0],
    [300, 2_000],
    [1_000, 6_000]
  ])('not if it blocks for %i ms with gaps of %i ms', (ms, gapMs) => {
    const { monitor, block } = setUp()
    block(20, ms, gapMs)
    expect(monitor.isStalling).toBe(false)
  })

  it('not if a pause is followed by one long turn of backlog', () => {
    const { monitor, block } = setUp()
    block(1, 3_000)
    block(1, 500)
    expect(monitor.isStalling).toBe(false)
  })

  it('until it has run for five times the length of its stalls', () => {
    const { clock, monitor, block } = setUp()
    block(5, 425)
    clock.pass(1_950)
    expect(monitor.isStalling).toBe(true)
    clock.pass(100)
    expect(monitor.isStalling).toBe(false)
  })
})

describe('a process is overloaded', () => {
  it('for as long as every timer is late', () => {
    const { clock, monitor, block } = setUp()
    block(4, 500)
    expect(monitor.overloadedMs).toBe(1_800)
    clock.pass(25)
    expect(monitor.overloadedMs).toBe(0)
  })

  it('for as long as results queue, although its turns are short', () => {
    const { clock, monitor, block } = setUp()
    block(2, 500)
    monitor.setBacklog(true)
    clock.pass(20_000)
    expect(monitor.overloadedMs).toBe(20_800)
    monitor.setBacklog(false)
    clock.pass(25)
    expect(monitor.overloadedMs).toBe(0)
  })
})
