import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { connect, Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { afterAll, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'

const folder = mkdtempSync(join(tmpdir(), 'cachemesh-channels-'))
const mesh = await createMesh({ name: 'redis-channels', listen: false, log: false })
const servers = await Promise.all(['a', 'b'].map(name => serveRedis(mesh, { path: join(folder, name) })))
const [listener, publisher] = servers.map(({ address }) => new Redis(address)) as [Redis, Redis]

afterAll(async () => {
  for (const client of [listener, publisher]) client.disconnect()
  for (const server of servers) await server.close()
  await mesh.leave()
})

it('clients of all servers hear a message, by its channel and by patterns', async () => {
  expect([await listener.subscribe('news', 'other'), await listener.psubscribe('n*')]).toEqual([2, 3])
  const heard: string[][] = []
  listener.on('message', (...message) => heard.push(message))
  listener.on('pmessage', (...message) => heard.push(message))
  expect(await publisher.publish('news', 'größe')).toBe(0)
  await expect
    .poll(() => heard)
    .toEqual([
      ['news', 'größe'],
      ['n*', 'news', 'größe']
    ])
  expect([await listener.unsubscribe('news'), await listener.punsubscribe('n*')]).toEqual([2, 1])
  await publisher.publish('news', 'missed')
  await publisher.publish('other', 'last')
  await expect.poll(() => heard.at(-1)).toEqual(['other', 'last'])
  expect(heard).toHaveLength(3)
  expect([await listener.unsubscribe(), await listener.get('none')]).toEqual([0, null])
})

it('all subscribers get a large message from one buffer, whatever their protocol and pattern', async () => {
  const text = 'x'.repeat(100_000)
  const body = `$5\r\nlarge\r\n$${text.length}\r\n${text}\r\n`
  const subscribers = [
    ['SUBSCRIBE large', `*3\r\n$7\r\nmessage\r\n${body}`],
    ['HELLO 3\r\nSUBSCRIBE large', `>3\r\n$7\r\nmessage\r\n${body}`],
    ['PSUBSCRIBE l*', `*4\r\n$8\r\npmessage\r\n$2\r\nl*\r\n${body}`]
  ].map(([commands, expected]) => {
    const socket = connect(servers[0]?.address as string)
    onTestFinished(() => void socket.destroy())
    const subscriber = { expected: `:1\r\n${expected}`, received: '' }
    socket.on('data', piece => (subscriber.received += piece)).write(`${commands}\r\n`)
    return subscriber
  })
  await expect.poll(() => subscribers.every(({ received }) => received.endsWith(':1\r\n'))).toBe(true)
  const write = vi.spyOn(Socket.prototype, 'write')
  onTestFinished(() => write.mockRestore())
  await publisher.publish('large', text)
  await expect.poll(() => subscribers.every(({ received, expected }) => received.endsWith(expected))).toBe(true)
  const texts = write.mock.calls.map(([part]) => part).filter(part => part.length === text.length)
  expect(texts).toHaveLength(3)
  expect(new Set(texts).size).toBe(1)
  expect(texts[0]).toBeInstanceOf(Buffer)
})

it('the sender learns how many clients of its server get the message', async () => {
  const other = new Redis(servers[1]?.address as string)
  await other.subscribe('stock', 'Stock')
  await other.psubscribe('s*')
  expect(await publisher.publish('stock', '1')).toBe(2)
  expect(await publisher.pubsub('CHANNELS', 's*')).toEqual(['stock'])
  expect(await publisher.pubsub('NUMSUB', 'stock', 'none')).toEqual(['stock', 1, 'none', 0])
  expect(await publisher.pubsub('NUMPAT')).toBe(1)
  other.disconnect()
  await expect.poll(() => publisher.publish('stock', '2')).toBe(0)
})

it('a message does not look at the clients of other channels', async () => {
  const others = Array.from({ length: 5 }, () => new Redis(servers[1]?.address as string))
  await Promise.all(others.map((other, i) => other.subscribe(`user ${i}`)))
  const has = vi.spyOn(Set.prototype, 'has')
  const count = await publisher.publish('user 0', 'hello')
  const looks = has.mock.calls.filter(([name]) => name === 'user 0').length
  has.mockRestore()
  for (const other of others) other.disconnect()
  expect([count, looks]).toEqual([1, 0])
})

it('a client may have few long patterns', async () => {
  const patterns = Array.from({ length: 17 }, (_, i) => `${i}${'?'.repeat(1_000)}`)
  await expect(listener.psubscribe(...patterns)).rejects.toThrow(/^ERR the patterns of a client may have 16384 bytes/)
})

it('a client that has disconnected subscribes to nothing', async () => {
  const socket = connect(servers[1]?.address as string)
  const cache = mesh.cache('redis')
  vi.spyOn(cache, 'size').mockImplementation(async () => {
    socket.destroy()
    await vi.waitUntil(async () => (await publisher.publish('early', '')) === 0, 600_000)
    return 0
  })
  socket.write('HELLO 3\r\nSUBSCRIBE early\r\nMULTI\r\nDBSIZE\r\nSUBSCRIBE late\r\nSET ended 1\r\nEXEC\r\n')
  await vi.waitUntil(() => cache.has('ended'), 600_000)
  expect(await publisher.pubsub('NUMSUB', 'late')).toEqual(['late', 0])
})

it('a client that listens has only a few commands, unless its protocol tells messages from replies', async () => {
  const talk = async (lines: string): Promise<string> => {
    const socket = connect(servers[0]?.address as string)
    let text = ''
    socket.on('data', piece => {
      text += piece
    })
    socket.write(`${lines}QUIT\r\n`)
    await once(socket, 'close')
    return text
  }
  expect(await talk('SUBSCRIBE a\r\nGET k\r\nPING\r\n')).toBe(
    "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context\r\n*2\r\n$4\r\npong\r\n$0\r\n\r\n+OK\r\n"
  )
  expect(await talk('HELLO 3\r\nSUBSCRIBE a\r\nGET k\r\n')).toMatch(
    />3\r\n\$9\r\nsubscribe\r\n\$1\r\na\r\n:1\r\n_\r\n\+OK\r\n$/
  )
})

it('slows a burst down, and drops none of its messages', { tags: ['long'] }, async () => {
  await Promise.all(Array.from({ length: 250 }, () => publisher.publish('burst', Buffer.alloc(60_000))))
  expect(mesh.stats().topicMessagesDroppedTotal).toBe(0)
})
