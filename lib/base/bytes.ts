/**
 * Fixed binary layouts, written and read: little-endian numbers, and text and bytes behind a 32-bit length.
 *
 * The reader trusts nothing. Before it allocates, it checks each length against the limit of its caller and the bytes
 * that are left. So a hostile length costs a comparison and not a gigabyte.
 */
import { codeUnitAt, interned, shortAscii } from './strings.ts'

const encoder = new TextEncoder()
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

/**
 * Strings up to this length are written and read unit by unit. Keys and names are nearly always short ASCII. For them, a
 * call of the platform's encoder costs several times the work itself.
 */
const SHORT_TEXT_UNITS_MAX = 96

/** Received bytes are not in the expected format. The link that they arrived on is closed, and that is counted. */
export class Malformed extends Error {
  constructor(problem: string) {
    super(`malformed bytes: ${problem}`)
    this.name = 'Malformed'
  }
}

export class ByteWriter {
  /** Fields of later wire versions are left out (`since` in `cluster/rpc/fields.ts`). */
  version = Number.POSITIVE_INFINITY
  #bytes: Uint8Array
  #view: DataView
  #length = 0

  /** Writes into this memory, and into larger memory of its own if that is full. */
  constructor(memory = uninitialised(512)) {
    this.#bytes = memory
    this.#view = viewOf(memory)
  }

  get length(): number {
    return this.#length
  }

  u8(value: number): void {
    this.#reserve(1)
    this.#bytes[this.#length++] = value
  }

  u32(value: number): void {
    this.#reserve(4)
    this.#view.setUint32(this.#length, value, true)
    this.#length += 4
  }

  f64(value: number): void {
    this.#reserve(8)
    this.#view.setFloat64(this.#length, value, true)
    this.#length += 8
  }

  bytes(value: Uint8Array): void {
    this.u32(value.length)
    this.raw(value)
  }

  raw(value: Uint8Array): void {
    this.#reserve(value.length)
    this.#bytes.set(value, this.#length)
    this.#length += value.length
  }

