import { describe, expect, it } from 'vitest'
import { hash64Of, hashOf, isKeyAt, isWideKey, readKey, writeKey } from '../../../lib/store/key-index.ts'

const SEED = { low: 0x03020100, high: 0x07060504 }

function written(key: string): Buffer {
  const bytes = Buffer.alloc(3 + key.length * 2)
  writeKey(key, isWideKey(key), bytes, 3)
  return bytes
}

describe('a key as bytes', () => {
  it.each(['s', 'sproduct:42', 'sé', 's店', 's👩🏽', 's\ud800', 'a["x",1]', 's\u0000', 's'.repeat(1_000)])(
    '%s is read back',
    key => {
      const bytes = written(key)
      expect(readKey(key.length, isWideKey(key), bytes, 3)).toBe(key)
      expect(isKeyAt(key, isWideKey(key), bytes, 3)).toBe(true)
    }
  )

  it.each([
    ['sab', 'sac'],
    ['xab', 'sab'],
    ['sé', 'se'],
    ['s店a', 's店b'],
    // Two keys that differ in the upper byte of a unit, and two that differ in the lower one.
    ['s\u0141', 's\u0241'],
    ['s\u0141', 's\u0142']
  ])('%s does not match %s', (one, other) => {
    expect(isKeyAt(one, isWideKey(other), written(other), 3)).toBe(false)
  })

  it('takes one byte for each unit if all units fit', () => {
    expect([isWideKey('sé\u00ff'), isWideKey('s\u0100')]).toEqual([false, true])
  })
})

describe('the hash of a key', () => {
  it('depends on every unit, on the length and on the seed', () => {
    const keys = ['', 's', 's\u0000', 'sa', 'sb', 'as', 'sab', 'sabc', 'sabd', 'tabc', 's\u0161', 's\u0061']
    const distinct = new Set(keys)
    const hashes = [...distinct].map(key => hashOf(key, SEED))
    expect(new Set(hashes).size).toBe(distinct.size)
    expect([...distinct].map(key => hashOf(key, { ...SEED, low: 1 })).filter(hash => hashes.includes(hash))).toEqual([])
  })

  it('has 64 bits that differ where 32 bits are equal', { tags: ['long'] }, () => {
    const highs = new Map<number, number>()
    const equal = Array.from({ length: 300_000 }, (_, i) => hash64Of(`sproduct:${i}`, SEED)).flatMap(
      ({ low, high }) => {
        const other = highs.get(low)
        highs.set(low, high)
        return other === undefined ? [] : [other ^ high]
      }
    )
    expect(equal.length).toBeGreaterThan(2)
    expect(equal).not.toContain(0)
  })

  it('spreads consecutive numbers evenly', () => {
    const buckets = new Array<number>(64).fill(0)
    for (let i = 0; i < 64_000; i++) {
      const bucket = hashOf(`sproduct:${i}`, SEED) & 63
      buckets[bucket] = (buckets[bucket] as number) + 1
    }
    expect(Math.min(...buckets)).toBeGreaterThan(850)
    expect(Math.max(...buckets)).toBeLessThan(1_150)
  })
})
