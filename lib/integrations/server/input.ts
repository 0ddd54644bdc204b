/** Reads lines and blocks from the chunks of a stream. Chunks are joined only once a line or block is complete. */
import { VALUE_BYTE_WEIGHT } from './backlog.ts'

const NOTHING = Buffer.alloc(0)
const RETURN = 0x0d
const NEWLINE = 0x0a
/** Estimated heap overhead of one chunk, which may hold just a single byte. */
const PIECE_OVERHEAD_BYTES = 256

export class Input {
  /** The unread bytes begin at `at`. A caller may read them in place after `has` or `lineEnd`. */
  bytes: Buffer = NOTHING
  at = 0
  /** The chunks that follow `bytes`. */
  #later: Buffer[] = []
  #laterBytes = 0
  #hasLaterLine = false
  #bytesToSkip = 0

  push(piece: Buffer): void {
    const skipped = Math.min(piece.length, this.#bytesToSkip)
    this.#bytesToSkip -= skipped
    if (skipped === piece.length) return
    const rest = skipped === 0 ? piece : piece.subarray(skipped)
    if (this.#length === 0) return this.#beginWith(rest)
    this.#later.push(rest)
    this.#laterBytes += rest.length
    this.#hasLaterLine ||= rest.includes(NEWLINE)
  }

  #beginWith(bytes: Buffer): void {
    this.bytes = bytes
    this.at = 0
  }

  get #length(): number {
    return this.bytes.length - this.at + this.#laterBytes
  }

  get heldBytes(): number {
    return this.#later.length * PIECE_OVERHEAD_BYTES + this.#length * VALUE_BYTE_WEIGHT
  }

  /** True if `count` bytes have arrived. They are then contiguous in `bytes`. */
  has(count: number): boolean {
    if (this.bytes.length - this.at >= count) return true
    if (this.#length < count) return false
    this.#beginWith(Buffer.concat([this.bytes.subarray(this.at), ...this.#later]))
    this.#later = []
    this.#laterBytes = 0
    this.#hasLaterLine = false
    return true
  }

  /** The place in `bytes` at which the next line ends, or undefined if it is not complete. */
  lineEnd(bytesMax: number, tooLong: () => Error): number | undefined {
    let end = this.bytes.indexOf(NEWLINE, this.at)
    if (end === -1 && this.#hasLaterLine && this.has(this.#length)) end = this.bytes.indexOf(NEWLINE)
    if ((end === -1 ? this.#length : end - this.at) > bytesMax) throw tooLong()
    return end === -1 ? undefined : end
  }

  /** Takes the line that `lineEnd` has found, in Latin-1. */
  line(end: number): string {
    const text = this.bytes.toString('latin1', this.at, this.bytes[end - 1] === RETURN ? end - 1 : end)
    this.#moveTo(end + 1)
    return text
  }

  /** Takes the next bytes, and drops `behind` more. Undefined if some are missing. */
  block(length: number, behind = 0): Buffer | undefined {
    if (!this.has(length + behind)) return undefined
    const block = this.bytes.subarray(this.at, this.at + length)
    this.#moveTo(this.at + length + behind)
    return block
  }

  #moveTo(at: number): void {
    this.at = at
    // Release the buffer, or an idle client would keep its last request in memory.
    if (at === this.bytes.length) this.#beginWith(NOTHING)
  }

  /** Drops the next bytes, also those that have not arrived yet. */
  skip(length: number): void {
    this.#bytesToSkip = Math.max(0, length - this.#length)
    this.block(length - this.#bytesToSkip)
  }

  get isSkipping(): boolean {
    return this.#bytesToSkip > 0
  }
}
