/**
 * Maps any string of another library to a valid key, which has at most 8,000 bytes. A longer string is replaced by its
 * beginning, so that a prefix still finds it, and a hash of the whole. The same goes for the strings that cachemesh
 * rejects: an empty one, and one with half of a surrogate pair.
 *
 * A client that chooses its keys could submit the short form of another key, so a string that looks like a short form
 * is hashed too. As a result, a short form from a listing of keys cannot be used to read its value.
 */
import { createHash } from 'node:crypto'

/** Leaves room for the other parts of a list key. */
const BYTES_MAX = 7_000
const KEPT_UNITS = 1_000
const SHORT_FORM = /^.{1000}#[\w-]{43}$/s
const HALF_PAIR = /\p{Surrogate}/u

export function shortKey(text: string): string {
  const isRefused = text === '' || HALF_PAIR.test(text)
  // Parts of a key are stored as JSON.
  if (!isRefused && Buffer.byteLength(JSON.stringify(text)) <= BYTES_MAX && !SHORT_FORM.test(text)) return text
  // The cut may split a surrogate pair.
  const [whole = ''] = text.slice(0, KEPT_UNITS).split(HALF_PAIR)
  const beginning = whole.padEnd(KEPT_UNITS)
  return `${beginning}#${createHash('sha256').update(text, 'utf16le').digest('base64url')}`
}
