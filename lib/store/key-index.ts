/**
 * The index that finds the record of a key. It also defines the hash of a key, and its bytes in the slab.
 *
 * The index uses linear hashing (Litwin, 1980). A bucket is a chain through the rows, with one record on average. When
 * there are more records than buckets, each new record splits one bucket. So the index grows in small steps, and no
 * call waits for more than one chain. A table that doubles would stop the process for 30 ms at a million records.
 *
 * The index never shrinks. It keeps 4 bytes per record at the peak number of records.
 */
import { codeUnitAt, shortAscii } from '../base/strings.ts'
import { BUCKET_NEXT, HASH, NO_RECORD, type RowTable } from './rows.ts'

const CHUNK_BITS = 12
const CHUNK_MASK = (1 << CHUNK_BITS) - 1
const BUCKETS_MIN = 64

export class KeyIndex {
  readonly #rows: RowTable
  readonly #chunks: Int32Array[] = [new Int32Array(1 << CHUNK_BITS)]
  #bucketCount = BUCKETS_MIN
  /** One less than the lowest power of two that is not below the number of buckets. */
  #mask = BUCKETS_MIN - 1
  #size = 0

  constructor(rows: RowTable) {
    this.#rows = rows
  }

  get size(): number {
    return this.#size
  }

  get bytes(): number {
    return this.#chunks.length * 4 * (1 << CHUNK_BITS)
  }

  /** The first record of the bucket. The others follow with `next`, and each of them may have another hash. */
  first(hash: number): number {
    return this.#head(this.#bucketOf(hash))
  }

  next(id: number): number {
    return this.#rows.get(id, BUCKET_NEXT)
  }

  add(id: number): void {
    this.#push(this.#bucketOf(this.#rows.get(id, HASH)), id)
    if (++this.#size > this.#bucketCount) this.#split()
  }

  remove(id: number): void {
    this.#size--
    const bucket = this.#bucketOf(this.#rows.get(id, HASH))
    const first = this.#head(bucket)
    if (first === id) return this.#setHead(bucket, this.next(id))
    let before = first
    while (this.next(before) !== id) before = this.next(before)
    this.#rows.set(before, BUCKET_NEXT, this.next(id))
  }

  #bucketOf(hash: number): number {
    const bucket = hash & this.#mask
    return bucket < this.#bucketCount ? bucket : bucket & (this.#mask >>> 1)
  }

  #split(): void {
    const added = this.#bucketCount++
    if (added > this.#mask) this.#mask = this.#mask * 2 + 1
    if (added >>> CHUNK_BITS === this.#chunks.length) this.#chunks.push(new Int32Array(1 << CHUNK_BITS))
    const bucket = added & (this.#mask >>> 1)
    let id = this.#head(bucket)
    this.#setHead(bucket, NO_RECORD)
    while (id !== NO_RECORD) {
      const next = this.next(id)
      this.#push(this.#bucketOf(this.#rows.get(id, HASH)), id)
      id = next
    }
  }

  #push(bucket: number, id: number): void {
    this.#rows.set(id, BUCKET_NEXT, this.#head(bucket))
    this.#setHead(bucket, id)
  }

  #head(bucket: number): number {
    return (this.#chunks[bucket >>> CHUNK_BITS] as Int32Array)[bucket & CHUNK_MASK] as number
  }

  #setHead(bucket: number, id: number): void {
    ;(this.#chunks[bucket >>> CHUNK_BITS] as Int32Array)[bucket & CHUNK_MASK] = id
  }
}

/** The second half of the latest hash. A function that returned both halves would allocate an object. */
const secondHalf = new Int32Array(1)

export interface HashSeed {
  readonly low: number
  readonly high: number
}

/**
 * HalfSipHash-1-3 over the code units of the key. The seed is random, which prevents hash flooding.
 *
 * A separate hash chooses the partition (`cluster/placement/hash.ts`). That one is the same on all members, depends on
 * the mesh and the cache, and has twice the rounds. The code of a round is duplicated on purpose: with keys of 12 to 40
 * units, a shared function made this hash 8 % slower, and the other 19 to 27 %.
 */
export function hashOf(key: string, { low, high }: HashSeed): number {
  let v0 = low
  let v1 = high
  let v2 = 0x6c796765 ^ low
  let v3 = 0x74656462 ^ high
  const { length } = key
  const rounds = (length >> 1) + 4
  for (let i = 0, r = 0; r < rounds; r++, i += 2) {
    let m = 0
    if (i + 1 < length) m = codeUnitAt(key, i) | (codeUnitAt(key, i + 1) << 16)
    else if (i <= length) m = (i < length ? codeUnitAt(key, i) : 0) | (length << 24)
    else if (r === rounds - 3) v2 ^= 0xff
    v3 ^= m
    v0 = (v0 + v1) | 0
    v1 = ((v1 << 5) | (v1 >>> 27)) ^ v0
    v0 = (v0 << 16) | (v0 >>> 16)
    v2 = (v2 + v3) | 0
    v3 = ((v3 << 8) | (v3 >>> 24)) ^ v2
    v0 = (v0 + v3) | 0
    v3 = ((v3 << 7) | (v3 >>> 25)) ^ v0
    v2 = (v2 + v1) | 0
    v1 = ((v1 << 13) | (v1 >>> 19)) ^ v2
    v2 = (v2 << 16) | (v2 >>> 16)
    v0 ^= m
  }
  secondHalf[0] = v0 ^ v2
  return v1 ^ v3
}

/**
 * A 64-bit variant of `hashOf`, for millions of keys, among which 32-bit hashes would collide.
 *
 * The key filters of all members use it, so a release with another hash needs a higher `WIRE_VERSION`. The 64-bit
 * hash in `cluster/placement/hash.ts` reads the key twice. With it, a look into a filter took 2.5 times as long.
 */
export function hash64Of(key: string, seed: HashSeed): HashSeed {
  const low = hashOf(key, seed)
  return { low, high: secondHalf[0] as number }
}

/** This is faster than a loop, because V8 does not search a string that has one byte for each unit. */
const WIDE_UNIT = /[\u0100-\uffff]/

/** A key takes one byte for each code unit if all units fit, which is nearly always so. Otherwise it takes two. */
export function isWideKey(key: string): boolean {
  return WIDE_UNIT.test(key)
}

export function writeKey(key: string, isWide: boolean, bytes: Uint8Array, from: number): void {
  if (!isWide) {
    for (let i = 0; i < key.length; i++) bytes[from + i] = codeUnitAt(key, i)
    return
  }
  for (let i = 0; i < key.length; i++) {
    const unit = codeUnitAt(key, i)
    bytes[from + i * 2] = unit & 0xff
    bytes[from + i * 2 + 1] = unit >>> 8
  }
}

/** Compares the key with its bytes, unit by unit, and allocates nothing. The caller has compared the lengths. */
export function isKeyAt(key: string, isWide: boolean, bytes: Uint8Array, from: number): boolean {
  if (!isWide) {
    for (let i = 0; i < key.length; i++) if (bytes[from + i] !== codeUnitAt(key, i)) return false
    return true
  }
  for (let i = 0; i < key.length; i++) if (unitAt(bytes, from + i * 2) !== codeUnitAt(key, i)) return false
  return true
}

export function readKey(units: number, isWide: boolean, bytes: Buffer, from: number): string {
  if (isWide) return bytes.toString('utf16le', from, from + units * 2)
  return shortAscii(bytes, from, units) ?? bytes.toString('latin1', from, from + units)
}

function unitAt(bytes: Uint8Array, at: number): number {
  return (bytes[at] as number) | ((bytes[at + 1] as number) << 8)
}
