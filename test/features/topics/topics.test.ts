/** Topics: each listening member gets each message once. A faulty listener or publisher does not harm the others. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { describe, expect, it, vi } from 'vitest'
import type { Member } from '../../../lib/api/member.ts'
import { LISTENED_MAX, TOPIC_MESSAGE_BYTES_MAX } from '../../../lib/cluster/rpc/topic-messages.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

interface Price {
  readonly sku: string
  readonly price: number
}

const topic = <T = unknown>(t: Cluster, by: number, name = 'prices') => mesh(t, by).topic<T>(name)

/** Listens in each member, and returns the messages that each one gets, with their publisher. */
async function listenInAll(t: Cluster, name = 'prices'): Promise<{ message: unknown; from: Member }[][]> {
  const inboxes = t.meshes.map((_, i) => {
    const received: { message: unknown; from: Member }[] = []
    topic(t, i, name).subscribe((message, from) => void received.push({ message, from }))
    return received
  })
  await t.run(50)
  return inboxes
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
    const received = await listenInAll(t)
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
      listen.subscribe(message => {
        received.push(message)
        if (message !== undefined) Object.assign(message, { price: 0 })
      })
    await t.run(50)
    topic(t, 1).publish({ sku: 'lamp', price: 7 })
    topic(t, 1).publish(undefined)
    await t.run(50)
    expect(received).toEqual([{ sku: 'lamp', price: 0 }, { sku: 'lamp', price: 0 }, undefined, undefined])
    expect(received[0]).not.toBe(received[1])
  })

  it('reaches only listeners of its topic, and in order', async () => {
    const t = await formed(2, { seed: 7003 })
    const prices = await listenInAll(t, 'prices')
    const orders = await listenInAll(t, 'orders')
    for (const i of times(5, i => i)) {
      topic(t, 0, 'prices').publish(i)
      topic(t, 0, 'orders').publish(`order ${i}`)
    }
    await t.run(50)
    for (const received of prices) expect(messagesOf(received)).toEqual([0, 1, 2, 3, 4])
    for (const received of orders) expect(messagesOf(received)).toEqual(times(5, i => `order ${i}`))
  })

  it('shares one request with the others of the same turn, and goes only to members that listen', async () => {
    const t = await formed(3, { seed: 7004 })
    const heard = vi.fn()
    topic(t, 1).subscribe(heard)
    await t.run(50)
    const served = (): number[] => t.meshes.map(member => member.stats().requestsServedTotal)
    const before = served()
    for (const i of times(500, i => i)) topic(t, 0).publish({ sku: `sku ${i}`, price: i })
    await t.run(50)
    expect(served().map((count, i) => count - (before[i] as number))).toEqual([0, 1, 0])
    expect(heard).toHaveBeenCalledTimes(500)
  })
})

