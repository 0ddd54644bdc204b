import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { PieceQueue } from '../../lib/adapters/libp2p/piece-queue.ts'
import { release } from '../../lib/base/memory.ts'

const HEADROOM_BYTES = 18
const FULL_BYTES = 32 * 1024 - HEADROOM_BYTES
const BYTES = new Uint8Array(100_000).map((_, i) => i % 251)
const length = fc.oneof(fc.nat(40), fc.nat(BYTES.length), fc.constantFrom(FULL_BYTES, 2 * FULL_BYTES))

test('a piece queue returns copies of all bytes in order, behind headroom that may be overwritten', async () => {
  await fc.assert(
    fc.property(fc.array(fc.tuple(length, fc.nat(3))), fc.nat(HEADROOM_BYTES), (steps, headroomBytes) => {
      const queue = new PieceQueue(HEADROOM_BYTES)
      const output: Uint8Array[] = []
      const shift = (): void => {
        const { firstBytes } = queue
        const piece = queue.shift(headroomBytes).fill(0xee, 0, headroomBytes)
        expect(piece.length).toBe(headroomBytes + firstBytes)
        output.push(Buffer.from(piece.subarray(headroomBytes)))
        release(piece)
      }
      for (const [bytes, shifts] of steps) {
        const lent = BYTES.slice(0, bytes)
        queue.push(lent)
        lent.fill(0xee)
        for (let i = 0; i < shifts && queue.bytes > 0; i++) shift()
      }
      while (queue.bytes > 0) shift()
      const input = steps.map(([bytes]) => BYTES.subarray(0, bytes))
      expect(Buffer.compare(Buffer.concat(output), Buffer.concat(input))).toBe(0)
    })
  )
})

test('small parts share pieces', () => {
  const queue = new PieceQueue(HEADROOM_BYTES)
  for (let i = 0; i < 1_000; i++) queue.push(new Uint8Array(50))
  expect([queue.shift(0).length, queue.shift(0).length, queue.bytes]).toEqual([FULL_BYTES, 50_000 - FULL_BYTES, 0])
})
