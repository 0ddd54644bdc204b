/**
 * The bytes of a Map, a Set or an array, with headroom for edits behind them. So a small change of a large value neither
 * encodes nor copies all of it. Written bytes never change. The headroom does not count as memory of the cache.
 */

interface Memory {
  readonly number: number
  writtenBytes: number
}

const memories = new WeakMap<ArrayBufferLike, Memory>()
let lastNumber = 0

/** A copy that can grow by `headroomBytes`. */
export function withHeadroom(bytes: Uint8Array, headroomBytes: number): Uint8Array {
  const memory = new Uint8Array(bytes.length + Math.ceil(headroomBytes))
  memory.set(bytes)
  memories.set(memory.buffer, { number: ++lastNumber, writtenBytes: bytes.length })
  return memory.subarray(0, bytes.length)
}

/** Appends `more` in place. Returns undefined if there is no headroom, or another append has already used it. */
export function grownBy({ buffer, length }: Uint8Array, more: Uint8Array): Uint8Array | undefined {
  const memory = memories.get(buffer)
  if (memory?.writtenBytes !== length || length + more.length > buffer.byteLength) return undefined
  memory.writtenBytes += more.length
  const grown = new Uint8Array(buffer, 0, memory.writtenBytes)
  grown.set(more, length)
  return grown
}

/**
 * The id of the underlying buffer, if the bytes belong to a growing value. Such bytes can be kept without a copy, and
 * later bytes with the same id have them as a prefix. The bytes of a message, in contrast, are in memory that is
 * reused.
 */
export function memoryOf(bytes: Uint8Array): number | undefined {
  return memories.get(bytes.buffer)?.number
}
