/**
 * Reads the requests of a client from its bytes, in the Redis protocol.
 *
 *   *2\r\n$3\r\nGET\r\n$4\r\nlamp\r\n   a list of arguments, as all libraries send it
 *   GET lamp\r\n                        a line, as a person types it
 *
 * Each byte is looked at once, however the stream is divided. A long argument is put together when all of it is here.
 */
import { Refusal } from './replies.ts'

export interface RequestLimits {
  readonly argumentsMax: number
  /** All arguments of a request together. */
  readonly bytesMax: number
  /** The word for a number beyond these limits. */
  readonly beyond: 'invalid' | 'unauthenticated'
}

const LINE_BYTES_MAX = 64 * 1024
const NOTHING = Buffer.alloc(0)
/** The digits of a count. */
const DIGITS_MAX = 10
const [RETURN, NEWLINE, STAR, DOLLAR, DASH, ZERO] = [0x0d, 0x0a, 0x2a, 0x24, 0x2d, 0x30]

export class RequestReader {
  limits: RequestLimits
  /** Bytes that were not read yet. They are the rest of one piece, and the pieces behind it. */
  #bytes: Buffer = NOTHING
  #at = 0
  #later: Buffer[] = []
  #laterBytes = 0
  /** So many of the later pieces are known to hold no end of a line. */
  #lineless = 0
  /** The arguments of the request that is under way, how many it lacks, and the bytes that it may still have. */
  #arguments: Buffer[] = []
  #missing = 0
  #bytesLeft = 0
  /** The length of the argument that is under way. */
  #length: number | undefined

  constructor(limits: RequestLimits) {
    this.limits = limits
  }

  push(piece: Buffer): void {
    this.#later.push(piece)
    this.#laterBytes += piece.length
  }

  /** The arguments of the next request, or undefined if it is not complete. Throws a `Refusal` if it cannot be read. */
  next(): readonly Buffer[] | undefined {
    for (;;) {
      if (this.#missing > 0) return this.#readArguments() ? this.#take() : undefined
      if (!this.#has(1)) return undefined
      const isList = this.#bytes[this.#at] === STAR
      const end = this.#lineEnd(isList ? 'too big mbulk count string' : 'too big inline request')
      if (end === undefined) return undefined
      this.#bytesLeft = this.limits.bytesMax
      if (isList) this.#missing = this.#readCount(end, this.limits.argumentsMax, 'multibulk')
      else this.#arguments = wordsOf(this.#readLine(end))
      // Redis ignores a request without arguments.
      if (this.#arguments.length > 0) return this.#take()
    }
  }

  #take(): readonly Buffer[] {
    const taken = this.#arguments
    this.#arguments = []
    return taken
  }

  /** False if bytes are missing. */
  #readArguments(): boolean {
    while (this.#missing > 0) {
      if (this.#length === undefined) {
        const end = this.#lineEnd('too big bulk count string')
        if (end === undefined) return false
        const sign = this.#bytes[this.#at]
        if (sign !== DOLLAR) throw broken(`expected '$', got '${this.#readLine(end).toString('latin1', 0, 1)}'`)
        this.#length = this.#readCount(end, this.#bytesLeft, 'bulk')
        this.#bytesLeft -= this.#length
      }
      if (!this.#has(this.#length + 2)) return false
      this.#arguments.push(this.#bytes.subarray(this.#at, this.#at + this.#length))
      this.#at += this.#length + 2
      this.#length = undefined
      this.#missing--
    }
    return true
  }

  /** Where the next line ends, or undefined if it is not complete. */
  #lineEnd(tooLong: string): number | undefined {
    let end = this.#bytes.indexOf(NEWLINE, this.#at)
    if (end === -1) {
      const left = this.#bytes.length - this.#at
      if (!this.#hasLaterLine() && left + this.#laterBytes <= LINE_BYTES_MAX) return undefined
      this.#has(left + 1)
      end = this.#bytes.indexOf(NEWLINE, this.#at)
    }
    if ((end === -1 ? this.#bytes.length : end) - this.#at > LINE_BYTES_MAX) throw broken(tooLong)
    return end === -1 ? undefined : end
  }

  #hasLaterLine(): boolean {
    while (this.#lineless < this.#later.length) {
      if (this.#later[this.#lineless]?.includes(NEWLINE)) return true
      this.#lineless++
    }
    return false
  }

  #readLine(end: number): Buffer {
    const line = this.#bytes.subarray(this.#at, end)
    this.#at = end + 1
    return line.at(-1) === RETURN ? line.subarray(0, -1) : line
  }

  /** The number of a line like `*3`. Each argument has one, so its bytes are read in place. */
  #readCount(end: number, max: number, name: 'bulk' | 'multibulk'): number {
    const bytes = this.#bytes
    const last = bytes[end - 1] === RETURN ? end - 1 : end
    const isNegative = bytes[this.#at + 1] === DASH
    const first = this.#at + (isNegative ? 2 : 1)
    let count = first < last && last - first <= DIGITS_MAX ? 0 : Number.NaN
    for (let at = first; at < last; at++) {
      const digit = (bytes[at] as number) - ZERO
      count = digit >= 0 && digit <= 9 ? count * 10 + digit : Number.NaN
    }
    this.#at = end + 1
    if (isNegative) count = -count
    // Redis takes a list of -1 arguments for an empty one.
    if (count < 0 && name === 'multibulk') return 0
    if (count >= 0 && count <= max) return count
    const { argumentsMax, bytesMax, beyond } = this.limits
    throw broken(
      `${beyond} ${name} length. A request may have ${argumentsMax} arguments with ${bytesMax} bytes in all. Send several.`
    )
  }

  /** True if so many bytes are here. Only then the pieces are put together. */
  #has(count: number): boolean {
    const left = this.#bytes.length - this.#at
    if (left >= count) return true
    if (left + this.#laterBytes < count) return false
    const pieces = left === 0 ? this.#later : [this.#bytes.subarray(this.#at), ...this.#later]
    this.#bytes = pieces.length === 1 ? (pieces[0] as Buffer) : Buffer.concat(pieces)
    this.#at = 0
    this.#later = []
    this.#laterBytes = 0
    this.#lineless = 0
    return true
  }
}

function broken(why: string): Refusal {
  return new Refusal(`ERR Protocol error: ${why}`)
}

const ESCAPED: Readonly<Record<string, string>> = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' }
/** A word in double quotes, in single quotes or without any, and the blanks behind it. `\s` would take the end of 'à' too. */
const WORD = /(?:"((?:\\[\s\S]|[^"\\])*)"|'((?:\\'|[^'])*)'|([^\t-\r "'][^\t-\r ]*))(?:[\t-\r ]+|$)/y

/** The words of a line. Quotes keep blanks together. */
function wordsOf(line: Buffer): Buffer[] {
  const text = line.toString('latin1')
  const words: Buffer[] = []
  for (WORD.lastIndex = text.search(/[^\t-\r ]|$/); WORD.lastIndex < text.length; ) {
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
