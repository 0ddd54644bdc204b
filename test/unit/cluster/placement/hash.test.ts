import { describe, expect, it } from 'vitest'
import { hash32, hash52, hash64, saltOf } from '../../../../lib/cluster/placement/hash.ts'

/** The key of the published test vectors: the bytes 00 01 … 07. */
const KEY = { low: 0x03020100, high: 0x07060504 }

/** The input of the published test vectors: the bytes 00 01 02 …, with two in each code unit. */
function input(bytes: number): string {
  let text = ''
  for (let i = 0; i < bytes; i += 2) text += String.fromCharCode(i | ((i + 1) << 8))
  return text
}

describe('HalfSipHash-2-4', () => {
  it.each([
    [0, 0x5b9f35a9],
    [2, 0x03a662fa],
    [4, 0x89466e2a],
    [6, 0x23fc6358],
    [8, 0x8f84b8d0],
    [10, 0x3479b094],
    [12, 0x2f87f057],
    [14, 0x7cf8ffd6],
    [62, 0x7a9983bd]
  ])('gives the published 32 bits of %i bytes', (bytes, expected) => {
    expect(hash32(input(bytes), KEY)).toBe(expected)
  })

  it.each([
    [0, 0x591f8d21, 0xc83cb8b9],
    [2, 0xef394f06, 0x57eb507c],
    [4, 0x178ae7d5, 0xa12ee55b],
    [6, 0x35913ece, 0x25bca28a],
    [62, 0xb53a0bf9, 0x9366d472]
  ])('gives the published 64 bits of %i bytes', (bytes, low, high) => {
    expect(hash64(input(bytes), KEY)).toEqual({ low, high })
  })

  it('counts the length of a long string modulo 256, as the reference code does', () => {
    expect(hash32('long text '.repeat(30), KEY)).toBe(2_405_822_354)
  })
})

describe('salts', () => {
  it('differ by name and by the salt that they are within', () => {
    const shop = saltOf('shop')
    const other = saltOf('other')
    const salts = [shop, saltOf('shoq'), saltOf('products', shop), saltOf('products', other), saltOf('', shop)]
    expect(new Set(salts.map(({ low, high }) => `${low} ${high}`)).size).toBe(salts.length)
  })

  it('never change, because members of different releases must agree', () => {
    expect(saltOf('shop')).toEqual({ low: 1_348_722_955, high: 4_216_807_387 })
    expect(hash52('shop')).toBe(4421640115183883)
  })
})

describe('hash52', () => {
  it('is an exact integer', () => {
    for (let i = 0; i < 1000; i++) {
      const hash = hash52(`${i}`, KEY)
      expect(Number.isSafeInteger(hash) && hash >= 0 && hash < 2 ** 52).toBe(true)
    }
  })
})
