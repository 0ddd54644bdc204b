import { describe, expect, it } from 'vitest'
import { differences } from '../../../lib/features/verify/differences.ts'

class Money {
  readonly cents: bigint

  constructor(cents: bigint) {
    this.cents = cents
  }
}

describe('a cached value and two equal loads', () => {
  it.each<[unknown, unknown, string[]]>([
    [{ a: 1, b: 2 }, { b: 2, a: 1 }, []],
    [{ a: undefined }, {}, []],
    [Number.NaN, Number.NaN, []],
    [1, '1', ['']],
    [{ a: null }, { a: {} }, ['a']],
    [{}, { a: 1 }, ['a']],
    [{ offers: [{ price: 1 }, { price: 2 }] }, { offers: [{ price: 3 }, { price: 4 }] }, ['offers[].price']],
    [[1], [1, 2], ['[]']],
    [{ at: new Date(1) }, { at: new Date(2) }, ['at']],
    [{ at: new Date(1) }, { at: new Date(1) }, []],
    [{ image: Uint8Array.of(1) }, { image: Uint8Array.of(2) }, ['image']],
    [{ sizes: new Set([1]) }, { sizes: new Set([2]) }, ['sizes[]']],
    [{ total: new Money(1n) }, { total: new Money(2n) }, ['total.cents']],
    [new Map([['ada', { visits: 1 }]]), new Map([['ada', { visits: 2 }]]), ['*.visits']],
    [{ 'ada@example.com': 1, 4711: 1, line2: 1 }, {}, ['*', 'line2']]
  ])('%o and %o differ at %j', (cached, loaded, paths) => {
    expect(differences(cached, loaded, structuredClone(loaded), [])).toEqual(paths)
  })

  it('differ at eight paths at most', () => {
    const wide = Object.fromEntries([...'abcdefghijkl'].map(name => [name, 1]))
    expect(differences(wide, {}, {}, [])).toHaveLength(8)
  })

  it('do not differ at an ignored path, or below it', () => {
    const [cached, loaded] = [1, 2].map(n => ({ meta: { n }, offers: [{ rank: n, price: n }] }))
    expect(differences(cached, loaded, loaded, ['meta', 'offers[].rank'])).toEqual(['offers[].price'])
  })
})

describe('loads that differ from each other', () => {
  it('say nothing about that path', () => {
    expect(differences({ at: 1, price: 1 }, { at: 2, price: 2 }, { at: 3, price: 2 }, [])).toEqual(['price'])
    expect(differences({ offer: 1 }, { offer: {} }, {}, [])).toEqual([])
  })

  it('still show that a row or an item is missing from the cache', () => {
    expect(differences(undefined, { at: 1 }, { at: 2 }, [])).toEqual([''])
    expect(differences([], [{ at: 1 }], [{ at: 2 }], [])).toEqual(['[]'])
  })

  it('say nothing about a timestamp that the cached value lacks', () => {
    expect(differences({}, { at: 1 }, { at: 2 }, [])).toEqual([])
  })
})
