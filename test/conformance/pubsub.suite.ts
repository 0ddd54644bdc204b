import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { GOSSIP_BYTES_MAX, type PubSub } from '../../lib/base/ports/pubsub.ts'
import type { Transport } from '../../lib/base/ports/transport.ts'
import { during, type Settle } from './settle.ts'

/** A network in which members can connect and gossip. */
export interface PubSubWorld {
  readonly settle: Settle
  /** Makes a member that has not started yet. */
  make(): Promise<{ transport: Transport; pubsub: PubSub }>
  end(): Promise<void>
}

const TOPIC = 'cachemesh/conformance'
const NO_EVENTS = { onUp: () => {}, onDown: () => {}, onFrame: () => {}, onDrain: () => {} }

/** Checks the guarantees in `lib/base/ports/pubsub.ts`. */
export function pubsubSuite(name: string, makeWorld: () => Promise<PubSubWorld>): void {
  describe(`pubsub: ${name}`, { timeout: 60_000 }, () => {
    let world: PubSubWorld
    let made: { transport: Transport; pubsub: PubSub }[]

    beforeEach(async () => {
      world = await makeWorld()
      made = []
    })

    afterEach(async () => {
      await Promise.all(made.map(({ transport }) => during(world.settle, transport.stop(), 'a stop')))
      await world.end()
    })

    async function make() {
      const adapters = await world.make()
      made.push(adapters)
      return adapters
    }

    /** Starts members, and connects each one with all others. */
    async function linked(count: number, before: (pubsub: PubSub, i: number) => void = () => {}): Promise<PubSub[]> {
      const members = []
      for (let i = 0; i < count; i++) {
        const { transport, pubsub } = await make()
        before(pubsub, i)
        const [address] = await during(world.settle, transport.start(NO_EVENTS), 'a start')
        for (const peer of members) await during(world.settle, transport.connect(peer.address), 'a connect')
        members.push({ pubsub, address: address! })
      }
      return members.map(({ pubsub }) => pubsub)
    }

    /** Publishes until the condition holds. A message is lost if the publisher does not know the subscription yet. */
    async function publishUntil(pubsub: PubSub, topic: string, text: string, done: () => boolean) {
      await world.settle(() => {
        if (!done()) pubsub.publish(topic, bytes(text))
        return done()
      }, `'${text}' is received`)
    }

    test('a message reaches every subscriber of its topic, except for its publisher', async () => {
      const received: string[][] = [[], [], [], []]
      const members = await linked(4, (pubsub, i) =>
        pubsub.subscribe(TOPIC, message => received[i]!.push(text(message)))
      )
      for (const [i, member] of members.entries()) {
        const othersReceived = received.filter((_, j) => j !== i)
        await publishUntil(member, TOPIC, `from ${i}`, () => othersReceived.every(each => each.includes(`from ${i}`)))
        expect(received[i]).not.toContain(`from ${i}`)
      }
    })

    test('a message does not reach a subscriber without a link', async () => {
      const received: string[] = []
      const receivedApart: string[] = []
      await linked(1, pubsub => pubsub.subscribe(TOPIC, message => receivedApart.push(text(message))))
      const [publisher] = await linked(2, pubsub => pubsub.subscribe(TOPIC, message => received.push(text(message))))
      await publishUntil(publisher!, TOPIC, 'near', () => received.length >= 10)
      expect(receivedApart).toEqual([])
    })

    test('the transport reports the bytes of a message', async () => {
      const publisher = await make()
      const listener = await make()
      let isReceived = false
      let reported = 0
      listener.pubsub.subscribe(TOPIC, () => {
        isReceived = true
      })
      const onBytes = (_: string, count: number): void => {
        reported += count
      }
      const [address] = await during(world.settle, listener.transport.start({ ...NO_EVENTS, onBytes }), 'a start')
      await during(world.settle, publisher.transport.start(NO_EVENTS), 'a start')
      await during(world.settle, publisher.transport.connect(address!), 'a connect')
      await publishUntil(publisher.pubsub, TOPIC, 'x'.repeat(10_000), () => isReceived)
      expect(reported).toBeGreaterThanOrEqual(10_000)
    })

    test('a message reaches a subscriber whose link runs through a relay', async () => {
      const received: string[] = []
      const publisher = await make()
      const relay = await make()
      const listener = await make()
      listener.pubsub.subscribe(TOPIC, message => received.push(text(message)))
      for (const { transport } of [publisher, listener])
        await during(world.settle, transport.start(NO_EVENTS), 'a start')
      const [address] = await during(world.settle, relay.transport.start(NO_EVENTS), 'the start of the relay')
      for (const { transport } of [publisher, listener])
        await during(world.settle, transport.connect(address!), 'a connect')
      const { self } = listener.transport
      await during(world.settle, publisher.transport.connectThrough(relay.transport.self, self), 'a connect')
      await publishUntil(publisher.pubsub, TOPIC, 'far', () => received.includes('far'))
    })

    test('a member receives the topics that it subscribed to before or after the start, and no others', async () => {
      const received: string[] = []
      const [a, b] = await linked(2, (pubsub, i) => {
        if (i === 0) pubsub.subscribe('before', message => received.push(`before ${text(message)}`))
      })
      a!.subscribe('after', message => received.push(`after ${text(message)}`))
      await publishUntil(b!, 'before', '1', () => received.includes('before 1'))
      b!.publish('neither', bytes('2'))
      await publishUntil(b!, 'after', '3', () => received.includes('after 3'))
      expect(new Set(received)).toEqual(new Set(['before 1', 'after 3']))
    })

    test('the same bytes published twice are two messages', async () => {
      const received: string[] = []
      const [a, b] = await linked(2)
      a!.subscribe(TOPIC, message => received.push(text(message)))
      await publishUntil(b!, TOPIC, 'ready', () => received.includes('ready'))
      for (let i = 0; i < 5; i++) b!.publish(TOPIC, bytes('same'))
      await world.settle(() => received.filter(each => each === 'same').length >= 5, 'all five')
      expect(received.filter(each => each === 'same')).toHaveLength(5)
    })

    test('a cancelled subscription receives nothing more, but others to the same topic go on', async () => {
      const received: string[] = []
      const [a, b] = await linked(2)
      const cancel = a!.subscribe(TOPIC, message => received.push(`first ${text(message)}`))
      const cancelSecond = a!.subscribe(TOPIC, message => received.push(`second ${text(message)}`))
      await publishUntil(b!, TOPIC, '1', () => received.includes('first 1') && received.includes('second 1'))
      cancel()
      cancel()
      await publishUntil(b!, TOPIC, '2', () => received.includes('second 2'))
      expect(received).not.toContain('first 2')
      cancelSecond()
      a!.subscribe(TOPIC, message => received.push(`third ${text(message)}`))
      await publishUntil(b!, TOPIC, '3', () => received.includes('third 3'))
      expect(received).not.toContain('second 3')
    })

    test('a message of the largest size arrives unchanged, and a larger one is dropped', async () => {
      const received: Uint8Array[] = []
      const [a, b] = await linked(2)
      a!.subscribe(TOPIC, message => received.push(message))
      await publishUntil(b!, TOPIC, 'ready', () => received.length > 0)
      const largest = Buffer.alloc(GOSSIP_BYTES_MAX, 7)
      b!.publish(TOPIC, Buffer.alloc(GOSSIP_BYTES_MAX + 1, 8))
      b!.publish(TOPIC, largest)
      await world.settle(() => received.some(each => each.byteLength === GOSSIP_BYTES_MAX), 'the largest message')
      expect(Buffer.compare(received.find(each => each.byteLength === GOSSIP_BYTES_MAX)!, largest)).toBe(0)
      await publishUntil(b!, TOPIC, 'after', () => received.some(each => text(each) === 'after'))
      expect(received.some(each => each.byteLength > GOSSIP_BYTES_MAX)).toBe(false)
    })

    test('publish and subscribe never throw, not even before the start or after the stop', async () => {
      const { transport, pubsub } = await make()
      const tryAll = () => {
        const cancel = pubsub.subscribe(TOPIC, () => {})
        expect(pubsub.publish(TOPIC, bytes('x'))).toBe(undefined)
        expect(pubsub.publish('nobody listens', bytes('x'))).toBe(undefined)
        cancel()
      }
      tryAll()
      await during(world.settle, transport.start(NO_EVENTS), 'the start')
      tryAll()
      await during(world.settle, transport.stop(), 'the stop')
      tryAll()
    })
  })
}

function bytes(text: string): Uint8Array {
  return new TextEncoder().encode(text)
}

function text(message: Uint8Array): string {
  return message.byteLength > 100 ? 'a long message' : new TextDecoder().decode(message)
}
