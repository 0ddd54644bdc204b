/**
 * The table of rows: 64 bytes for each record, outside the V8 heap.
 *
 * The id of a record is the number of its row. The row holds everything about the record except its key and its value.
 * Those lie in a cell of the slab (`slab.ts`).
 *
 *     word 0        hash of the key
 *     word 1        next record of the same bucket, or next free row
 *     words 2, 3    links of the eviction list
 *     words 4, 5    position in the log of the partition, a double
 *     words 6, 7    links of the partition
 *     words 8, 9    stamp of the version, a double
 *     words 10, 11  time of expiry, a double
 *     word 12       partition and flags
 *     word 13       cache
 *     word 14       position of the cell
 *     word 15       length of the value and of the key
 *
 * Near copies have a table of their own (`cache/near-cache/copy-table.ts`). They are in no log, so words 4 to 7 of
 * their rows hold the fields of `NEAR_COPY` instead.
 *
 * A row is one CPU cache line. So hash, links, times and position cost one cache miss together. In
 * columns they would cost one each.
 *
 * Rows lie in chunks of 1,024. Growth adds a chunk and copies nothing, so it causes no pause. New records take the
 * lowest chunk with a free row. After many records are removed, the sweep moves the others there too. So the last
 * chunks become empty, and go back to the system.
 *
 * Words are signed. A number of 2³¹ or more would become an object on the heap with every function call.
 *
 * Another field needs a wider row: change `ROW_WORDS` and add a name below.
 *
 * A record keeps its id until it is removed or moved. The user of a table must not hold an id across such a call.
 */
const ROW_WORDS = 16
const ROW_BYTES = ROW_WORDS * 4
const CHUNK_BITS = 10
const CHUNK_ROWS = 1 << CHUNK_BITS
const CHUNK_MASK = CHUNK_ROWS - 1

/** Partitions are numbered from 0. This folder does not know how keys are assigned to them. */
export const PARTITIONS_MAX = 4_096

/** The id that no record has. In links it means "none". */
export const NO_RECORD = 0

export const HASH = 0
export const BUCKET_NEXT = 1
/** Two words each: the previous record and the next one. */
export const EVICTION_LINKS = 2
const POSITION = 4
export const PARTITION_LINKS = 6
export const STAMP = 8
export const EXPIRES_AT = 10
export const FLAGS = 12
export const CACHE = 13
export const CELL = 14
export const LENGTHS = 15

export const NEAR_COPY = {
  /** The time until which the copy may answer reads, a double. */
  usableUntil: 4,
  /** The generation of its partition when it was stored, which leads to its read lease. */
  generation: 6,
  /** How many range and tag tombstones it has been compared with. */
  tombstonesChecked: 7
} as const

/** The lower 12 bits of `FLAGS` are the partition. Bits 30 and 31 are free. */
export const PARTITION_MASK = PARTITIONS_MAX - 1
/** The next four bits are the number of changes that a near copy may still take without being read. */
export const NEAR_CREDIT_SHIFT = 12
export const NEAR_CREDIT_MASK = 15 << NEAR_CREDIT_SHIFT

export const FLAG = {
  inUse: 1 << 16,
  tombstone: 1 << 17,
  negative: 1 << 18,
  /** The key has code units above 0xff, so each unit takes two bytes. */
  wideKey: 1 << 19,
  /** The value has memory of its own and does not lie in the slab. */
  largeValue: 1 << 20,
  /** The value was read since it entered its queue (`eviction.ts`). */
  used: 1 << 21,
  /** The value is in the queue of the regulars. */
  regular: 1 << 22,
  /** The record is in the eviction order of the copies (`record-index.ts`). */
  copy: 1 << 23,
  /** The value is preceded by its lifetime (`lifetime.ts`). */
  hasLifetime: 1 << 24,
  /** The record must be sent to other regions. */
  forRegions: 1 << 29
} as const

/** The number of backups that the record has: two bits of `FLAGS`. */
export const BACKUPS_SHIFT = 25
export const BACKUPS_MASK = 3 << BACKUPS_SHIFT
/** Its place in `REGION_MODES`: the next two bits. */
export const REGIONS_SHIFT = 27
export const REGIONS_MASK = 3 << REGIONS_SHIFT

export class RowTable {
  /** For each chunk, two views of the same memory. */
  readonly #words: Int32Array[] = []
  readonly #doubles: Float64Array[] = []
  /** For each chunk, its first free row. Each free row points to the next one in `BUCKET_NEXT`. */
  readonly #firstFreeRow: number[] = []
  readonly #freeRowsOf: number[] = []
  /** No chunk below this one has a free row. */
  #firstChunkWithSpace = 0

  get bytes(): number {
    return this.#words.length * CHUNK_ROWS * ROW_BYTES
  }

