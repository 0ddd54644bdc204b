import { expect, test } from 'vitest'
import { FrameReader } from '../../lib/adapters/libp2p/frame-stream.ts'
import { allocate, release } from '../../lib/base/memory.ts'
import { AllocationMeter } from '../property/fuzz/allocation.ts'

const header = (bytes: number) => {
  const buffer = Buffer.alloc(4)
  buffer.writeUInt32BE(bytes)
  return buffer
}

test('the reader delivers no more frames when its caller does not want them', () => {
  let received = 0
  const reader = new FrameReader(10, () => received++)
  expect(reader.push(Buffer.concat([header(0), header(0), header(0)]), () => received < 2)).toBe(true)
  expect(received).toBe(2)
})

test('the reader delivers whole large frames, wherever their bytes are divided', () => {
  const frames = [40_000, 300_000, 1_048_581, 32_768].map(bytes => Buffer.alloc(bytes, bytes % 251))
  const wire = Buffer.concat(frames.flatMap(frame => [header(frame.byteLength), frame]))
  for (const step of [1_000, 65_536, 400_000]) {
    const received: Uint8Array[] = []
    const reader = new FrameReader(2 ** 24, frame => received.push(frame))
    for (let at = 0; at < wire.byteLength; at += step) expect(reader.push(wire.subarray(at, at + step))).toBe(true)
    expect(received.map(frame => frame.byteLength)).toEqual(frames.map(frame => frame.byteLength))
    expect(received.every((frame, i) => Buffer.compare(frame, frames[i]!) === 0)).toBe(true)
  }
})

test('a frame outlasts the chunks that brought it, and is freed when its receiver releases it', () => {
  const frames = [100, 5_000, 200_000].map(bytes => Buffer.alloc(bytes, 7))
  const wire = Buffer.concat(frames.flatMap(frame => [header(frame.length), frame]))
  const received: Uint8Array[] = []
  const reader = new FrameReader(2 ** 24, frame => received.push(frame))
  for (let at = 0; at < wire.length; at += 16_384) {
    const chunk = allocate(16_384)
    reader.push(chunk.subarray(0, wire.copy(chunk, 0, at)))
    release(chunk)
  }
  for (const [i, frame] of received.entries()) {
    expect(Buffer.compare(frame, frames[i]!)).toBe(0)
    release(frame)
  }
  expect(received.map(frame => frame.length)).toEqual([0, 0, 0])
})

test('the reader allocates memory for the received bytes, not for the announced length', { tags: ['long'] }, () => {
  const count = 50
  const bytes = new AllocationMeter().knownBytesOf(() => {
    for (let i = 0; i < count; i++)
      new FrameReader(2 ** 24, () => {}).push(Buffer.concat([header(2 ** 24), Buffer.from('x')]))
  })
  expect(bytes / count).toBeLessThan(64 * 1024)
})
