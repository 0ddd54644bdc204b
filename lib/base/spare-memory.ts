/**
 * Memory that is used again and again, for bytes on their way through this process.
 *
 * V8 counts the memory of all buffers that it has not collected yet. After 8 MB it collects the whole heap of the
 * application. With new memory for each frame, a busy member reaches that ten times a second.
 */

/** Smaller buffers come from the pool of Node. */
const SMALL_BYTES_MAX = 2 * 1024
/** The memory of a rare large value is not kept. */
const BLOCK_BYTES_MAX = 512 * 1024
/** A user need not release its block. So it gets a spare one only if it needs this share of it. */
const FILLED_SHARE_MIN = 1 / 4
const SPARE_MAX = 16

/** Marks the memory of a block. A `WeakMap` would make each garbage collection visit the blocks that were never released. */
const BLOCK = Symbol('block')

type Memory = ArrayBufferLike & { [BLOCK]?: Block }

interface Block {
  readonly owner: SpareMemory
  readonly bytes: Buffer
  isSpare: boolean
}

export class SpareMemory {
  readonly #spare: Block[] = []

  /** The memory is not zeroed. */
  take(length: number): Buffer {
    if (length <= SMALL_BYTES_MAX || length > BLOCK_BYTES_MAX) return Buffer.allocUnsafe(length)
    const { bytes } = this.#takeSpare(length) ?? this.#newBlock(length)
    return bytes.length === length ? bytes : bytes.subarray(0, length)
  }

  /** Nobody reads these bytes any more, or any other view of their block. Memory from elsewhere is ignored. */
  release(bytes: Uint8Array): void {
    const block = (bytes.buffer as Memory)[BLOCK]
    if (block?.owner !== this || block.isSpare) return
    block.isSpare = true
    if (this.#spare.push(block) > SPARE_MAX) this.#spare.shift()
  }

  #takeSpare(length: number): Block | undefined {
    for (let place = this.#spare.length - 1; place >= 0; place--) {
      const block = this.#spare[place] as Block
      if (block.bytes.length < length || block.bytes.length * FILLED_SHARE_MIN > length) continue
      this.#spare[place] = this.#spare.at(-1) as Block
      this.#spare.pop()
      block.isSpare = false
      return block
    }
    return undefined
  }

  #newBlock(length: number): Block {
    const bytes = Buffer.allocUnsafeSlow(length)
    const block = { owner: this, bytes, isSpare: false }
    ;(bytes.buffer as Memory)[BLOCK] = block
    return block
  }
}

const COPIES_BLOCK_BYTES_MIN = 4 * 1024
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
    const size = last === undefined ? COPIES_BLOCK_BYTES_MIN : Math.min(4 * last.length, COPIES_BLOCK_BYTES_MAX)
    const { buffer, byteOffset, length } = forCopies.take(Math.max(size, bytes))
    // The views of a Buffer take longer to make.
    const block = new Uint8Array(buffer, byteOffset, length)
    this.#blocks.push(block)
    this.#usedBytes = 0
    return block
  }
}
