import { deepStrictEqual } from 'node:assert'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { DEPTH_MAX } from '../../../../lib/base/codec/check-encodable.ts'
import { customCodec, defaultCodec, freeze, type UserCodec } from '../../../../lib/base/codec/values.ts'
import { isMeshError } from '../../../../lib/base/errors.ts'

const AT = { cache: 'products', key: 's42' }

function roundTrip(value: unknown): unknown {
  return defaultCodec.decode(defaultCodec.encode(value, { ...AT, allowUndefined: true }), AT)
}

describe('the default codec', () => {
  it.each([
    ['numbers at the edges of their encodings', [2 ** 31, 2 ** 32, 2 ** 53, -(2 ** 31) - 1, 1e300, 5e-324, -Infinity]],
    [
      'dates, odd ones too',
      [new Date(0), new Date(-1), new Date(1_700_000_000_123), new Date(8.64e15), new Date(-8.64e15)]
    ],
    ['floats of 16 bits', Float16Array.of(0.5, -2, 65_504)],
    ['bigints of any size', [0n, -1n, 2n ** 63n, -(2n ** 64n), 2n ** 5000n, -(2n ** 5000n) - 1n]],
    [
      'keys that look like something else',
      { '': 1, 1: 2, '01': 3, constructor: 'x', toJSON: 4, hasOwnProperty: 5, length: 6 }
    ],
    ['an object of very many keys', Object.fromEntries(Array.from({ length: 70_000 }, (_, i) => [`k${i}`, i]))],
    ['objects of many shapes', Array.from({ length: 300 }, (_, i) => ({ [`p${i}`]: { [`q${i}`]: i } }))]
  ])('gives back %s', { tags: ['long'] }, (_, value) => {
    deepStrictEqual(roundTrip(value), value)
  })

  it('gives back a key __proto__ as an own property, and changes no prototype', () => {
    const json = '{"a":1,"__proto__":{"admin":true},"constructor":{"prototype":{"admin":true}},"__proto_":2}'
    const copy = roundTrip(JSON.parse(json))
    expect(JSON.stringify(copy)).toBe(json)
    expect(Object.getPrototypeOf(copy)).toBe(Object.prototype)
    expect({}).not.toHaveProperty('admin')
  })

  it('needs only a few more bytes for a long string with half an emoji', () => {
    expect(defaultCodec.encode(`${'x'.repeat(10_000)}\ud83d`, AT).length).toBeLessThan(10_020)
  })

  it.each([
    ['arrays', '[', '1', ']'],
    ['objects', '{"a":', '1', '}'],
    ['arrays around a rich value', '[', '"\\ud83d"', ']'],
    ['objects whose last key is __proto__', '{"a":', '1', ',"__proto__":1}']
  ])('gives back %s that are nested to the limit', (_, open, innermost, close) => {
    const json = open.repeat(DEPTH_MAX) + innermost + close.repeat(DEPTH_MAX)
    const copy = roundTrip(JSON.parse(json))
    expect(freeze(copy)).toBe(true)
    expect(JSON.stringify(copy)).toBe(json)
  })

  it('gives back an invalid date as one', () => {
    expect((roundTrip([new Date(Number.NaN)]) as Date[])[0]?.getTime()).toBeNaN()
  })

  it('keeps bytes as they are, with one byte before them', () => {
    const buffer = Buffer.from([1, 2, 3])
    expect(defaultCodec.encode(buffer, AT)).toHaveLength(4)
    expect(Buffer.isBuffer(roundTrip(buffer))).toBe(true)
    const plain = roundTrip(new Uint8Array(buffer))
    expect(Object.getPrototypeOf(plain)).toBe(Uint8Array.prototype)
  })

  it('lets an object without a prototype come back as a plain one', () => {
    deepStrictEqual(roundTrip(Object.assign(Object.create(null), { a: 1 })), { a: 1 })
  })

  it('makes two copies of what is shared', () => {
    const shared = { n: 1, s: new Set([1]) }
    const copy = roundTrip({ a: shared, b: [shared] }) as { a: typeof shared; b: (typeof shared)[] }
    deepStrictEqual(copy, { a: shared, b: [shared] })
    expect(copy.a).not.toBe(copy.b[0])
  })

  it('takes the built-in types of another realm for what they are', async () => {
    const { runInNewContext } = await import('node:vm')
    const foreign: unknown = runInNewContext('({ m: new Map([[1, [2]]]), d: new Date(5), u: new Uint8Array([1]) })')
    deepStrictEqual(roundTrip(foreign), { m: new Map([[1, [2]]]), d: new Date(5), u: new Uint8Array([1]) })
  })

  it('refuses a typed array that a later runtime may add', async () => {
    class Float8Array extends Uint8Array {}
    Object.defineProperty(Float8Array.prototype, 'BYTES_PER_ELEMENT', { value: 1 })
    // The module captures this getter when it loads.
    const getter = vi.spyOn(Object.getPrototypeOf(Uint8Array.prototype), Symbol.toStringTag as never, 'get')
    onTestFinished(() => getter.mockRestore())
    vi.resetModules()
    const { defaultCodec: codec } = await import('../../../../lib/base/codec/values.ts')
    getter.mockReturnValue('Float8Array')
    expect(() => codec.encode({ weights: new Float8Array(1) }, AT)).toThrow('value.weights is a Float8Array')
  })

  it('returns memory that later values do not write to', () => {
    const first = defaultCodec.encode({ text: 'first' }, AT)
    const before = first.slice()
    for (let i = 0; i < 50; i++) defaultCodec.encode({ text: 'other'.repeat(i) }, AT)
    expect(first).toEqual(before)
    const large = defaultCodec.encode('x'.repeat(5_000), AT)
    expect(large.buffer.byteLength).toBe(large.byteLength)
  })

  it('refuses undefined where it is not allowed', () => {
    expect(() => defaultCodec.encode(undefined, AT)).toThrow(/value is undefined.*store null/)
  })

  it('names the cache, the key and the path in a refusal', () => {
    const message = expect.stringContaining('value.price.amount is a symbol')
    const refusal = expect.objectContaining({ ...AT, code: 'ERR_MESH_VALUE', message })
    expect(() => defaultCodec.encode({ price: { amount: Symbol('x') } }, AT)).toThrow(refusal)
  })

  it('keeps the error of a getter as its cause', () => {
    const cause = new Error('lazy')
    const value = {
      get relation() {
        throw cause
      }
    }
    expect(() => defaultCodec.encode(value, AT)).toThrow(expect.objectContaining({ code: 'ERR_MESH_VALUE', cause }))
  })

  it('tells a value that unfolds without end from one that is merely unfit', () => {
    let doubled: unknown = ['x'.repeat(1000)]
    for (let i = 0; i < 40; i++) doubled = [doubled, doubled]
    const refusal = expect.objectContaining({ code: 'ERR_MESH_VALUE_TOO_LARGE' })
    expect(() => defaultCodec.encode(doubled, AT)).toThrow(refusal)
  })

  it('turns every damage into an error that holds nothing of the data', () => {
    const bytes = defaultCodec.encode({ secret: 'hunter2hunter2', when: new Date(5), many: [1, 2, 3] }, AT)
    for (let length = 0; length < bytes.length; length++) expectQuietFailure(bytes.slice(0, length))
    expectQuietFailure(Uint8Array.of(...bytes, 0))
    expectQuietFailure(Uint8Array.of(200, 1, 2))
    expectQuietFailure(Uint8Array.of(1, ...new Array(100_000).fill(0x91)))
  })
})

