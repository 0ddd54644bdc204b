/**
 * Versions of rows at the origin, and the numbers of counters. Neither is a value of a cache, so neither has a codec.
 */
import { assert } from '../assert.ts'

/** The most decimal digits of a row version. */
export const ROW_DIGITS_MAX = 64

/** A position in PostgreSQL's log, like `16/B374D848`. */
const LSN = /^([0-9a-f]{1,8})\/([0-9a-f]{1,8})$/i

/**
 * The version of a row at the origin, as a string of decimal digits. The application gives it when a row has changed. It
 * may be a whole number, a string that holds one, or a position in PostgreSQL's log.
 *
 * Anything else gives `undefined`. The cache ignores a change unless its version is higher. A time that two changes
 * share would therefore leave an old value in the cache, and nobody would notice. So would a string that does not sort as
 * it grows.
 */
export function rowVersionText(given: unknown): string | undefined {
  const whole = wholeNumber(given)
  if (whole === undefined || whole < 0n) return undefined
  const text = String(whole)
  return text.length <= ROW_DIGITS_MAX ? text : undefined
}

function wholeNumber(given: unknown): bigint | undefined {
  if (typeof given === 'bigint') return given
  if (typeof given === 'number') return Number.isSafeInteger(given) ? BigInt(given) : undefined
  if (typeof given !== 'string' || given.length > ROW_DIGITS_MAX) return undefined
  if (/^\d+$/.test(given)) return BigInt(given)
  const [, high, low] = LSN.exec(given) ?? []
  return high === undefined ? undefined : (BigInt(`0x${high}`) << 32n) + BigInt(`0x${low}`)
}

/** Compares two strings of `rowVersionText`. */
export function isHigherRow(a: string, b: string): boolean {
  return a.length !== b.length ? a.length > b.length : a > b
}

/**
 * The number of a counter as the eight bytes of its record. The primary can add to it although this counter is not
 * declared there.
 */
export function encodeCount(count: number): Uint8Array {
  const bytes = new Uint8Array(8)
  new DataView(bytes.buffer).setFloat64(0, count, true)
  return bytes
}

export function decodeCount(bytes: Uint8Array): number {
  assert(bytes.length === 8, 'the record of a counter is one number')
  return new DataView(bytes.buffer, bytes.byteOffset, 8).getFloat64(0, true)
}

/** True within the range of safe integers. Beyond it, an increment could silently have no effect. */
export function isExact(count: number): boolean {
  return Math.abs(count) <= Number.MAX_SAFE_INTEGER
}
