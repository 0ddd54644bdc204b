/**
 * HyperLogLog: estimates the number of distinct elements in at most 12 KB, with a standard error of 0.81 %. The hash,
 * the registers and the estimator are those of Redis, so both give the same counts.
 *
 * A command has one key. So where `PFCOUNT` and `PFMERGE` of Redis take further keys, these take the values of those
 * keys.
 */
import { murmur64 } from './murmur.ts'
import { bytesOf, type Command } from './outcome.ts'
import { decode, encode, INDEX_BITS, mergeInto, REGISTERS, type Register, withRaised } from './registers.ts'

/** The bits of a hash beside the index. A register holds the most trailing zeros that they have had, plus 1. */
const RANK_BITS = 64 - INDEX_BITS

/** `PFADD`. */
export const addElements: Command = (elements, held) => {
  const value = withRaised(held && bytesOf(held.value), elements.map(registerOf))
  return value === undefined ? { reply: 0 } : { reply: 1, change: { value, lifetime: 'kept' } }
}

/** `PFCOUNT`. */
export const count: Command = (others, held) => {
  const registers = decode(held && bytesOf(held.value))
  for (const other of others) mergeInto(registers, other)
  return { reply: estimate(registers) }
}

/** `PFMERGE`. */
export const merge: Command = (others, held) => {
  const registers = decode(held && bytesOf(held.value))
  let hasChanged = held === undefined
  for (const other of others) if (mergeInto(registers, other)) hasChanged = true
  return hasChanged ? { reply: 'OK', change: { value: encode(registers), lifetime: 'kept' } } : { reply: 'OK' }
}

function registerOf(element: Buffer): Register {
  const { high, low } = murmur64(element)
  const rest = low >>> INDEX_BITS
  const zeros = rest === 0 ? 32 - INDEX_BITS + trailingZeros(high) : trailingZeros(rest)
  return { index: low & (REGISTERS - 1), value: zeros + 1 }
}

function trailingZeros(word: number): number {
  return 32 - Math.clz32(~word & (word - 1))
}

/** The improved estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017). */
function estimate(registers: Uint8Array): number {
  const histogram = new Uint32Array(2 ** 6)
  for (let index = 0; index < REGISTERS; index++) (histogram[registers[index] as number] as number)++
  const withValue = (value: number): number => histogram[value] as number
  let sum = REGISTERS * tau(1 - withValue(RANK_BITS + 1) / REGISTERS)
  for (let value = RANK_BITS; value > 0; value--) sum = (sum + withValue(value)) / 2
  sum += REGISTERS * sigma(withValue(0) / REGISTERS)
  // A client may have written full registers with `SET`, and then the sum is 0.
  return Math.min(Math.round(REGISTERS ** 2 / (2 * Math.LN2) / sum), Number.MAX_SAFE_INTEGER)
}

/** Corrects for the share of empty registers: x + Σ x^(2^k) · 2^(k-1), for k from 1. */
function sigma(x: number): number {
  if (x === 1) return Number.POSITIVE_INFINITY
  let sum = x
  for (let power = x * x, weight = 1; sum + power * weight !== sum; power *= power, weight *= 2) sum += power * weight
  return sum
}

/** Corrects for the share of registers that are not full: (1 - x - Σ (1 - x^(2^-k))² · 2^-k) / 3, for k from 1. */
function tau(x: number): number {
  let sum = 1 - x
  for (let k = 1; k <= 64; k++) sum -= (1 - x ** (2 ** -k)) ** 2 * 2 ** -k
  return Math.max(0, sum / 3)
}
