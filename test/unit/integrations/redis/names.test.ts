/** The door has short ways for the names of commands and keys. They must give the same names as the long ones. */
import { expect, it } from 'vitest'
import { COMMANDS, commandNameOf } from '../../../../lib/integrations/redis/commands.ts'
import { keyOf } from '../../../../lib/integrations/redis/keys.ts'
import { wordOf } from '../../../../lib/integrations/redis/session.ts'

it('finds each command in small and in capital letters', () => {
  for (const name of COMMANDS.keys())
    for (const word of [name, name.toLowerCase()]) expect(commandNameOf(Buffer.from(word))).toBe(name)
})

it('takes no other word for a command', () => {
  for (let byte = 0; byte < 256; byte++) {
    const other = String.fromCharCode(byte)
    for (const text of [`${other}ET`, `GE${other}`, `${other}GET`, `${other}EXISTS`]) {
      const word = Buffer.from(text, 'latin1')
      expect(commandNameOf(word)).toBe(wordOf(word))
    }
  }
})

it('tells a key with wrong bytes from one with the character that stands for them', () => {
  expect(keyOf(Buffer.from('a\ufffd'))).toBe('a\ufffd')
  expect(keyOf(Buffer.of(0x61, 0xff))).toEqual(['bytes', 'a\xff'])
  expect(keyOf(Buffer.of())).toEqual(['bytes', ''])
})
