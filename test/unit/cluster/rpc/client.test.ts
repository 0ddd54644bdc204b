import { describe, expect, it } from 'vitest'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { noTracing } from '../../../../lib/base/ports/tracing.ts'
import { CallFailed, type OpenCall, RpcClient, type RpcOptions } from '../../../../lib/cluster/rpc/client.ts'
import type { MessageOf, Reply } from '../../../../lib/cluster/rpc/messages.ts'
import { Outbox } from '../../../../lib/cluster/rpc/outbox.ts'
import { ManualClock } from './manual-clock.ts'
import { ManualTransport } from './manual-transport.ts'
import { READ } from './read-request.ts'

function setup(lastReceivedAtMs = () => Number.NEGATIVE_INFINITY, lastId = 0) {
  const clock = new ManualClock()
  const transport = new ManualTransport()
  const stats = new Stats()
  const outbox = new Outbox({ transport, clock, stats, meshClock: { now: () => 1 } })
  const client = new RpcClient({ tracing: noTracing, clock, outbox, stats, lastReceivedAtMs }, lastId)
  outbox.open('peer', { type: 'waiting' })
  const ask = (terms: RpcOptions = { timeoutMs: 100 }) => client.request('peer', READ, terms)
  return { clock, transport, stats, outbox, client, ask }
}

async function end(call: Promise<Reply | CallFailed>): Promise<string> {
  const reply = await call
  return reply instanceof CallFailed ? `${reply.type}${reply.sent ? ' sent' : ''}` : reply.type
}

it('a transfer reports its peer after each 2 s without an answer, and times out after 150 s', () => {
  const { clock, client } = setup((): number => Math.min(clock.nowMs, beganMs + 10_000))
  const ends: unknown[] = []
  const reportsS: number[] = []
  const beganMs = clock.nowMs
  client.unanswered.on(() => reportsS.push((clock.nowMs - beganMs) / 1_000))
  client.transfer('peer', READ, end => ends.push(end))
  const holdsUpLeave = client.watch()
  for (let second = 1; second < 150; second++) {
    clock.pass(1_000)
    expect(holdsUpLeave()).toBe(second < 12)
  }
  expect(reportsS.slice(0, 2)).toEqual([12, 14])
  expect(ends).toEqual([])
  clock.pass(1_000)
  expect(ends).toMatchObject([{ type: 'timeout' }])
})

it('call ids wrap around while older calls are open, and skip the id of notices', async () => {
  const { clock, transport, client, ask } = setup(undefined, 2 ** 32 - 3)
  const calls = [ask(), ask(), ask(), ask()]
  clock.endTurn()
  const ids = transport.taken
    .flatMap(({ frame }) => frame.messages)
    .flatMap(({ call, message }) => (message.type === READ.type ? [call] : []))
  expect(ids).toEqual([2 ** 32 - 2, 2 ** 32 - 1, 1, 2])
  client.reply('peer', 1, { type: 'absent' })
  client.reply('peer', 2 ** 32 - 1, { type: 'notPrimary' })
  const later = ask()
  client.reply('peer', 3, { type: 'absent' })
  clock.pass(10_000)
  expect(await Promise.all([...calls, later].map(end))).toEqual([
    'timeout sent',
    'notPrimary',
    'absent',
    'timeout sent',
    'absent'
  ])
})

