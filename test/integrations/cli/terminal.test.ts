import { expect, it, vi } from 'vitest'
import { textLines } from '../../../lib/integrations/cli/call.ts'
import { Terminal } from '../../../lib/integrations/cli/terminal.ts'

it('a tag or an error of others neither controls the terminal nor forges a line', () => {
  const write = vi.spyOn(process.stdout, 'write').mockReturnValue(true)
  new Terminal({ isJson: false }).show({ lines: textLines(['a\u001b[2J\nThere is no value.', 'b']), json: null })
  const written = write.mock.calls.map(([text]) => text)
  write.mockRestore()
  expect(written).toEqual(['a\\u001b[2J\\u000aThere is no value.\nb\n'])
})
