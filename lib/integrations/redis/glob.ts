/**
 * Patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-z]`, `[^a]` and `\*`.
 *
 * A pattern is not translated to a regular expression, because one with many stars would backtrack for minutes.
 * Instead, the matcher simulates an NFA, with one bit for each position (*place*) of the pattern, and reads each byte
 * of a string once:
 *
 *   a*b?   "a" ─▶ place 1, which stays because of the star ─▶ "b" ─▶ also place 2 ─▶ "c" ─▶ also place 3: a match
 */
import { Unsupported } from './replies.ts'

/** The bytes that a place of the pattern allows. */
type Place = (byte: number) => boolean

/** A longer pattern, or a longer name of a channel, would take too long to compare with many others. */
const NAME_BYTES_MAX = 1_024
const TOO_LONG = `a pattern or channel may have ${NAME_BYTES_MAX} bytes`
/** Maximum number of steps to match one string, which take about 50 ms. */
const STEPS_MAX = 2 ** 25
const WORD_BITS = 32

const STAR = '*'.charCodeAt(0)
const QUESTION = '?'.charCodeAt(0)
const OPEN = '['.charCodeAt(0)
const CLOSE = ']'.charCodeAt(0)
const BACKSLASH = '\\'.charCodeAt(0)
const CARET = '^'.charCodeAt(0)
const DASH = '-'.charCodeAt(0)

/** Returns a function that tells whether a string matches. */
export function matcherOf(pattern: Uint8Array): (text: Uint8Array) => boolean {
  checkName(pattern)
  const { places, stars } = partsOf(pattern)
  const words = Math.floor(places.length / WORD_BITS) + 1
  const staying = new Uint32Array(words)
  for (const place of stars) setBit(staying, place)
  /** For each byte, the places that allow it. */
  const allowing = new Uint32Array(256 * words)
  for (const [place, allows] of places.entries())
    for (let byte = 0; byte < 256; byte++) if (allows(byte)) setBit(allowing, byte * words * WORD_BITS + place)
  // The closure must not capture `places`, which may take a thousand times the memory of the pattern.
  const end = places.length
  return text => {
    if (text.length * words > STEPS_MAX) throw new Unsupported('ERR the pattern is too long for a name of this length')
    return matches(text, allowing, staying, end)
  }
}

export function checkName({ length }: Uint8Array): void {
  if (length > NAME_BYTES_MAX) throw new Unsupported(`ERR ${TOO_LONG}, and this one has ${length}`, TOO_LONG)
}

/** A bit of `reached` says that the places before it have matched. */
function matches(text: Uint8Array, allowing: Uint32Array, staying: Uint32Array, end: number): boolean {
  const reached = new Uint32Array(staying.length)
  setBit(reached, 0)
  for (const byte of text) {
    const row = byte * reached.length
    let carried = 0
    for (let i = 0; i < reached.length; i++) {
      const now = reached[i] as number
      const moving = now & (allowing[row + i] as number)
      reached[i] = (moving << 1) | carried | (now & (staying[i] as number))
      carried = moving >>> (WORD_BITS - 1)
    }
  }
  return ((reached[Math.floor(end / WORD_BITS)] as number) >>> (end % WORD_BITS)) % 2 === 1
}

function setBit(bits: Uint32Array, place: number): void {
  const word = Math.floor(place / WORD_BITS)
  bits[word] = (bits[word] as number) | (1 << (place % WORD_BITS))
}

/** The places of a pattern, and those with a star before them. */
function partsOf(pattern: Uint8Array): { readonly places: readonly Place[]; readonly stars: readonly number[] } {
  const places: Place[] = []
  const stars: number[] = []
  for (let at = 0; at < pattern.length; at++) {
    const byte = pattern[at] as number
    if (byte === STAR) stars.push(places.length)
    else if (byte === QUESTION) places.push(() => true)
    else if (byte === OPEN) {
      const { allows, end } = setAt(pattern, at + 1)
      places.push(allows)
      at = end
    } else {
      if (byte === BACKSLASH && at + 1 < pattern.length) at++
      const wanted = pattern[at]
      places.push(given => given === wanted)
    }
  }
  return { places, stars }
}

/** Parses the character class after an opening bracket. The end of the pattern also closes it. */
function setAt(pattern: Uint8Array, from: number): { allows: Place; end: number } {
  const isExcluded = pattern[from] === CARET
  const bytes = new Set<number>()
  let at = isExcluded ? from + 1 : from
  while (at < pattern.length && pattern[at] !== CLOSE) {
    const isEscaped = pattern[at] === BACKSLASH && at + 1 < pattern.length
    const isRange = !isEscaped && pattern[at + 1] === DASH && at + 2 < pattern.length
    const first = pattern[isEscaped ? at + 1 : at] as number
    const last = isRange ? (pattern[at + 2] as number) : first
    for (let byte = Math.min(first, last); byte <= Math.max(first, last); byte++) bytes.add(byte)
    if (isRange) at += 3
    else at += isEscaped ? 2 : 1
  }
  return { allows: byte => bytes.has(byte) !== isExcluded, end: at }
}
