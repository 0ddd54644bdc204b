/**
 * Hashes strings with HalfSipHash-2-4, and maps keys to partitions.
 *
 * The hash is keyed, so somebody who chooses keys but does not know the salt cannot aim them all at one member.
 *
 * HalfSipHash needs only 32-bit arithmetic, the only integer width that is fast in JavaScript. SipHash needs 64-bit
 * integers, which would be BigInts and some hundred times slower. The packages that avoid them are either not keyed or
 * use native code.
 *
 * The input is the string's UTF-16 code units, two per word, so hashing a key neither allocates nor transcodes. The
 * result is the HalfSipHash of the UTF-16LE bytes on every machine, so the published test vectors apply.
 *
 * A 64-bit salt would not withstand an attacker who sees many hashes, but this module exposes none outside the process.
 */
import { codeUnitAt } from '../../base/strings.ts'

export interface Salt {
  readonly low: number
  readonly high: number
}

/** The root of all salts. Any constant will do, as long as it never changes. */
const ROOT: Salt = { low: 0x63616368, high: 0x656d6573 }

/** Derives a salt from a name and a parent salt. The same name gets a different salt in another mesh, for example. */
export function saltOf(name: string, within: Salt = ROOT): Salt {
  const { low, high } = hash64(name, within)
  return { low, high }
}

/** 32 well mixed bits as an unsigned integer. */
export function hash32(text: string, salt: Salt): number {
  return halfSip(text, salt, 32, 0)
}

/** 64 well mixed bits as two unsigned integers. */
export function hash64(text: string, salt: Salt): { low: number; high: number } {
  return { low: halfSip(text, salt, 64, 0), high: halfSip(text, salt, 64, 1) }
}

/** 52 well mixed bits as one exact integer, to compare strings by their hashes. */
export function hash52(text: string, salt: Salt = ROOT): number {
  const { low, high } = hash64(text, salt)
  return (high >>> 12) * 0x100000000 + low
}

/**
 * The number of partitions. Keys are placed, moved and compared by partition.
 *
 * More partitions spread the keys more evenly, but make each change of the view more expensive. The fullest of 12 equal
 * members has 9 % more than its share, and the fullest of 32 has 18 % more. Four times as many partitions would halve
 * that, at four times the cost per view. A member with a different number cannot join the mesh.
 */
export const PARTITIONS = 4_096

/**
 * The partition of a key. Each cache has its own salt (`partitioner.ts`), so the same key falls into different
 * partitions in different caches. The salt is computed once per cache, and a lookup hashes only the key.
 */
export function partitionOf(encodedKey: string, salt: Salt): number {
  return hash32(encodedKey, salt) & (PARTITIONS - 1)
}

/** Returns one 32-bit word of the 32-bit or 64-bit variant. The round is written out twice, to inline it. */
function halfSip(text: string, salt: Salt, width: 32 | 64, word: 0 | 1): number {
  let v0 = salt.low
  let v1 = salt.high ^ (width === 64 ? 0xee : 0)
  let v2 = 0x6c796765 ^ salt.low
  let v3 = 0x74656462 ^ salt.high
  const { length } = text
  for (let i = 0; i <= length; i += 2) {
    const m = wordAt(text, i, length)
    v3 ^= m
    for (let r = 0; r < 2; r++) {
      v0 = (v0 + v1) | 0
      v1 = ((v1 << 5) | (v1 >>> 27)) ^ v0
      v0 = (v0 << 16) | (v0 >>> 16)
      v2 = (v2 + v3) | 0
      v3 = ((v3 << 8) | (v3 >>> 24)) ^ v2
      v0 = (v0 + v3) | 0
      v3 = ((v3 << 7) | (v3 >>> 25)) ^ v0
      v2 = (v2 + v1) | 0
      v1 = ((v1 << 13) | (v1 >>> 19)) ^ v2
      v2 = (v2 << 16) | (v2 >>> 16)
    }
    v0 ^= m
  }
  v2 ^= width === 64 ? 0xee : 0xff
  for (let r = 0; r < 4 + word * 4; r++) {
    if (r === 4) v1 ^= 0xdd
    v0 = (v0 + v1) | 0
    v1 = ((v1 << 5) | (v1 >>> 27)) ^ v0
    v0 = (v0 << 16) | (v0 >>> 16)
    v2 = (v2 + v3) | 0
    v3 = ((v3 << 8) | (v3 >>> 24)) ^ v2
    v0 = (v0 + v3) | 0
    v3 = ((v3 << 7) | (v3 >>> 25)) ^ v0
    v2 = (v2 + v1) | 0
    v1 = ((v1 << 13) | (v1 >>> 19)) ^ v2
    v2 = (v2 << 16) | (v2 >>> 16)
  }
  return (v1 ^ v3) >>> 0
}

/**
 * The input word at `i`: two code units. The last word holds the remaining unit, if any, and the length in bytes in its
 * top byte.
 */
function wordAt(text: string, i: number, length: number): number {
  if (i + 1 < length) return codeUnitAt(text, i) | (codeUnitAt(text, i + 1) << 16)
  return (i < length ? codeUnitAt(text, i) : 0) | ((length * 2) << 24)
}
