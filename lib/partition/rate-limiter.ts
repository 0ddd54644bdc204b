import type { Clock } from '../ports/runtime.ts'

/** The size of one transfer: small enough for many a second, and large enough to be worth a message. */
const CHUNK_BYTES_MIN = 4 * 1024
const CHUNK_BYTES_MAX = 256 * 1024
const CHUNKS_PER_SECOND = 40

/**
 * The time for the reply to a transfer: enough for the largest frame at 1 Mbit a second. A late transfer is still on its
 * way while its link is up. A second one would wait behind it, and be late too (PROTOCOL Q9).
 */
export const TRANSFER_MS_MAX = 150_000
/** A transfer that is this late makes the member ping its peer. In a large mesh, the next regular ping may take long. */
const TRANSFER_LATE_MS = 2_000
export const TRANSFER_TERMS = { timeoutMs: TRANSFER_LATE_MS, spareTimeouts: TRANSFER_MS_MAX / TRANSFER_LATE_MS - 1 }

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
