/**
 * Blocks (`memory.ts`) for bytes that live long, such as stored values. Each block is mapped from the operating system, and
 * unmapped by its last `release`.
 *
 * Ordinary buffers come from `malloc`, which keeps freed memory resident for later use. When the sizes of values change,
 * its holes fit no new value, and grow as large as the store. JavaScript has no `mmap`, but V8 maps each resizable
 * `ArrayBuffer` itself. These buffers are never resized.
 *
 * Web APIs such as `Response` may refuse a view of a resizable buffer, so the application only ever gets copies.
 */
import { allocateBytes, asBlock, free } from './memory.ts'

/**
 * Linux allows a process 65,530 mappings by default, and V8 aborts if its heap cannot get one. The limit applies to each
 * thread, so it leaves room for several threads.
 */
const MAPPINGS_MAX = 16_384

/** Bun does not use V8. It keeps the pages of a resizable buffer until the next garbage collection, so it gains nothing. */
const IS_BUN = 'Bun' in globalThis

export class PageAllocator {
  #mappings = 0
  #mappingsMax: number
  /** The collector unmaps a block that is never released. */
  readonly #unreleased = new FinalizationRegistry<undefined>(() => this.#mappings--)

  constructor(mappingsMax: number) {
    this.#mappingsMax = mappingsMax
  }

  /** Falls back to an ordinary block if none can be mapped. So the memory may not be zeroed. */
  allocate(length: number): Uint8Array {
    const memory = this.#mappings < this.#mappingsMax ? this.#map(length) : undefined
    if (memory === undefined) return allocateBytes(length)
    this.#mappings++
    this.#unreleased.register(memory, undefined, memory)
    // Without a length, the view would track that of its buffer, which slows down each access.
    return asBlock(new Uint8Array(memory, 0, length), this.#unmap)
  }

  #map(length: number): ArrayBuffer | undefined {
    try {
      return new ArrayBuffer(length, { maxByteLength: length })
    } catch (error) {
      if (!(error instanceof RangeError)) throw error
      // The system has a lower limit. V8 collects the whole heap before it gives up, so another attempt would be costly.
      this.#mappingsMax = this.#mappings
      return undefined
    }
  }

  readonly #unmap = (memory: ArrayBufferLike): void => {
    free(memory)
    const isUnmapped = memory.byteLength === 0
    if (isUnmapped && this.#unreleased.unregister(memory)) this.#mappings--
  }
}

/** All members of a thread share this allocator, and so its limit. */
export const pages = new PageAllocator(IS_BUN ? 0 : MAPPINGS_MAX)
