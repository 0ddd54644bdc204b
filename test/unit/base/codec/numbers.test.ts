import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import {
  decodeCount,
  encodeCount,
  isExact,
  isHigherRow,
  ROW_DIGITS_MAX,
  rowVersionText
} from '../../../../lib/base/codec/numbers.ts'

const whole = fc.bigInt({ min: 0n, max: 10n ** BigInt(ROW_DIGITS_MAX) - 1n })
const textOf = (given: unknown): string => rowVersionText(given) as string

it('orders whole numbers by their value, in any notation', async () => {
  await fc.assert(
    fc.property(whole, whole, (a, b) => {
      expect(isHigherRow(textOf(a), textOf(String(b)))).toBe(a > b)
    })
  )
})

it('orders places in a log as PostgreSQL does', async () => {
  const place = fc.bigInt({ min: 0n, max: 2n ** 64n - 1n })
  const lsn = (at: bigint): string => `${(at >> 32n).toString(16)}/${(at & 0xffffffffn).toString(16).toUpperCase()}`
  await fc.assert(fc.property(place, at => textOf(lsn(at)) === String(at)))
})

it('takes no string that is longer than a message allows', () => {
  expect(rowVersionText('9'.repeat(ROW_DIGITS_MAX))).toHaveLength(ROW_DIGITS_MAX)
  expect(rowVersionText('9'.repeat(ROW_DIGITS_MAX + 1))).toBeUndefined()
  expect(rowVersionText(10n ** BigInt(ROW_DIGITS_MAX))).toBeUndefined()
})

it.each([0, 1, -1, 0.1, Number.MAX_SAFE_INTEGER, -Number.MAX_SAFE_INTEGER])('a count of %d comes back', count => {
  expect(decodeCount(encodeCount(count))).toBe(count)
  // As a store may hold it: a piece of something larger.
  const within = new Uint8Array(20)
  within.set(encodeCount(count), 3)
  expect(decodeCount(within.subarray(3, 11))).toBe(count)
})

it('does not take other values for a number of a counter', () => {
  expect(() => decodeCount(new Uint8Array(7))).toThrow('one number')
  expect(isExact(Number.MAX_SAFE_INTEGER)).toBe(true)
  expect([Number.MAX_SAFE_INTEGER + 1, Number.POSITIVE_INFINITY].some(isExact)).toBe(false)
})
