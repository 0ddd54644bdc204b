/** Clients that write and do not read. */
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { connect, Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Redis } from 'ioredis'
import { afterAll, afterEach, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../../lib/index.ts'
import { Input } from '../../../../lib/integrations/door/input.ts'
import type { Door } from '../../../../lib/integrations/door/listen.ts'
import { memcachedDoor } from '../../../../lib/integrations/memcached.ts'
import { redisDoor } from '../../../../lib/integrations/redis.ts'

const MB = 1024 ** 2
const KEY = 'k'.repeat(200)
const folder = mkdtempSync(join(tmpdir(), 'cachemesh-unread-'))
const mesh = await createMesh({ name: 'unread', listen: false, log: false })
const redis = await redisDoor(mesh, { path: join(folder, 'redis.sock') })
const locked = await redisDoor(mesh, { path: join(folder, 'locked.sock'), password: 'a password for tests only' })
const memcached = await memcachedDoor(mesh, { path: join(folder, 'memcached.sock'), name: 'redis' })
await mesh.cache('redis').setMany([
  [KEY, `${'x'.repeat(500)}!`],
  ['large', 'x'.repeat(2 * MB)]
])

afterEach(() => vi.restoreAllMocks())
afterAll(async () => {
  await Promise.all([redis.close(), locked.close(), memcached.close()])
  await mesh.leave()
})

/** Sends the text and reads nothing. Returns the socket of the door when its replies have piled up. */
async function stuck(door: Door, text: string): Promise<Socket> {
  const accepted = vi.spyOn(Socket.prototype, 'setKeepAlive')
  const client = connect(door.address).on('error', () => {})
  onTestFinished(() => void client.destroy())
  client.write(text)
  const socket = await vi.waitUntil(
    () => (accepted.mock.contexts as Socket[]).find(each => each.writableLength > (door === locked ? 0 : MB)),
    600_000
  )
  // The door would run the remaining commands of a client that goes by itself.
  onTestFinished(() => void socket.destroy())
  for (let turn = 0; turn < 1_000; turn++) await nextTurn()
  return socket
}

it.each([
  ['Redis', redis],
  ['Memcached', memcached]
])('a client of %s may write a long pipeline before it reads', async (_, door) => {
  const client = connect(door.address).end(`get ${KEY}\r\n`.repeat(10_000))
  await once(client, 'finish')
  expect((await client.toArray()).join('').match(/!/g)).toHaveLength(10_000)
})

it.each([
  ['a client', 17, redis],
  ['a stranger', 1, locked]
])('the door takes from %s less than %i MB while its replies wait', async (_, megabytes, door) => {
  const socket = await stuck(door, 'GET large\r\n'.repeat(2 * MB))
  expect(socket.bytesRead).toBeLessThan(megabytes * MB)
})

it.each([
  ['is cut off if it cannot write either', 'GET large\r\n'.repeat(2 * MB), true],
  ['stays if the door still reads', 'GET large\r\nPING\r\n', false]
])('a client that reads nothing for a minute %s', async (_, text, isCutOff) => {
  const socket = await stuck(redis, text)
  expect(socket.timeout).toBe(60_000)
  await once(socket.setTimeout(1), 'timeout')
  expect(socket.destroyed).toBe(isCutOff)
})

it('the door holds few replies for a stranger', async () => {
  const socket = await stuck(locked, 'GET large\r\n'.repeat(MB))
  expect(socket.writableLength).toBeLessThan(MB / 4)
})

it('subscribers that do not read share one limit, and one that reads gets all messages', async () => {
  const [reader, publisher] = [new Redis(redis.address), new Redis(redis.address)]
  const idle = Array.from({ length: 20 }, () => connect(redis.address).on('error', () => {}))
  onTestFinished(() => {
    for (const client of [reader, publisher]) client.disconnect()
    for (const client of idle) client.destroy()
  })
  for (const client of idle) client.write('SUBSCRIBE news\r\n')
  await Promise.all([reader.subscribe('news'), ...idle.map(client => once(client, 'readable'))])
  // Each gets 12 MB, so 128 MB are enough for about half of them.
  for (let i = 0; i < 250; i++)
    await Promise.all([once(reader, 'message'), publisher.publish('news', 'x'.repeat(50_000))])
  expect(await publisher.publish('news', 'last')).toBeOneOf([11, 12, 13])
})

it.each([
  ['MGET', redis],
  ['get', memcached]
])(
  'clients that do not read the replies to %s share one limit, and others are served after them',
  async (command, door) => {
    const accepted = vi.spyOn(Socket.prototype, 'setKeepAlive')
    const idle = Array.from({ length: 16 }, () => connect(door.address).on('error', () => {}))
    onTestFinished(() => {
      for (const client of idle) client.destroy()
    })
    for (const client of idle) client.write(`${command}${' large'.repeat(5)}\r\n`)
    await Promise.all(idle.map(client => once(client, 'readable')))
    expect((await connect(door.address).end(`get ${KEY}\r\n`).toArray()).join('')).toContain('!')
    const open = (accepted.mock.contexts as Socket[]).filter(({ destroyed }) => !destroyed)
    const unreadBytes = open.reduce((sum, { writableLength }) => sum + writableLength, 0)
    expect(unreadBytes).toBeLessThanOrEqual(128 * MB)
    expect(unreadBytes).toBeGreaterThan(50 * MB)
  }
)

it('an idle client does not keep the bytes of its last request', () => {
  const input = new Input()
  input.push(Buffer.from('value\r\nget k\r\n'))
  input.block(5, 2)
  expect([input.line(input.lineEnd(MB, Error) as number), input.bytes.length]).toEqual(['get k', 0])
})