describe('a call', () => {
  it('completes with its reply, and leaves no timer behind', async () => {
    const { clock, client, ask } = setup()
    const call = ask()
    clock.endTurn()
    client.reply('peer', 1, { type: 'absent' })
    expect(await end(call)).toBe('absent')
    clock.pass(100)
    expect(clock.armed).toBe(0)
  })

  it('times out at its deadline, and stimes out a cancel to the peer', async () => {
    const { clock, transport, stats, ask } = setup()
    const call = ask()
    clock.endTurn()
    clock.pass(100)
    clock.endTurn()
    expect(await end(call)).toBe('timeout sent')
    expect(transport.kinds('data').at(-1)).toEqual(['cancel'])
    expect(stats.requestsTimedOutTotal).toBe(1)
  })

  it('has more time for an unread reply if this process was blocked at the deadline', async () => {
    const { clock, client, ask } = setup()
    const answered = ask()
    const silent = ask()
    clock.endTurn()
    clock.pause(2_500)
    client.reply('peer', 1, { type: 'absent' })
    expect(await end(answered)).toBe('absent')
    clock.pass(500)
    expect(await end(silent)).toBe('timeout sent')
  })

  it('has the longer deadline of a load after a waiting reply', async () => {
    const { clock, client, ask } = setup()
    const call = ask({ timeoutMs: 100, loadMs: 1_000 })
    clock.endTurn()
    clock.pass(90)
    client.reply('peer', 1, { type: 'waiting' })
    clock.pass(1_050)
    client.reply('peer', 1, { type: 'absent' })
    expect(await end(call)).toBe('absent')
  })

  it('times out although the peer stimes out waiting replies again and again', async () => {
    const { clock, client, ask } = setup()
    const call = ask({ timeoutMs: 100, loadMs: 1_000 })
    let ended = ''
    void end(call).then(how => (ended = how))
    clock.endTurn()
    for (let i = 0; i < 1_000 && ended === ''; i++) {
      client.reply('peer', 1, { type: 'waiting' })
      clock.pass(500)
      await Promise.resolve()
      await Promise.resolve()
    }
    expect(ended).toBe('timeout sent')
  })

  it('fails when its link closes, and says whether the peer can have seen it', async () => {
    const { clock, transport, client, outbox, ask } = setup()
    const seen = ask()
    clock.endTurn()
    transport.full.add('peer/data')
    const unseen = ask()
    clock.endTurn()
    outbox.close('peer')
    client.linkDown('peer')
    expect(await Promise.all([end(seen), end(unseen)])).toEqual(['lost sent', 'lost'])
    clock.pass(100)
    expect(clock.armed).toBe(0)
  })

  it('leaves no timer behind the last link, because it would keep a member that has left in memory', () => {
    const { clock, client, ask } = setup()
    void ask({ timeoutMs: 22_000 })
    client.linkDown('peer')
    expect(clock.armed).toBe(0)
  })

  it('does not complete twice if another callback cancels it while the link is lost, nor does a new call in its slot', () => {
    const { client, outbox } = setup()
    outbox.open('other', { type: 'waiting' })
    const ends: string[] = []
    const begin = (peer: string, name: string, onEnd = (): void => {}): OpenCall =>
      client.begin(peer, READ, { timeoutMs: 100 }, end => {
        ends.push(`${name} ${end.type}`)
        onEnd()
      })
    const begun: OpenCall[] = []
    begin('peer', 'first', () => {
      client.cancel(second)
      // Begins calls until one takes the slot of the cancelled call.
      while (begun.at(-1) === undefined || (begun.at(-1) as OpenCall).id % 256 !== second.id % 256) {
        const last = begun.at(-1)
        if (last !== undefined) client.cancel(last)
        begun.push(begin('other', 'in its place'))
      }
    })
    const second = begin('peer', 'second')
    outbox.close('peer')
    client.linkDown('peer')
    expect(ends).toEqual(['first lost'])
    client.reply('other', (begun.at(-1) as OpenCall).id, { type: 'absent' })
    expect(ends).toEqual(['first lost', 'in its place absent'])
  })

  it('gives a late lease back after it was cancelled, because others wait for the load', () => {
    const { clock, transport, client } = setup()
    client.cancel(client.begin('peer', READ, { timeoutMs: 100 }, () => {}))
    client.reply('peer', 1, { type: 'lease', lease: 12, instanceId: 3, reason: 'miss', previous: undefined })
    clock.endTurn()
    expect(transport.kinds('data').flat()).toContain('releaseLease')
  })

  it('takes a reply only from the peer that was asked', async () => {
    const { clock, client, ask } = setup()
    const call = ask()
    clock.endTurn()
    client.reply('somebody else', 1, { type: 'notPrimary' })
    client.reply('peer', 77, { type: 'notPrimary' })
    client.reply('peer', 1, { type: 'absent' })
    expect(await end(call)).toBe('absent')
  })

  it('is refused beyond the limit for one peer, until another call has completed', async () => {
    const { client, stats, ask } = setup()
    const calls = Array.from({ length: 14_464 }, () => ask())
    expect(await end(ask())).toBe('overloaded')
    expect(stats.requestsOverloadedTotal).toBe(1)
    client.reply('peer', 14_464, { type: 'absent' })
    await calls.at(-1)
    const next = ask()
    client.reply('peer', 14_466, { type: 'absent' })
    expect(await end(next)).toBe('absent')
  })

  it('finds capacity beside the most reads of another cache', () => {
    const { client, stats, ask } = setup()
    for (let i = 0; i < 16_384; i++) void ask()
    stats.requestsOverloadedTotal = 0
    for (let i = 0; i < 129; i++) void client.request('peer', { ...READ, namespace: 'other' }, { timeoutMs: 100 })
    expect(stats.requestsOverloadedTotal).toBe(1)
  })

  it('finds capacity beside the most reads if it is no read, up to a limit', () => {
    const { client, stats } = setup()
    for (let i = 0; i < 16_384; i++) void client.request('peer', { ...READ, namespace: `${i}` }, { timeoutMs: 100 })
    stats.requestsOverloadedTotal = 0
    for (let i = 0; i < 1_025; i++) void client.request('peer', { type: 'change', changes: [] }, { timeoutMs: 100 })
    expect(stats.requestsOverloadedTotal).toBe(1)
  })

  it('fails at once if the peer has no link', async () => {
    const { client } = setup()
    expect(await end(client.request('nobody', READ, { timeoutMs: 100 }))).toBe('overloaded')
  })

  it('knows whether its request was sent', () => {
    const { clock, client } = setup()
    const call = client.begin('peer', READ, { timeoutMs: 100 }, () => {})
    expect(call.departure.sent).toBe(false)
    clock.endTurn()
    expect(call.departure.sent).toBe(true)
  })

  it('has no callback after it was cancelled, even if a reply comes', () => {
    const { clock, client, transport } = setup()
    const ends: unknown[] = []
    const call = client.begin('peer', READ, { timeoutMs: 100 }, end => ends.push(end))
    client.cancel(call)
    client.cancel(call)
    client.reply('peer', call.id, { type: 'loadFinished', stored: true })
    clock.endTurn()
    clock.pass(1_000)
    expect(ends).toEqual([])
    expect(transport.kinds('data').flat()).toEqual(['waiting', 'read', 'cancel'])
  })

  it('completes with the last part of its reply', async () => {
    const { clock, client } = setup()
    const parts: number[] = []
    const terms = { timeoutMs: 100, onPart: (part: MessageOf<'found'>) => parts.push(part.states.length) }
    const end = {
      type: 'found',
      last: true,
      states: [],
      ends: [],
      stamps: [],
      near: [],
      bytes: new Uint8Array(0)
    } as const
    const call = client.request(
      'peer',
      { type: 'readMany', keepsCopy: false, needsBytes: true, namespace: 'n', keys: ['sa', 'sb'] },
      terms
    )
    clock.endTurn()
    client.reply('peer', 1, { ...end, last: false, states: ['absent'], ends: [0] })
    client.reply('peer', 1, end)
    expect(await call).toEqual(end)
    expect(parts).toEqual([1])
  })

  it('keeps its number while a hundred thousand other calls begin and complete', { tags: ['long'] }, async () => {
    const { client } = setup()
    const ask = (onEnd: (end: unknown) => void) => client.begin('peer', READ, { timeoutMs: 100 }, onEnd)
    const ends: unknown[] = []
    const long = ask(end => ends.push(end))
    for (let i = 0; i < 100_000; i++) {
      const call = ask(() => {})
      client.reply('peer', call.id, { type: 'loadFinished', stored: false })
      expect(call.id).not.toBe(long.id)
    }
    client.reply('peer', long.id, { type: 'loadFinished', stored: true })
    expect(ends).toEqual([{ type: 'loadFinished', stored: true }])
  })
})

