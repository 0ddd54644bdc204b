import { expect, it } from 'vitest'
import { matcherOf } from '../../../lib/integrations/redis/glob.ts'

const isMatch = (pattern: string, text: string): boolean => matcherOf(Buffer.from(pattern))(Buffer.from(text))

it.each([
  ['*', 'abc'],
  ['', ''],
  ['a*c*', 'abcabc'],
  ['*lamp:?', 'a lamp:lamp:1'],
  ['h[ae]llo', 'hallo'],
  ['h[^e]llo', 'hallo'],
  ['[c-a]x', 'bx'],
  ['[\\]-]', '-'],
  ['\\*', '*'],
  ['a\\', 'a\\'],
  ['[ab', 'b'],
  ['**b', 'ab'],
  [`*${'ab?'.repeat(50)}*`, 'x'.repeat(9) + 'abab'.repeat(9) + 'abc'.repeat(50)]
])('%j matches %j', (pattern, text) => {
  expect(isMatch(pattern, text)).toBe(true)
})

it.each([
  ['', 'a'],
  ['a?', 'a'],
  ['h[^e]llo', 'hello'],
  ['\\*', 'a'],
  ['[]a]', 'a'],
  ['*ab', 'abc'],
  ['A', 'a']
])('%j does not match %j', (pattern, text) => {
  expect(isMatch(pattern, text)).toBe(false)
})

/** A regular expression would need longer than the universe has existed. */
it('finishes quickly for a pattern with many stars', () => {
  expect(isMatch(`${'a*'.repeat(50)}b`, 'a'.repeat(10_000))).toBe(false)
})

it('refuses a pattern that would take long', () => {
  expect(() => isMatch('a'.repeat(1_025), 'a')).toThrow('ERR a pattern or channel may have 1024 bytes')
  expect(() => isMatch('?'.repeat(1_000), 'a'.repeat(2 ** 21))).toThrow('too long for a name of this length')
})
