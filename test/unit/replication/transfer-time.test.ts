import { expect, it } from 'vitest'
import { transferMsOf } from '../../../lib/replication/transfer-time.ts'

const MB = 1024 ** 2
const DEFAULT_RATE = 32 * MB

it('takes the time that `transferRate` allows, if there is enough CPU time', () => {
  expect(transferMsOf({ size: 1_000, bytes: 64 * MB }, DEFAULT_RATE, Number.POSITIVE_INFINITY)).toBe(2_000)
})

it.each([
  { size: 10_129, mb: 25.1, measuredMs: 1_270 },
  { size: 30_534, mb: 75.7, measuredMs: 3_320 },
  { size: 100_418, mb: 14.3, measuredMs: 2_670 },
  { size: 988, mb: 94.6, measuredMs: 3_070 }
])('is within a fifth of the recorded time for $size records of $mb MB at 250m', ({ size, mb, measuredMs }) => {
  const ratio = transferMsOf({ size, bytes: mb * MB }, DEFAULT_RATE, 0.25) / measuredMs
  expect(Math.abs(1 - ratio)).toBeLessThan(0.2)
})

it('counts only one core', () => {
  const store = { size: 1_000_000, bytes: 100 * MB }
  expect(transferMsOf(store, DEFAULT_RATE, 8)).toBe(transferMsOf(store, DEFAULT_RATE, 1))
})
