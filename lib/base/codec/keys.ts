/**
 * Keys as canonical strings, for maps and for messages. One key has exactly one encoding.
 *
 * A string key is encoded as `s` and the string, an array as `a` and its JSON.
 * - `'1'`, `['1']` and `[1]` are three keys.
 * - No separator can be smuggled in through the name of a tenant.
 * - Arrays that begin with the same parts have encodings that begin alike.
 * - Numbers are written the shortest way, and -0 is 0. Decoding refuses anything that encoding would not have written.
 *
 * Encoding refuses bare numbers, numbers that are not finite and empty keys. It never corrects a key. With bare numbers,
 * 42 and '42' would be two entries, or the loader would get the wrong type. A string key must not have a lone surrogate,
 * which UTF-8 cannot hold. A part of an array may, because JSON escapes it. Error messages never quote a long key.
 */
import { got, MeshError } from '../errors.ts'

/** One element of an array key. */
export type KeyPart = string | number | boolean

/** A key is a string or an array of parts. `[1]` and `['1']` are different keys. A bare number is refused. */
export type Key = string | readonly KeyPart[]

/**
 * The longest key in bytes of UTF-8: a string, or an array as JSON. The letter in front of the encoded key does not
 * count.
 */
export const KEY_BYTES_MAX = 8_000

/** Up to this many code units, the byte length needs no check, because a unit takes at most three bytes. */
const UNCHECKED_UNITS_MAX = Math.floor(KEY_BYTES_MAX / 3)

const EXPECTED = 'a non-empty string or a non-empty array of strings, finite numbers and booleans'

export function encodeKey(key: unknown, cache: string): string {
  if (typeof key === 'string') return encodeTextKey(key, cache)
  if (Array.isArray(key)) return encodeArrayKey(key, cache)
  throw refusal(cache, `expected ${EXPECTED}, got ${got(key)}`, advice(key))
}

/** The inverse of `encodeKey`. It throws ERR_MESH_KEY for anything that `encodeKey` would not have written. */
export function decodeKey(encoded: string): Key {
  const key = keyOf(encoded)
  if (key !== undefined) return key
  throw new MeshError('ERR_MESH_KEY', `expected an encoded key, got ${encoded.length} characters that are none`)
}

/**
 * Encodes the prefix of a `clear` or `keys`. A string matches the beginning of string keys. An array matches the first
 * parts of array keys, each part as a whole: `[1]` matches `[1]` and `[1, …]`, but not `[12]`.
 *
 * An empty prefix is refused. It is more likely the missing name of a tenant than the intention to clear everything.
 */
export function encodePrefix(prefix: unknown, cache: string): string {
  if (typeof prefix === 'string' || Array.isArray(prefix)) return encodeKey(prefix, cache)
  throw refusal(
    cache,
    `expected the prefix to be ${EXPECTED}, got ${got(prefix)}`,
    'leave prefix out to mean every key of the cache'
  )
}

export interface KeyRange {
  /** The key that equals an array prefix. A string prefix needs none, because `under` matches that key too. */
  readonly exact: string | undefined
  /** All keys that begin with this string are in the range. */
  readonly under: string
}

/** The range of encoded keys that an encoded prefix matches. An empty prefix matches all keys. */
export function rangeOf(prefix: string): KeyRange {
  if (!prefix.startsWith('a')) return { exact: undefined, under: prefix }
  return { exact: prefix, under: `${prefix.slice(0, -1)},` }
}

export function isInRange(key: string, { exact, under }: KeyRange): boolean {
  return key === exact || key.startsWith(under)
}

/** The only encoded prefix of this length whose range may have the key. */
export function prefixWithLength(key: string, length: number): string | undefined {
  if (length > key.length) return undefined
  if (length === 0 || length === key.length || !key.startsWith('a')) return key.slice(0, length)
  return key[length - 1] === ',' ? `${key.slice(0, length - 1)}]` : undefined
}

function encodeTextKey(key: string, cache: string): string {
  if (key === '') throw refusal(cache, `expected ${EXPECTED}, got an empty string`, 'give the entry a name')
  if (!key.isWellFormed())
    throw refusal(
      cache,
      'expected whole characters, got half of a surrogate pair',
      'write [key], because an array may hold any string'
    )
  const encoded = `s${key}`
  if (key.length > UNCHECKED_UNITS_MAX) checkSize(encoded, cache)
  return encoded
}

function encodeArrayKey(parts: readonly unknown[], cache: string): string {
  if (parts.length === 0) throw refusal(cache, `expected ${EXPECTED}, got an empty array`, 'give it a part')
  // The JSON is built here, part by part. JSON.stringify would call `toJSON` of the array.
  let encoded = 'a['
  for (let i = 0; i < parts.length; i++) encoded += (i === 0 ? '' : ',') + encodePart(parts[i], i, cache)
  encoded += ']'
  if (encoded.length > UNCHECKED_UNITS_MAX) checkSize(encoded, cache)
  return encoded
}

function encodePart(part: unknown, index: number, cache: string): string {
  if (typeof part === 'boolean') return `${part}`
  if (typeof part === 'number' && Number.isFinite(part)) return `${part}`
  if (typeof part !== 'string')
    throw refusal(
      cache,
      `expected a string, a finite number or a boolean at [${index}], got ${got(part)}`,
      advice(part)
    )
  return JSON.stringify(part)
}

function checkSize(encoded: string, cache: string): void {
  const units = encoded.length - 1
  const bytes = units > KEY_BYTES_MAX ? units : Buffer.byteLength(encoded) - 1
  if (bytes > KEY_BYTES_MAX)
    throw refusal(
      cache,
      `expected at most ${KEY_BYTES_MAX} bytes, got at least ${bytes}`,
      'use a hash of it as the key'
    )
}

/** Undefined if no key has this encoding. */
function keyOf(encoded: string): Key | undefined {
  try {
    const key = encoded.startsWith('s') ? encoded.slice(1) : (JSON.parse(encoded.slice(1)) as Key)
    return encodeKey(key, '') === encoded ? key : undefined
  } catch {
    return undefined
  }
}

function advice(part: unknown): string {
  if (typeof part === 'number' && Number.isFinite(part))
    return `write '${part}' or [${part}]: as a bare number it would be another entry than '${part}'`
  if (typeof part === 'number') return 'check where the number comes from'
  if (typeof part === 'bigint') return 'write String(id)'
  if (part === undefined || part === null) return 'check where the key comes from: it is missing'
  return 'build the key from the ids that name the entry'
}

function refusal(cache: string, problem: string, todo: string): MeshError {
  return new MeshError('ERR_MESH_KEY', `key of cache '${cache}': ${problem}; ${todo}`, { cache })
}
