import { expect, it } from 'vitest'
import { jsonText, keyText, percentText, table } from '../../../lib/integrations/cli/format.ts'
import { short } from '../../../lib/integrations/shared/amounts.ts'

it('aligns columns, numbers at the right, and marks rows', () => {
  const rows = [
    { name: 'web-1', count: 7 },
    { name: 'a', count: 1_200 }
  ]
  const columns = [
    { title: 'NAME', text: ({ name }: (typeof rows)[0]) => name },
    { title: 'COUNT', isNumber: true, text: ({ count }: (typeof rows)[0]) => short(count) }
  ]
  expect(table(columns, rows, ({ count }) => count > 1_000)).toEqual([
    { text: 'NAME   COUNT', style: 'bold' },
    { text: 'web-1      7', style: undefined },
    { text: 'a      1,200', style: 'yellow' }
  ])
  expect(table(columns, [])).toEqual([{ text: 'NAME  COUNT', style: 'bold' }])
})

it('rounds shares, but never up to all', () => {
  expect([null, 0, 0.498, 0.999, 1].map(percentText)).toEqual(['–', '0 %', '50 %', '99 %', '100 %'])
})

it('writes a key as it is typed', () => {
  const keys = ['lamp', ['user', 42], '[::1]', '"quoted"', 'a\nb']
  expect(keys.map(keyText)).toEqual(['lamp', '["user",42]', '"[::1]"', String.raw`"\"quoted\""`, String.raw`"a\nb"`])
})

it('writes values that JSON does not know', () => {
  const bytes = { buffer: Buffer.from('hi'), part: new Uint8Array([1, 104, 105]).subarray(1) }
  expect(JSON.parse(jsonText(bytes))).toEqual({ buffer: 'aGk=', part: 'aGk=' })
  const value = { at: new Date(0), big: 2n ** 64n, map: new Map([['a', 1]]), set: new Set([1]), text: 'plain' }
  const texts = { at: '1970-01-01T00:00:00.000Z', big: '18446744073709551616', text: 'plain' }
  expect(JSON.parse(jsonText(value))).toEqual({ ...texts, map: [['a', 1]], set: [1] })
  expect(jsonText([new Temporal.Instant(1n)])).toBe('["1970-01-01T00:00:00.000000001Z"]')
})