describe('a publisher', () => {
  it('is heard again after a restart with the same name', async () => {
    const t = await formed(2, { seed: 7008 })
    const received = (await listenInAll(t))[0] as { message: unknown; from: Member }[]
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
    const received = (await listenInAll(t))[0] as { message: unknown; from: Member }[]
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
    const prices = topic(t, 0)
    const received = [] as unknown[]
    const stop = prices.subscribe(message => received.push(message))
    await t.until(mesh(t, 0).leave())
    expect(codeOf(() => prices.publish(1))).toBe('ERR_MESH_LEFT')
    expect(codeOf(() => prices.subscribe(() => {}))).toBe('ERR_MESH_LEFT')
    stop()
    await t.run(50)
    expect(received).toEqual([])
  })

  it('does not hold a topic up for long behind a burst on thousands of others', async () => {
    const t = await formed(2, { seed: 7091 })
    const heard = vi.fn()
    topic(t, 1).subscribe(heard)
    await t.run('1s')
    times(2_000, i => topic(t, 0, `user ${i}`).publish(i))
    topic(t, 0).publish('last')
    await t.run('2s')
    expect(heard).toHaveBeenCalledOnce()
  })

  it('hears itself in a mesh of one, outside the async context of the call', async () => {
    const t = await formed(1, { seed: 7012 })
    const request = new AsyncLocalStorage<string>()
    const received: unknown[] = []
    topic(t, 0).subscribe((message, { self }) => received.push([message, self, request.getStore()]))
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
    const first: unknown[] = []
    const second: unknown[] = []
    const stopFirst = topic(t, 0).subscribe(message => first.push(message))
    const stopSecond = topic(t, 0).subscribe(message => second.push(message))
    const publish = async (message: unknown): Promise<void> => {
      await t.until(topic(t, 0).flush())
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
    topic(t, 0).subscribe(message => first.push(message))
    await publish(4)
    expect(first).toEqual([1, 4])
    expect(second).toEqual([1, 2])
  })

  it('may throw or reject without harm to other listeners', async () => {
    const t = await formed(2, { seed: 7014 })
    const received: unknown[] = []
    topic(t, 0).subscribe(() => {
      throw new Error('mine')
    })
    topic(t, 0).subscribe(async () => {
      throw new Error('mine too')
    })
    topic(t, 0).subscribe(message => received.push(message))
    await t.run(50)
    for (const i of times(3, i => i)) topic(t, 1).publish(i)
    await t.run(50)
    expect(received).toEqual([0, 1, 2])
  })

  it('may publish messages and stop itself while it runs', async () => {
    const t = await formed(2, { seed: 7015 })
    const received = await listenInAll(t, 'echoes')
    const stop = topic<number>(t, 0).subscribe(message => {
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
    const received = await listenInAll(t)
    const parts = [{ topic: 'prices', messageBytes: 2, offset: 0, bytes: Uint8Array.of(99, 1) }]
    const { client } = (mesh(t, 1) as LocalMember).modules
    await t.until(client.request('member-0', { type: 'publish', number: 9, missed: [], parts }, { timeoutMs: 100 }))
    await t.run(50)
    expect(received.map(messagesOf)).toEqual([[], []])
    expect(mesh(t, 0).stats().linksRefusedTotal).toBe(1)
    topic(t, 1).publish('said')
    await t.run(50)
    expect(messagesOf(received[0] ?? [])).toEqual(['said'])
  })
})

describe('a topic', () => {
  it('names its subscribers, until they stop or crash', async () => {
    const t = await formed(4, { seed: 7019 })
    const stops = [0, 1, 2].map(by => topic(t, by).subscribe(() => {}))
    const seenBy = (by: number): string[] =>
      topic(t, by)
        .subscribers()
        .map(({ id }) => id)
        .sort()
    await t.run(50)
    expect([seenBy(0), seenBy(3)]).toEqual(times(2, () => ['member-0', 'member-1', 'member-2']))
    stops[1]?.()
    t.crash(2)
    await t.run(100)
    expect(seenBy(3)).toEqual(['member-0'])
  })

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
    // UTF-8 takes two bytes for each of these characters.
    expect(() => prices.publish('é'.repeat(TOPIC_MESSAGE_BYTES_MAX / 2))).toThrow(/16777216 bytes/)
    expect(() => prices.subscribe('x' as never)).toThrow(/the listener of topic 'prices' to be a function/)
    expect(() => prices.onGap('x' as never)).toThrow(/the gap listener of topic 'prices' to be a function/)
  })

  it('refuses a listener if the member already listens to 128 others', async () => {
    const t = await formed(1, { seed: 7018 })
    const stops = times(LISTENED_MAX, i => topic(t, 0, `topic ${i}`).subscribe(() => {}))
    expect(() => topic(t, 0, 'one more').subscribe(() => {})).toThrow(/listens to 128 topics already/)
    topic(t, 0, 'topic 0').subscribe(() => {})
    stops[1]?.()
    expect(topic(t, 0, 'one more').subscribe(() => {})).toBeTypeOf('function')
  })
})

it('does not name a publisher as left if its last messages come after its goodbye', async () => {
  const t = await formed(3, { seed: 1 })
  const statuses = new Set<string>()
  mesh(t, 1)
    .topic('news')
    .subscribe((_, from) => statuses.add(from.status))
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
