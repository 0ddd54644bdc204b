/**
 * Memory that is used again and again, for bytes on their way through this process.
 *
 * V8 counts the memory of all buffers that it has not collected yet. After 8 MB it collects the whole heap of the
 * application. With new memory for each frame, a busy member reaches that ten times a second.
 */

/** Node takes smaller buffers from memory that they share. */
const SMALL_BYTES_MAX = 2 * 1024
/** Sizes are rounded up to this, so that a block fits the next frame too. */
const STEP_BYTES = 4 * 1024
/** The memory of a rare large value is not kept. */
const BLOCK_BYTES_MAX = 512 * 1024
/** A block may never come back. So it is used only for bytes that fill this share of it. */
const FILLED_SHARE_MIN = 1 / 4
const SPARE_MAX = 16

export class SpareMemory {
  readonly #blocks = new WeakSet<ArrayBufferLike>()
  /** The block that was released last is the last one. It is the most likely to be in the cache of the processor. */
  readonly #spare: { readonly block: ArrayBufferLike; readonly bytes: number }[] = []

  /** The memory is not zeroed. */
  take(bytes: number): Buffer {
    if (bytes <= SMALL_BYTES_MAX || bytes > BLOCK_BYTES_MAX) return Buffer.allocUnsafe(bytes)
    const place = this.#spare.findLastIndex(spare => spare.bytes >= bytes && spare.bytes * FILLED_SHARE_MIN <= bytes)
    const block = place === -1 ? undefined : this.#spare.splice(place, 1)[0]?.block
    return Buffer.from(block ?? this.#newBlock(bytes), 0, bytes)
  }

  /** Nobody reads these bytes any more, or any other view of their block. Memory from elsewhere is ignored. */
  release({ buffer: block }: Uint8Array): void {
    if (!this.#blocks.has(block) || this.#spare.some(spare => spare.block === block)) return
    if (this.#spare.push({ block, bytes: block.byteLength }) > SPARE_MAX) this.#spare.shift()
  }

  #newBlock(bytes: number): ArrayBufferLike {
    const { buffer } = Buffer.allocUnsafeSlow(Math.ceil(bytes / STEP_BYTES) * STEP_BYTES)
    this.#blocks.add(buffer)
    return buffer
  }
}

const COPIES_BLOCK_BYTES_MAX = 64 * 1024
const forCopies = new SpareMemory()

/** Copies of small values that are needed for a short time, and released together. */
export class Copies {
  #blocks: Uint8Array[] = []
  #usedBytes = 0

  readonly copy = (bytes: Uint8Array): Uint8Array => {
    const block = this.#blockFor(bytes.length)
    const at = this.#usedBytes
    block.set(bytes, at)
    this.#usedBytes += bytes.length
    return block.subarray(at, this.#usedBytes)
  }

  release(): void {
    for (const block of this.#blocks) forCopies.release(block)
    this.#blocks = []
  }

  /** The blocks grow, because a member may have hundreds of these objects with one copy each. */
  #blockFor(bytes: number): Uint8Array {
    const last = this.#blocks.at(-1)
    if (last !== undefined && this.#usedBytes + bytes <= last.length) return last
    const size = last === undefined ? STEP_BYTES : Math.min(4 * last.length, COPIES_BLOCK_BYTES_MAX)
    const { buffer, byteOffset, length } = forCopies.take(Math.max(size, bytes))
    // The views of a Buffer take longer to make.
    const block = new Uint8Array(buffer, byteOffset, length)
    this.#blocks.push(block)
    this.#usedBytes = 0
    return block
  }
}