  text(value: string): void {
    this.#reserve(4 + value.length * 3)
    if (value.length <= SHORT_TEXT_UNITS_MAX && this.#writeAscii(value)) return
    const { written } = encoder.encodeInto(value, this.#bytes.subarray(this.#length + 4))
    this.#view.setUint32(this.#length, written, true)
    this.#length += 4 + written
  }

  /** Truncates the written bytes to this length. */
  cut(length: number): void {
    this.#length = length
  }

  /** Replaces a number that was written as a placeholder. */
  patchU32(at: number, value: number): void {
    this.#view.setUint32(at, value, true)
  }

  patchF64(at: number, value: number): void {
    this.#view.setFloat64(at, value, true)
  }

  /** Returns false at the first unit that is not ASCII. Then nothing counts as written. */
  #writeAscii(value: string): boolean {
    const bytes = this.#bytes
    const { length } = value
    const at = this.#length + 4
    for (let i = 0; i < length; i++) {
      const unit = codeUnitAt(value, i)
      if (unit > 0x7f) return false
      bytes[at + i] = unit
    }
    this.#view.setUint32(this.#length, length, true)
    this.#length = at + length
    return true
  }

  /** Returns the written bytes without a copy. The writer must not be used again. */
  finish(): Uint8Array {
    return this.#bytes.subarray(0, this.#length)
  }

  #reserve(more: number): void {
    if (this.#length + more > this.#bytes.length) this.#grow(this.#length + more)
  }

  #grow(needed: number): void {
    const grown = uninitialised(Math.max(needed, this.#bytes.length * 2))
    grown.set(this.#bytes.subarray(0, this.#length))
    this.#bytes = grown
    this.#view = viewOf(grown)
  }
}

const KNOWN_BITS = 10
/** A direct-mapped cache of the strings that `repeatedText` has read, indexed by a hash of their bytes. */
const knownTexts = new Array<{ readonly bytes: Uint8Array; readonly text: string } | undefined>(2 ** KNOWN_BITS)

export class ByteReader {
  /** The wire version of the bytes. */
  version = Number.POSITIVE_INFINITY
  readonly #bytes: Uint8Array
  readonly #view: DataView
  /** Views are made from these two fields, because `subarray` takes nearly twice as long. */
  readonly #memory: ArrayBufferLike
  readonly #offset: number
  /** The same bytes, made for the first long string. Only a Buffer turns a part of itself into a string without a copy. */
  #buffer: Buffer | undefined
  #at = 0
  #end: number

  constructor(bytes: Uint8Array) {
    this.#memory = bytes.buffer
    this.#offset = bytes.byteOffset
    this.#bytes = new Uint8Array(this.#memory, this.#offset, bytes.length)
    this.#view = new DataView(this.#memory, this.#offset, bytes.length)
    this.#end = bytes.length
  }

  get left(): number {
    return this.#end - this.#at
  }

  u8(): number {
    return this.#view.getUint8(this.#take(1))
  }

  u32(): number {
    return this.#view.getUint32(this.#take(4), true)
  }

  f64(): number {
    return this.#view.getFloat64(this.#take(8), true)
  }

  /** Reads a length that must be at most `max`. */
  length(max: number, name: string): number {
    const length = this.u32()
    if (length > max) throw new Malformed(`${name} of ${length}, at most ${max} allowed`)
    return length
  }

  /** Returns a view. A caller that stores it copies it first, because the view keeps the whole frame in memory. */
  bytes(max: number, name: string): Uint8Array {
    const length = this.length(max, name)
    // A view itself takes about a hundred bytes, so all empty results share one.
    if (length === 0) return NO_BYTES
    return new Uint8Array(this.#memory, this.#offset + this.#take(length), length)
  }

  text(max: number, name: string): string {
    const length = this.length(max, name)
    return this.#textAt(this.#take(length), length, name)
  }

  /** Reads a string from a small, recurring set, such as the names of caches. The result is `interned`. */
  repeatedText(max: number, name: string): string {
    const length = this.length(max, name)
    const at = this.#take(length)
    const place = this.#hashAt(at, length) >>> (32 - KNOWN_BITS)
    const known = knownTexts[place]
    if (known?.bytes.length === length && this.#isAt(known.bytes, at)) return known.text
    const text = interned(this.#textAt(at, length, name))
    knownTexts[place] = { bytes: this.#bytes.slice(at, at + length), text }
    return text
  }

  #hashAt(at: number, length: number): number {
    const bytes = this.#bytes
    let hash = 0
    for (let i = at; i < at + length; i++) hash = Math.imul(hash ^ (bytes[i] as number), 0x9e3779b1)
    return hash
  }

  #isAt(wanted: Uint8Array, at: number): boolean {
    const bytes = this.#bytes
    for (let i = 0; i < wanted.length; i++) if (bytes[at + i] !== wanted[i]) return false
    return true
  }

  #textAt(at: number, length: number, name: string): string {
    const short = shortAscii(this.#bytes, at, length)
    if (short !== undefined) return short
    if (length <= SHORT_TEXT_UNITS_MAX && this.#isAscii(at, at + length)) return this.#ascii(at, at + length)
    return this.#utf8(at, at + length, name)
  }

  #utf8(from: number, to: number, name: string): string {
    try {
      return decoder.decode(this.#bytes.subarray(from, to))
    } catch (cause) {
      throw new Malformed(`${name} is not UTF-8 (${(cause as Error).name})`)
    }
  }

  #ascii(from: number, to: number): string {
    this.#buffer ??= Buffer.from(this.#memory, this.#offset, this.#bytes.length)
    return this.#buffer.toString('latin1', from, to)
  }

  #isAscii(from: number, to: number): boolean {
    for (let i = from; i < to; i++) if ((this.#bytes[i] as number) > 0x7f) return false
    return true
  }

  /** Limits the reader to the next `length` bytes. Returns the end before that, for `widen`. */
  narrow(length: number): number {
    const endBefore = this.#end
    if (length > this.left) throw this.#tooFew(length)
    this.#end = this.#at + length
    return endBefore
  }

  widen(end: number): void {
    this.#end = end
  }

  end(name: string): void {
    if (this.left !== 0) throw new Malformed(`${this.left} bytes too many after ${name}`)
  }

  #take(count: number): number {
    const at = this.#at
    if (at + count > this.#end) throw this.#tooFew(count)
    this.#at = at + count
    return at
  }

  #tooFew(count: number): Malformed {
    return new Malformed(`${count} bytes wanted, ${this.left} left`)
  }
}

export const NO_BYTES = new Uint8Array(0)

/** Memory that is not zeroed: the writer writes each byte before anybody reads it. */
function uninitialised(capacity: number): Uint8Array {
  return Buffer.allocUnsafe(capacity)
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length)
}

/** A name for a key of a cache, for maps with keys of all caches. It is unique: no namespace contains a line break. */
export function recordName(namespace: string, key: string): string {
  return `${namespace}\n${key}`
}
