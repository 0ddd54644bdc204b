/**
 * Limits the open calls to one peer. Beyond a limit, a new call is refused at once.
 *
 *   0 ── any call ──▶ 14,336 ── a few more reads for each cache ──▶ 15,360 ── no reads ──▶ 16,384
 */
import type { Request } from './messages.ts'

const CALLS_MAX = 16_384
/** A refused read is retried, but a refused write fails, so a burst of reads must leave capacity for other calls. */
const READS_MAX = CALLS_MAX - 1_024
/**
 * Reads stay open while the origin of their cache hangs. Beyond this limit each cache gets only `SPARE_READS_MAX` more,
 * so that one cache cannot starve the others.
 */
const SHARED_MAX = READS_MAX - 1_024
const SPARE_READS_MAX = 128

export class CallCapacity {
  size = 0
  /** The reads that began beyond `SHARED_MAX`, by their namespace. */
  readonly #spareReads = new Map<string, number>()

  /** The namespace whose spare capacity the request would use. Undefined unless it is a read beyond `SHARED_MAX`. */
  spareFor(request: Request): string | undefined {
    return this.size >= SHARED_MAX && request.type === 'read' ? request.namespace : undefined
  }

  has(spare: string | undefined): boolean {
    if (spare === undefined) return this.size < CALLS_MAX
    return this.size < READS_MAX && (this.#spareReads.get(spare) ?? 0) < SPARE_READS_MAX
  }

  count(spare: string | undefined, by: 1 | -1): void {
    this.size += by
    if (spare === undefined) return
    const reads = (this.#spareReads.get(spare) ?? 0) + by
    if (reads > 0) this.#spareReads.set(spare, reads)
    else this.#spareReads.delete(spare)
  }
}
