import fc from 'fast-check'
import { expect, test } from 'vitest'
import { ByteQueue } from '../../lib/adapters/libp2p/byte-queue.ts'

const part = fc.oneof(
  fc.uint8Array({ maxLength: 40 }),
  fc.integer({ min: 1_000, max: 3_000 }).map(length => new Uint8Array(length).map((_, i) => i))
)

test('a byte queue returns all bytes in order, whatever the sizes of the reads, also of parts that it has let go', () => {
  fc.assert(
    fc.property(fc.array(fc.tuple(part, fc.nat(4_000)), { maxLength: 200 }), steps => {
      const queue = new ByteQueue()
      const input: Uint8Array[] = []
      const output: Uint8Array[] = []
      const take = (bytes: number) => {
        const to = new Uint8Array(bytes + 2)
        queue.take(bytes, to, 1)
        expect([to[0], to.at(-1)]).toEqual([0, 0])
        output.push(to.subarray(1, -1))
      }
      for (const [bytes, taken] of steps) {
        const lent = bytes.slice()
        queue.push(lent)
        input.push(bytes)
        take(Math.min(taken, queue.byteLength))
        queue.letGoOf(lent)
        lent.fill(0xee)
      }
      take(queue.byteLength)
      expect(queue.byteLength).toBe(0)
      expect(Buffer.compare(Buffer.concat(output), Buffer.concat(input))).toBe(0)
    })
  )
})

test('a byte queue needs little more memory than the bytes of many small parts', () => {
  const queue = new ByteQueue()
  const before = process.memoryUsage()
  for (let i = 0; i < 400_000; i++) queue.push(new Uint8Array(50))
  const after = process.memoryUsage()
  // With an object for each part, 50 bytes would take 200.
  expect(after.external + after.heapUsed - before.external - before.heapUsed).toBeLessThan(60_000_000)
  const to = new Uint8Array(50)
  // If each read moved all later bytes, this would take minutes.
  for (let i = 0; i < 400_000; i++) queue.take(50, to, 0)
  expect(queue.byteLength).toBe(0)
})
