/**
 * MurmurHash64A with the seed of Redis, which places an element in a HyperLogLog. It computes with pairs of 32-bit
 * integers, because `BigInt` would allocate at each step.
 */

const SEED = 0xadc83b19
const FACTOR_HIGH = 0xc6a4a793 | 0
const FACTOR_LOW = 0x5bd1e995

/** The halves of a 64-bit number, as signed 32-bit integers. */
export interface Hash64 {
  high: number
  low: number
}

export function murmur64(bytes: Buffer): Hash64 {
  const hash = { high: 0, low: bytes.length }
  multiply(hash)
  hash.low ^= SEED
  const block = { high: 0, low: 0 }
  const tailAt = bytes.length - (bytes.length % 8)
  for (let at = 0; at < tailAt; at += 8) {
    block.low = bytes.readInt32LE(at)
    block.high = bytes.readInt32LE(at + 4)
    multiply(block)
    fold(block)
    multiply(block)
    hash.low ^= block.low
    hash.high ^= block.high
    multiply(hash)
  }
  for (let i = 0; tailAt + i < bytes.length; i++) {
    const shifted = (bytes[tailAt + i] as number) << (8 * (i % 4))
    if (i < 4) hash.low ^= shifted
    else hash.high ^= shifted
  }
  if (tailAt < bytes.length) multiply(hash)
  fold(hash)
  multiply(hash)
  fold(hash)
  return hash
}

/** `x ^= x >> 47`. */
function fold(x: Hash64): void {
  x.low ^= x.high >>> 15
}

/** `x *= FACTOR`, modulo 2^64. The product of the low halves is split, so that each part is exact in a float. */
function multiply(x: Hash64): void {
  const lower = (x.low & 0xffff) * FACTOR_LOW
  const upper = (x.low >>> 16) * FACTOR_LOW
  const carry = Math.floor((upper + Math.floor(lower / 2 ** 16)) / 2 ** 16)
  x.high = (Math.imul(x.high, FACTOR_LOW) + Math.imul(x.low, FACTOR_HIGH) + carry) | 0
  x.low = Math.imul(x.low, FACTOR_LOW)
}
