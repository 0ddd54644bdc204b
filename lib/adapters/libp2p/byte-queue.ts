/**
 * A queue of bytes that wait to be sent.
 *
 * It stores large parts as they are and copies small ones together. So a hundred thousand frames of a hundred bytes
 * cost their bytes, and not an object each.
 *
 * Taking bytes from the front costs the same for any length of the queue. The lists of libp2p move all remaining parts
 * each time they return one. With 8 MiB of small frames this blocked the process for twenty seconds.
 */
const SMALL_BYTES_MAX = 1024
const BLOCK_BYTES_MIN = 1024
const BLOCK_BYTES_MAX = 16 * 1024

export class ByteQueue {
  #parts: Uint8Array[] = []
  /** The index of the first part that still has bytes, and the number of bytes already taken from it. */
  #first = 0
  #firstBytesTaken = 0
  /** The last part, as long as small parts are added to it. */
  #block: Buffer | undefined
  #blockBytes = 0
  #bytes = 0

  get byteLength(): number {
    return this.#bytes
  }

  push(part: Uint8Array): void {
    this.#bytes += part.length
    if (part.length > SMALL_BYTES_MAX) {
      this.#finishBlock()
      this.#parts.push(part)
      return
    }
    const block = this.#blockFor(part.length)
    block.set(part, this.#blockBytes)
    this.#blockBytes += part.length
  }

  /** Copies the rest of the part that was pushed last, so that its memory can be used again. */
  letGoOf(part: Uint8Array): void {
    const place = this.#parts.length - 1
    if (this.#parts[place] !== part) return
    const takenBytes = place === this.#first ? this.#firstBytesTaken : 0
    this.#parts[place] = new Uint8Array(part.subarray(takenBytes))
    this.#firstBytesTaken -= takenBytes
  }

  /** Moves bytes from the front of the queue to `to`. The queue must have enough. */
  take(bytes: number, to: Uint8Array, at: number): void {
    this.#bytes -= bytes
    for (let left = bytes; left > 0; ) {
      if (this.#first === this.#parts.length) this.#finishBlock()
      const part = this.#parts[this.#first] as Uint8Array
      const taken = Math.min(left, part.length - this.#firstBytesTaken)
      to.set(part.subarray(this.#firstBytesTaken, this.#firstBytesTaken + taken), at + bytes - left)
      left -= taken
      this.#firstBytesTaken += taken
      if (this.#firstBytesTaken === part.length) this.#dropFirst()
    }
  }

  clear(): void {
    this.#parts = []
    this.#first = this.#firstBytesTaken = this.#blockBytes = this.#bytes = 0
    this.#block = undefined
  }

  #dropFirst(): void {
    this.#parts[this.#first++] = TAKEN
    this.#firstBytesTaken = 0
    if (this.#first < 64 || this.#first * 2 < this.#parts.length) return
    this.#parts = this.#parts.slice(this.#first)
    this.#first = 0
  }

  #blockFor(bytes: number): Buffer {
    if (this.#block !== undefined && this.#blockBytes + bytes <= this.#block.length) return this.#block
    const length = Math.min(Math.max(BLOCK_BYTES_MIN, 2 * (this.#block?.length ?? 0)), BLOCK_BYTES_MAX)
    this.#finishBlock()
    this.#block = Buffer.allocUnsafe(length)
    return this.#block
  }

  #finishBlock(): void {
    if (this.#block !== undefined && this.#blockBytes > 0) this.#parts.push(this.#block.subarray(0, this.#blockBytes))
    this.#block = undefined
    this.#blockBytes = 0
  }
}

const TAKEN = new Uint8Array(0)
