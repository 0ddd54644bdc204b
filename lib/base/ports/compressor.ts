/**
 * Compression, as the core sees it. The simulator uses the real adapter, because both functions are pure.
 *
 * The format is zlib (RFC 1950), which has a checksum. Members store it and send it to each other, so it cannot change.
 * Equal input need not give equal output in two processes, because builds of zlib differ.
 */
export interface Compressor {
  compress(bytes: Uint8Array): Uint8Array
  /** Throws if the input is damaged. It also throws as soon as the output exceeds `bytesMax`, which is at least 1. */
  decompress(bytes: Uint8Array, bytesMax: number): Uint8Array
}
