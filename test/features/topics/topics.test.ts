/**
 * Topics: each listening member gets each message at most once, even if gossip is lost, doubled or out of order.
 * A faulty listener or publisher does not harm the others.
 */
import { describe, expect, it, vi } from 'vitest'
import type { Member } from '../../../lib/api/member.ts'
import { ByteWriter } from '../../../lib/base/bytes.ts'
import { defaultCodec } from '../../../lib/base/codec/values.ts'
import { WIRE_VERSION_MIN } from '../../../lib/cluster/rpc/frame.ts'
import { TOPIC_MESSAGE_BYTES_MAX, topicGossip } from '../../../lib/cluster/rpc/gossip-messages.ts'
import { LISTENED_MAX, WAITING_MAX } from '../../../lib/features/topics/topics.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import { Process } from '../../../lib/sim/world.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { asyncContext } from '../../support/async-context.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

interface Price {
  readonly sku: string
  readonly price: number
}

const topic = <T = unknown>(t: Cluster, by: number, name = 'prices') => mesh(t, by).topic<T>(name)

/** Listens in each member, and returns the messages that each one gets, with their publisher. */
function listenInAll(t: Cluster, name = 'prices'): { message: unknown; from: Member }[][] {
  return t.meshes.map((_, i) => {
    const received: { message: unknown; from: Member }[] = []
    topic(t, i, name).on((message, from) => void received.push({ message, from }))
    return received
  })
}

const messagesOf = (received: readonly { message: unknown }[]): unknown[] => received.map(({ message }) => message)

function codeOf(call: () => unknown): unknown {
  try {
    return `nothing thrown but ${String(call())}`
  } catch (error) {
    return (error as { code?: string }).code
  }
}

describe('a published message', () => {
  it('reaches its publisher and all other listening members', async () => {
    const t = await formed(3, { seed: 7001 })
    const received = listenInAll(t)
    const price = { sku: 'lamp', price: 7, since: new Date(5), tags: new Set(['a']) }
    topic(t, 1).publish(price)
    expect(received[1]).toEqual([])
    await t.run(50)
    for (const [i, inbox] of received.entries()) {
      expect(messagesOf(inbox)).toEqual([price])
      expect(inbox[0]?.from).toEqual({ ...mesh(t, 1).members.find(({ self }) => self), self: i === 1 })
      expect(inbox[0]?.message).not.toBe(price)
    }
  })

  it('is a separate copy for each listener, and may be undefined', async () => {
    const t = await formed(2, { seed: 7002 })
    const received: unknown[] = []
    for (const listen of [topic<Price | undefined>(t, 0), topic<Price | undefined>(t, 0)])
      listen.on(message => {
        received.push(message)
        if (message !== undefined) Object.assign(message, { price: 0 })
      })
    topic(t, 1).publish({ sku: 'lamp', price: 7 })
    topic(t, 1).publish(undefined)
    await t.run(50)
    expect(received).toEqual([{ sku: 'lamp', price: 0 }, { sku: 'lamp', price: 0 }, undefined, undefined])
    expect(received[0]).not.toBe(received[1])
  })

  it('reaches only listeners of its topic, and in order if no gossip is lost', async () => {
    const t = await formed(2, { seed: 7003 })
    const [prices, orders] = [listenInAll(t, 'prices'), listenInAll(t, 'orders')]
    for (const i of times(5, i => i)) {
      topic(t, 0, 'prices').publish(i)
      topic(t, 0, 'orders').publish(`order ${i}`)
    }
    await t.run(50)
    for (const received of prices) expect(messagesOf(received)).toEqual([0, 1, 2, 3, 4])
    for (const received of orders) expect(messagesOf(received)).toEqual(times(5, i => `order ${i}`))
  })

  it('shares one gossip message with the others of the same turn', async () => {
    const t = await formed(3, { seed: 7004 })
    const gossipSizes: number[] = []
    const { stop } = collectGossipSizes(t, gossipSizes)
    const received = listenInAll(t)
    for (const i of times(500, i => i)) topic(t, 0).publish({ sku: `sku ${i}`, price: i })
    await t.run(50)
    stop()
    expect(gossipSizes).toHaveLength(1)
    expect(received.map(inbox => inbox.length)).toEqual([500, 500, 500])
  })

  it('arrives at most once, and usually does, while gossip is lost, doubled and late', async () => {
    const faults = { gossipLoss: 0.2, gossipDuplication: 0.5, delayMsMin: 0.2, delayMsMax: 40 }
    const t = await formed(3, { seed: 7005, faults })
    await t.run('5s')
    const received = listenInAll(t)
    for (const i of times(200, i => i)) {
      topic(t, i % 3).publish(i)
      await t.run(7)
    }
    await t.run('2s')
    for (const [by, inbox] of received.entries()) {
      const messages = messagesOf(inbox) as number[]
      expect(new Set(messages).size).toBe(messages.length)
      expect(messages.length).toBeGreaterThan(120)
      expect(messages.length).toBeLessThan(200)
      for (const by of [0, 1, 2]) {
        const ofOne = messages.filter(i => i % 3 === by)
        expect(ofOne, 'in the order of their publisher').toEqual([...ofOne].sort((a, b) => a - b))
      }
      // A member gets its own messages without gossip, so none is lost.
      expect(messages.filter(i => i % 3 === by)).toHaveLength(times(200, i => i).filter(i => i % 3 === by).length)
    }
  })

  it('does not reach the other side of a split, not even later', async () => {
    const t = await formed(3, { seed: 7006 })
    const received = listenInAll(t)
    t.cut([0], [1, 2])
    topic(t, 0).publish('lost')
    await t.run('1s')
    t.heal()
    await t.run('5s')
    topic(t, 0).publish('heard')
    await t.run(50)
    expect(received.map(messagesOf)).toEqual([['lost', 'heard'], ['heard'], ['heard']])
  })
})

