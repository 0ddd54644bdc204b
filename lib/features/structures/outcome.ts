/** The pieces of a command: the value before it, its arguments, and its outcome. */
import type { Edit } from '../../base/codec/edits.ts'
import type { Random } from '../../base/ports/runtime.ts'

export interface Held {
  readonly value: unknown
  /** Comparable with `Date.now()`. `Infinity` means never. */
  readonly expiresAt: number
}

/** A command is a pure function, so the time, the limits and randomness come from outside. */
export interface Terms {
  /** Comparable with `Date.now()`. */
  readonly now: number
  /** The mesh clock, in milliseconds since 1970. Unlike `now`, it does not go back when another member takes over. */
  readonly meshNow: number
  readonly bytesMax: number
  readonly random: Pick<Random, 'integer'>
}

export type CommandArguments = readonly Buffer[]
/** A string is a status, like `OK`, or a score. Parts of a value are bytes. */
export type CommandReply =
  number | string | Buffer | null | readonly CommandReply[] | ReadonlySet<Buffer> | ReadonlyMap<Buffer, Buffer>

/** How long the value lives. `kept`: as long as before. `new`: the TTL of the cache. A number is a time like `now`. */
export type Lifetime = 'kept' | 'new' | number

export interface Outcome {
  readonly reply: CommandReply
  /** Undefined if the value and its lifetime stay. */
  readonly change?: undefined | 'delete' | Change
}

/** A new value, edits of the old one, or only another lifetime. */
export interface Change {
  readonly value?: unknown
  readonly edits?: readonly Edit[]
  readonly lifetime: Lifetime
}

export type Command = (given: CommandArguments, held: Held | undefined, terms: Terms) => Outcome

/** A command was rejected. The message is the error text of Redis. */
export class Refusal extends Error {}

export const SYNTAX_ERROR = 'ERR syntax error'
export const WRONG_TYPE = 'WRONGTYPE Operation against a key holding the wrong kind of value'
/** The largest reply that fits into a message. */
export const REPLY_BYTES_MAX = 15 * 1024 ** 2
export const VALUE_TOO_LARGE = 'ERR the value would be too large. Use several keys.'
export const REPLY_TOO_LONG = `ERR the reply has more than ${REPLY_BYTES_MAX} bytes. Ask for fewer parts.`
const NOT_AN_INTEGER = 'ERR value is not an integer or out of range'
const INTEGER = /^(?:0|-?[1-9]\d{0,18})$/

/** A whole number of 64 bits. Beyond 2^53 it is rounded. */
export function integerOf(given: Buffer | undefined, refusal = NOT_AN_INTEGER): number {
  const text = textOf(given)
  // Only a number of 19 digits may be too large.
  if (INTEGER.test(text) && (text.length < 19 || BigInt.asIntN(64, BigInt(text)) === BigInt(text))) return Number(text)
  throw new Refusal(refusal)
}

/** A whole number that is not negative. */
export function countOf(given: Buffer | undefined, refusal = 'ERR value is out of range, must be positive'): number {
  const count = integerOf(given, refusal)
  if (count >= 0) return count
  throw new Refusal(refusal)
}

/** The bytes of a string, of a number, or of a part of a structure. */
export function bytesOf(value: unknown): Buffer {
  if (value instanceof Uint8Array) return bufferOf(value)
  if (typeof value === 'string' || typeof value === 'number') return Buffer.from(String(value))
  throw new Refusal(WRONG_TYPE)
}

/** Returns a function that passes the parts of one reply on, and refuses when they are too long together. */
export function replyLimit(): <T extends Buffer | string | null>(part: T) => T {
  let bytes = 0
  return part => {
    bytes += part?.length ?? 0
    if (bytes > REPLY_BYTES_MAX) throw new Refusal(REPLY_TOO_LONG)
    return part
  }
}

export function textOf(given: Buffer | undefined): string {
  return given === undefined ? '' : given.toString('latin1')
}

/** The same bytes as a `Buffer`. Those of a message are a plain `Uint8Array`. */
export function bufferOf(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
}

/** The argument as a word of a command, like `EX`. */
export function wordOf(given: Buffer | undefined): string {
  return textOf(given).toUpperCase()
}
