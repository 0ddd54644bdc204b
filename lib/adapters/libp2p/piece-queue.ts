/**
 * Bytes that wait to be sent, already cut into the pieces that the socket gets. So each byte is copied once. A hundred
 * thousand frames of a hundred bytes cost their bytes, and not an object each.
 *
 * The lists of libp2p move all remaining parts each time they return one. With 8 MiB of small frames this blocked the
 * process for twenty seconds.
 */
import { pieceMemory } from './wire.ts'

/** A piece fills two TLS records, and begins no third. */
const PIECE_BYTES = 32 * 1024

export class PieceQueue {
  readonly #headroomBytes: number
  readonly #bytesPerPiece: number
  /** All but the last one are full. */
  #pieces: Buffer[] = []
  #bytes = 0

  /** Each piece begins with this much headroom for heads. */
  constructor(headroomBytes: number) {
    this.#headroomBytes = headroomBytes
    this.#bytesPerPiece = PIECE_BYTES - headroomBytes
  }

  get bytes(): number {
    return this.#bytes
  }

  /** The bytes in the first piece, without its headroom. */
  get firstBytes(): number {
    return Math.min(this.#bytes, this.#bytesPerPiece)
  }

  push(part: Uint8Array): void {
    for (let done = 0; done < part.length;) {
      const used = this.#bytes % this.#bytesPerPiece
      if (used === 0) this.#pieces.push(pieceMemory.take(PIECE_BYTES))
      const count = Math.min(part.length - done, this.#bytesPerPiece - used)
      ;(this.#pieces.at(-1) as Buffer).set(part.subarray(done, done + count), this.#headroomBytes + used)
      this.#bytes += count
      done += count
    }
  }

  /** Removes the first piece, and returns it with `headroomBytes` in front of its bytes. The queue must not be empty. */
  shift(headroomBytes: number): Buffer {
    const { firstBytes } = this
    this.#bytes -= firstBytes
    return (this.#pieces.shift() as Buffer).subarray(
      this.#headroomBytes - headroomBytes,
      this.#headroomBytes + firstBytes
    )
  }

  clear(): void {
    this.#pieces = []
    this.#bytes = 0
  }
}
