/** A burst of messages for many clients must not hold up the application. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { expect, it, vi } from 'vitest'
import { Channels } from '../../../lib/integrations/redis/channels/channels.ts'
import type { Written } from '../../../lib/integrations/redis/replies.ts'
import { Turns } from '../../../lib/integrations/server/turns.ts'

it('a burst reaches the subscribers in order over several turns, written once for each protocol', async () => {
  vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(true)
  const subscribe = vi.fn((_: (message: Buffer[]) => void) => () => {})
  const channels = new Channels(
    { subscribe, onGap: vi.fn(), flush: async () => {} } as never,
    { add: vi.fn() } as never
  )
  const heard: Written[] = []
  const client = {
    channels: new Set('a'),
    shardChannels: new Set(),
    patterns: new Map(),
    databases: { clients: { has: () => true } }
  }
  for (const protocol of [2, 2, 3])
    channels.update({ ...client, protocol, push: heard.push.bind(heard) } as never, ['a'])
  for (const text of 'xy') subscribe.mock.lastCall?.[0]([Buffer.from('a'), Buffer.from(text)])
  await nextTurn()
  expect(heard).toHaveLength(3)
  await nextTurn()
  expect(heard.map(({ wire }) => `${wire[0]}${wire.at(-3)}`)).toEqual(['*x', '*x', '>x', '*y', '*y', '>y'])
  expect(new Set(heard).size).toBe(4)
})
