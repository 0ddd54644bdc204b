/** Messages come faster than the server can pass them on. The clock is that of the test. */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { expect, it, onTestFinished, vi } from 'vitest'
import { type ChannelMessage, Channels } from '../../../lib/integrations/redis/channels/channels.ts'

const MESSAGE = [Buffer.from('news'), Buffer.alloc(60_000)] as const
const BURST = 700

/** Each delivery takes 20 ms. */
function slowServer() {
  const counts = { heard: 0, dropped: 0 }
  vi.spyOn(performance, 'now').mockImplementation(() => counts.heard * 20)
  const publish = vi.fn<(message: ChannelMessage) => void>()
  const topic = {
    publish,
    flush: async () => {},
    onGap: vi.fn(),
    subscribe: (listener: () => void) => publish.mockImplementation(listener)
  }
  const channels = new Channels(topic as never, { add: vi.fn() } as never)
  const names = {
    channels: new Set(['news']),
    shardChannels: new Set(),
    patterns: new Map(),
    cutOff: () => counts.dropped++
  }
  const client = { ...names, protocol: 2, databases: { clients: { has: () => true } }, push: () => counts.heard++ }
  channels.update(client as never, ['news'])
  return { counts, topic, channels }
}

/** Each turn delivers at least one message. */
async function drain(): Promise<void> {
  for (let turn = 0; turn <= BURST; turn++) await nextTurn()
}

it('a burst of another process makes no long turn, and no endless queue, and its subscribers are disconnected', {
  tags: ['long']
}, async () => {
  const { counts, topic } = slowServer()
  for (let i = 0; i < BURST; i++) topic.publish(MESSAGE)
  await nextTurn()
  expect(counts.heard).toBeLessThan(10)
  expect(counts.dropped).toBeGreaterThan(0)
  await drain()
  expect(counts.heard + counts.dropped).toBe(BURST)
})

it('a publisher of this server waits, and loses nothing', { tags: ['long'] }, async () => {
  const { counts, channels } = slowServer()
  for (let i = 0; i < BURST; i++) await channels.publish(MESSAGE)
  expect(counts.dropped).toBe(0)
  await drain()
  expect(counts.heard).toBe(BURST)
})

it('a message leaves a long queue without moving all others', async () => {
  const { counts, topic } = slowServer()
  const small = [MESSAGE[0], Buffer.from('small')] as const
  for (let i = 0; i < BURST; i++) topic.publish(small)
  // A spy of Vitest calls `shift` itself.
  const { shift } = Array.prototype
  let longShifts = 0
  Array.prototype.shift = function () {
    if (this.length > BURST / 2) longShifts++
    return shift.call(this)
  }
  onTestFinished(() => {
    Array.prototype.shift = shift
  })
  await drain()
  expect(counts.heard).toBe(BURST)
  expect(longShifts).toBe(0)
})