describe('a publisher', () => {
  it('is ignored if it is unknown, dead, or another process with a known name', async () => {
    const t = await formed(3, { seed: 7007 })
    const received = listenInAll(t)
    const instanceId = t.partsOf(0).membership.view.get('member-2')?.instanceId as number
    publishAs(t, 'nobody', 1)
    publishAs(t, 'member-2', instanceId + 1)
    await t.run(50)
    expect(received.map(messagesOf)).toEqual([[], [], []])
    publishAs(t, 'member-2', instanceId)
    await t.run(50)
    expect(messagesOf(received[0] ?? [])).toEqual(['said'])
    t.crash(2)
    await t.run('10s')
    publishAs(t, 'member-2', instanceId, 2)
    await t.run(50)
    expect(messagesOf(received[0] ?? [])).toEqual(['said'])
  })

  it('is heard again after a restart with the same name', async () => {
    const t = await formed(2, { seed: 7008 })
    const received = listenInAll(t)[0] as { message: unknown; from: Member }[]
    for (const i of times(3, i => i)) {
      topic(t, 1).publish(i)
      await t.run(20)
    }
    t.restart(1)
    await t.run('10s')
    topic(t, 1).publish('again')
    await t.run(50)
    expect(messagesOf(received)).toEqual([0, 1, 2, 'again'])
  })

  it('is heard until it has left, and then gets ERR_MESH_LEFT', async () => {
    const t = await formed(2, { seed: 7009 })
    const received = listenInAll(t)[0] as { message: unknown; from: Member }[]
    const leaving = mesh(t, 1).leave()
    topic(t, 1).publish('bye')
    await t.until(leaving)
    await t.run(50)
    expect(received).toEqual([{ message: 'bye', from: expect.objectContaining({ id: 'member-1' }) }])
    expect(codeOf(() => topic(t, 1).publish('too late'))).toBe('ERR_MESH_LEFT')
    expect(mesh(t, 0).topic('prices').name).toBe('prices')
  })

  it('also gets ERR_MESH_LEFT from an older handle', async () => {
    const t = await formed(1, { seed: 7010 })
    const [prices, received] = [topic(t, 0), [] as unknown[]]
    const stop = prices.on(message => received.push(message))
    await t.until(mesh(t, 0).leave())
    expect(codeOf(() => prices.publish(1))).toBe('ERR_MESH_LEFT')
    expect(codeOf(() => prices.on(() => {}))).toBe('ERR_MESH_LEFT')
    stop()
    await t.run(50)
    expect(received).toEqual([])
  })

  it('does not wait if it publishes too much, and dropped messages are counted', { tags: ['long'] }, async () => {
    // With equal delays, no batch overtakes another one. An overtaken one would be dropped.
    const t = await formed(2, { seed: 7011, faults: { delayMsMin: 1, delayMsMax: 1 } })
    const received = listenInAll(t)
    const warnings: string[] = []
    mesh(t, 0).on('warning', ({ code }) => warnings.push(code))
    for (const i of times(WAITING_MAX + 100, i => i)) topic(t, 0).publish(i)
    await t.run('1s')
    expect(mesh(t, 0).stats().topicMessagesDroppedTotal).toBe(100)
    expect(warnings).toEqual(['CACHEMESH_TOPIC_FULL'])
    expect(received.map(messagesOf)).toEqual([times(WAITING_MAX, i => i), times(WAITING_MAX, i => i)])
  })

  it.each(['flush', 'leave'])('sends its waiting messages at the usual pace before %s completes', async call => {
    const t = await formed(1, { seed: 7090 })
    const heardMs: number[] = []
    topic(t, 0).on(() => void heardMs.push(t.now))
    times(50, () => topic(t, 0).publish('x'.repeat(60_000)))
    await t.until<unknown>(call === 'flush' ? topic(t, 0).flush() : mesh(t, 0).leave())
    expect(new Set(heardMs).size).toBe(50)
  })

  it('does not hold a topic up for long behind a burst on thousands of others', async () => {
    const t = await formed(2, { seed: 7091 })
    const heard = vi.fn()
    topic(t, 1).on(heard)
    await t.run('1s')
    times(2_000, i => topic(t, 0, `user ${i}`).publish(i))
    topic(t, 0).publish('last')
    await t.run('2s')
    expect(heard).toHaveBeenCalledOnce()
  })

  it('hears itself in a mesh of one, outside the async context of the call', async () => {
    const t = await formed(1, { seed: 7012 })
    const request = asyncContext()
    const received: unknown[] = []
    topic(t, 0).on((message, { self }) => received.push([message, self, request.getStore()]))
    await request.run('ada', () => {
      topic(t, 0).publish('hello')
      // The simulator runs events in the async context of its caller. The listener must not see it.
      return t.run(10)
    })
    expect(received).toEqual([['hello', true, undefined]])
  })
})

