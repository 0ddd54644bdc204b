/** HyperLogLog. `test/e2e/redis/redis-replies.test.ts` compares its counts and its format with those of a real Redis. */
import { describe, expect, it } from 'vitest'
import { outcomeOf } from '../../../lib/features/structures/commands.ts'
import type { Change } from '../../../lib/features/structures/outcome.ts'
import { products, times, withProducts } from '../../support/scenario.ts'

const TERMS = { now: 0, meshNow: 0, bytesMax: 1e6, random: { integer: () => 0 } }

function run(name: string, value: Buffer | undefined, given: readonly Buffer[] = []) {
  return outcomeOf(name, given, value && { value, expiresAt: Number.POSITIVE_INFINITY }, TERMS)
}

const visitors = (count: number, first = 0): Buffer[] => times(count, i => Buffer.from(`visitor ${first + i}`))
const sketchOf = (elements: readonly Buffer[]) => (run('PFADD', undefined, elements).change as Change).value as Buffer
const countOf = (sketch: Buffer, ...others: Buffer[]) => run('PFCOUNT', sketch, others).reply as number
const forged = (encoding: number, body: Iterable<number>): Buffer =>
  Buffer.from([...Buffer.from('HYLL'), encoding, ...Buffer.alloc(11), ...body])

describe('a HyperLogLog', () => {
  it.each([100, 3_000, 40_000, 100_000])('of %i elements has a standard error below 0.01', { tags: ['long'] }, size => {
    const errors = times(40, trial => countOf(sketchOf(visitors(size, trial * size))) / size - 1)
    const standardError = Math.sqrt(errors.reduce((sum, error) => sum + error ** 2, 0) / errors.length)
    console.log(`the standard error for ${size} elements is ${(100 * standardError).toFixed(2)} %`)
    expect(standardError).toBeLessThan(0.01)
  })

  it.each([
    [0, 18],
    [10, 50],
    [1_000, 2_000],
    [5_000, 12_304]
  ])('of %i elements takes at most %i bytes', (size, bytes) => {
    expect(sketchOf(visitors(size)).length).toBeLessThanOrEqual(bytes)
  })

  it.each([10, 5_000])('of %i elements is not written if no register changes', size => {
    const sketch = sketchOf(visitors(size))
    expect(run('PFADD', sketch, visitors(size))).toEqual({ reply: 0 })
    expect(run('PFMERGE', sketch, [sketchOf(visitors(size / 2))])).toEqual({ reply: 'OK' })
  })

  it('is the same whether its elements were added or merged', () => {
    const small = sketchOf(visitors(500))
    const large = sketchOf(visitors(5_000, 200))
    const both = sketchOf(visitors(5_200))
    expect(run('PFMERGE', small, [large]).change).toEqual({ value: both, lifetime: 'kept' })
    expect(run('PFADD', large, visitors(500)).change).toEqual({ value: both, lifetime: 'kept' })
    expect(countOf(small, large)).toBe(countOf(both))
  })

  it.each([
    ['no header', Buffer.from('HYLL'), /^WRONGTYPE/],
    ['an unknown encoding', forged(2, [0x7f, 0xff]), /^WRONGTYPE/],
    ['too few dense registers', forged(0, [0]), /^WRONGTYPE/],
    ['too few sparse registers', forged(1, [0x7f, 0xfe]), /^INVALIDOBJ/],
    ['too many sparse registers', forged(1, [0x7f, 0xff, 0x83]), /^INVALIDOBJ/],
    ['half a run', forged(1, [0x7f, 0xfe, 0x40]), /^INVALIDOBJ/]
  ])('with %s is refused', (_, bytes, refusal) => {
    expect(() => countOf(bytes)).toThrow(refusal)
  })

  it('with full registers has a count that is an integer', () => {
    expect(countOf(forged(0, Buffer.alloc(12_288, 0xff)))).toBe(Number.MAX_SAFE_INTEGER)
  })

  it('counts the elements of all members, keeps its TTL, and merges with another key', async () => {
    const t = await withProducts(3, 1450)
    const cache = products(t, 0)
    await t.until(Promise.all(times(60, i => products(t, i % 3).apply('monday', 'PFADD', `visitor ${i % 20}`))))
    await t.until(cache.apply('week', 'PFADD', 'visitor 0', 'visitor 20'))
    await t.until(cache.apply('week', 'EXPIRE', 10))
    const monday = (await t.until(cache.apply('monday', 'GET'))) as Buffer
    expect(await t.until(cache.apply('week', 'PFMERGE', monday))).toBe('OK')
    expect(await t.until(products(t, 1).apply('week', 'PFCOUNT'))).toBe(21)
    await t.run('11s')
    expect(await t.until(cache.apply('week', 'PFCOUNT'))).toBe(0)
  })
})
