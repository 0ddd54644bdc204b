import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { ByteReader, ByteWriter, Malformed } from '../../../lib/base/bytes.ts'

const text = fc.string({ unit: 'binary' })

type Step = { put(to: ByteWriter): void; take(from: ByteReader): unknown; value: unknown }
const step: fc.Arbitrary<Step> = fc.oneof(
  fc.integer({ min: 0, max: 255 }).map(n => ({ put: to => to.u8(n), take: from => from.u8(), value: n }) as Step),
  fc
    .integer({ min: 0, max: 2 ** 32 - 1 })
    .map(n => ({ put: to => to.u32(n), take: from => from.u32(), value: n }) as Step),
  fc.double().map(n => ({ put: to => to.f64(n), take: from => from.f64(), value: n }) as Step),
  text.map(s => ({ put: to => to.text(s), take: from => from.text(10_000, 'text'), value: s }) as Step),
  fc
    .uint8Array({ maxLength: 700 })
    .map(b => ({ put: to => to.bytes(b), take: from => from.bytes(10_000, 'bytes'), value: b }) as Step)
)

describe('what a ByteWriter writes', () => {
  it('a ByteReader reads back, whatever the order and however small the first buffer', async () => {
    await fc.assert(
      fc.property(fc.array(step), fc.integer({ min: 0, max: 40 }), (steps, capacity) => {
        const to = new ByteWriter(new Uint8Array(capacity))
        for (const { put } of steps) put(to)
        const from = new ByteReader(to.finish())
        for (const { take, value } of steps) expect(take(from)).toStrictEqual(value)
        from.end('all')
      })
    )
  })

  it('keeps a byte order mark', () => {
    const to = new ByteWriter()
    to.text('\ufeffa')
    expect(new ByteReader(to.finish()).text(100, 'text')).toBe('\ufeffa')
  })

  it('can be filled in afterwards', () => {
    const to = new ByteWriter(new Uint8Array(4))
    to.u32(0)
    to.f64(0)
    to.text('tail')
    to.patchU32(0, 7)
    to.patchF64(4, 0.5)
    const from = new ByteReader(to.finish())
    expect([from.u32(), from.f64(), from.text(9, 'text')]).toEqual([7, 0.5, 'tail'])
  })
})

describe('a ByteReader', () => {
  it('refuses to read past the end, and to leave bytes unread', () => {
    for (const read of [
      (from: ByteReader) => from.u32(),
      (from: ByteReader) => from.f64(),
      (from: ByteReader) => from.text(10, 'name'),
      (from: ByteReader) => from.narrow(4),
      (from: ByteReader) => from.end('message')
    ])
      expect(() => read(new ByteReader(Uint8Array.of(1, 0, 0)))).toThrow(Malformed)
  })

  it('checks a length against its limit and then against the bytes that are there', () => {
    const claim = Uint8Array.of(255, 255, 255, 255, 1)
    expect(() => new ByteReader(claim).bytes(1_000, 'value')).toThrow('value of 4294967295, at most 1000 allowed')
    expect(() => new ByteReader(claim).bytes(2 ** 32, 'value')).toThrow('4294967295 bytes wanted, 1 left')
  })

  it('refuses text that is not UTF-8', () => {
    expect(() => new ByteReader(Uint8Array.of(1, 0, 0, 0, 0xff)).text(10, 'name')).toThrow(/name is not UTF-8/)
  })

  it('sees nothing beyond its limit while it is narrowed, and goes on there when it is widened', () => {
    const from = new ByteReader(Uint8Array.of(1, 2, 3, 4))
    const until = from.narrow(2)
    expect([from.u8(), from.u8(), from.left]).toEqual([1, 2, 0])
    expect(() => from.u8()).toThrow(Malformed)
    from.widen(until)
    expect([from.u8(), from.left]).toEqual([3, 1])
  })

  it('reads a window of a larger buffer', () => {
    const from = new ByteReader(Uint8Array.of(9, 9, 1, 0, 0, 0, 9).subarray(2, 6))
    expect(from.u32()).toBe(1)
    expect(from.left).toBe(0)
  })

  it('gives bytes as a view and copies none', () => {
    const input = Uint8Array.of(9, 1, 0, 0, 0, 5)
    const bytes = new ByteReader(input.subarray(1)).bytes(10, 'value')
    expect([...bytes]).toEqual([5])
    expect(bytes.buffer).toBe(input.buffer)
  })

  it('tells repeated strings apart, also if they are more than it remembers', { tags: ['long'] }, () => {
    const names = ['käse', 'kase', '', '__proto__', '7', ...Array.from({ length: 3_000 }, (_, i) => `cache ${i}`)]
    const written = [...names, ...names].flatMap(name => [name, name])
    const to = new ByteWriter()
    for (const name of written) to.text(name)
    const from = new ByteReader(to.finish())
    expect(written.map(() => from.repeatedText(10, 'name'))).toEqual(written)
    expect(() => new ByteReader(Uint8Array.of(1, 0, 0, 0, 0xff)).repeatedText(9, 'name')).toThrow(/not UTF-8/)
  })

  it('reads the right repeated string when its frame is overwritten', { tags: ['long'] }, () => {
    const frame = Buffer.of(2, 0, 0, 0, 0, 0)
    for (let i = 0; i < 128 ** 2; i++) {
      frame.set([i >> 7, i & 127], 4)
      expect(new ByteReader(frame).repeatedText(2, 'name')).toBe(frame.toString('latin1', 4))
    }
  })
})
