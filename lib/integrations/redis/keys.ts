/**
 * Converts between the keys and values of Redis clients and those of the cache.
 *
 * A key in UTF-8 is a string, so that Node finds it by the same name. Any other key is a list of two strings. Values of
 * clients are bytes. A client reads a string or a number of Node as text, and everything else as JSON.
 */
import { isUtf8 } from 'node:buffer'
import { isMeshError } from '../../index.ts'
import { largeReads } from './large-reads.ts'
import { Refusal, Unsupported } from './replies.ts'
import type { Database, StoredKey } from './session.ts'

export function keyOf(name: Buffer): StoredKey {
  return name.length > 0 && isUtf8(name) ? name.toString() : ['bytes', name.toString('latin1')]
}

/** Maximum total size of the values that one request reads, because they are all in memory at the same time. */
export const VALUES_BYTES_MAX = 15 * 1024 ** 2

export async function valuesOf(cache: Database, names: readonly Buffer[]): Promise<unknown[]> {
  const read = (maxBytes: number) => cache.getMany(names.map(keyOf), { maxBytes }).catch(unlessTooLarge)
  // A single value is returned whole regardless of the limit, so only reads of several keys go through `largeReads`.
  const values = await (names.length > 1 ? largeReads.run(read, VALUES_BYTES_MAX) : read(VALUES_BYTES_MAX))
  if (values === undefined) throw tooLarge()
  return values
}

function unlessTooLarge(error: unknown): undefined {
  if (!isMeshError(error, 'ERR_MESH_VALUE_TOO_LARGE')) throw error
}

export function tooLarge(): Refusal {
  return new Unsupported(
    `ERR these values have more than ${VALUES_BYTES_MAX} bytes together, or too many items. Ask for fewer keys.`
  )
}

/** Undefined for a list key that Node has made. No client can name it. */
export function nameOf(key: StoredKey): Buffer | undefined {
  if (typeof key === 'string') return Buffer.from(key)
  return key.length === 2 && key[0] === 'bytes' ? Buffer.from(key[1], 'latin1') : undefined
}

/** True for a hash, a set, a sorted set, a list or a stream. Other commands read them. */
export function isStructure(value: unknown): boolean {
  if (!Array.isArray(value)) return value instanceof Map || value instanceof Set
  return value[0] instanceof Uint8Array || typeof value.at(-1)?.lastStreamId === 'string'
}

export function bytesOf(value: unknown): Uint8Array | string {
  if (value instanceof Uint8Array || typeof value === 'string') return value
  if (typeof value === 'number' || typeof value === 'bigint') return String(value)
  if (isStructure(value)) throw new Refusal('WRONGTYPE Operation against a key holding the wrong kind of value')
  return JSON.stringify(value, (_, part) => (typeof part === 'bigint' ? String(part) : part))
}