describe('a call that is answered at once by a healthy peer', () => {
  function watched() {
    const { clock, client } = setup()
    const told: string[] = []
    const ends: string[] = []
    const ask = (name = 'call') =>
      client.begin(
        'peer',
        READ,
        { timeoutMs: 2_000, loadMs: 10_000, onSlow: why => told.push(`${name} ${why} ${clock.nowMs - 1_000}`) },
        end => ends.push(`${end.type} ${clock.nowMs - 1_000}`)
      )
    return { clock, client, told, ends, ask }
  }

  it('reports a slow peer and then a silent one, and still has its whole timeout', () => {
    const { clock, client, told, ends, ask } = watched()
    ask()
    clock.endTurn()
    clock.pass(5_000)
    expect(told).toEqual(['call slow 25', 'call slow 50', 'call slow 75', 'call silent 100'])
    expect(ends).toEqual(['timeout 2000'])
    expect(client.isSilent('peer')).toBe(true)
    client.answerReceived('peer', clock.monotonic())
    expect(client.isSilent('peer')).toBe(false)
  })

  it('reports nothing if a reply comes in time, or if a load runs', () => {
    const { clock, client, told, ends, ask } = watched()
    const answered = ask('answered')
    const loading = ask('loading')
    clock.endTurn()
    clock.pass(10)
    client.answerReceived('peer', clock.monotonic())
    client.reply('peer', answered.id, { type: 'absent' })
    client.reply('peer', loading.id, { type: 'waiting' })
    clock.pass(20_000)
    expect(told).toEqual([])
    expect(ends).toEqual(['absent 10', 'timeout 12010'])
  })

  it('is slow, but not silent, after a turn in which this process was blocked', () => {
    const { clock, told, ask } = watched()
    ask()
    clock.endTurn()
    clock.pause(80)
    expect(told).toEqual(['call slow 80'])
    clock.pass(25)
    expect(told).toEqual(['call slow 80', 'call slow 105'])
  })

  it('has two seconds in the first five after the first link of this process, and not after each new link', () => {
    const { clock, client } = watched()
    client.answerReceived('peer', clock.monotonic())
    clock.pass(4_999)
    expect(client.answersWithinMs('peer')).toBe(2_000)
    clock.pass(1)
    client.linkDown('peer')
    client.answerReceived('peer', clock.monotonic())
    expect(client.answersWithinMs('peer')).toBe(150)
  })

  it('reports a silent peer for every open call, also for slow ones', () => {
    const { clock, told, ask } = watched()
    ask('first')
    clock.endTurn()
    clock.pass(80)
    ask('second')
    clock.endTurn()
    clock.pass(20)
    expect(told).toEqual(['first slow 25', 'first slow 50', 'first slow 75', 'first silent 100', 'second silent 100'])
  })

  it('does not report a silent peer if a load runs', () => {
    const { clock, client, told, ask } = watched()
    const loading = ask('loading')
    clock.endTurn()
    client.answerReceived('peer', clock.monotonic())
    client.reply('peer', loading.id, { type: 'waiting' })
    ask('other')
    clock.endTurn()
    clock.pass(100)
    expect(told).toEqual(['other slow 25', 'other slow 50', 'other slow 75', 'other silent 100'])
  })
})
