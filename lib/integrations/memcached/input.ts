/** Reads lines and blocks of bytes from the pieces of a stream. */
const LINE_BYTES_MAX = 1024 ** 2
const NEWLINE = 0x0a

export class Input {
  readonly #pieces: AsyncIterator<Buffer>
  #rest: Buffer = Buffer.alloc(0)

  constructor(pieces: AsyncIterable<Buffer>) {
    this.#pieces = pieces[Symbol.asyncIterator]()
  }

  /** The next line in Latin-1, or undefined at the end of the stream. */
  async line(): Promise<string | undefined> {
    let end = this.#rest.indexOf(NEWLINE)
    while (end === -1) {
      if (this.#rest.length > LINE_BYTES_MAX)
        throw new RangeError(`a line has more than ${LINE_BYTES_MAX} bytes. Ask for fewer keys.`)
      const { value, done } = await this.#pieces.next()
      if (done === true) return undefined
      end = value.indexOf(NEWLINE)
      if (end !== -1) end += this.#rest.length
      this.#rest = Buffer.concat([this.#rest, value])
    }
    return this.#take(end + 1)
      .toString('latin1')
      .replace(/\r?\n$/, '')
  }

  /** So many bytes. A long block is put together when all of it is here. */
  async block(length: number): Promise<Buffer> {
    const pieces = [this.#rest]
    for (let missing = length - this.#rest.length; missing > 0; ) {
      const { value, done } = await this.#pieces.next()
      if (done === true) throw new RangeError('the stream has ended within a value')
      pieces.push(value)
      missing -= value.length
    }
    if (pieces.length > 1) this.#rest = Buffer.concat(pieces)
    return this.#take(length)
  }

  #take(length: number): Buffer {
    const taken = this.#rest.subarray(0, length)
    this.#rest = this.#rest.subarray(length)
    return taken
  }
}
