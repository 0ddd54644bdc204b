import { expect, it, onTestFinished, vi } from 'vitest'
import { nodeLog } from '../../../lib/adapters/node-runtime.ts'

it('the default log shows the cause of an error, without control characters', () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  onTestFinished(() => emitWarning.mockRestore())
  nodeLog().error({ err: new RangeError('no\u001b memory') }, 'a request failed')
  const detail = expect.stringMatching(/^ {2}RangeError: no\\u001b memory\n +at /)
  expect(emitWarning).toHaveBeenCalledWith('a request failed', { type: 'CacheMeshWarning', detail })
})
