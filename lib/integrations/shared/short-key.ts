/**
 * Keys of other libraries may have any length, and those of cachemesh have at most 8,000 bytes. A longer one keeps its
 * beginning, so that a prefix still finds it, and gets a hash of the whole string. So do the strings that cachemesh
 * refuses: an empty one, and one with half of a surrogate pair.
 *
 * A client may choose a key, and write the short form of another one. So a string of this form gets a hash too. For that
 * reason, a list of all keys has short forms by which no value is found.
 */
import { createHash } from 'node:crypto'

/** The rest is for the other parts of the key. */
const BYTES_MAX = 7_000
const KEPT_UNITS = 1_000
const SHORT_FORM = /^.{1000}#[\w-]{43}$/s
const HALF_PAIR = /\p{Surrogate}/u

export function shortKey(text: string): string {
  const isRefused = text === '' || HALF_PAIR.test(text)
  // Parts of a key are stored as JSON.
  if (!isRefused && Buffer.byteLength(JSON.stringify(text)) <= BYTES_MAX && !SHORT_FORM.test(text)) return text
  // The cut may lie within a character of two units.
  const [whole = ''] = text.slice(0, KEPT_UNITS).split(HALF_PAIR)
  const beginning = whole.padEnd(KEPT_UNITS)
  return `${beginning}#${createHash('sha256').update(text, 'utf16le').digest('base64url')}`
}
