import { describe, expect, it } from 'vitest'
import { adopt, allocate, BlockPool, CopyArena, release, retain } from '../../../lib/base/memory.ts'

describe('a block', () => {
  it('is freed when its last user releases it', () => {
    const block = allocate(50_000).fill(7)
    const part = retain(block.subarray(10, 12))
    release(block)
    expect([...part]).toEqual([7, 7])
    release(part)
    expect(block.buffer.byteLength).toBe(0)
  })

  it('is left to the collector if the runtime refuses to free it', () => {
    const pinned = new Uint8Array(new SharedArrayBuffer(65_536))
    adopt(pinned)
    release(pinned)
    expect(pinned.length).toBe(65_536)
  })

  it('is made of adopted bytes only if they have their memory for themselves', () => {
    const chunks = [Buffer.alloc(50_000), Buffer.alloc(50_001).subarray(1)]
    chunks.forEach(adopt)
    chunks.forEach(release)
    expect(chunks.map(chunk => chunk.length)).toEqual([0, 50_000])
  })
})

describe('spare memory', () => {
  it('gives a released block to one user, even if it was released twice', () => {
    const memory = new BlockPool()
    const first = memory.take(50_000)
    release(first)
    release(first.subarray(10))
    const second = memory.take(40_000)
    const third = memory.take(40_000)
    expect([second.buffer === first.buffer, third.buffer === first.buffer, second.length]).toEqual([
      true,
      false,
      40_000
    ])
  })

  it('does not use a block that is too small, or far too large', () => {
    const memory = new BlockPool()
    const first = memory.take(50_000)
    release(first)
    expect([60_000, 5_000].map(bytes => memory.take(bytes).buffer === first.buffer)).toEqual([false, false])
  })

  it('ignores memory from elsewhere, which may hold other frames too', () => {
    const memory = new BlockPool()
    const foreign = new Uint8Array(8_192)
    release(foreign)
    expect(memory.take(8_192).buffer).not.toBe(foreign.buffer)
  })

  it('keeps 16 blocks at most', () => {
    const memory = new BlockPool()
    const takeMany = () => Array.from({ length: 40 }, () => memory.take(8_192))
    const released = takeMany()
    for (const bytes of released) release(bytes)
    expect(takeMany().filter(({ buffer }) => released.some(bytes => bytes.buffer === buffer))).toHaveLength(16)
  })
})

it('copies keep their bytes until they are released, whatever other copies do', () => {
  const copies = new CopyArena()
  const others = new CopyArena()
  const values = Array.from({ length: 100 }, (_, i) => new Uint8Array(1 + ((i * 997) % 8_192)).fill(i))
  const copied = values.map(value => {
    others.copy(new Uint8Array(4_000).fill(0xff))
    others.release()
    return copies.copy(value)
  })
  expect(copied.map((copy, i) => Buffer.compare(copy, values[i]!))).toEqual(values.map(() => 0))
})
