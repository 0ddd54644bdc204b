/** Reads lines and blocks of bytes from the pieces of a stream. They are put together only when all of one is here. */
const LINE_BYTES_MAX = 1024 ** 2
const NEWLINE = 0x0a

export class LineTooLong extends Error {}

export class Input {
  #pieces: Buffer[] = []
  #bytes = 0
  /** So many of the first pieces hold no end of a line, and they have so many bytes. */
  #lineless = { pieces: 0, bytes: 0 }
  #bytesToSkip = 0

  push(piece: Buffer): void {
    const skipped = Math.min(piece.length, this.#bytesToSkip)
    this.#bytesToSkip -= skipped
    if (skipped < piece.length) this.#pieces.push(piece.subarray(skipped))
    this.#bytes += piece.length - skipped
  }

  /** The next line in Latin-1, or undefined if it is not complete. */
  line(): string | undefined {
    for (const seen = this.#lineless; seen.pieces < this.#pieces.length; seen.pieces++) {
      const piece = this.#pieces[seen.pieces] as Buffer
      const end = piece.indexOf(NEWLINE)
      seen.bytes += end === -1 ? piece.length : end
      if (seen.bytes > LINE_BYTES_MAX)
        throw new LineTooLong(`a line has more than ${LINE_BYTES_MAX} bytes. Ask for fewer keys.`)
      if (end === -1) continue
      const line = this.block(seen.bytes + 1) as Buffer
      return line.toString('latin1').replace(/\r?\n$/, '')
    }
    return undefined
  }

  /** The next bytes, or undefined if some are missing. */
  block(length: number): Buffer | undefined {
    if (length > this.#bytes) return undefined
    const all = this.#pieces.length === 1 ? (this.#pieces[0] as Buffer) : Buffer.concat(this.#pieces)
    this.#pieces = length < all.length ? [all.subarray(length)] : []
    this.#bytes -= length
    this.#lineless = { pieces: 0, bytes: 0 }
    return all.subarray(0, length)
  }

  /** Drops the next bytes, also those that have not arrived yet. */
  skip(length: number): void {
    const here = Math.min(length, this.#bytes)
    this.block(here)
    this.#bytesToSkip = length - here
  }

  get isSkipping(): boolean {
    return this.#bytesToSkip > 0
  }
}
