/** Compression with the zlib of Node. It is synchronous, like the rest of the encoding of a value. */
import { constants, deflateSync, inflateSync } from 'node:zlib'
import type { Compressor } from '../base/ports/compressor.ts'

/** No input of this format expands by more. */
const RATIO_MAX = 1_032

export const zlibCompressor: Compressor = {
  compress: bytes => deflateSync(bytes, { level: constants.Z_BEST_SPEED }),
  decompress(bytes, bytesMax) {
    const outputBytesMax = Math.min(bytesMax, bytes.length * RATIO_MAX)
    // One chunk holds all of the output, so nothing is copied. If it were full, Node would allocate a second one.
    const chunkSize = Math.max(outputBytesMax + 1, constants.Z_MIN_CHUNK)
    return inflateSync(bytes, { chunkSize, maxOutputLength: bytesMax })
  }
}
