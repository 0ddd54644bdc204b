import { expect, it, onTestFinished, vi } from 'vitest'
import { nodeLog, safeLog } from '../../../lib/adapters/node-runtime.ts'
import { isDebugEnabled, noLog } from '../../../lib/base/ports/runtime.ts'

it('the default log shows the cause of an error, without control characters', () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  onTestFinished(() => emitWarning.mockRestore())
  nodeLog().error({ err: new RangeError('no\u001b memory') }, 'a request failed')
  const detail = expect.stringMatching(/^ {2}RangeError: no\\u001b memory\n +at /)
  expect(emitWarning).toHaveBeenCalledWith('a request failed', { type: 'CacheMeshWarning', detail })
})

it('the default log gets no debug lines, and a logger without levels gets all', () => {
  expect(isDebugEnabled(nodeLog())).toBe(false)
  expect(isDebugEnabled(safeLog(console))).toBe(true)
})

it("debug lines follow the current level of the application's logger", () => {
  const logger = {
    ...noLog,
    level: 'info',
    isLevelEnabled(level: string): boolean {
      return this.level === level
    }
  }
  const log = safeLog(logger)
  expect(isDebugEnabled(log)).toBe(false)
  logger.level = 'debug'
  expect(isDebugEnabled(log)).toBe(true)
})

it('a logger whose isLevelEnabled throws gets no debug lines, and is reported', () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  onTestFinished(() => emitWarning.mockRestore())
  const isLevelEnabled = (): never => {
    throw new Error('closed')
  }
  expect(isDebugEnabled(safeLog({ ...noLog, isLevelEnabled }))).toBe(false)
  expect(emitWarning).toHaveBeenCalledWith(expect.stringContaining('has thrown: closed'), expect.anything())
})
