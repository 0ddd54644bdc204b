/** The figures of `npm run bench -- copies`. */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it } from 'vitest'
import { failuresOf, latencyOf, rateOf } from '../e2e/copies/figures.ts'
import { Load } from '../e2e/copies/load.ts'

const KB = 1_024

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

describe('the rate of a counter', () => {
  const every100 = (bytes: readonly number[]) => bytes.map((each, i) => ({ atMs: i * 100, bytes: each }))

  it('covers the time in which the counter rose, without the rest before and after', () => {
    const bytes = [0, 0, 0, ...Array.from({ length: 21 }, (_, i) => i * 10 * KB), ...Array(30).fill(200 * KB)]
    expect(rateOf(every100(bytes))).toEqual({ bytes: 200 * KB, tookMs: 2_000, average: 100 * KB, highest: 100 * KB })
  })

  it('includes the highest number of bytes in one second', () => {
    const slow = Array.from({ length: 30 }, (_, i) => i * KB)
    const fast = Array.from({ length: 10 }, (_, i) => 29 * KB + (i + 1) * 50 * KB)
    const after = Array.from({ length: 30 }, (_, i) => 529 * KB + (i + 1) * KB)
    expect(rateOf(every100([...slow, ...fast, ...after]))).toMatchObject({ highest: 500 * KB })
  })

  it('is 0 if nothing was moved, and never more than the bytes that were moved', () => {
    expect(rateOf(every100([5, 5, 5]))).toEqual({ bytes: 0, tookMs: 0, average: 0, highest: 0 })
    expect(rateOf(every100([0, 0, 10 * KB, 10 * KB]))).toMatchObject({ bytes: 10 * KB, highest: 10 * KB })
  })
})
