import { describe, expect, it } from 'vitest'
import { zlibCompressor } from '../../../../lib/adapters/zlib.ts'
import { isSameValue, uncompressedLength, withCompression } from '../../../../lib/base/codec/compression.ts'
import { customCodec, defaultCodec, Undecodable, VALUE_BYTES_MAX } from '../../../../lib/base/codec/values.ts'
import { AllocationMeter } from '../../../property/fuzz/allocation.ts'
import { Dice } from '../../../property/fuzz/dice.ts'

const AT = { cache: 'pages', key: 'home' }
const PAGE = 'page'.repeat(2_000)
const on = withCompression(defaultCodec, zlibCompressor, true)
const off = withCompression(defaultCodec, zlibCompressor, false)

/** A compressed value as another member might send it. */
function forged(encoded: Uint8Array, claimedLength = encoded.length): Buffer {
  const header = Buffer.of(7, 0, 0, 0, 0)
  header.writeUInt32LE(claimedLength, 1)
  return Buffer.concat([header, zlibCompressor.compress(encoded)])
}

describe('a large value', () => {
  it.each([
    ['string', PAGE],
    ['object', { title: 'home', page: PAGE }],
    ['Map', new Map([['page', PAGE]])],
    ['Buffer', Buffer.from(PAGE)],
    ['Uint8Array', new Uint8Array(8_000)]
  ])('shrinks, and is decoded with and without the option: %s', (_, value) => {
    const bytes = on.encode(value, AT)
    const plain = off.encode(value, AT)
    expect(plain).toEqual(defaultCodec.encode(value, AT))
    expect(bytes.length).toBeLessThan(plain.length / 10)
    expect(uncompressedLength(bytes)).toBe(plain.length)
    for (const decoded of [on.decode(bytes), off.decode(bytes), on.decode(plain)]) expect(decoded).toStrictEqual(value)
  })

  it('of the codec of an application is decoded only by that codec', () => {
    const text = customCodec({ encode: value => Buffer.from(`${value}`), decode: bytes => `${Buffer.from(bytes)}` })
    const codec = withCompression(text, zlibCompressor, true)
    const bytes = codec.encode(PAGE, AT)
    expect(bytes.length).toBeLessThan(PAGE.length / 10)
    expect(codec.decode(bytes)).toBe(PAGE)
    expect(() => on.decode(bytes)).toThrow('it was written with a codec')
  })

  it('is the same value with and without compression', () => {
    expect(isSameValue(zlibCompressor, on.encode(PAGE, AT), off.encode(PAGE, AT))).toBe(true)
    expect(isSameValue(zlibCompressor, on.encode(PAGE, AT), on.encode(PAGE.toUpperCase(), AT))).toBe(false)
  })

  it('is decoded from the bytes that the first release writes', () => {
    const hex = [
      '07441f00007801edd2310d00300800c15409566aa543c38a5ed420841bdec0e74ec7ad975f1e30c0',
      '00030c30c000030c30c000030c30c000030c30c000030c30c000030c30c000030c6c3730c4dd9c7f'
    ].join('')
    expect(off.decode(Buffer.from(hex, 'hex'))).toBe(PAGE)
  })
})

it('compression begins at 2 KiB, with the format byte', () => {
  expect(on.encode(Buffer.alloc(2_046), AT)).toHaveLength(2_047)
  expect(on.encode(Buffer.alloc(2_047), AT).length).toBeLessThan(100)
})

it('a value that would shrink by less than an eighth is not compressed', () => {
  const value = Buffer.concat([new Dice('noise').bytes(9_000), Buffer.alloc(1_000)])
  expect(on.encode(value, AT)).toEqual(off.encode(value, AT))
})

describe('decoding refuses', () => {
  const encoded = defaultCodec.encode(PAGE, AT)
  const wrongChecksum = forged(encoded)
  wrongChecksum.writeUInt32BE(0, wrongChecksum.length - 4)

  it.each([
    ['a wrong checksum', wrongChecksum, 'its compressed bytes are damaged'],
    ['a truncated value', forged(encoded).subarray(0, 30), 'its compressed bytes are damaged'],
    ['a value that is longer than it claims', forged(encoded, 100), 'do not expand to 100 bytes'],
    ['a value that is shorter than it claims', forged(encoded, 9_000), 'do not expand to 9000 bytes'],
    ['a length of 0', forged(encoded, 0), 'after decompression, got 0'],
    ['a length above the limit', forged(encoded, VALUE_BYTES_MAX + 1), 'after decompression, got 14680065'],
    ['a value that was compressed twice', forged(forged(encoded)), 'its first byte is unknown']
  ])('%s', (_, bytes, problem) => {
    const decode = () => off.decode(bytes, AT)
    expect(decode).toThrow(Undecodable)
    expect(decode).toThrow(expect.objectContaining({ code: 'ERR_MESH_VALUE', ...AT }))
    expect(decode).toThrow(problem)
  })

  it('a decompression bomb before it has expanded', { tags: ['long'] }, () => {
    const bomb = forged(new Uint8Array(64 * 1024 ** 2), 10_000)
    const decode = () => expect(() => off.decode(bomb, AT)).toThrow(Undecodable)
    expect(new AllocationMeter().knownBytesOf(decode)).toBeLessThan(1024 ** 2)
  })
})
