import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { shortKey } from '../../../lib/integrations/shared/short-key.ts'

it('keeps short strings, and makes any other one fit as a part of a key', () => {
  expect(shortKey('/products/42')).toBe('/products/42')
  for (const unit of ['x', '"', 'ü', '\u0001', '漢', '🎈']) {
    const texts = [3_000, 100_000].map(count => shortKey(`a${unit.repeat(count)}`))
    expect(new Set(texts).size).toBe(2)
    for (const text of texts) expect(() => encodeKey(['a limiter', text], 'c')).not.toThrow()
  }
})

it('makes keys of an empty string, and of strings that were cut within a character', () => {
  const keys = ['', 'a\ud83c', 'a\ud83d'].map(shortKey)
  for (const key of keys) expect(() => encodeKey(key, 'c')).not.toThrow()
  expect(new Set([...keys, ...keys.map(shortKey)]).size).toBe(6)
})

it('gives different strings different keys, and the same string the same one', () => {
  const [a, b] = ['a', 'b'].map(end => shortKey(`${'x'.repeat(10_000)}${end}`))
  expect(a).not.toBe(b)
  expect(a).toBe(shortKey(`${'x'.repeat(10_000)}a`))
})

it.each(['x', '🎈'])('gives the short form of a key another key, so that nobody can forge it (%s)', unit => {
  const short = shortKey(`a${unit.repeat(10_000)}`)
  expect(shortKey(short)).not.toBe(short)
  expect(shortKey(shortKey(short))).not.toBe(shortKey(short))
})
