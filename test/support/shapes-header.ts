/** The header of `lib/base/codec/message-pack.ts`, for tests that forge a value. */
export function shapesHeader(list: string, hash: number): Uint8Array {
  const header = Buffer.concat([Buffer.alloc(7, 0xc1), Buffer.from(list)])
  header.writeUInt16BE(header.length - 7, 1)
  header.writeUInt32BE(hash, 3)
  return header
}
