/** Blocking commands, with clients of two servers. Polling is off unless a test advances it, so only hints wake them. */
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { afterAll, afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { READS_MAX } from '../../../lib/integrations/redis/blocking/read-limiter.ts'
import { POLL_EVERY_MS, Waiters } from '../../../lib/integrations/redis/blocking/waiters.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'
import { Backlog } from '../../../lib/integrations/server/backlog.ts'
import { times } from '../../support/scenario.ts'

const folder = mkdtempSync(join(tmpdir(), 'cachemesh-blocking-'))
const mesh = await createMesh({ name: 'redis-blocking', listen: false, log: false })
const writerServer = await serveRedis(mesh, { path: join(folder, 'writer') })
const writer = new Redis(writerServer.address)
const cache = mesh.cache('redis')
const prototype = Object.getPrototypeOf(cache) as typeof cache
const { apply } = prototype
let server: typeof writerServer
let poll: () => void
/** The commands that the servers have completed. */
let applied: string[]

beforeEach(async () => {
  server = await serveRedis(mesh, { path: join(folder, 'waiter') })
  applied = []
  vi.spyOn(prototype, 'apply').mockImplementation(function (this: typeof cache, key, command, ...given) {
    return apply.call(this, key, command, ...given).finally(() => applied.push(command))
  })
  const after = setTimeout
  vi.spyOn(globalThis, 'setTimeout').mockImplementation((callback, ms, ...given) => {
    if (ms !== POLL_EVERY_MS || !String(callback).includes('#poll')) return after(callback, ms, ...given)
    poll = callback
    return after(() => {})
  })
})

afterEach(async () => {
  vi.restoreAllMocks()
  await server.close()
  await cache.clear()
})

afterAll(async () => {
  writer.disconnect()
  await writerServer.close()
  await mesh.leave()
})

function client(): Redis {
  const redis = new Redis(server.address, { retryStrategy: () => null })
  onTestFinished(() => redis.disconnect())
  return redis
}

function untilApplied(command: string, count = 1): Promise<void> {
  return expect
    .poll(() => applied.filter(each => each === command).length, { interval: 2 })
    .toBeGreaterThanOrEqual(count)
}

it.each([
  ['BLPOP none key 0', 'LPOP', 'RPUSH key a b', ['key', 'a']],
  ['BRPOP none key 0', 'RPOP', 'RPUSH key a b', ['key', 'b']],
  ['BZPOPMIN none key 0', 'ZPOPMIN', 'ZADD key 1 a 2 b', ['key', 'a', '1']],
  ['BZPOPMAX none key 0', 'ZPOPMAX', 'ZADD key 1 a 2 b', ['key', 'b', '2']],
  ['xread BLOCK 0 STREAMS none key 0 0', 'XREAD', 'XADD key 5 a b', [['key', [['5-0', ['a', 'b']]]]]]
])('a write through another server wakes %s', async (waiting, tried, write, expected) => {
  const send = (redis: Redis, line: string) => redis.call(...(line.split(' ') as [string]))
  const reply = send(client(), waiting)
  await untilApplied(tried, 2)
  await send(writer, write)
  expect(await reply).toEqual(expected)
})

it('a write in a transaction wakes a client', async () => {
  const reply = client().blpop('jobs', 0)
  await untilApplied('LPOP')
  await writer.watch('jobs')
  await writer.multi().rpush('jobs', 'a').exec()
  expect(await reply).toEqual(['jobs', 'a'])
})

it('all readers of $ get the new entries, and no old one', async () => {
  await writer.xadd('chat', '1', 'text', 'old')
  const replies = times(3, () => client().xread('BLOCK', 0, 'STREAMS', 'chat', '$'))
  await untilApplied('XREAD', 3)
  await writer.xadd('chat', '2', 'text', 'new')
  expect(await Promise.all(replies)).toEqual(times(3, () => [['chat', [['2-0', ['text', 'new']]]]]))
})

/** Makes the woken readers of a stream wait inside their read, until `release`. */
function holdReadsOf(stream: string) {
  let release = (): void => {}
  const released = new Promise<void>(resolve => (release = resolve))
  const onRead = vi.fn(() => released)
  vi.mocked(prototype.apply).mockImplementation(async function (this: typeof cache, key, command, ...given) {
    if (key === stream && command === 'XREAD') await onRead()
    return apply.call(this, key, command, ...given)
  })
  return { onRead, release }
}

it.each([
  ['the same id', () => '0-1'],
  ['different ids', (i: number) => `0-${i}`]
])('few woken readers with %s read a stream at a time, and they delay no other stream', async (_, idOf) => {
  const count = 2 * READS_MAX + 1
  const replies = times(count, i => client().xread('BLOCK', 0, 'STREAMS', 'chat', idOf(i)))
  const other = client().xread('BLOCK', 0, 'STREAMS', 'other', 0)
  await untilApplied('XREAD', count + 1)
  const { onRead, release } = holdReadsOf('chat')
  // The first in a line wakes the others when it has found something.
  if (idOf(0) === idOf(1)) onRead.mockResolvedValueOnce()
  for (const stream of ['chat', 'other']) await writer.xadd(stream, '1', 'text', 'new')
  await other
  const running = () => onRead.mock.settledResults.filter(({ type }) => type === 'incomplete').length
  await expect.poll(running, { interval: 2 }).toBe(READS_MAX)
  release()
  expect(await Promise.all(replies)).toEqual(times(count, () => [['chat', [['1-0', ['text', 'new']]]]]))
})

it('a woken reader does not read while the backlog is full, and can still be dismissed', async () => {
  const reply = client().xread('BLOCK', 0, 'STREAMS', 'chat', 0)
  await untilApplied('XREAD')
  const untilCapacity = vi.spyOn(Backlog.prototype, 'untilCapacity').mockReturnValue(new Promise(() => {}))
  await writer.xadd('chat', '1', 'text', 'new')
  await expect.poll(() => untilCapacity, { interval: 2 }).toHaveBeenCalled()
  await server.close()
  expect(await reply).toBeNull()
  expect(applied.filter(command => command === 'XREAD')).toHaveLength(1)
})

it('idle workers share one poll, which finds a write of Node, and get the items in order', async () => {
  const replies = []
  for (let i = 1; i <= 3; i++) {
    replies.push(client().blpop('jobs', 0))
    await untilApplied('LPOP', i)
  }
  poll()
  await untilApplied('LPOP', 4)
  await cache.apply('jobs', 'RPUSH', 'a', 'b', 'c')
  poll()
  expect((await Promise.all(replies)).map(reply => reply?.[1])).toEqual(['a', 'b', 'c'])
  expect(applied.filter(command => command === 'LPOP')).toHaveLength(7)
})

it('a client that has gone takes no item, even with more commands behind the blocked one', async () => {
  const socket = connect(server.address).resume()
  socket.write('BLPOP jobs 0\r\nBLPOP jobs 0\r\n')
  await untilApplied('LPOP')
  // Each piece would pause the socket, and the last one would hide its end.
  for (let i = 0; i < 2; i++) {
    socket.write('PING\r\n')
    await writer.ping()
  }
  socket.end()
  await once(socket, 'close')
  await writer.rpush('jobs', 'a')
  expect(await client().blpop('jobs', 0)).toEqual(['jobs', 'a'])
})

it.each([
  ['BLPOP', ['RPUSH', 'a', 'b']],
  ['BRPOP', ['RPUSH', 'a', 'b']],
  ['BZPOPMAX', ['ZADD', 1, 'a', 2.5, 'b']]
] as const)(
  '%s puts its item back if the client goes while the pop is under way',
  async (command, [fill, ...items]) => {
    await cache.apply('jobs', fill, ...items)
    const before = await cache.get('jobs')
    const run = vi.spyOn(Waiters.prototype, 'run')
    const dismiss = vi.spyOn(Waiters.prototype, 'dismiss')
    const socket = connect(server.address).resume()
    vi.mocked(prototype.apply).mockImplementationOnce(async (...given) => {
      const popped = await apply.call(cache, ...given)
      socket.end()
      const [session] = run.mock.calls[0] ?? []
      await expect.poll(() => dismiss.mock.calls.some(([gone]) => gone === session), { interval: 2 }).toBe(true)
      return popped
    })
    socket.write(`${command} jobs 0\r\n`)
    await once(socket, 'close')
    expect([applied.length, await cache.get('jobs')]).toEqual([2, before])
  }
)

it('a closing server answers its blocked clients with null', async () => {
  const reply = client().blpop('jobs', 0)
  await untilApplied('LPOP')
  await server.close()
  expect(await reply).toBeNull()
})

it.each([false, true])('nothing blocks inside MULTI (with WATCH: %s)', async isWatched => {
  const redis = client()
  if (isWatched) await redis.watch('key')
  const batch = redis.multi().blpop('key', 0).rpush('key', 'a').brpop('key', 0)
  const replies = await batch.xread('BLOCK', 0, 'STREAMS', 'key', '$').exec()
  expect(replies?.map(([error, reply]) => error ?? reply)).toEqual([null, 1, ['key', 'a'], null])
  const reply = redis.blpop('later', 0)
  await untilApplied('LPOP', isWatched ? 1 : 2)
  await writer.rpush('later', 'b')
  expect(await reply).toEqual(['later', 'b'])
})

it('refuses consumer groups, and too many keys', async () => {
  await expect(writer.xgroup('CREATE', 'chat', 'workers', '$')).rejects.toThrow(/no consumer groups/)
  await expect(writer.blpop(times(1_025, String), 0)).rejects.toThrow(/may have 1024 keys/)
})