describe('a listener', () => {
  it('gets no messages after it has stopped, and the others still do', async () => {
    const t = await formed(2, { seed: 7013 })
    const [first, second]: [unknown[], unknown[]] = [[], []]
    const stopFirst = topic(t, 0).on(message => first.push(message))
    const stopSecond = topic(t, 0).on(message => second.push(message))
    const publish = async (message: unknown): Promise<void> => {
      topic(t, 1).publish(message)
      await t.run(50)
    }
    await publish(1)
    stopFirst()
    stopFirst()
    await publish(2)
    stopSecond()
    await publish(3)
    expect([first, second]).toEqual([[1], [1, 2]])
    topic(t, 0).on(message => first.push(message))
    await publish(4)
    expect(first).toEqual([1, 4])
    expect(second).toEqual([1, 2])
  })

  it('may throw or reject without harm to other listeners', async () => {
    const t = await formed(2, { seed: 7014 })
    const received: unknown[] = []
    topic(t, 0).on(() => {
      throw new Error('mine')
    })
    topic(t, 0).on(async () => {
      throw new Error('mine too')
    })
    topic(t, 0).on(message => received.push(message))
    for (const i of times(3, i => i)) topic(t, 1).publish(i)
    await t.run(50)
    expect(received).toEqual([0, 1, 2])
  })

  it('may publish messages and stop itself while it runs', async () => {
    const t = await formed(2, { seed: 7015 })
    const received = listenInAll(t, 'echoes')
    const stop = topic<number>(t, 0).on(message => {
      if (message === 3) stop()
      topic(t, 0, 'echoes').publish(message)
      topic(t, 0).publish(message + 1)
    })
    topic(t, 0).publish(1)
    await t.run(100)
    expect(received.map(messagesOf)).toEqual(times(2, () => [1, 2, 3]))
  })

  it('does not get messages that cannot be decoded', async () => {
    const t = await formed(2, { seed: 7016 })
    const received = listenInAll(t)
    const instanceId = t.partsOf(0).membership.view.get('member-1')?.instanceId as number
    publishAs(t, 'member-1', instanceId, 1, Uint8Array.of(99, 1))
    await t.run(50)
    expect(received.map(messagesOf)).toEqual([[], []])
    expect(mesh(t, 0).stats().linksRefusedTotal).toBe(1)
    publishAs(t, 'member-1', instanceId, 2)
    await t.run(50)
    expect(messagesOf(received[0] ?? [])).toEqual(['said'])
  })
})

