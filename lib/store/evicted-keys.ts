/**
 * Remembers the keys that were evicted recently, so that their next load can be recognised as a *reload*: a load that
 * more memory would have avoided. The literature calls this a ghost list.
 *
 * It is a direct-mapped table of key hashes, in which a new key overwrites an older one. So it forgets keys gradually,
 * and the reloads that it finds are a lower bound. It exists only after the first eviction. Each record pays for its
 * part of the table (`record.ts`), which therefore counts towards the memory limit.
 */

/** The table takes at most this much for each record in the store. */
export const EVICTED_KEY_BYTES_PER_RECORD = 8

// The words of a slot.
const HASH = 0
const EVICTED_BYTES = 1
const EXPIRES_AT_SECONDS = 2
const SLOT_WORDS = 3

const SLOTS_PER_RECORD_MAX = EVICTED_KEY_BYTES_PER_RECORD / (SLOT_WORDS * Uint32Array.BYTES_PER_ELEMENT)
/** A new table is this much smaller than allowed, so that it survives small changes in the number of records. */
const NEW_TABLE_SHARE = 0.85
const WORD_MAX = 0xffff_ffff
/** Marks a free slot. A key with this hash is never recognised. */
const NO_HASH = 0

export class EvictedKeys {
  #slots = new Uint32Array(0)

  get heldBytes(): number {
    return this.#slots.byteLength
  }

  /** Keeps the table proportional to the number of records in the store. A resize forgets all keys. */
  resizeFor(records: number): void {
    const slotsMax = Math.ceil(records * SLOTS_PER_RECORD_MAX)
    const slots = this.#slots.length / SLOT_WORDS
    if (slots <= slotsMax && 2 * slots >= slotsMax) return
    this.#slots = new Uint32Array(Math.ceil(slotsMax * NEW_TABLE_SHARE) * SLOT_WORDS)
  }

  /** `evictedBytes` is a running total of the cache, which may wrap around. */
  add(hash: number, evictedBytes: number, expiresAtMs: number): void {
    const slot = this.#slotOf(hash)
    this.#slots[slot + HASH] = hash
    this.#slots[slot + EVICTED_BYTES] = evictedBytes
    this.#slots[slot + EXPIRES_AT_SECONDS] = Math.min(expiresAtMs / 1_000, WORD_MAX)
  }

  /**
   * The running total at the eviction of this key. Undefined if the key is not remembered, or if its value would have
   * expired by now in any case.
   */
  evictedBytesAt(hash: number, nowMs: number): number | undefined {
    if (!this.#has(hash)) return undefined
    const slot = this.#slotOf(hash)
    const hasExpired = (this.#slots[slot + EXPIRES_AT_SECONDS] as number) * 1_000 <= nowMs
    return hasExpired ? undefined : this.#slots[slot + EVICTED_BYTES]
  }

  delete(hash: number): void {
    if (this.#has(hash)) this.#slots[this.#slotOf(hash) + HASH] = NO_HASH
  }

  #has(hash: number): boolean {
    return this.#slots.length > 0 && hash !== NO_HASH && this.#slots[this.#slotOf(hash) + HASH] === hash >>> 0
  }

  #slotOf(hash: number): number {
    return ((hash >>> 1) % (this.#slots.length / SLOT_WORDS)) * SLOT_WORDS
  }
}
