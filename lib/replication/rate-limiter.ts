import type { Clock } from '../base/ports/runtime.ts'

/** The size of one transfer: small enough for many a second, and large enough to be worth a message. */
const CHUNK_BYTES_MIN = 4 * 1024
const CHUNK_BYTES_MAX = 256 * 1024
const CHUNKS_PER_SECOND = 40

/**
 * Limits the bytes a second. A transfer first waits for its turn. There are no bursts, because a large transfer would
 * delay the small messages behind it.
 */
export class RateLimiter {
  readonly #clock: Clock
  readonly #bytesPerMs: number
  /** The size that a single transfer should not exceed. */
  readonly chunkBytes: number
  #freeAtMs = 0

  constructor(clock: Clock, bytesPerSecond: number) {
    this.#clock = clock
    this.#bytesPerMs = bytesPerSecond / 1_000
    this.chunkBytes = Math.round(
      Math.min(Math.max(bytesPerSecond / CHUNKS_PER_SECOND, CHUNK_BYTES_MIN), CHUNK_BYTES_MAX)
    )
  }

  /** How long the next transfer has to wait. */
  waitMs(): number {
    return Math.max(0, this.#freeAtMs - this.#clock.monotonic())
  }

  /** Counts a transfer. */
  took(bytes: number): void {
    this.#freeAtMs = Math.max(this.#freeAtMs, this.#clock.monotonic()) + bytes / this.#bytesPerMs
  }
}
