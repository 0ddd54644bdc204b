import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { byteLengthOf, decode, encode } from '../../../lib/integrations/socket.io/encoding.ts'

it('keeps any JSON beside binary data', async () => {
  await fc.assert(
    fc.property(fc.json(), fc.uint8Array(), (json, bytes) => {
      const message = [JSON.parse(json), Buffer.from(bytes)]
      expect(decode(encode(message))).toEqual(message)
    })
  )
})

it('takes no payload for a placeholder', () => {
  const json = '["a0","t","",{"_placeholder":true,"num":0},{"__proto__":{"a0":"a0"},"toJSON":"a0"}]'
  const [payload, bytes] = decode(encode([JSON.parse(json), Buffer.of(1)])) as unknown[]
  expect([JSON.stringify(payload), bytes]).toEqual([json, Buffer.of(1)])
})

it('sends binary data as it is', () => {
  expect(byteLengthOf(encode([Buffer.alloc(900_000)]))).toBe(900_000 + '["a0"]'.length)
})