describe('a topic', () => {
  it('refuses an invalid name, message or listener', async () => {
    const t = await formed(1, { seed: 7017 })
    for (const name of ['', 7, undefined, 'x'.repeat(201)])
      expect(codeOf(() => mesh(t, 0).topic(name as string))).toBe('ERR_MESH_OPTION')
    const prices = topic(t, 0)
    expect(() => prices.publish({ lamp: { price: Promise.resolve(7) } })).toThrow(
      /^message of topic 'prices': value\.lamp\.price /
    )
    expect(codeOf(() => prices.publish({ price: () => 7 }))).toBe('ERR_MESH_VALUE')
    expect(codeOf(() => prices.publish('x'.repeat(TOPIC_MESSAGE_BYTES_MAX)))).toBe('ERR_MESH_VALUE_TOO_LARGE')
    expect(() => prices.publish('x'.repeat(TOPIC_MESSAGE_BYTES_MAX))).toThrow(/at most 65536 bytes.* publish its key/)
    expect(() => prices.on('x' as never)).toThrow(/the listener of topic 'prices' to be a function/)
  })

  it('refuses a listener if the member already listens to 128 others', async () => {
    const t = await formed(1, { seed: 7018 })
    const stops = times(LISTENED_MAX, i => topic(t, 0, `topic ${i}`).on(() => {}))
    expect(() => topic(t, 0, 'one more').on(() => {})).toThrow(/listens to 128 topics already/)
    topic(t, 0, 'topic 0').on(() => {})
    stops[1]?.()
    expect(topic(t, 0, 'one more').on(() => {})).toBeTypeOf('function')
  })
})

/** Publishes gossip under any name, as each process with the secret could. */
function publishAs(t: Cluster, publisher: string, instanceId: number, number = 1, bytes?: Uint8Array): void {
  const to = new ByteWriter()
  const message = bytes ?? defaultCodec.encode('said', { topic: 'prices' })
  to.u8(WIRE_VERSION_MIN)
  topicGossip.write(to, { publisher, instanceId, number, messages: [message] })
  outsider(t).publish('cachemesh/sim/topic/prices', to.finish())
}

/** Collects the sizes of all gossip messages of the topic. */
function collectGossipSizes(t: Cluster, sizes: number[]): { stop: () => void } {
  return { stop: outsider(t).subscribe('cachemesh/sim/topic/prices', message => sizes.push(message.length)) }
}

it.each([
  ['until its gossip reaches all others', true],
  ['a second at most for a member that its gossip does not reach', false]
])('the start of a member waits %s', async (_, reaches) => {
  const t = await formed(2, { seed: 7090, options: index => ({ weight: index }) })
  t.crash(0)
  await t.run('5s')
  t.restart(0)
  const reachesAll = vi.spyOn((mesh(t, 0) as LocalMember).modules.pubsub, 'reachesAll').mockReturnValue(false)
  await t.run(700)
  expect(mesh(t, 0).state).toBe('joining')
  reachesAll.mockReturnValue(reaches)
  await t.run(reaches ? 20 : 700)
  expect(mesh(t, 0).state).toBe('ready')
})

function outsider(t: Cluster) {
  return t.network.pubsub(new Process('outsider', 0), 'outsider')
}

it('a message is not dropped because one of another topic has overtaken it', async () => {
  const t = await formed(2, { seed: 1490 })
  const names = times(40, i => `topic-${i}`)
  const heard: unknown[] = []
  for (const name of names)
    mesh(t, 1)
      .topic(name)
      .on(message => void heard.push(message))
  await t.run('2s')
  for (const name of names) mesh(t, 0).topic(name).publish(name)
  await t.until(mesh(t, 0).leave())
  await t.run('1s')
  expect(new Set(heard)).toEqual(new Set(names))
})

it('a listener that begins anew after each message gets no late double', async () => {
  const t = await formed(2, { seed: 1491 })
  const [gossip, heard]: [Uint8Array[], unknown[]] = [[], []]
  outsider(t).subscribe('cachemesh/sim/topic/prices', bytes => gossip.push(bytes))
  const listenOnce = (): void => {
    const stop = topic(t, 1).on(message => {
      heard.push(message)
      stop()
      listenOnce()
    })
  }
  listenOnce()
  topic(t, 0).publish('once')
  await t.run('3s')
  outsider(t).publish('cachemesh/sim/topic/prices', gossip[0] as Uint8Array)
  await t.run('1s')
  expect(heard).toEqual(['once'])
})

it('does not name a publisher as left if its last messages come after its goodbye', async () => {
  const t = await formed(3, { seed: 1 })
  const statuses = new Set<string>()
  mesh(t, 1)
    .topic('news')
    .on((_, from) => statuses.add(from.status))
  await t.run('2s')
  const news = mesh(t, 0).topic('news')
  void mesh(t, 0).leave()
  while (mesh(t, 0).state !== 'left') {
    news.publish('message')
    await t.run(1)
  }
  await t.run('1s')
  expect([...statuses].filter(status => status !== 'alive')).toEqual(['leaving'])
})
