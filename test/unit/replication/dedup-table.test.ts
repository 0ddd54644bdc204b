import { expect, it, vi } from 'vitest'
import { VALUE_BYTES_MAX } from '../../../lib/base/codec/values.ts'
import { FRAME_BYTES_MAX } from '../../../lib/base/ports/transport.ts'
import { writesBytes } from '../../../lib/cluster/rpc/frame.ts'
import { WRITES_MAX } from '../../../lib/cluster/rpc/partition-messages.ts'
import { DedupTable } from '../../../lib/replication/dedup-table.ts'

const MB = 1024 ** 2

it('keeps the reply of another member when its frame is overwritten', () => {
  const log = new DedupTable()
  const id = { instanceId: 1, number: 1, openFrom: 1, untilMs: 1_000 }
  const frame = Uint8Array.of(1, 2, 3)
  const reply = { type: 'applied', effect: 'written', stamp: 1, reply: frame, refusal: '' } as const
  log.rememberReplicated({ id, reply }, 0, { partition: 0, namespace: 'n', key: 'k' }, 1)
  frame.fill(0)
  expect(log.replyTo(id, 0)).toEqual({ ...reply, reply: Buffer.of(1, 2, 3) })
})

it('keeps the open writes when it drops many others after their deadlines', () => {
  const log = new DedupTable()
  const reply = { type: 'written', stamp: 1 } as const
  let number = 0
  const write = (count: number, partition: number, untilMs: number, nowMs = 0) =>
    Array.from({ length: count }, () => {
      const id = { instanceId: 1, number: ++number, openFrom: 1, untilMs }
      log.remember(id, reply, nowMs, { partition, namespace: 'n', key: 'k', position: number })
      return id
    })
  write(100, 0, 5_000)
  const open = write(100, 0, 60_000)
  write(400, 1, 60_000)
  log.cut(1, 0)
  write(1, 0, 60_000, 10_000)
  expect(open.filter(id => log.replyTo(id, 10_000) !== reply)).toEqual([])
  expect(log.size).toBe(101)
})

it('finds the latest writes of a record in any order, and does not look at the older ones', () => {
  const log = new DedupTable()
  const name = { partition: 0, namespace: 'n', key: 'k', bytes: new Uint8Array() }
  const seen = new Set<number>()
  for (const number of [1, 2, 3, 9, 4, 8]) {
    const record = {
      ...name,
      get position() {
        seen.add(number)
        return number
      }
    }
    log.remember({ instanceId: 1, number, openFrom: 1, untilMs: 1_000 }, { type: 'written', stamp: 1 }, 0, record)
  }
  seen.clear()
  expect(log.writesOf(name, 5).map(({ id }) => id.number)).toEqual([9, 8])
  expect([...seen]).toEqual([8, 4, 9])
})

it('keeps the writes that one caller has under way to several primaries, up to its limit', () => {
  const log = new DedupTable()
  const idOf = (number: number) => ({ instanceId: 1, number, openFrom: 1, untilMs: 1_000 })
  for (let position = 1; position <= 131_073; position++)
    log.remember(idOf(position), { type: 'written', stamp: 1 }, 0, { partition: 0, namespace: 'n', key: 'k', position })
  expect([1, 2].map(number => log.replyTo(idOf(number), 0)?.type)).toEqual(['writeExpired', 'written'])
})

it.each([
  ['keeps the bytes of only the latest large replies, and all ids', 100, [0, 0, MB]],
  ['does not count the bytes of closed writes', 20, ['writeExpired', 'writeExpired', MB]]
])('%s', (_, open, expected) => {
  const log = new DedupTable()
  const reply = { type: 'applied', effect: 'written', stamp: 1, reply: new Uint8Array(MB), refusal: '' } as const
  const idOf = (number: number) => ({ instanceId: 1, number, openFrom: number - open, untilMs: 1_000 })
  for (let number = 1; number <= 100; number++)
    log.remember(idOf(number), reply, 0, { partition: 0, namespace: 'n', key: 'k', position: number })
  const replies = [1, 60, 80].map(number => log.replyTo(idOf(number), 0))
  expect(replies.map(one => (one?.type === 'applied' ? one.reply.length : one?.type))).toEqual(expected)
})

it('moves few entries for a write that comes out of order', () => {
  const log = new DedupTable()
  const remember = (number: number) => {
    const id = { instanceId: 1, number, openFrom: 1, untilMs: 1_000 }
    log.remember(id, { type: 'written', stamp: 1 }, 0, { partition: 0, namespace: 'n', key: 'k', position: 1 })
  }
  for (let number = 2; number < 20_000; number++) remember(number)
  const splice = vi.spyOn(Array.prototype, 'splice')
  remember(1)
  const moved = splice.mock.contexts.flat().length
  splice.mockRestore()
  expect(moved).toBeLessThan(2_000)
})

it('gives all writes of a record, or the latest ones that fit into a frame with its value', { tags: ['long'] }, () => {
  const log = new DedupTable()
  const name = { partition: 0, namespace: 'n', key: 'k' }
  for (let number = 1; number <= WRITES_MAX; number++) {
    const id = { instanceId: 1, number, openFrom: 1, untilMs: 1_000 }
    log.remember(id, { type: 'written', stamp: 1 }, 0, { ...name, position: number })
  }
  const beside = (bytes: number) => log.writesOf({ ...name, bytes: new Uint8Array(bytes) }, 0)
  expect(beside(4 * MB).length).toBe(WRITES_MAX)
  for (const bytes of [10 * MB, VALUE_BYTES_MAX]) {
    expect(bytes + writesBytes(beside(bytes))).toBeLessThan(FRAME_BYTES_MAX)
    expect(beside(bytes).at(-1)?.id.number).toBe(WRITES_MAX)
  }
})

it('frees the budget of a large reply when its write is forgotten', () => {
  const log = new DedupTable()
  const reply = { type: 'applied', effect: 'written', stamp: 1, reply: new Uint8Array(MB), refusal: '' } as const
  const idOf = (number: number) => ({ instanceId: 1, number, openFrom: 1, untilMs: 1_000 })
  for (let number = 1; number <= 100; number++) {
    log.remember(idOf(number), reply, 0, { partition: 0, namespace: 'n', key: 'k', position: number })
    if (number > 1) log.forget(idOf(number), reply)
  }
  expect(log.replyTo(idOf(1), 0) === reply, 'the open write still has the bytes of its reply').toBe(true)
})
