import { describe, expect, it } from 'vitest'
import { DEPTH_MAX, inspect } from '../../../../lib/base/codec/check-encodable.ts'

function refusalOf(value: unknown): string {
  const verdict = inspect(value)
  return typeof verdict === 'string' ? verdict : `${verdict.path} ${verdict.reason}`
}

class Decimal {
  digits = [1, 9]
}

function cyclic(): unknown {
  const parent: { name: string; children: unknown[] } = { name: 'p', children: [] }
  parent.children.push({ name: 'c', parent })
  return { tree: parent }
}

function nested(levels: number): unknown {
  let value: unknown = 1
  for (let i = 0; i < levels; i++) value = [value]
  return value
}

describe('inspect', () => {
  it('tells plain from rich', () => {
    expect(inspect({ a: [1, 'x', null, undefined, true, Number.NaN, new Date()] })).toBe('plain')
    for (const rich of [-0, 1n, new Map(), new Set(), Buffer.alloc(1), '\ufeffx', { '\ufeffx': 1 }])
      expect(inspect([rich])).toBe('rich')
  })

  it.each([
    ['value.price is a Decimal: add its class to the option `classes`, or store plain data', { price: new Decimal() }],
    ['value.items[3] is a Promise: was an await forgotten?', { items: [1, 2, 3, Promise.resolve()] }],
    ['value is a Promise: was an await forgotten?', Promise.resolve(1)],
    [
      'value.rows is a Query: was an await forgotten?',
      {
        rows: new (class Query {
          // biome-ignore lint/suspicious/noThenProperty: this is the case
          then() {}
        })()
      }
    ],
    ['value.format is a function: store plain data', { format: () => '' }],
    ['value[0] is a symbol: store plain data', [Symbol('x')]],
    ['value.failure is a TypeError: store what it says, or throw it', { failure: new TypeError('x') }],
    ['value.pattern is a RegExp: store its source and flags', { pattern: /x/ }],
    [
      'value.link is a URL: add its class to the option `classes`, or store plain data',
      { link: new URL('http://localhost') }
    ],
    ['value.w is a WeakMap: add its class to the option `classes`, or store plain data', { w: new WeakMap() }],
    [
      'value.m is a SharedArrayBuffer: add its class to the option `classes`, or store plain data',
      { m: new SharedArrayBuffer(1) }
    ],
    ['value.s is a String: add its class to the option `classes`, or store plain data', { s: Object('x') }],
    [
      'value.m is an Index: add its class to the option `classes`, or store plain data',
      { m: new (class Index extends Map {})() }
    ],
    [
      'value.r is a Rows: add its class to the option `classes`, or store plain data',
      { r: new (class Rows extends Array {})() }
    ],
    [
      'value.d is a Day: add its class to the option `classes`, or store plain data',
      { d: new (class Day extends Date {})(0) }
    ],
    ['value.u is a User: add its class to the option `classes`, or store plain data', { u: new (class User {})() }],
    [
      'value.b is an Id: add its class to the option `classes`, or store plain data',
      { b: new (class Id extends Uint8Array {})(1) }
    ],
    [
      'value.o is an object with a prototype of its own: add its class to the option `classes`, or store plain data',
      { o: Object.create({ a: 1 }) }
    ],
    ['value.n is raw JSON: store its text, and call JSON.rawJSON after the read', { n: JSON.rawJSON('1') }],
    ['value.o has a key that is a symbol: use strings as keys', { o: { [Symbol('x')]: 1 } }],
    // biome-ignore lint/suspicious/noSparseArray: this is the case
    ['value.a[1] is a hole: fill the array', { a: [1, , 2] }],
    ['value.m is an array with named properties: store [...array] or an object', { m: 'x'.match(/x/) }],
    ['value.m.get("k") is a function: store plain data', { m: new Map([['k', () => 1]]) }],
    ['value.m.keys()[0] is a function: store plain data', { m: new Map([[() => 1, 1]]) }],
    ['value.s.values()[1] is a function: store plain data', { s: new Set([1, () => 1]) }],
    ['value.tree.children[0].parent refers back to value.tree: break the cycle', cyclic()]
  ])('refuses with the path: %s', (text, value) => {
    expect(refusalOf(value)).toBe(text)
  })

  it('draws the line of depth exactly', () => {
    expect(inspect(nested(DEPTH_MAX))).toBe('plain')
    expect(refusalOf(nested(DEPTH_MAX + 1))).toMatch(/^value(\[0\]){8}…(\[0\]){3} is nested deeper than 256/)
  })

  it('reports a cycle as such, even if it exceeds the size before the depth', () => {
    const page: Record<string, unknown> = { html: 'x'.repeat(2 ** 20) }
    page.self = page
    expect(inspect(page)).toEqual({
      path: 'value.self',
      reason: 'refers back to value: break the cycle',
      isTooLarge: false
    })
  })

  it('quotes odd keys and shortens long ones', () => {
    expect(refusalOf({ 'a b': () => 1 })).toBe('value["a b"] is a function: store plain data')
    expect(refusalOf({ ['k'.repeat(5000)]: () => 1 }).length).toBeLessThan(100)
  })

  it('looks at what is enumerable only', () => {
    const value = Object.defineProperty({ a: 1 }, 'hidden', { value: () => 1, enumerable: false })
    expect(inspect(Object.defineProperty(value, Symbol('hidden'), { value: 1, enumerable: false }))).toBe('plain')
  })

  it('counts what is reached often as often as it would be written', () => {
    for (const shared of ['x'.repeat(2 ** 20), Buffer.alloc(2 ** 20), { ['k'.repeat(2 ** 20)]: 1 }]) {
      expect(inspect(new Array(15).fill(shared))).toBeTypeOf('string')
      expect(inspect(new Array(17).fill(shared))).toMatchObject({ isTooLarge: true })
    }
  })

  it('stops early in a value that unfolds without end', () => {
    let doubled: unknown = ['x'.repeat(1000)]
    for (let i = 0; i < 50; i++) doubled = [doubled, doubled]
    expect(inspect(doubled)).toMatchObject({ isTooLarge: true })
  })
})
