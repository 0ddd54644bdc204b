import { deepStrictEqual, notStrictEqual, ok } from 'node:assert'
import fc from 'fast-check'
import { expect, it, vi } from 'vitest'
import { defaultCodec } from '../../lib/base/codec/values.ts'
import { text, value } from './arbitrary-value.ts'

// An instance of its own, because these tests fill the table of shapes that a whole process shares.
const { decodeRepacked, repack } = await vi.importActual<typeof import('../../lib/base/codec/repack.ts')>(
  '../../lib/base/codec/repack.ts?instance'
)

const AT = { cache: 'c', key: 'sk', allowUndefined: true }

/** Among them are names that mean something to JavaScript, or to the code that msgpackr compiles. */
const name = fc.constantFrom(
  ...['id', 'name', 'price', '$ref', '@type', 'content-type', '_'],
  ...[
    'constructor',
    'toJSON',
    'hasOwnProperty',
    'length',
    'prototype',
    'class',
    'r',
    '0',
    '',
    '-1',
    'größe',
    '"]:r()}//\n'
  ]
)

/** Values like the rows of an application, which is what `repack` is for. */
const { row } = fc.letrec<{ row: unknown; part: unknown }>(tie => ({
  row: fc.dictionary(name, tie('part'), { noNullPrototype: true, maxKeys: 5 }),
  part: fc.oneof(
    { depthSize: 'small', maxDepth: 3 },
    fc.oneof(fc.constantFrom(null, true, false), fc.integer({ min: -200, max: 200 }), fc.maxSafeInteger(), fc.double()),
    text,
    tie('row'),
    fc.array(tie('part'), { maxLength: 4 })
  )
}))

/** Repacks a value as a near entry does. `read` decodes it again. */
function entryOf(original: unknown) {
  const bytes = defaultCodec.encode(original, AT)
  const packed = repack(bytes, defaultCodec.decode(bytes, AT))
  const read = (): unknown => (packed === undefined ? defaultCodec.decode(bytes, AT) : decodeRepacked(packed))
  return { original, read, isRepacked: packed !== undefined }
}

/** Both have the same properties in the same order, and share no object. */
function expectCopy(copy: unknown, other: unknown): void {
  if (typeof copy !== 'object' || copy === null) return
  notStrictEqual(copy, other)
  deepStrictEqual(Object.keys(copy), Object.keys(other as object))
  for (const [name, part] of Object.entries(copy)) expectCopy(part, (other as Record<string, unknown>)[name])
}

/** msgpackr compiles a reader when it has read a shape a few times. */
function expectSameAsCodec({ original, read }: ReturnType<typeof entryOf>): void {
  let previous = defaultCodec.decode(defaultCodec.encode(original, AT), AT)
  for (let i = 0; i < 4; i++) {
    const copy = read()
    deepStrictEqual(copy, previous)
    expectCopy(copy, previous)
    previous = copy
  }
}

it('returns what the default codec does, as a new copy each time', () => {
  let repacked = 0
  fc.assert(
    fc.property(fc.oneof(row, value), original => {
      const entry = entryOf(original)
      expectSameAsCodec(entry)
      if (entry.isRepacked) repacked++
    }),
    { numRuns: 400 }
  )
  expect(repacked).toBeGreaterThan(50)
})

it('returns a value that is larger than its scratch memory', () => {
  const entry = entryOf({ id: 1, name: 'größe'.repeat(20_000) })
  ok(entry.isRepacked)
  expectSameAsCodec(entry)
})

it('keeps earlier values readable, and goes on beyond its limit of shapes', { tags: ['long'] }, () => {
  const shaped = (i: number) => ({ [`field${i}`]: i, id: i })
  const entries = Array.from({ length: 1_500 }, (_, i) => entryOf([shaped(i), shaped(i), shaped(i), shaped(i >> 1)]))
  // More new shapes in one value than msgpackr has ids for.
  entries.push(entryOf(Array.from({ length: 1_200 }, (_, i) => shaped(2_000 + (i >> 2)))))
  ok(entries.every(({ isRepacked }) => isRepacked))
  fc.assert(
    fc.property(row, fc.constantFrom(...entries), (original, earlier) => {
      expectSameAsCodec(entryOf(original))
      expectSameAsCodec(earlier)
    })
  )
  for (const entry of entries) expectSameAsCodec(entry)
})
