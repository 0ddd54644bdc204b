/**
 * The option `compress` of a cache. A compressed value wraps an encoded value of any other format:
 *
 *   format byte │ length of the encoded value (u32, little-endian) │ the encoded value, compressed
 *
 * Every cache decodes this format, and the option only decides what a process writes. So members with and without it
 * share their values, and everything that stores or forwards bytes knows nothing of compression.
 */
import { release } from '../memory.ts'
import type { Compressor } from '../ports/compressor.ts'
import { decodeError, FORMAT, memoryFor, VALUE_BYTES_MAX, type ValueCodec, type ValueLocation } from './values.ts'

const LENGTH_AT = 1
const HEADER_BYTES = 5
/** A smaller value saves too little for the fixed cost of a call of zlib. */
const VALUE_BYTES_MIN = 2 * 1024
/** Each read pays for decompression, so a value must shrink to this share of its length. */
const COMPRESSED_SHARE_MAX = 7 / 8
const WRITE_AGAIN = 'delete the key, or write it again'

/** Adds decompression to a codec, and compression if `compresses` is true. */
export function withCompression(codec: ValueCodec, compressor: Compressor, compresses: boolean): ValueCodec {
  return {
    encode(value, at) {
      const bytes = codec.encode(value, at)
      return compresses ? compressed(compressor, bytes) : bytes
    },
    decode: (bytes, at) => codec.decode(decompressed(compressor, bytes, at), at)
  }
}

/**
 * The length of an encoded value before compression. Limits on the size of a value and on the work of decoding use it,
 * because a few compressed bytes can stand for a thousand times as many.
 */
export function uncompressedLength(bytes: Uint8Array): number {
  return isCompressed(bytes) ? headerOf(bytes).getUint32(LENGTH_AT, true) : bytes.length
}

/** True if two encoded values are equal apart from compression. Throws ERR_MESH_VALUE if one is damaged. */
export function isSameValue(compressor: Compressor, a: Uint8Array, b: Uint8Array): boolean {
  if (uncompressedLength(a) !== uncompressedLength(b)) return false
  return Buffer.compare(decompressed(compressor, a), decompressed(compressor, b)) === 0
}

/** Returns `encoded` itself if compression does not pay. Otherwise `encoded` is released. */
export function compressed(compressor: Compressor, encoded: Uint8Array): Uint8Array {
  // The caller refuses a value above the limit.
  if (encoded.length < VALUE_BYTES_MIN || encoded.length > VALUE_BYTES_MAX) return encoded
  const body = compressor.compress(encoded)
  if (HEADER_BYTES + body.length > encoded.length * COMPRESSED_SHARE_MAX) return encoded
  const bytes = memoryFor(HEADER_BYTES + body.length)
  bytes[0] = FORMAT.compressed
  headerOf(bytes).setUint32(LENGTH_AT, encoded.length, true)
  bytes.set(body, HEADER_BYTES)
  release(encoded)
  return bytes
}

/** The limit is not `maxValueBytes`, because a member with a higher one may have written the value. */
function decompressed(compressor: Compressor, bytes: Uint8Array, at?: ValueLocation): Uint8Array {
  if (!isCompressed(bytes)) return bytes
  const length = uncompressedLength(bytes)
  if (length === 0 || length > VALUE_BYTES_MAX)
    throw decodeError(at, `expected 1 to ${VALUE_BYTES_MAX} bytes after decompression, got ${length}`, WRITE_AGAIN)
  let cause: unknown
  try {
    const encoded = compressor.decompress(bytes.subarray(HEADER_BYTES), length)
    if (encoded.length === length) return encoded
  } catch (error) {
    cause = error
  }
  throw decodeError(at, `its compressed bytes are damaged, or do not expand to ${length} bytes`, WRITE_AGAIN, cause)
}

function isCompressed(bytes: Uint8Array): boolean {
  return bytes[0] === FORMAT.compressed && bytes.length > HEADER_BYTES
}

function headerOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, HEADER_BYTES)
}