describe('bytes that no encoder has written', () => {
  const PLAIN = 1
  const RICH = 5
  /** Extension `type` of MessagePack around the array ['x', 'y']. */
  const extension = (type: number): number[] => [0xc7, 0, type, 0x92, 0xa1, 0x78, 0xa1, 0x79]

  it.each([
    ['an Error', extension(0x65)],
    ['a RegExp', extension(0x78)],
    ['a Set', extension(0x73)],
    ['a timestamp of an unknown size', [0xd5, 0xff, 0, 1]],
    ['the byte that MessagePack never uses', [0xc1]]
  ])('are refused if they stand for %s, at every depth', (_, bytes) => {
    for (const format of [PLAIN, RICH])
      for (const around of [[], [0x81, 0xa1, 0x61], format === RICH ? [0x92, 0] : [0x91]])
        expectQuietFailure(Uint8Array.of(format, ...around, ...bytes))
  })

  it('are refused if they make an object with a key that objects cannot have', () => {
    for (const key of [[7], [0x92, 0, 1]]) expectQuietFailure(Uint8Array.of(RICH, 0x93, 7, ...key, 0x81, 0xa1, 0x61, 1))
  })

  it('are refused if an escaped string is other JSON', () => {
    expectQuietFailure(Uint8Array.of(RICH, 0x92, 5, 0xa2, ...Buffer.from('{}')))
  })
})

function expectQuietFailure(bytes: Uint8Array): void {
  let thrown: unknown
  try {
    defaultCodec.decode(bytes, AT)
  } catch (error) {
    thrown = error
  }
  if (!isMeshError(thrown, 'ERR_MESH_VALUE')) throw new Error(`${bytes.length} bytes were decoded`)
  expect(thrown).toMatchObject({ cache: 'products', key: 's42' })
  expect(thrown.cause).toBeUndefined()
  expect(thrown.message).not.toContain('hunter2')
}

