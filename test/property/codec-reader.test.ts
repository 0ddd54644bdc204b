/** Compares our reader of MessagePack with msgpackr's decoder, on sound and on damaged bytes. */
import { deepStrictEqual, ok } from 'node:assert'
import { isDeepStrictEqual } from 'node:util'
import * as fc from 'fast-check'
import { Unpackr } from 'msgpackr'
import { it } from 'vitest'
import { inspect } from '../../lib/base/codec/check-encodable.ts'
import { NO_CLASSES } from '../../lib/base/codec/classes.ts'
import { unpack } from '../../lib/base/codec/message-pack.ts'
import { WINDOW_BYTES } from '../../lib/base/codec/read-items.ts'
import { ShapeList, shapesOf } from '../../lib/base/codec/shapes.ts'
import { defaultCodec, Undecodable } from '../../lib/base/codec/values.ts'
import { row, value } from './arbitrary-value.ts'

const AT = { cache: 'c', key: 'sk' }
/** Enough to use both the loop and the compiled reader of a shape. */
const READS = 5

/** In an array, every value is written as MessagePack. */
const encodeInArray = (...parts: unknown[]): Buffer => Buffer.from(defaultCodec.encode(parts, AT))

function unpackByMsgpackr(bytes: Buffer): unknown {
  const hasHeader = bytes[1] === 0xc1
  const start = hasHeader ? 8 + bytes.readUInt16BE(2) : 1
  const shapes = hasHeader ? bytes.toString('latin1', 8, start).split(';') : []
  const structures = shapes.map(shape => shape.split(','))
  return new Unpackr({ structures, mapsAsObjects: true, copyBuffers: true }).unpack(bytes.subarray(start))
}

/** Lengths and numbers on both sides of each change of token. */
const edge = fc
  .tuple(fc.constantFrom(4, 5, 6, 7, 8, 10, 12, 15, 16), fc.integer({ min: -1, max: 1 }))
  .map(([power, offset]) => 2 ** power + offset)
const sized = fc.oneof(
  edge.chain(number => fc.constantFrom(number, -number)),
  edge.chain(length => fc.constantFrom('x'.repeat(length), `${'x'.repeat(length - 2)}é`)),
  edge.map(length => Buffer.alloc(length, length)),
  edge.map(length => Array.from({ length }, (_, i) => i)),
  edge.map(length => Object.fromEntries(Array.from({ length }, (_, i) => [`/${i}`, i])))
)

it('reads every supported value as msgpackr does', { tags: ['long'] }, async () => {
  await fc.assert(
    fc.property(fc.oneof(value, row), original => {
      const bytes = encodeInArray(original)
      const expected = unpackByMsgpackr(bytes)
      for (let i = 0; i < READS; i++) deepStrictEqual(unpack(bytes, 1), expected)
    }),
    { numRuns: 500 }
  )
})

it('reads items of every size as msgpackr does', { tags: ['long'] }, async () => {
  await fc.assert(
    fc.property(sized, original => {
      const bytes = encodeInArray(original, 'behind')
      // A diff of such long values would take minutes.
      ok(isDeepStrictEqual(unpack(bytes, 1), unpackByMsgpackr(bytes)))
    }),
    { numRuns: 100 }
  )
})

it('reads a value that straddles the end of the window', { tags: ['long'] }, async () => {
  await fc.assert(
    fc.property(value, fc.nat(100), (original, bytesBeforeEnd) => {
      const bytes = encodeInArray(Buffer.alloc(WINDOW_BYTES - bytesBeforeEnd), original, 'behind')
      ok(isDeepStrictEqual(unpack(bytes, 1), unpackByMsgpackr(bytes)))
    }),
    { numRuns: 300 }
  )
})

it('refuses every value that is cut short', { tags: ['long'] }, async () => {
  await fc.assert(
    fc.property(value, fc.constantFrom(0, WINDOW_BYTES), fc.nat(), (original, paddingBytes, cut) => {
      const bytes = encodeInArray(Buffer.alloc(paddingBytes), original)
      // The window now has the missing bytes, which must not be used.
      defaultCodec.decode(bytes)
      ok(isRefused(bytes.subarray(0, -1 - (cut % (bytes.length - paddingBytes - 1)))))
    }),
    { numRuns: 300 }
  )
})

it('refuses a damaged value with a typed error, or reads it as msgpackr does', { tags: ['long'] }, async () => {
  await fc.assert(
    fc.property(fc.oneof(value, row), fc.nat(), fc.nat(255), (original, position, byte) => {
      const bytes = encodeInArray(original)
      bytes[1 + (position % (bytes.length - 1))] = byte
      if (!isRefused(bytes)) deepStrictEqual(comparable(unpack(bytes, 1)), comparable(unpackByMsgpackr(bytes)))
    }),
    { numRuns: 1_500 }
  )
})

function isRefused(bytes: Uint8Array): boolean {
  try {
    defaultCodec.decode(bytes, AT)
    return false
  } catch (error) {
    if (error instanceof Undecodable) return true
    throw error
  }
}

/**
 * Leaves out what is not defined for damaged bytes. msgpackr ignores the high bits of a timestamp, and its several decoders
 * of strings differ in what they make of invalid UTF-8 and of a byte order mark.
 */
function comparable(plain: unknown): unknown {
  if (plain instanceof Date) return Date
  if (typeof plain === 'string') return plain.replace(/[^\0-\x7f]/g, '')
  if (typeof plain !== 'object' || plain === null || plain instanceof Buffer) return plain
  if (Array.isArray(plain)) return plain.map(comparable)
  return new Map(Object.entries(plain).map(([name, part]) => [comparable(name), comparable(part)]))
}

it('finds the same shapes while it checks a plain value as in a walk of its own', async () => {
  await fc.assert(
    fc.property(fc.oneof(fc.jsonValue(), row), original => {
      const shapes = new ShapeList()
      fc.pre(inspect(original, NO_CLASSES, shapes) === 'plain')
      deepStrictEqual(shapes, shapesOf(original))
    })
  )
})
