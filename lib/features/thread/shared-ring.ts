/**
 * A single-producer, single-consumer ring buffer of bytes in shared memory. Unlike with a `MessagePort`, the reader can
 * check for data with one atomic load, which is cheap enough for each read of a near copy.
 *
 * Both positions count bytes, and wrap around at 2³². Each is advanced by one thread only, after that has copied the
 * bytes. So the reader never sees a part of a write, even if the writer crashes.
 */

/** The words of the header. */
const WRITE_POSITION = 0
const READ_POSITION = 1
const IS_NOTIFIED = 2
const HEADER_WORDS = 3
const HEADER_BYTES = HEADER_WORDS * Int32Array.BYTES_PER_ELEMENT

/** `capacityBytes` must be a power of two. */
export function ringMemory(capacityBytes: number): SharedArrayBuffer {
  return new SharedArrayBuffer(HEADER_BYTES + capacityBytes)
}

/** Each thread makes its own instance from the same memory. */
export class SharedRing {
  readonly #header: Int32Array
  readonly #bytes: Uint8Array

  constructor(memory: SharedArrayBuffer) {
    this.#header = new Int32Array(memory, 0, HEADER_WORDS)
    this.#bytes = new Uint8Array(memory, HEADER_BYTES)
  }

  #offsetOf(position: number): number {
    return position & (this.#bytes.length - 1)
  }

  // ── the writer ──

  get queuedBytes(): number {
    return (Atomics.load(this.#header, WRITE_POSITION) - Atomics.load(this.#header, READ_POSITION)) | 0
  }

  get freeBytes(): number {
    return this.#bytes.length - this.queuedBytes
  }

  /** The caller has checked `freeBytes`. */
  write(bytes: Uint8Array): void {
    const position = Atomics.load(this.#header, WRITE_POSITION)
    const offset = this.#offsetOf(position)
    const untilEnd = this.#bytes.length - offset
    this.#bytes.set(bytes.subarray(0, untilEnd), offset)
    this.#bytes.set(bytes.subarray(untilEnd))
    Atomics.store(this.#header, WRITE_POSITION, position + bytes.length)
  }

  /** Returns true if the writer must notify the reader now. At most one notification is in flight. */
  claimNotification(): boolean {
    return Atomics.exchange(this.#header, IS_NOTIFIED, 1) === 0
  }

  // ── the reader ──

  /** Call this before `takeAll`, so that a write in between causes another notification. */
  releaseNotification(): void {
    Atomics.store(this.#header, IS_NOTIFIED, 0)
  }

  /** Returns a copy of all queued bytes, and frees their space. Undefined if there are none. */
  takeAll(): Uint8Array | undefined {
    // No other thread changes the read position, so it needs no atomic load.
    const position = this.#header[READ_POSITION] as number
    const length = (Atomics.load(this.#header, WRITE_POSITION) - position) | 0
    if (length === 0) return undefined
    const offset = this.#offsetOf(position)
    const first = this.#bytes.subarray(offset, offset + length)
    const bytes = Buffer.allocUnsafe(length)
    bytes.set(first)
    bytes.set(this.#bytes.subarray(0, length - first.length), first.length)
    Atomics.store(this.#header, READ_POSITION, position + length)
    return bytes
  }
}
