import { beforeEach, describe, expect, it } from 'vitest'
import {
  COUNTERS_MAX,
  HeavyHitters,
  HOT_PER_SECOND,
  WINDOW_MS
} from '../../../../lib/cache/near-cache/hot-key-tracker.ts'
import { PARTITIONS } from '../../../../lib/cluster/placement/hash.ts'

let reported: string[]
let heavyHitters: HeavyHitters

beforeEach(() => {
  reported = []
  heavyHitters = new HeavyHitters(({ key }) => reported.push(key))
})

/** Reads a key so often in this window. */
function read(key: string, times: number, { partition = partitionOf(key), bytes = 10 } = {}): void {
  for (let i = 0; i < times; i++) heavyHitters.count(partition, 'n', key, bytes, 1)
}

const partitionOf = (key: string): number =>
  [...key].reduce((sum, letter) => sum * 31 + letter.charCodeAt(0), 7) % PARTITIONS
const turn = (): void => heavyHitters.endWindow(WINDOW_MS)
const rates = (): [string, number][] => heavyHitters.top().map(({ key, perSecond }) => [key, Math.round(perSecond)])

/** Passes so many windows with the same reads of each key. */
function windows(count: number, reads: Record<string, number>): void {
  for (let i = 0; i < count; i++) {
    for (const [key, times] of Object.entries(reads)) read(key, times)
    turn()
  }
}

describe('a key', () => {
  it('becomes hot in the window in which it is read often enough, and is reported once', () => {
    read('k', (HOT_PER_SECOND * WINDOW_MS) / 1_000)
    expect(heavyHitters.hot).toBe(0)
    read('k', 20)
    expect([reported, heavyHitters.hot]).toEqual([['k'], 1])
    windows(5, { k: 60 })
    expect(reported).toEqual(['k'])
  })

  it('is not hot if many other keys are read as often', { tags: ['long'] }, () => {
    const many = Object.fromEntries(Array.from({ length: 400 }, (_, i) => [`key ${i}`, 200]))
    for (let round = 0; round < 200; round++) for (const key of Object.keys(many)) read(key, 1)
    expect(heavyHitters.hot, 'in the first window').toBe(0)
    turn()
    for (let i = 0; i < 5; i++) {
      for (let round = 0; round < 200; round++) for (const key of Object.keys(many)) read(key, 1)
      turn()
    }
    expect([heavyHitters.hot, reported]).toEqual([0, []])
  })

  it('is hot if it is read eight times as often as the mean, and the other keys are not', {
    tags: ['all-partitions']
  }, () => {
    const many = Object.fromEntries(Array.from({ length: 400 }, (_, i) => [`key ${i}`, 100]))
    windows(6, { ...many, k: 2_000 })
    const hot = heavyHitters.top().filter(({ isHot }) => isHot)
    expect(hot.map(({ key }) => key)).toEqual(['k'])
  })

  it('stays hot down to half the rate that made it hot', { tags: ['long'] }, () => {
    windows(4, { k: 200 })
    windows(10, { k: 30 })
    expect(heavyHitters.hot).toBe(1)
    windows(10, { k: 20 })
    expect(heavyHitters.hot).toBe(0)
  })

  it('is counted apart from the same key of another cache, and from other keys of its partition', () => {
    for (let i = 0; i < 200; i++) {
      heavyHitters.count(7, 'n', 'k', 10, 1)
      heavyHitters.count(7, 'other', 'k', 10, 1)
      heavyHitters.count(7, 'n', 'l', 10, 1)
    }
    turn()
    const counted = heavyHitters.top().map(({ namespace, key }) => `${namespace} ${key}`)
    expect(counted.sort()).toEqual(['n k', 'n l', 'other k'])
  })
})

describe('a rate', () => {
  it('is never higher than the reads', { tags: ['long'] }, () => {
    for (let round = 0; round < 50; round++) {
      for (let i = 0; i < 300; i++) read(`key ${round} ${i}`, 40, { partition: i % 50 })
      read('k', 300)
      turn()
      expect(heavyHitters.top().every(({ key, perSecond }) => perSecond <= (key === 'k' ? 600 : 80))).toBe(true)
    }
    expect(rates()[0]).toEqual(['k', 600])
  })
})

describe('many keys', () => {
  it('share the counters, and the most read keys have one', { tags: ['long'] }, () => {
    const heavy = Object.fromEntries(Array.from({ length: 20 }, (_, i) => [`heavy ${i}`, 2_000]))
    const light = Object.fromEntries(Array.from({ length: 500 }, (_, i) => [`light ${i}`, 30]))
    windows(6, { ...light, ...heavy })
    const counted = rates().map(([key]) => key)
    expect(counted.length).toBeLessThanOrEqual(COUNTERS_MAX)
    expect(counted.slice(0, 20).sort()).toEqual(Object.keys(heavy).sort())
  })
})
