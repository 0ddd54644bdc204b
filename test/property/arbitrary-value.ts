import * as fc from 'fast-check'

/** Among them are both halves of an emoji, and what JSON escapes. */
const awkwardUnit = fc.constantFrom('\ud83d', '\ude00', '\ufeff', '\ufffd', '\0', '"', '\\', 'u', 'é')

/** Some strings are long, some begin with a byte order mark, and some have lone surrogates. */
export const text = fc.oneof(
  { weight: 5, arbitrary: fc.string({ unit: 'binary' }) },
  { weight: 1, arbitrary: fc.string({ unit: awkwardUnit, maxLength: 100, size: 'medium' }) },
  { weight: 1, arbitrary: fc.string({ unit: 'binary', minLength: 60, maxLength: 300 }) },
  { weight: 1, arbitrary: fc.string({ unit: 'binary', minLength: 20, maxLength: 80 }).map(rest => `\ufeff${rest}`) }
)

const bytes = fc.oneof(
  fc.uint8Array().map(view => Buffer.from(view)),
  fc.uint8Array(),
  // A view of a larger buffer. The bytes around it must not be encoded.
  fc.uint8Array({ minLength: 2 }).map(view => view.subarray(1, view.length - 1)),
  fc.int8Array(),
  fc.uint8ClampedArray(),
  fc.int16Array(),
  fc.uint16Array(),
  fc.int32Array(),
  fc.uint32Array(),
  fc.float32Array(),
  fc.float64Array(),
  fc.bigInt64Array(),
  fc.bigUint64Array(),
  fc.uint8Array().map(view => Uint8Array.from(view).buffer),
  fc.uint8Array().map(view => new DataView(Uint8Array.from(view).buffer))
)

const scalar = fc.oneof(
  fc.constantFrom(null, undefined, true, false, -0, Number.NaN, Number.POSITIVE_INFINITY),
  fc.integer(),
  fc.double(),
  fc.bigInt(),
  fc.date({ noInvalidDate: true }),
  text,
  bytes
)

/** Most are names of records. Some mean something to JavaScript, to msgpackr, or to the code that it compiles. */
const name = fc.constantFrom(
  ...['id', 'name', 'price', '$ref', '@type', 'content-type', '_', 'r', 'class', '__keys__'],
  ...['__proto__', '__proto_', 'then', 'toString', 'valueOf', '-1', '01', '4294967295'],
  ...['constructor', 'toJSON', 'hasOwnProperty', 'length', 'prototype', '0', '', 'a,b', 'a;b', '"]:r()}//\n']
)

/** Like the rows of an application: records with the types of JSON and Dates. */
export const row: fc.Arbitrary<unknown> = fc.letrec<{ row: unknown; part: unknown }>(tie => ({
  row: fc.dictionary(name, tie('part'), { noNullPrototype: true, maxKeys: 4 }),
  part: fc.oneof(
    { depthSize: 'small', maxDepth: 3 },
    fc.oneof(fc.constantFrom(null, true), fc.integer({ min: -200, max: 200 }), fc.double(), fc.string()),
    fc.date({ noInvalidDate: true }),
    tie('row'),
    fc.array(tie('part'), { maxLength: 4 })
  )
})).row

/** Small integers are also the codes that begin the arrays of `rich-types.ts`. */
const jsonNumber = fc.oneof(
  fc.constantFrom('-0', '1e999', '-1e999', '1e-999', '9007199254740993'),
  fc.nat(9).map(String),
  fc.double({ noNaN: true, noDefaultInfinity: true }).map(String)
)

const quoted = fc.oneof(name, text).map(string => JSON.stringify(string))

/** Documents for `JSON.parse`. They are built as text, because `JSON.stringify` writes neither -0 nor 1e999. */
export const json: fc.Arbitrary<string> = fc.letrec<{ json: string; member: string }>(tie => ({
  json: fc.oneof(
    { depthSize: 'medium', maxDepth: 4, withCrossShrink: true },
    fc.oneof(fc.constantFrom('null', 'true', 'false'), jsonNumber, quoted),
    fc.array(tie('json'), { maxLength: 4 }).map(items => `[${items.join()}]`),
    fc.array(tie('member'), { maxLength: 4 }).map(members => `{${members.join()}}`)
  ),
  member: fc.tuple(quoted, tie('json')).map(pair => pair.join(':'))
})).json

/** Every kind of value that the codec supports, also nested in each other. */
export const value: fc.Arbitrary<unknown> = fc.letrec<{ value: unknown }>(tie => ({
  value: fc.oneof(
    { depthSize: 'small', maxDepth: 4, withCrossShrink: true },
    scalar,
    row,
    fc.dictionary(name, tie('value'), { noNullPrototype: true, maxKeys: 4 }),
    fc.array(tie('value'), { maxLength: 4 }),
    fc.dictionary(text, tie('value'), { noNullPrototype: true, maxKeys: 4 }),
    fc.array(fc.tuple(tie('value'), tie('value')), { maxLength: 4 }).map(entries => new Map(entries)),
    fc.array(tie('value'), { maxLength: 4 }).map(members => new Set(members))
  )
})).value
