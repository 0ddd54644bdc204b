/**
 * Reads the requests of a client from its bytes, in the Redis protocol.
 *
 *   *2\r\n$3\r\nGET\r\n$4\r\nlamp\r\n   a list of arguments, as all libraries send it
 *   GET lamp\r\n                        a line, as a person types it
 */
import { VALUE_BYTE_WEIGHT } from '../server/backlog.ts'
import { Input } from '../server/input.ts'
import { Refusal, Unsupported } from './replies.ts'

export interface RequestLimits {
  readonly argumentsMax: number
  /** All arguments of a request together. */
  readonly bytesMax: number
  /** The adjective in the protocol error for a request beyond these limits. */
  readonly beyond: 'invalid' | 'unauthenticated'
}

/** The memory of an argument or a request, beside its bytes. */
export const OBJECT_BYTES = 128
const LINE_BYTES_MAX = 64 * 1024
const LONG_LIST_COUNT = () => broken('too big mbulk count string')
const LONG_BULK_COUNT = () => broken('too big bulk count string')
const LONG_INLINE = () => broken('too big inline request')
/** The digits of a count. */
const DIGITS_MAX = 10
const RETURN = 0x0d
const STAR = 0x2a
const DOLLAR = 0x24
const DASH = 0x2d
const ZERO = 0x30

export class RequestReader {
  limits: RequestLimits
  readonly #input = new Input()
  /** The request being parsed: its arguments so far, the number still missing, and their bytes so far. */
  #arguments: Buffer[] = []
  #missing = 0
  #bytes = 0
  /** The length of the next argument, once its header has been parsed. */
  #length: number | undefined

  constructor(limits: RequestLimits) {
    this.limits = limits
  }

  push(piece: Buffer): void {
    this.#input.push(piece)
  }

  get heldBytes(): number {
    return this.#input.heldBytes + this.#arguments.length * OBJECT_BYTES + this.#bytes * VALUE_BYTE_WEIGHT
  }

  /** The arguments of the next request, or undefined if it is not complete. Throws a `Refusal` if it cannot be read. */
  next(): readonly Buffer[] | undefined {
    const input = this.#input
    for (;;) {
      if (this.#missing > 0) return this.#readArguments() ? this.#take() : undefined
      if (!input.has(1)) return undefined
      const isList = input.bytes[input.at] === STAR
      const end = input.lineEnd(LINE_BYTES_MAX, isList ? LONG_LIST_COUNT : LONG_INLINE)
      if (end === undefined) return undefined
      if (isList) this.#missing = this.#readCount(end, this.limits.argumentsMax, 'multibulk')
      else this.#arguments = wordsOf(input.line(end))
      // Redis ignores a request without arguments.
      if (this.#arguments.length > 0) return this.#take()
    }
  }

  #take(): readonly Buffer[] {
    const taken = this.#arguments
    this.#arguments = []
    this.#bytes = 0
    return taken
  }

  /** False if bytes are missing. */
  #readArguments(): boolean {
    const input = this.#input
    while (this.#missing > 0) {
      if (this.#length === undefined) {
        const end = input.lineEnd(LINE_BYTES_MAX, LONG_BULK_COUNT)
        if (end === undefined) return false
        if (input.bytes[input.at] !== DOLLAR) throw broken(`expected '$', got '${input.line(end).charAt(0)}'`)
        this.#length = this.#readCount(end, this.limits.bytesMax - this.#bytes, 'bulk')
      }
      const argument = input.block(this.#length, 2)
      if (argument === undefined) return false
      this.#arguments.push(argument)
      this.#bytes += argument.length
      this.#length = undefined
      this.#missing--
    }
    return true
  }

  /** Parses the number of a line like `*3`. Each argument has such a line, so no string is allocated for it. */
  #readCount(end: number, max: number, name: 'bulk' | 'multibulk'): number {
    const { bytes, at: start } = this.#input
    const last = bytes[end - 1] === RETURN ? end - 1 : end
    const isNegative = bytes[start + 1] === DASH
    const first = start + (isNegative ? 2 : 1)
    let count = first < last && last - first <= DIGITS_MAX ? 0 : Number.NaN
    for (let at = first; at < last; at++) {
      const digit = (bytes[at] as number) - ZERO
      count = digit >= 0 && digit <= 9 ? count * 10 + digit : Number.NaN
    }
    this.#input.at = end + 1
    if (isNegative) count = -count
    // Redis takes a list of -1 arguments for an empty one.
    if (count < 0 && name === 'multibulk') return 0
    if (count >= 0 && count <= max) return count
    const { argumentsMax, bytesMax, beyond } = this.limits
    throw new Unsupported(
      `ERR Protocol error: ${beyond} ${name} length. A request may have ${argumentsMax} arguments with ${bytesMax} bytes in all. Send several.`
    )
  }
}

function broken(why: string): Refusal {
  return new Refusal(`ERR Protocol error: ${why}`)
}

const ESCAPED: Readonly<Record<string, string>> = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' }
/** Matches a word, quoted or not, and the blanks after it. It avoids `\s`, which matches the last UTF-8 byte of 'à'. */
const WORD = /(?:"((?:\\[\s\S]|[^"\\])*)"|'((?:\\'|[^'])*)'|([^\t-\r "'][^\t-\r ]*))(?:[\t-\r ]+|$)/y

/** The words of a line. Quotes keep blanks together. */
function wordsOf(text: string): Buffer[] {
  const words: Buffer[] = []
  for (WORD.lastIndex = text.search(/[^\t-\r ]|$/); WORD.lastIndex < text.length;) {
    const found = WORD.exec(text)
    if (found === null) throw broken('unbalanced quotes in request')
    const [, double, single, plain] = found
    const word =
      double?.replace(/\\(?:x([0-9a-f]{2})|([\s\S]))/gi, (_, hex?: string, other = '') =>
        hex === undefined ? (ESCAPED[other] ?? other) : String.fromCharCode(Number.parseInt(hex, 16))
      ) ??
      single?.replaceAll("\\'", "'") ??
      plain
    words.push(Buffer.from(word as string, 'latin1'))
  }
  return words
}
