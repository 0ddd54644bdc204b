import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { decodeKey, encodeKey, type Key } from '../../lib/base/codec/keys.ts'

const anyPart = fc.oneof(
  fc.string({ unit: 'binary' }),
  fc.constantFrom('', '1', 'true', ',', '"', '\\', '],["', '\0'),
  fc.double({ noNaN: true, noDefaultInfinity: true }),
  fc.integer({ min: -2, max: 2 }),
  fc.boolean()
)
const anyKey: fc.Arbitrary<Key> = fc.oneof(
  fc.string({ unit: 'binary', minLength: 1, maxLength: 100 }),
  fc.array(anyPart, { minLength: 1, maxLength: 6 })
)

it('decodes an encoded key to the same key', async () => {
  await fc.assert(
    fc.property(anyKey, original => {
      const expected = typeof original === 'string' ? original : original.map(part => (Object.is(part, -0) ? 0 : part))
      expect(decodeKey(encodeKey(original, 'c'))).toStrictEqual(expected)
    }),
    { numRuns: 1000 }
  )
})

it('encodes two keys to the same string only if they are equal', async () => {
  await fc.assert(
    fc.property(anyKey, anyKey, (a, b) => (encodeKey(a, 'c') === encodeKey(b, 'c')) === isSameKey(a, b)),
    { numRuns: 2000 }
  )
})

function isSameKey(a: Key, b: Key): boolean {
  if (typeof a === 'string' || typeof b === 'string') return a === b
  return a.length === b.length && a.every((part, i) => part === b[i])
}
