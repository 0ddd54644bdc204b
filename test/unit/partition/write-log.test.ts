import { expect, it } from 'vitest'
import { WriteLog } from '../../../lib/partition/write-log.ts'

it('keeps the reply of another member when its frame is overwritten', () => {
  const log = new WriteLog()
  const id = { instanceId: 1, number: 1, openFrom: 1, untilMs: 1_000 }
  const frame = Uint8Array.of(1, 2, 3)
  const reply = { type: 'applied', effect: 'written', stamp: 1, reply: frame, refusal: '' } as const
  log.rememberOther({ id, reply }, 0, { partition: 0, namespace: 'n', key: 'k' }, 1)
  frame.fill(0)
  expect(log.replyTo(id, 0)).toEqual({ ...reply, reply: Buffer.of(1, 2, 3) })
})
