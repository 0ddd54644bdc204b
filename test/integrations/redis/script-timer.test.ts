/** The time limit of a script, with fake timers. */
import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { SCRIPT_MS_MAX, ScriptTimer } from '../../../lib/integrations/redis/scripts/script-timer.ts'

const BACKPRESSURE_MS = 10 * SCRIPT_MS_MAX

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

function waitForBackpressure(timer: ScriptTimer): Promise<unknown> {
  return timer.pausedFor(Promise.resolve().then(() => vi.advanceTimersByTime(BACKPRESSURE_MS)))
}

it('does not stop a script for a long wait, and goes on counting after it', async () => {
  const onTimeout = vi.fn()
  await waitForBackpressure(new ScriptTimer(onTimeout))
  expect(onTimeout).not.toHaveBeenCalled()
  vi.advanceTimersByTime(SCRIPT_MS_MAX)
  expect(onTimeout).toHaveBeenCalled()
})

it('stops a script that does nothing but wait, again and again', async () => {
  const onTimeout = vi.fn()
  const timer = new ScriptTimer(onTimeout)
  for (let i = 0; i < 25; i++) await waitForBackpressure(timer)
  expect(onTimeout).toHaveBeenCalled()
})
