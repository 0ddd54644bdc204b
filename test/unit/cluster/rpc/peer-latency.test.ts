import { describe, expect, it } from 'vitest'
import { type OpenCall, PeerLatency } from '../../../../lib/cluster/rpc/client.ts'
import { ManualClock } from './manual-clock.ts'

function setup() {
  const clock = new ManualClock()
  const late: string[] = []
  const latency = new PeerLatency(clock, why => late.push(why))
  const ask = (isUnanswered = false) => latency.requestSent({ isUnanswered } as OpenCall, clock.nowMs)
  const stall = (ms: number): void => {
    ask()
    clock.pass(ms)
    latency.answered()
  }
  return { clock, latency, ask, stall, late, silences: () => late.filter(why => why === 'silent').length }
}

describe('the latency of a peer', () => {
  it('is measured for the first call of a burst, and then for one in sixteen', () => {
    const { ask } = setup()
    expect(Array.from({ length: 49 }, () => ask()).filter(weight => weight > 0)).toEqual([1, 16, 16, 16])
  })

  it('is measured for each call after a pause, which also stands for the unmeasured calls before it', () => {
    const { clock, ask } = setup()
    expect([ask(), ask(), ask()]).toEqual([1, 0, 0])
    clock.pass(20)
    expect(ask()).toBe(3)
    clock.pass(20)
    expect(ask()).toBe(1)
  })
})

describe('a peer', () => {
  it('is silent if no frame comes for 100 ms after a request, until the next frame', () => {
    const { clock, latency, ask, silences } = setup()
    ask()
    clock.pass(99)
    expect(latency.isSilent).toBe(false)
    clock.pass(1)
    expect([latency.isSilent, silences()]).toEqual([true, 1])
    ask()
    clock.pass(1_000)
    expect([latency.isSilent, silences()]).toEqual([true, 1])
    latency.answered()
    expect(latency.isSilent).toBe(false)
    ask()
    clock.pass(800)
    expect([latency.isSilent, silences()]).toEqual([true, 2])
  })

  it('is slow from a quarter of that time on', () => {
    const { clock, ask, late } = setup()
    ask()
    clock.pass(24)
    expect(late).toEqual([])
    clock.pass(100)
    expect(late).toEqual(['slow', 'slow', 'slow', 'silent'])
  })

  it('is silent too if its last frame has crossed the request', () => {
    const { clock, latency, ask } = setup()
    ask(true)
    latency.answered()
    clock.pass(124)
    expect(latency.isSilent).toBe(false)
    clock.pass(1)
    expect(latency.isSilent).toBe(true)
  })

  it('is not silent if a frame came after the request, nor without a request', () => {
    const { clock, latency, ask } = setup()
    clock.pass(1_000)
    ask()
    clock.pass(40)
    latency.answered()
    clock.pass(1_000)
    expect([latency.isSilent, clock.armed]).toEqual([false, 0])
  })

  it('has the whole time again for a request after a frame', () => {
    const { clock, latency, ask } = setup()
    ask()
    clock.pass(30)
    latency.answered()
    ask()
    clock.pass(99)
    expect(latency.isSilent).toBe(false)
    clock.pass(1)
    expect(latency.isSilent).toBe(true)
  })

  it('may be silent for 150 ms after a stall, however long that was', () => {
    const { latency, stall } = setup()
    expect(latency.answersWithinMs).toBe(150)
    stall(3_000)
    expect(latency.answersWithinMs).toBe(300)
  })

  it('may be silent for as long as in each of its last two stalls, but no longer than 800 ms', () => {
    const { latency, stall } = setup()
    stall(3_000)
    stall(400)
    expect(latency.answersWithinMs).toBe(800)
    stall(2_000)
    stall(2_000)
    expect(latency.answersWithinMs).toBe(1_600)
  })

  it('has its usual time again after ten seconds without a silence of a quarter of the limit', () => {
    const { clock, latency, ask, stall } = setup()
    stall(400)
    stall(400)
    clock.pass(9_000)
    ask()
    clock.pass(110)
    latency.answered()
    clock.pass(9_000)
    expect(latency.answersWithinMs).toBe(800)
    clock.pass(1_100)
    expect(latency.answersWithinMs).toBe(150)
    stall(400)
    expect(latency.answersWithinMs).toBe(300)
  })

  it('gets more time from a process that is blocked again and again itself', () => {
    const { clock, latency, ask } = setup()
    for (const _ of [1, 2]) {
      ask()
      latency.answered()
      clock.pause(400)
    }
    expect(latency.answersWithinMs).toBe(2 * (400 - 150 / 4))
  })

  it('is silent after four turns, however long each of them takes', () => {
    const { clock, latency, ask, late } = setup()
    ask()
    for (const _ of [1, 2, 3]) clock.pause(45)
    expect([latency.isSilent, late]).toEqual([false, ['slow', 'slow', 'slow']])
    clock.pause(45)
    expect(latency.isSilent).toBe(true)
  })

  it('leaves no timer behind after its link is lost', () => {
    const { clock, latency, ask } = setup()
    ask()
    latency.stop()
    expect(clock.armed).toBe(0)
  })
})
