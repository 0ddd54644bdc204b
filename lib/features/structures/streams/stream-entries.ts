/**
 * The ids and entries of a stream. An entry is one Buffer, so a stream takes as many objects as a list of that length:
 *
 *   milliseconds (8 bytes) │ sequence number (8) │ length (4) │ field │ length (4) │ value │ …
 */
import { bufferOf, type CommandArguments, Refusal, textOf } from '../outcome.ts'

/** The milliseconds in the upper 64 bits, and the sequence number in the lower 64 bits. So ids compare like numbers. */
export type StreamId = bigint

export const SEQUENCE_MAX = 2n ** 64n - 1n
export const ID_MAX = 2n ** 128n - 1n
const ID_BYTES = 16
const LENGTH_BYTES = 4
const ID = /^(\d{1,20})(?:-(\d{1,20}))?$/

export function idFrom(ms: bigint, sequence: bigint): StreamId {
  return (ms << 64n) | sequence
}

/** Parses `5-1` or `5`. The second form gets the given sequence number. */
export function parseId(text: string, missingSequence = 0n): StreamId {
  const [, ms, given] = ID.exec(text) ?? []
  const sequence = given === undefined ? missingSequence : BigInt(given)
  if (ms !== undefined && BigInt(ms) <= SEQUENCE_MAX && sequence <= SEQUENCE_MAX) return idFrom(BigInt(ms), sequence)
  throw new Refusal('ERR Invalid stream ID specified as stream command argument')
}

export function textOfId(id: StreamId): string {
  return `${id >> 64n}-${id & SEQUENCE_MAX}`
}

/** One end of a range: an id, `-`, `+`, or an id behind `(` that is itself outside. Returns the last id inside. */
export function parseBound(end: 'start' | 'end', given: Buffer | undefined): StreamId {
  const text = textOf(given)
  if (text === '-' || text === '+') return text === '-' ? 0n : ID_MAX
  const missingSequence = end === 'start' ? 0n : SEQUENCE_MAX
  if (!text.startsWith('(')) return parseId(text, missingSequence)
  const id = parseId(text.slice(1), missingSequence) + (end === 'start' ? 1n : -1n)
  if (id < 0n || id > ID_MAX) throw new Refusal(`ERR invalid ${end} ID for the interval`)
  return id
}

/** The entry has memory of its own, like the parts of other structures (`copied`). */
export function entryOf(id: StreamId, fields: CommandArguments): Buffer {
  const entry = Buffer.allocUnsafeSlow(fields.reduce((bytes, { length }) => bytes + LENGTH_BYTES + length, ID_BYTES))
  let at = entry.writeBigUInt64BE(id & SEQUENCE_MAX, entry.writeBigUInt64BE(id >> 64n))
  for (const field of fields) {
    at = entry.writeUInt32BE(field.length, at)
    at += field.copy(entry, at)
  }
  return entry
}

export function idOf(entry: Uint8Array): StreamId {
  const bytes = bufferOf(entry)
  return idFrom(bytes.readBigUInt64BE(0), bytes.readBigUInt64BE(8))
}

/** Each field, followed by its value. */
export function fieldsOf(entry: Uint8Array): Buffer[] {
  const bytes = bufferOf(entry)
  const fields: Buffer[] = []
  for (let at = ID_BYTES; at < bytes.length;) {
    const start = at + LENGTH_BYTES
    at = start + bytes.readUInt32BE(at)
    fields.push(bytes.subarray(start, at))
  }
  return fields
}
