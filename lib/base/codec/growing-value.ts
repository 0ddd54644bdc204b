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

/** A copy that can grow by so many bytes. */
export function withHeadroom(bytes: Uint8Array, headroomBytes: number): Uint8Array {
  const memory = new Uint8Array(bytes.length + Math.ceil(headroomBytes))
  memory.set(bytes)
  memories.set(memory.buffer, { number: ++lastNumber, writtenBytes: bytes.length })
  return memory.subarray(0, bytes.length)
}

/** The same bytes with more behind them. Undefined if there is no headroom, or if other bytes have taken it. */
export function grownBy({ buffer, length }: Uint8Array, more: Uint8Array): Uint8Array | undefined {
  const memory = memories.get(buffer)
  if (memory?.writtenBytes !== length || length + more.length > buffer.byteLength) return undefined
  memory.writtenBytes += more.length
  const grown = new Uint8Array(buffer, 0, memory.writtenBytes)
  grown.set(more, length)
  return grown
}

/**
 * The number of the memory, if the bytes are those of a growing value. Then they need no copy to last, and later bytes with
 * this number begin with the same ones. Bytes of a message lie in memory that is used again.
 */
export function memoryOf(bytes: Uint8Array): number | undefined {
  return memories.get(bytes.buffer)?.number
}
