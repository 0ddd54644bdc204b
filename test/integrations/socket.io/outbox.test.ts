import { expect, it, onTestFinished, vi } from 'vitest'
import { Outbox } from '../../../lib/integrations/socket.io/outbox.ts'

it('publishes at the end of the turn, then after a pause, and at once if a batch is full', async () => {
  vi.useFakeTimers({ toFake: ['setTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  const batches: number[][] = []
  const outbox = new Outbox<number>(batch => batches.push(batch))
  for (const frame of [1, 2, 3]) await outbox.add(frame)
  expect(batches).toEqual([[1]])
  vi.runAllTimers()
  outbox.add(4)
  outbox.add(5, 100_000)
  expect(batches).toEqual([[1], [2, 3], [4, 5]])
})
