import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { HEAD_BYTES, type MuxKind, MuxReader, PIECE_BYTES_MAX, writeHead } from '../../lib/adapters/libp2p/muxer.ts'

type Received = [kind: MuxKind, stream: number, number: number] | [stream: number, body: string]

function reader(received: Received[]): MuxReader {
  return new MuxReader({
    onHead: (kind, stream, number) => {
      received.push([kind, stream, number])
      return true
    },
    onBytes: (stream, bytes) => {
      const last = received.at(-1)
      const body = Buffer.from(bytes).toString('hex')
      if (last?.length === 2 && last[0] === stream) last[1] += body
      else received.push([stream, body])
    }
  })
}

function message(kind: MuxKind, stream: number, body: Uint8Array): Buffer {
  const bytes = Buffer.alloc(HEAD_BYTES + (kind === 'data' ? body.length : 0))
  writeHead(bytes, kind, stream, body.length)
  if (kind === 'data') bytes.set(body, HEAD_BYTES)
  return bytes
}

const kinds = fc.constantFrom<MuxKind>('open', 'data', 'credit', 'fin', 'reset')
const messages = fc.array(fc.tuple(kinds, fc.nat(2 ** 32 - 1), fc.uint8Array({ maxLength: 50 })), { maxLength: 20 })

test('the reader delivers whole messages, wherever their bytes are divided', async () => {
  await fc.assert(
    fc.property(messages, fc.array(fc.integer({ min: 1, max: 40 }), { minLength: 1 }), (sent, cuts) => {
      const wire = Buffer.concat(sent.map(([kind, stream, body]) => message(kind, stream, body)))
      const fromWhole: Received[] = []
      const fromPieces: Received[] = []
      expect(reader(fromWhole).push(wire)).toBe(true)
      const pieceReader = reader(fromPieces)
      for (let at = 0, i = 0; at < wire.length; i++) {
        const end = at + cuts[i % cuts.length]!
        expect(pieceReader.push(wire.subarray(at, end))).toBe(true)
        at = end
      }
      expect(fromPieces).toEqual(fromWhole)
      expect(fromWhole.filter(each => each.length === 3)).toEqual(
        sent.map(([kind, stream, body]) => [kind, stream, body.length])
      )
    })
  )
})

test('the reader accepts or refuses any bytes, and delivers no more than it has received', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 500 }), bytes => {
      let handedOn = 0
      const reader = new MuxReader({ onHead: () => true, onBytes: (_stream, part) => (handedOn += part.byteLength) })
      expect([true, false]).toContain(reader.push(bytes))
      expect(handedOn).toBeLessThanOrEqual(bytes.length)
    })
  )
})

test('the reader refuses an unknown kind, a piece over the limit, and a head that onHead rejects', () => {
  const head = Buffer.alloc(HEAD_BYTES)
  const accept = { onHead: () => true, onBytes: () => {} }
  writeHead(head, 'data', 1, PIECE_BYTES_MAX)
  expect(new MuxReader(accept).push(head)).toBe(true)
  expect(new MuxReader({ ...accept, onHead: () => false }).push(head)).toBe(false)
  writeHead(head, 'data', 1, PIECE_BYTES_MAX + 1)
  expect(new MuxReader(accept).push(head)).toBe(false)
  writeHead(head, 'open', 1, 0)
  head[0] = 5
  expect(new MuxReader(accept).push(head)).toBe(false)
})
