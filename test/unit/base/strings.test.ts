import { expect, it } from 'vitest'
import { interned, shortAscii } from '../../../lib/base/strings.ts'

it('reads short ASCII text, and leaves all other bytes to a decoder', () => {
  const bytes = Buffer.from('\0abcdefghijklmnopqrstuvwxyz0123456\x7fä')
  for (let length = 0; length <= 32; length++)
    for (const from of [0, 3])
      expect(shortAscii(bytes, from, length)).toBe(bytes.toString('latin1', from, from + length))
  expect(shortAscii(bytes, 0, 33)).toBeUndefined()
  expect(shortAscii(bytes, 34, 2)).toBeUndefined()
})

it.each(['', '7', '07', '-0', '__proto__', 'toString', '\ud800'])('interns %j without a change', text => {
  expect(interned(text)).toBe(text)
})
