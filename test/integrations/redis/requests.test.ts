import * as fc from 'fast-check'
import { describe, expect, it, vi } from 'vitest'
import { RequestReader } from '../../../lib/integrations/redis/requests.ts'

const LIMITS = { argumentsMax: 20, bytesMax: 500_000, beyond: 'invalid' } as const

function wireOf(request: readonly Uint8Array[]): Buffer {
  const parts = request.flatMap(argument => [Buffer.from(`$${argument.length}\r\n`), argument, Buffer.from('\r\n')])
  return Buffer.concat([Buffer.from(`*${request.length}\r\n`), ...parts])
}

function allIn(reader: RequestReader): string[][] {
  const requests: string[][] = []
  for (let next = reader.next(); next !== undefined; next = reader.next())
    requests.push(next.map(argument => argument.toString('latin1')))
  return requests
}

const read = (text: string): string[][] => {
  const reader = new RequestReader(LIMITS)
  reader.push(Buffer.from(text, 'latin1'))
  return allIn(reader)
}

describe('the reader of requests', () => {
  it('reads the same requests, however the stream is divided', { tags: ['long'] }, async () => {
    const argument = fc.oneof(fc.uint8Array({ maxLength: 40 }), fc.constant(Buffer.alloc(70_000, '\r\n')))
    const request = fc.array(argument, { minLength: 1, maxLength: 6 })
    await fc.assert(
      fc.property(fc.array(request, { maxLength: 5 }), fc.array(fc.nat(400), { minLength: 1 }), (requests, cuts) => {
        const stream = Buffer.concat(requests.map(wireOf))
        const reader = new RequestReader(LIMITS)
        const found: string[][] = []
        for (let at = 0, i = 0; at < stream.length; i++) {
          const end = at + 1 + (cuts[i % cuts.length] as number) * (i % 7 === 0 ? 100 : 1)
          reader.push(stream.subarray(at, end))
          found.push(...allIn(reader))
          at = end
        }
        expect(found).toEqual(requests.map(each => each.map(bytes => Buffer.from(bytes).toString('latin1'))))
      })
    )
  })

  it('reads lines that a person types, with quotes', () => {
    expect(read('get lamp\r\n\r\n  SET "a b" \'it\\\'s\'  "\\x41\\n\\"" ""\nPING\r\n')).toEqual([
      ['get', 'lamp'],
      ['SET', 'a b', "it's", 'A\n"', ''],
      ['PING']
    ])
  })

  it('takes no byte of a letter for a blank', () => {
    expect(read('SET \xc3\xa0b citt\xc3\xa0\r\n \t\r\nPING \r\n')).toEqual([
      ['SET', '\xc3\xa0b', 'citt\xc3\xa0'],
      ['PING']
    ])
  })

  it('copies a line once, even if it comes byte by byte', () => {
    const concat = vi.spyOn(Buffer, 'concat')
    const reader = new RequestReader(LIMITS)
    const found: string[][] = []
    for (const byte of Buffer.from(`GET ${'k'.repeat(10_000)}\r\n`)) {
      reader.push(Buffer.of(byte))
      found.push(...allIn(reader))
    }
    expect(found).toEqual([['GET', 'k'.repeat(10_000)]])
    expect(concat).toHaveBeenCalledTimes(1)
    concat.mockRestore()
  })

  it.each([
    ['*21\r\n', 'invalid multibulk length'],
    ['*x\r\n', 'invalid multibulk length'],
    ['*1x\r\n', 'invalid multibulk length'],
    ['*\r\n', 'invalid multibulk length'],
    ['*1\r\n$500001\r\n', 'invalid bulk length'],
    [
      `*2\r\n$400000\r\n${'x'.repeat(400_000)}\r\n$100001\r\n`,
      'invalid bulk length. A request may have 20 arguments with 500000 bytes in all'
    ],
    ['*1\r\n$-1\r\n', 'invalid bulk length'],
    ['*1\r\nPING\r\n', "expected '$', got 'P'"],
    ['GET "lamp\r\n', 'unbalanced quotes in request'],
    ['GET "lamp"s\r\n', 'unbalanced quotes in request'],
    ['x'.repeat(70_000), 'too big inline request'],
    [`*${'1'.repeat(70_000)}`, 'too big mbulk count string']
  ])('refuses %.20j with the words of Redis', (text, why) => {
    expect(() => read(text)).toThrow(`ERR Protocol error: ${why}`)
  })

  it('ignores a request without arguments', () => {
    expect(read('*0\r\n*-1\r\nPING\r\n')).toEqual([['PING']])
  })
})
