/**
 * Topics over real sockets, as many as a member may listen to. The package libp2p limits the subscriptions that it
 * remembers of a peer, and silently ignores all others.
 */
import { expect, it } from 'vitest'
import { nodeClock } from '../../lib/adapters/node-runtime.ts'
import { defaultCodec } from '../../lib/base/codec/values.ts'
import { ThrottledLog } from '../../lib/base/observe/log.ts'
import { Stats } from '../../lib/base/observe/stats.ts'
import { LISTENED_MAX, Topics } from '../../lib/features/topics/topics.ts'
import { fakeTopology } from '../support/fake-context.ts'
import { record } from '../support/member-record.ts'
import { adapters, throwingLog } from './libp2p-world.ts'
import { settleInRealTime as settle } from './settle.ts'

/** Different names, each with the greatest length. */
const longestName = (i: number): string => `${i}`.padStart(200, '-')
const MESH = longestName(0)
const NO_EVENTS = { onUp: () => {}, onDown: () => {}, onFrame: () => {}, onDrain: () => {} }

async function member() {
  const { transport, pubsub } = await adapters({ mesh: MESH, secrets: [], listen: true })
  const [clock, stats] = [nodeClock(), new Stats()]
  const throttledLog = new ThrottledLog({ clock, stats, log: throwingLog })
  const topics = new Topics({
    ...{ mesh: MESH, pubsub, stats, clock, log: throwingLog, throttledLog, self: transport.self, instanceId: 1 },
    detach: fn => fn(),
    topology: fakeTopology({ recordOf: id => record(id) })
  })
  return { transport, topics, stats }
}

it('a member receives all topics that it may listen to, even if their names have the greatest length', async () => {
  const [a, b] = [await member(), await member()]
  try {
    const received: unknown[][] = Array.from({ length: LISTENED_MAX }, () => [])
    for (const [i, messages] of received.entries())
      a.topics.listen(longestName(i), (message, { id }) => messages.push([message, id]))
    const [address] = await a.transport.start(NO_EVENTS)
    await b.transport.start(NO_EVENTS)
    await b.transport.connect(address as string)
    let attempts = 0
    // A message is lost if the publisher does not know the subscription yet.
    await settle(() => {
      const isReceived = received.every(messages => messages.length > 0)
      if (!isReceived && attempts++ % 50 === 0)
        for (const [i, messages] of received.entries())
          if (messages.length === 0) b.topics.publish(longestName(i), defaultCodec.encode(i, { topic: longestName(i) }))
      return isReceived
    }, 'a message of each topic is received')
    for (const [i, messages] of received.entries()) expect(messages[0]).toEqual([i, b.transport.self])
    expect(a.stats.linksRefusedTotal).toBe(0)
  } finally {
    for (const { topics, transport } of [a, b]) {
      topics.stop()
      await transport.stop()
    }
  }
})
