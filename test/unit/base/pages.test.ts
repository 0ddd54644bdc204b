import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { release, retain } from '../../../lib/base/memory.ts'
import { PageAllocator } from '../../../lib/base/pages.ts'

const BYTES = 70_000

function isMapped({ buffer }: Uint8Array): boolean {
  return 'resizable' in buffer && buffer.resizable === true
}

describe('a page allocator', () => {
  it('unmaps a block when its last user releases it', () => {
    const block = retain(new PageAllocator(1).allocate(BYTES))
    release(block)
    expect([isMapped(block), block.length]).toEqual([true, BYTES])
    release(block)
    expect(block.length).toBe(0)
  })

  it('returns ordinary blocks at its limit, until a mapped one is released', () => {
    const allocator = new PageAllocator(1)
    const mapped = allocator.allocate(BYTES)
    const ordinary = allocator.allocate(BYTES)
    expect([isMapped(ordinary), ordinary.length]).toEqual([false, BYTES])
    release(ordinary)
    expect([ordinary.length, isMapped(allocator.allocate(BYTES))]).toEqual([0, false])
    release(mapped)
    expect([allocator.allocate(BYTES), allocator.allocate(BYTES)].map(isMapped)).toEqual([true, false])
  })

  it('lowers its limit when the system refuses a mapping', () => {
    const allocator = new PageAllocator(10)
    const mapped = allocator.allocate(BYTES)
    onTestFinished(() => void vi.unstubAllGlobals())
    vi.stubGlobal('ArrayBuffer', function refuse() {
      throw new RangeError('Array buffer allocation failed')
    })
    const refused = allocator.allocate(BYTES)
    vi.unstubAllGlobals()
    expect([refused.length, isMapped(refused), isMapped(allocator.allocate(BYTES))]).toEqual([BYTES, false, false])
    release(mapped)
    expect(isMapped(allocator.allocate(BYTES))).toBe(true)
  })
})