  get(id: number, word: number): number {
    return (this.#words[id >>> CHUNK_BITS] as Int32Array)[(id & CHUNK_MASK) * ROW_WORDS + word] as number
  }

  set(id: number, word: number, value: number): void {
    ;(this.#words[id >>> CHUNK_BITS] as Int32Array)[(id & CHUNK_MASK) * ROW_WORDS + word] = value
  }

  /** `STAMP` and `EXPIRES_AT` are doubles of two words. */
  getDouble(id: number, word: number): number {
    return (this.#doubles[id >>> CHUNK_BITS] as Float64Array)[((id & CHUNK_MASK) * ROW_WORDS + word) >>> 1] as number
  }

  setDouble(id: number, word: number, value: number): void {
    ;(this.#doubles[id >>> CHUNK_BITS] as Float64Array)[((id & CHUNK_MASK) * ROW_WORDS + word) >>> 1] = value
  }

  positionOf(id: number): number {
    return this.getDouble(id, POSITION)
  }

  setPosition(id: number, position: number): void {
    this.setDouble(id, POSITION, position)
  }

  /**
   * The words of the chunk that holds the row; the row begins at `startOf`. Both are for code that reads several words
   * of a row at once. They are valid only until the row is removed.
   */
  wordsOf(id: number): Int32Array {
    return this.#words[id >>> CHUNK_BITS] as Int32Array
  }

  startOf(id: number): number {
    return (id & CHUNK_MASK) * ROW_WORDS
  }

  /** All ids are lower than this number. */
  get end(): number {
    return this.#words.length << CHUNK_BITS
  }

  hasFlag(id: number, flag: number): boolean {
    return (this.get(id, FLAGS) & flag) !== 0
  }

  /** Returns a row that is zero except for `FLAG.inUse`. */
  add(): number {
    while (this.#firstChunkWithSpace < this.#words.length && this.#freeRowsOf[this.#firstChunkWithSpace] === 0)
      this.#firstChunkWithSpace++
    if (this.#firstChunkWithSpace === this.#words.length) this.#addChunk()
    const chunk = this.#firstChunkWithSpace
    const id = this.#firstFreeRow[chunk] as number
    this.#firstFreeRow[chunk] = this.get(id, BUCKET_NEXT)
    this.#freeRowsOf[chunk] = (this.#freeRowsOf[chunk] as number) - 1
    const from = (id & CHUNK_MASK) * ROW_WORDS
    ;(this.#words[chunk] as Int32Array).fill(0, from, from + ROW_WORDS)
    this.set(id, FLAGS, FLAG.inUse)
    return id
  }

  /** Returns a new row with the same words. */
  copyOf(id: number): number {
    const copy = this.add()
    for (let word = 0; word < ROW_WORDS; word++) this.set(copy, word, this.get(id, word))
    return copy
  }

  remove(id: number): void {
    const chunk = id >>> CHUNK_BITS
    this.set(id, FLAGS, 0)
    this.set(id, BUCKET_NEXT, this.#firstFreeRow[chunk] as number)
    this.#firstFreeRow[chunk] = id
    this.#freeRowsOf[chunk] = (this.#freeRowsOf[chunk] as number) + 1
    if (chunk < this.#firstChunkWithSpace) this.#firstChunkWithSpace = chunk
    if (chunk >= this.#words.length - 2) this.#releaseEmptyChunks()
  }

  #addChunk(): void {
    const chunk = this.#words.length
    const memory = new ArrayBuffer(CHUNK_ROWS * ROW_BYTES)
    this.#words.push(new Int32Array(memory))
    this.#doubles.push(new Float64Array(memory))
    // The id 0 means "no record", so row 0 is never used.
    const first = (chunk << CHUNK_BITS) + (chunk === 0 ? 1 : 0)
    const last = (chunk << CHUNK_BITS) + CHUNK_MASK
    for (let id = first; id < last; id++) this.set(id, BUCKET_NEXT, id + 1)
    this.#firstFreeRow.push(first)
    this.#freeRowsOf.push(last - first + 1)
  }

  /**
   * Releases the empty chunks at the end, except for one. Without it, a store that grows and shrinks by turns would
   * allocate a chunk each time.
   */
  #releaseEmptyChunks(): void {
    while (this.#words.length > 2 && this.#isEmpty(this.#words.length - 1) && this.#isEmpty(this.#words.length - 2)) {
      this.#words.pop()
      this.#doubles.pop()
      this.#firstFreeRow.pop()
      this.#freeRowsOf.pop()
      this.#firstChunkWithSpace = Math.min(this.#firstChunkWithSpace, this.#words.length)
    }
  }

  #isEmpty(chunk: number): boolean {
    return this.#freeRowsOf[chunk] === CHUNK_ROWS
  }
}
