import { expect, it } from 'vitest'
import { BUCKETS_MS, Histogram, quantileMs } from '../../../../lib/base/observe/durations.ts'

function histogramOf(...durations: readonly number[]): Histogram {
  const histogram = new Histogram()
  for (const ms of durations) histogram.add(ms)
  return histogram
}

it('counts each duration in the first bucket that it fits into', () => {
  const { buckets, count, sumMs } = histogramOf(0, 0.1, 0.2, 10_000, 60_000).durations()
  expect([buckets[0], buckets[1], buckets.at(-2), buckets.at(-1)]).toEqual([2, 1, 1, 1])
  expect([buckets.length, count, sumMs]).toEqual([BUCKETS_MS.length + 1, 5, 70_000.3])
})

it('estimates the median and the 99th percentile from the buckets', () => {
  const many = histogramOf(...Array.from({ length: 1_000 }, (_, i) => i / 10)).durations()
  expect(many.p50Ms).toBeCloseTo(50, 0)
  expect(many.p99Ms).toBeCloseTo(99, 0)
  expect(histogramOf().durations()).toMatchObject({ count: 0, p50Ms: 0, p99Ms: 0 })
  expect(histogramOf(60_000).durations().p50Ms).toBe(10_000)
})

it('lets a measured duration count for others', () => {
  const histogram = new Histogram()
  histogram.add(3, 16)
  expect(histogram.durations()).toMatchObject({ count: 16, sumMs: 48 })
})

it('has no percentile without durations', () => {
  expect(quantileMs([0, 0], 0.5)).toBeUndefined()
})
