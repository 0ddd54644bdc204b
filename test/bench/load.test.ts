/** Calls at a fixed rate, and their figures. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it } from 'vitest'
import { failuresOf, latencyOf } from './latency.ts'
import { Load } from './load.ts'

describe('figures of calls', () => {
  it('cover the calls of all processes that were due in a given time', () => {
    const first = { dueMs: Float64Array.of(0, 10, 20, 30), tookMs: Float64Array.of(100, 5, 1, 100), failures: [] }
    const second = { dueMs: Float64Array.of(10, 25), tookMs: Float64Array.of(7, 3), failures: [] }
    expect(latencyOf([first, second], 10, 30)).toEqual({ calls: 4, p50Ms: 5, p99Ms: 7, maxMs: 7 })
    expect(latencyOf([first, second])).toMatchObject({ calls: 6, maxMs: 100 })
  })

  it('list failures in the order in which the calls were due', () => {
    const [early, late] = [1, 2].map(dueMs => ({ dueMs, tookMs: 0, key: 'lamp', what: 'no' }))
    const empty = { dueMs: new Float64Array(), tookMs: new Float64Array() }
    const calls = [late, early].map(each => ({ ...empty, failures: each === undefined ? [] : [each] }))
    expect(failuresOf(calls)).toEqual([early, late])
  })
})

describe('the callers', () => {
  it('call at a fixed rate without waiting for answers, and report failures', async () => {
    const open: (() => void)[] = []
    const load = new Load(1_000, n => {
      const done = n === 1 ? Promise.reject(new Error('no')) : new Promise<void>(resolve => open.push(resolve))
      return { key: `key ${n}`, done }
    })
    while (open.length < 4) await sleep(1)
    const stopped = load.stop()
    for (const resolve of open) resolve()
    const { dueMs, tookMs, failures } = await stopped
    expect(dueMs.length).toBe(open.length + 1)
    expect(tookMs.length).toBe(dueMs.length)
    const sorted = dueMs.toSorted()
    // A call is due each millisecond.
    expect((sorted[1] as number) - (sorted[0] as number)).toBeCloseTo(1, 1)
    expect((sorted[3] as number) - (sorted[2] as number)).toBeCloseTo(1, 1)
    expect(failures).toMatchObject([{ key: 'key 1', what: 'no' }])
  })
})
