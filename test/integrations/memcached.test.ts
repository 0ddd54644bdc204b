import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { connect, Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { afterAll, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../lib/index.ts'
import { serveMemcached } from '../../lib/integrations/memcached.ts'
import { serveRedis } from '../../lib/integrations/redis.ts'
import { Input } from '../../lib/integrations/server/input.ts'
import { Turns } from '../../lib/integrations/server/turns.ts'
import { Dice } from '../property/fuzz/dice.ts'

const folder = mkdtempSync(join(tmpdir(), 'cachemesh-memcached-'))
const mesh = await createMesh({ name: 'memcached-server', listen: false, log: false })
const server = await serveMemcached(mesh, { path: join(folder, 'server.sock'), name: 'redis' })

afterAll(async () => {
  await server.close()
  await mesh.leave()
})

/** Sends text as it is, and returns everything that comes back until the server closes the connection. */
async function talk(text: string, { address } = server): Promise<string> {
  const socket = connect(address)
  let received = ''
  socket.on('data', piece => {
    received += piece.toString('latin1')
  })
  socket.write(`${text}quit\r\n`, 'latin1')
  await once(socket, 'close')
  return received
}

it('a client shares its values with Node and with Redis clients', async () => {
  const cache = mesh.cache<unknown>('redis')
  expect(await talk('set tea 0 0 5\r\ngreen\r\nset pot 16 0 5\r\nglass\r\n')).toBe('STORED\r\nSTORED\r\n')
  expect(await cache.getMany(['tea', 'pot'])).toEqual([Buffer.from('green'), { flags: 16, data: Buffer.from('glass') }])
  const redisClients = await serveRedis(mesh, { path: join(folder, 'redis.sock') })
  const redis = new Redis(redisClients.address)
  onTestFinished(async () => {
    redis.disconnect()
    await redisClients.close()
  })
  expect(await redis.get('tea')).toBe('green')
  await redis.hset('hash', 'a', 1)
  await cache.set('price', 4.5)
  expect(await talk('get tea pot price hash none\r\n')).toBe(
    'VALUE tea 0 5\r\ngreen\r\nVALUE pot 16 5\r\nglass\r\nVALUE price 0 3\r\n4.5\r\nEND\r\n'
  )
})

it('many clients add to one counter, and none is lost', async () => {
  await talk('set hits 2 0 1\r\n0\r\n')
  await Promise.all(Array.from({ length: 20 }, () => talk('incr hits 1 noreply\r\n'.repeat(10))))
  expect(await talk('get hits\r\n')).toBe('VALUE hits 2 3\r\n200\r\nEND\r\n')
})

it('a client that disconnects after its last command loses none of them', async () => {
  vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(true)
  const socket = connect(server.address).end(`set sum 0 0 1\r\n0\r\n${'incr sum 1 noreply\r\n'.repeat(50)}get sum\r\n`)
  expect((await socket.toArray()).join('')).toBe('STORED\r\nVALUE sum 0 2\r\n50\r\nEND\r\n')
  const disconnected = connect(server.address)
  disconnected.write('incr sum 1\r\n'.repeat(50), () => disconnected.destroy())
  await vi.waitUntil(async () => String(await mesh.cache('redis').get('sum')) === '100', 600_000)
})

it('a server that closes answers the command under way, and begins no other', async () => {
  const own = await serveMemcached(mesh, { path: join(folder, 'closing.sock'), name: 'redis' })
  const idle = connect(own.address).resume()
  await once(idle, 'connect')
  const cache = mesh.cache<unknown>('redis')
  const set = cache.set.bind(cache)
  let closed: Promise<unknown> | undefined
  vi.spyOn(cache, 'set').mockImplementationOnce((...given) => {
    closed = Promise.all([own.close(), once(idle, 'close')])
    return set(...given)
  })
  expect(await talk('set first 0 0 1\r\na\r\nset second 0 0 1\r\nb\r\n', own)).toBe('STORED\r\n')
  await closed
  expect(await cache.getMany(['first', 'second'])).toEqual([Buffer.from('a'), undefined])
})

it('a server that closes lets the next write of an idle client fail, because one with noreply reads nothing', async () => {
  const own = await serveMemcached(mesh, { path: join(folder, 'quiet.sock'), name: 'redis' })
  const socket = connect({ path: own.address, allowHalfOpen: true }).on('error', () => {})
  socket.write('version\r\n')
  await once(socket, 'data')
  const closed = own.close()
  await once(socket, 'end')
  const written = new Promise(resolve => socket.write('set quiet 0 0 1 noreply\r\na\r\n', resolve))
  expect(await written).toMatchObject({ code: 'EPIPE' })
  await closed
})

it('gats gives a value a new time, and a token that cas takes', async () => {
  const reply = await talk('set session 0 9000 1 noreply\r\na\r\ngats 1000 session noreply\r\n')
  const [, token] = /^VALUE session 0 1 (\d+)\r\na\r\nEND\r\n$/.exec(reply) ?? []
  expect(await mesh.cache('redis').apply('session', 'TTL')).toBeLessThanOrEqual(1_000)
  expect(await talk(`cas session 0 0 1 ${token}\r\nb\r\n`)).toBe('STORED\r\n')
})

it('stats counts hits and misses', async () => {
  const own = await serveMemcached(mesh, { path: join(folder, 'stats.sock'), name: 'stats' })
  onTestFinished(() => own.close())
  expect(await talk('set a 0 0 0\r\n\r\nget a b c\r\nstats\r\n', own)).toMatch(
    /\nSTAT pid \d+\r\n.*STAT cmd_set 1\r\nSTAT get_hits 1\r\nSTAT get_misses 2\r\n.*\nEND\r\n$/s
  )
})

it('a delete may have a delay of 0, and no other one', async () => {
  expect(await talk('set old 0 0 0 noreply\r\n\r\ndelete old 5\r\ndelete old 0\r\n')).toMatch(
    /^CLIENT_ERROR .*\r\nDELETED\r\n$/
  )
})

it('a get may have thousands of keys, and a line without an end is refused', async () => {
  expect(await talk(`get${` ${'k'.repeat(50)}`.repeat(3_000)}\r\n`)).toBe('END\r\n')
  const socket = connect(server.address).end('k'.repeat(2 ** 20 + 1))
  expect((await socket.toArray()).join('')).toMatch(/^CLIENT_ERROR a line has more than 1048576 bytes/)
})

it('a key may end with any letter', async () => {
  await mesh.cache('redis').set('città', 'Roma')
  expect(await talk('delete citt\xc3\xa0\r\n')).toBe('DELETED\r\n')
})

it('a key may have the name noreply', async () => {
  expect(await talk('set noreply 0 0 1 noreply\r\nN\r\nget none noreply\r\ndelete noreply\r\n')).toBe(
    'VALUE noreply 0 1\r\nN\r\nEND\r\nDELETED\r\n'
  )
})

it('the value of a key that is too long is no command', async () => {
  expect(await talk(`set ${'k'.repeat(251)} 0 0 9\r\nflush_all\r\n`)).toBe('CLIENT_ERROR bad command line format\r\n')
})

it('a value that is too large is refused, and the next command still works', async () => {
  const size = 15 * 1024 ** 2
  expect(await talk(`set big 0 0 ${size}\r\n${'x'.repeat(size)}\r\nversion\r\n`)).toMatch(
    /^SERVER_ERROR object too large for cache\r\nVERSION [\d.]+\r\n$/
  )
})

it.each(['append kept 0 0 9', 'prepend kept 0 0 9 noreply', 'ms kept 9 T0', '\x80\x01'])(
  'the value of the refused %j is no command',
  async line => {
    await mesh.cache('redis').set('kept', 1)
    expect(await talk(`${line}\r\nflush_all\r\n`)).toMatch(/^(SERVER_ERROR this server does not know .*\r\n)?$/)
    expect(await mesh.cache('redis').get('kept')).toBe(1)
  }
)

it('many large values in one reply are refused', async () => {
  await mesh.cache('redis').set('large', Buffer.alloc(13 * 1024 ** 2))
  for (const name of ['get', 'gets'])
    expect(await talk(`${name}${' large'.repeat(30)}\r\nversion\r\n`)).toMatch(
      /^SERVER_ERROR ERR these values have more than \d+ bytes together, or too many items\. Ask for fewer keys\.\r\nVERSION/
    )
})

it('the form of a web page writes nothing', async () => {
  const body = 'set stolen 0 0 5\r\nadmin\r\n'
  expect(await talk(`POST / HTTP/1.1\r\nHost: localhost\r\n\r\n${body}`)).toBe('')
  expect(await mesh.cache('redis').get('stolen')).toBeUndefined()
  expect(await talk('get page:HTTP/1.1\r\n')).toBe('END\r\n')
})

it('a port is open only to those who know that it has no password', async () => {
  await expect(serveMemcached(mesh, { port: 0 })).rejects.toThrow(/a port with insecure: true/)
  const open = await serveMemcached(mesh, { port: 0, insecure: true, name: 'redis' })
  expect(open.address).toMatch(/^127\.0\.0\.1:\d+$/)
  await open.close()
})

it('a port sends each reply at once', async () => {
  const atOnce = vi.spyOn(Socket.prototype, 'setNoDelay')
  const open = await serveMemcached(mesh, { port: 0, insecure: true, name: 'redis' })
  onTestFinished(() => open.close())
  await connect(Number(open.address.split(':')[1]), '127.0.0.1')
    .end('version\r\n')
    .toArray()
  expect(atOnce.mock.calls).toEqual([[]])
})

it('lines and blocks are the same, however the stream is divided', () => {
  const dice = new Dice('memcached input')
  const bytes = Buffer.from('set a 0 0 9\r\none\r\ntwo\n\r\nget a\r\n\r\n')
  for (let i = 0; i < 200; i++) {
    const input = new Input()
    let at = 0
    const awaited = <T>(read: () => T | undefined): T | undefined => {
      const found = read()
      if (found !== undefined || at >= bytes.length) return found
      const piece = bytes.subarray(at, at + 1 + dice.below(8))
      at += piece.length
      input.push(piece)
      return awaited(read)
    }
    const line = () => {
      const end = awaited(() => input.lineEnd(100, Error))
      return end === undefined ? undefined : input.line(end)
    }
    expect([line(), String(awaited(() => input.block(11)))]).toEqual(['set a 0 0 9', 'one\r\ntwo\n\r\n'])
    input.skip(4)
    expect([line(), line(), line()]).toEqual(['a', '', undefined])
  }
})

it('an idle client does not keep its last value in memory', () => {
  const input = new Input()
  input.push(Buffer.alloc(100_000))
  expect([input.block(100_000)?.length, input.bytes.buffer.byteLength]).toEqual([100_000, 0])
})

it('a set that is too large removes the old value, and a replace does not', async () => {
  const size = 15 * 1024 ** 2
  const after = (name: string) => talk(`${name} grown 0 0 ${size} noreply\r\n${'x'.repeat(size)}\r\nget grown\r\n`)
  await talk('set grown 0 0 3\r\nold\r\n')
  expect([await after('replace'), await after('set')]).toEqual(['VALUE grown 0 3\r\nold\r\nEND\r\n', 'END\r\n'])
})

it('a value above the maxBytes of the cache is too large in the same way', async () => {
  const small = await serveMemcached(mesh, { path: join(folder, 'small.sock'), name: 'small', maxBytes: '8kb' })
  onTestFinished(() => small.close())
  const after = (name: string) => talk(`${name} grown 0 0 9000\r\n${'x'.repeat(9_000)}\r\nget grown\r\n`, small)
  await talk('set grown 0 0 3\r\nold\r\n', small)
  expect([await after('replace'), await after('set')]).toEqual([
    'SERVER_ERROR object too large for cache\r\nVALUE grown 0 3\r\nold\r\nEND\r\n',
    'SERVER_ERROR object too large for cache\r\nEND\r\n'
  ])
})

it.each([serveMemcached, serveRedis])('a server says that its mesh or its options are missing', async open => {
  await expect(open(Promise.resolve(mesh) as never, { path: join(folder, 'no.sock') })).rejects.toThrow(
    'Expected a mesh, got a promise'
  )
  await expect(open(mesh, undefined as never)).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
})