describe('a codec of the user', () => {
  class Money {
    readonly cents: number
    constructor(cents: number) {
      this.cents = cents
    }
  }
  const money: UserCodec = {
    encode: value => Buffer.from(String((value as Money).cents)),
    decode: bytes => new Money(Number(Buffer.from(bytes).toString()))
  }
  const codec = customCodec(money)

  it('brings back what it likes', () => {
    const back = codec.decode(codec.encode(new Money(1999), AT), AT)
    expect(back).toBeInstanceOf(Money)
    expect(back).toEqual(new Money(1999))
  })

  it('is not asked about undefined', () => {
    expect(codec.decode(codec.encode(undefined, { ...AT, allowUndefined: true }))).toBeUndefined()
    expect(() => codec.encode(undefined, AT)).toThrow(expect.objectContaining({ code: 'ERR_MESH_VALUE' }))
  })

  it('is needed to read what it wrote, and reads nothing else', () => {
    expect(() => defaultCodec.decode(codec.encode(new Money(1), AT))).toThrow(/a codec that this cache does not have/)
    expect(() => codec.decode(defaultCodec.encode({ cents: 1 }, AT))).toThrow(/without the codec of this cache/)
  })

  it('is held to answer with bytes at once', () => {
    const late = customCodec({
      encode: (async () => new Uint8Array(1)) as unknown as UserCodec['encode'],
      decode: bytes => bytes
    })
    expect(() => late.encode(1, AT)).toThrow(/expected a Uint8Array.*Promise/)
  })

  it('is refused if it returns a string, and the error does not quote the value', () => {
    const json = customCodec({ encode: JSON.stringify as never, decode: bytes => bytes })
    expect(() => json.encode({ password: 'hunter2' }, AT)).toThrow(/got a string: wrap it in Buffer.from\(\)$/)
  })

  it('is refused if it decodes to a promise', () => {
    const late = customCodec({ encode: () => Uint8Array.of(1), decode: bytes => Promise.resolve(bytes) })
    expect(() => late.decode(late.encode(1, AT), AT)).toThrow(/got a Promise/)
  })

  it('does not crash the process with a promise that rejects', () => {
    const rejected = () => Promise.reject(new Error('broken')) as never
    const bytes = customCodec({ encode: () => Uint8Array.of(1), decode: rejected }).encode(1, AT)
    const late = customCodec({ encode: rejected, decode: rejected })
    // An unhandled rejection fails the run.
    expect(() => late.encode(1, AT)).toThrow(/without async/)
    expect(() => late.decode(bytes, AT)).toThrow(/without async/)
  })

  it('fails with its own error as the cause', () => {
    const cause = new Error('no')
    const fail = (): never => {
      throw cause
    }
    const broken = customCodec({ encode: fail, decode: fail })
    const refusal = expect.objectContaining({ code: 'ERR_MESH_VALUE', cause })
    expect(() => broken.encode(1, AT)).toThrow(refusal)
    expect(() => broken.decode(Uint8Array.of(3, 1), AT)).toThrow(refusal)
  })

  it('gets bytes of its own', () => {
    const kept: Uint8Array[] = []
    const keeper = customCodec({ encode: () => Uint8Array.of(7), decode: bytes => kept.push(bytes) })
    const frame = Buffer.from(keeper.encode(1, AT))
    keeper.decode(frame)
    frame.fill(0)
    expect(kept[0]).toEqual(Uint8Array.of(7))
  })
})

describe('a value that callers share', () => {
  it('is frozen all the way down', () => {
    const value = { a: [{ b: 1 }], c: 'text', d: null, e: undefined }
    expect(freeze(value)).toBe(true)
    expect([value, value.a, value.a[0]].every(Object.isFrozen)).toBe(true)
    for (const plain of [1, 'text', true, null, undefined, 7n]) expect(freeze(plain)).toBe(true)
  })

  it.each([
    ['a Map', new Map([['a', 1]])],
    ['a Set', new Set([1])],
    ['a Date', new Date(7)],
    ['bytes', Buffer.from('ab')],
    ['numbers', Float64Array.of(1)],
    ['memory', new ArrayBuffer(8)]
  ])('is not shared with %s in it', (_, part) => {
    expect(freeze(part)).toBe(false)
    const value = { before: { a: 1 }, part, after: [1] }
    expect(freeze(value)).toBe(false)
    expect([value, value.before, value.after].every(Object.isFrozen)).toBe(true)
  })
})

describe('a value that somebody has frozen already', () => {
  it('is not shared, because nobody knows how deeply it is frozen', () => {
    expect(freeze(Object.freeze({ at: new Date(7) }))).toBe(false)
    expect(freeze({ part: Object.freeze({ a: 1 }) })).toBe(false)
  })

  it('is not shared if it contains itself', () => {
    const value: { self?: unknown } = {}
    value.self = value
    expect(freeze(value)).toBe(false)
  })
})
