/** The server has a short way for the names of commands. It must give the same names as the long one. */
import { expect, it } from 'vitest'
import { COMMANDS, commandNameOf } from '../../../lib/integrations/redis/commands.ts'
import { wordOf } from '../../../lib/integrations/redis/session.ts'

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
