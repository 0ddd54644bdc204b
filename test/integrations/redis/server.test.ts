/** The server over real sockets, with a client that many applications use. */
import { execFileSync, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { linkSync, mkdtempSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { connect, Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { connect as connectTls } from 'node:tls'
import { Redis } from 'ioredis'
import { afterAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { defaultCodec } from '../../../lib/base/codec/values.ts'
import { createMesh } from '../../../lib/index.ts'
import { ScriptThread } from '../../../lib/integrations/redis/scripts/script-thread.ts'
import { type RedisServerOptions, serveRedis } from '../../../lib/integrations/redis.ts'
import { Turns } from '../../../lib/integrations/server/turns.ts'

const folder = mkdtempSync(join(tmpdir(), 'cachemesh-server-'))
const mesh = await createMesh({ name: 'redis-server', listen: false, log: false })
const server = await serveRedis(mesh, { path: join(folder, 'shared.sock') })
const redis = new Redis(server.address)
const PASSWORD = 'a password for tests only'

afterAll(async () => {
  redis.disconnect()
  await server.close()
  await mesh.leave()
})

async function opened(options: RedisServerOptions) {
  const own = await serveRedis(mesh, options)
  onTestFinished(() => own.close())
  return own
}

/** Sends text as it is, and returns everything that comes back until the server closes the connection. */
async function conversation(socket: Socket, text: string): Promise<string> {
  let received = ''
  socket.on('data', piece => {
    received += piece.toString('latin1')
  })
  socket.write(text, 'latin1')
  await once(socket, 'close')
  return received
}

const talk = (text: string): Promise<string> => conversation(connect(server.address), `${text}QUIT\r\n`)

describe('a client', () => {
  it('gets only the start of a long argument back in an error', async () => {
    await expect(redis.call('CLIENT', '\n'.repeat(20_000))).rejects.toHaveProperty('message.length', 8_191)
  })

  it('gets the time that a value has left, which is not decoded for that', async () => {
    await redis.set('large', 'text', 'EX', 1_000)
    const decode = vi.spyOn(defaultCodec, 'decode')
    onTestFinished(() => decode.mockRestore())
    expect(Math.min(await redis.ttl('large'), await redis.pttl('large'))).toBeGreaterThan(0)
    expect(decode.mock.results.map(({ value }) => typeof value)).toEqual(['number', 'number'])
    await redis.del('large')
  })

  it('reads and writes the values of Node, and Node those of the client', async () => {
    const cache = mesh.cache<unknown>('redis')
    await redis.set('from:client', 'größe')
    expect(String(await cache.get('from:client'))).toBe('größe')
    await cache.setMany([
      ['text', 'größe'],
      ['number', 4.5],
      ['object', { price: 30n }]
    ])
    expect(await redis.mget('text', 'number', 'object', 'none')).toEqual(['größe', '4.5', '{"price":"30"}', null])
  })

  it('shares hashes, sets, sorted sets and lists with Node', async () => {
    const cache = mesh.cache<unknown>('redis')
    await redis.hset('hash', { größe: 'ä', price: 4 })
    await redis.sadd('set', 'ada', 'bob')
    await redis.zadd('board', 30, 'ada', 7.5, 'bob')
    await redis.rpush('list', 'first', 'last')
    expect(await cache.getMany(['hash', 'set', 'board', 'list'])).toEqual([
      new Map([
        ['größe', Buffer.from('ä')],
        ['price', Buffer.from('4')]
      ]),
      new Set(['ada', 'bob']),
      new Map([
        ['bob', 7.5],
        ['ada', 30]
      ]),
      [Buffer.from('first'), Buffer.from('last')]
    ])
    await cache.setMany([
      ['hash', new Map([['price', 'high']])],
      ['products', [{ id: 1 }]],
      ['names', ['ada']]
    ])
    expect(await redis.hgetall('hash')).toEqual({ price: 'high' })
    expect(await redis.mget('products', 'names', 'hash')).toEqual(['[{"id":1}]', '["ada"]', null])
    await expect(redis.get('board')).rejects.toThrow(/^WRONGTYPE/)
    await expect(redis.msetnx('set', 1, 'other', 1)).rejects.toThrow(/^CROSSSLOT/)
  })

  it('joins sorted sets, and stores the result for Node', async () => {
    await redis.zadd('monday', 1, 'ada', 2, 'größe')
    await redis.zadd('tuesday', 5, 'größe')
    expect(await redis.zunionstore('week', 2, 'monday', 'tuesday', 'WEIGHTS', 1, 2)).toBe(2)
    const week = new Map([
      ['ada', 1],
      ['größe', 12]
    ])
    expect(await mesh.cache('redis').get('week')).toEqual(week)
    expect(await redis.zinterstore('week', 2, 'monday', 'none')).toBe(0)
    expect(await redis.exists('week')).toBe(0)
    await expect(redis.brpoplpush('jobs', 'active', 1)).rejects.toThrow(/^ERR BRPOPLPUSH is not supported/)
  })

  it('may use any bytes as a key and as a value', async () => {
    const names = [Buffer.from([0xff, 0, 10]), Buffer.alloc(0), Buffer.from('ä')]
    for (const name of names) await redis.set(name, name)
    expect(await redis.mgetBuffer(...names)).toEqual(names)
    expect(await redis.keysBuffer('[^f]*')).toContainEqual(names[0])
  })

  it('gives a value a time to live, in any unit', async () => {
    const inHours = Date.now() + 60_000_000
    await redis.set('a', 1, 'EX', 60_000)
    await redis.set('b', 1, 'PX', 60_000_000)
    await redis.set('c', 1, 'PXAT', inHours)
    await redis.setex('d', 60_000, 1)
    await redis.set('e', 1)
    expect(await redis.pexpire('e', 60_000_000)).toBe(1)
    const seconds = await Promise.all(['a', 'b', 'c', 'd', 'e'].map(key => redis.ttl(key)))
    expect(seconds.map(each => Math.round(each / 10_000))).toEqual([6, 6, 6, 6, 6])
    expect([await redis.expire('e', 0), await redis.ttl('e'), await redis.expire('e', 5)]).toEqual([1, -2, 0])
    await redis.set('a', 1)
    expect(await redis.ttl('a')).toBe(-1)
  })

  it('counts and locks in one step, together with Node', async () => {
    const cache = mesh.cache<number>('redis')
    await Promise.all(Array.from({ length: 100 }, (_, i) => (i % 2 ? redis.incr('hits') : cache.apply('hits', 'INCR'))))
    expect([await redis.get('hits'), await cache.get('hits')]).toEqual(['100', 100])
    const taken = await Promise.all(['a', 'b'].map(token => redis.set('lock', token, 'PX', 600_000, 'NX')))
    expect(taken).toEqual(['OK', null])
    expect([await redis.call('DELIFEQ', 'lock', 'b'), await redis.call('DELIFEQ', 'lock', 'a')]).toEqual([0, 1])
    await expect(redis.incrby('lock', 'x')).rejects.toThrow(/^ERR value is not an integer or out of range$/)
  })

  it('gets its replies in order, and each command sees the ones before it', { tags: ['long'] }, async () => {
    const pipeline = redis.pipeline()
    for (let i = 0; i < 3_000; i++) pipeline.set('k', i).get('k').get(`other ${i}`).strlen('k')
    const replies = (await pipeline.exec())?.map(([, reply]) => reply)
    const expected = Array.from({ length: 3_000 }, (_, i) => ['OK', String(i), null, String(i).length]).flat()
    expect(replies).toEqual(expected)
  })

  it('gets all replies after it has closed its side', async () => {
    vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(true)
    const socket = connect(server.address).end('INCR ended\r\n'.repeat(100))
    expect((await socket.toArray()).join('')).toMatch(/^:1\r\n.*:100\r\n$/s)
  })

  it('loses no command if it goes without its replies', async () => {
    vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(true)
    const socket = connect(server.address)
    socket.write('INCR gone\r\n'.repeat(100), () => socket.destroy())
    await vi.waitUntil(async () => (await redis.get('gone')) === '100', 600_000)
  })

  it('chooses another cache by a number', async () => {
    await redis.set('k', 'first')
    await redis.select(1)
    expect(await redis.get('k')).toBeNull()
    await redis.set('k', 'second')
    await redis.select(0)
    expect([await redis.get('k'), String(await mesh.cache('redis:1').get('k'))]).toEqual(['first', 'second'])
  })

  it('runs a batch in order, or none of it after a mistake', async () => {
    expect(await redis.multi().set('batch', 1).get('batch').del('batch').exec()).toEqual([
      [null, 'OK'],
      [null, '1'],
      [null, 1]
    ])
    const broken = 'MULTI\r\nSET batch 1\r\nGET\r\nEXEC\r\nGET batch\r\n'
    expect(await talk(broken)).toBe(
      "+OK\r\n+QUEUED\r\n-ERR wrong number of arguments for 'get' command\r\n-EXECABORT Transaction discarded because of previous errors.\r\n$-1\r\n+OK\r\n"
    )
  })

  it('gets maps and null in the protocol that it has chosen', async () => {
    const replies = await talk('HELLO 3 SETNAME me\r\nGET none\r\nCLIENT GETNAME\r\nHELLO 2\r\nGET none\r\n')
    expect(replies).toMatch(
      /^%7\r\n\$6\r\nserver\r\n\$5\r\nredis\r\n.*\r\n_\r\n\$2\r\nme\r\n\*14\r\n.*\$-1\r\n\+OK\r\n$/s
    )
  })

  it('lists all keys in pages, whose cursor any server can continue', async () => {
    await redis.flushall()
    const names = Array.from({ length: 3_000 }, (_, i) => `page:${i}`)
    await redis.mset(...names.flatMap(name => [name, '']))
    const other = new Redis((await opened({ path: join(folder, 'other.sock') })).address)
    const found: string[] = []
    let cursor = '0'
    let pages = 0
    do {
      const [next, keys] = await (pages++ % 2 === 0 ? redis : other).scan(cursor, 'MATCH', 'page:*')
      found.push(...keys)
      cursor = next
    } while (cursor !== '0')
    other.disconnect()
    expect(found.sort()).toEqual(names.sort())
    expect(pages).toBeGreaterThan(1)
    expect(await redis.dbsize()).toBe(3_000)
  })

  it('learns what is wrong with a request that cannot be read, and then has to connect again', async () => {
    const socket = connect(server.address)
    expect(await conversation(socket, 'PING\r\n*1\r\n?\r\nPING\r\n')).toBe(
      "+PONG\r\n-ERR Protocol error: expected '$', got '?'\r\n"
    )
  })

  it('cannot go on sending after such a request, even if it never closes by itself', async () => {
    const socket = connect({ path: server.address, allowHalfOpen: true })
    const sending = setInterval(() => socket.write(Buffer.alloc(100_000)), 1)
    socket.on('error', () => {})
    await new Promise(resolve => socket.once('close', resolve))
    clearInterval(sending)
  })

  it('gets no answer through the form of a web page', async () => {
    const socket = connect(server.address)
    const reply = await conversation(socket, 'POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET stolen 1\r\n')
    expect(reply).toMatch(/^-ERR unknown command 'POST'[^\n]*\n$/)
    expect(await redis.get('stolen')).toBeNull()
  })
})

describe('a client that asks for too much', () => {
  const LARGE = Buffer.alloc(13 * 1024 ** 2, 'x')

  it('gets a refusal in place of many large values', { tags: ['long'] }, async () => {
    await redis.set('large', LARGE)
    expect(await redis.strlen('large')).toBe(LARGE.length)
    const several = Array.from({ length: 30 }, () => 'large')
    await expect(redis.mget(several)).rejects.toThrow(/^ERR these values have more than 15728640 bytes together/)
    const replies = await redis.multi().strlen('large').get('large').get('large').exec()
    expect(replies?.map(([error]) => error?.message)).toEqual([
      undefined,
      undefined,
      expect.stringMatching(/^ERR the reply has more than 15728640 bytes/)
    ])
  })

  it('cannot name a large set again and again', { tags: ['long'] }, async () => {
    await redis.sadd('large set', LARGE)
    await expect(redis.sunion(Array(3).fill('large set'))).rejects.toThrow(/^ERR these sets have more than .* bytes/)
    await redis.del('large set')
  })

  it('gets large replies one after the other, as fast as it reads', { tags: ['long'] }, async () => {
    await redis.set('large', LARGE)
    const reads = vi.spyOn(mesh.cache('redis'), 'peek')
    const socket = connect(server.address)
    socket.write(`${'GET large\r\n'.repeat(10)}QUIT\r\n`)
    await once(socket, 'readable')
    for (let i = 0; i < 20; i++) await redis.ping()
    // The client has read nothing, so the other requests wait.
    expect(reads).toHaveBeenCalledTimes(1)
    let bytes = 0
    for await (const piece of socket) bytes += piece.length
    expect(bytes).toBeGreaterThan(10 * LARGE.length)
  })

  it('gets all replies if its requests take many turns', { tags: ['long'] }, async () => {
    vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(true)
    const replies = await talk('PING\r\n'.repeat(50_000))
    expect(replies.length).toBe('+PONG\r\n'.length * 50_000 + '+OK\r\n'.length)
  })

  it('cannot send a request without an end', async () => {
    const socket = connect(server.address)
    const sent = `*1000\r\n${`$${2 ** 20}\r\n${'x'.repeat(2 ** 20)}\r\n`.repeat(15)}$1\r\n`
    expect(await conversation(socket, sent)).toMatch(/^-ERR Protocol error: invalid bulk length\. A request may have /)
  })
})

describe('the server', () => {
  it('lets only its user in, and replaces the socket file of a crashed process', async () => {
    expect(statSync(server.address).mode & 0o777).toBe(0o600)
    const path = join(folder, 'first.sock')
    const stale = join(folder, 'stale.sock')
    const first = await opened({ path })
    await expect(serveRedis(mesh, { path })).rejects.toThrow(/cannot listen on .*first\.sock: .*EADDRINUSE/)
    // The second name of the file stays when the first server closes.
    linkSync(path, stale)
    await first.close()
    expect(statSync((await opened({ path: stale })).address).mode & 0o777).toBe(0o600)
  })

  it('never replaces another file', async () => {
    const path = join(folder, 'notes.txt')
    writeFileSync(path, 'important')
    await expect(serveRedis(mesh, { path })).rejects.toThrow(/EADDRINUSE/)
    expect(readFileSync(path, 'utf8')).toBe('important')
  })

  it.each([
    [{}, /either path or port/],
    [{ path: 'a', port: 1 }, /either path or port/],
    [{ path: 'no/folder', tls: {} }, /a port for tls/],
    [{ port: 0 }, /a password, because all users/],
    [{ port: 0, password: 'short' }, /at least 16 characters/],
    [{ port: 0, password: PASSWORD, host: '127.example.invalid' }, /tls for the host/],
    [{ port: 0, password: PASSWORD, host: '0.0.0.0' }, /tls for the host 0\.0\.0\.0.*insecure: true/]
  ])('refuses to be open to others: %j', async (options, why) => {
    await expect(serveRedis(mesh, options)).rejects.toThrow(why)
  })

  it('refuses tls in Deno', async ({ onTestFinished }) => {
    process.versions.deno = '2.9.10'
    onTestFinished(() => void delete process.versions.deno)
    await expect(serveRedis(mesh, { port: 0, password: PASSWORD, tls: {} })).rejects.toThrow(/no tls in Deno/)
  })

  it('asks unauthenticated clients for the password first, and listens to little else', async () => {
    const { address } = await opened({ port: 0, password: PASSWORD })
    const port = Number(address.split(':')[1])
    const talkTo = (text: string): Promise<string> => conversation(connect(port, '127.0.0.1'), text)
    expect(await talkTo('GET k\r\nAUTH wrong\r\nHELLO 3\r\nQUIT\r\n')).toMatch(
      /^-NOAUTH Authentication required\.\r\n-WRONGPASS .*\r\n-NOAUTH HELLO must .*\r\n\+OK\r\n$/
    )
    expect(await talkTo('*11\r\n')).toMatch(/^-ERR Protocol error: unauthenticated multibulk length/)
    expect(await talkTo('*1\r\n$16385\r\n')).toMatch(/^-ERR Protocol error: unauthenticated bulk length/)
    const client = new Redis({ port, password: PASSWORD })
    onTestFinished(() => client.disconnect())
    expect(await client.set('long', 'x'.repeat(100_000))).toBe('OK')
  })

  it('speaks TLS to other machines, and closes a connection that breaks it', async ({ skip }) => {
    if (spawnSync('openssl', ['version']).error !== undefined) return skip('openssl is not installed')
    const key = join(folder, 'key.pem')
    const cert = join(folder, 'cert.pem')
    const made = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-keyout', key, '-out', cert]
    execFileSync('openssl', ['req', '-x509', '-subj', '/CN=localhost', ...made], { stdio: 'ignore' })
    const tls = { key: readFileSync(key), cert: readFileSync(cert) }
    const { address } = await opened({ port: 0, host: '0.0.0.0', password: PASSWORD, tls })
    const port = Number(address.split(':')[1])
    const client = new Redis({ port, password: PASSWORD, tls: { ca: tls.cert, servername: 'localhost' } })
    onTestFinished(() => client.disconnect())
    expect(await client.ping()).toBe('PONG')
    const wire = connect(port)
    const broken = connectTls({ socket: wire, ca: tls.cert, servername: 'localhost' }).on('error', () => {})
    broken.write(`AUTH "${PASSWORD}"\r\n`)
    await once(broken, 'data')
    wire.write('these bytes are not encrypted')
    await vi.waitUntil(async () => (await client.info()).includes('connected_clients:1\r'), 600_000)
  })

  it('lets the system probe silent clients, because their machine may be down', async () => {
    const probes = vi.spyOn(Socket.prototype, 'setKeepAlive')
    const { address } = await opened({ port: 0, password: PASSWORD })
    await conversation(connect(Number(address.split(':')[1]), '127.0.0.1'), 'QUIT\r\n')
    expect(probes.mock.calls).toEqual([[true, 60_000]])
  })

  it('starts no thread for the scripts that wait when it closes', async () => {
    const thread = new ScriptThread()
    const waiting = [1, 2].map(() => thread.run({ source: Buffer.from('return 1'), given: undefined }, () => null))
    const ends = Promise.all(waiting.map(script => script.catch(error => error.message)))
    await thread.close()
    expect(await ends).toEqual(Array(2).fill('ERR the server has closed'))
  })

  it('closes all connections when it closes', async () => {
    const own = await serveRedis(mesh, { path: join(folder, 'closing.sock') })
    const socket = connect(own.address)
    await once(socket, 'connect')
    await Promise.all([own.close(), once(socket, 'close')])
    await expect(once(connect(own.address), 'connect')).rejects.toThrow('ENOENT')
  })

  it('answers the commands under way when it closes, so that a client repeats none at the next server', async () => {
    const path = join(folder, 'deploy.sock')
    const old = await opened({ path })
    const client = new Redis(path).on('error', () => {})
    onTestFinished(() => client.disconnect())
    const cache = mesh.cache<unknown>('redis')
    const apply = cache.apply.bind(cache) as (...given: unknown[]) => Promise<never>
    vi.spyOn(cache, 'apply').mockImplementationOnce(async (...given: unknown[]) => {
      const count = await apply(...given)
      void old.close()
      await opened({ path })
      return count
    })
    expect(await client.incr('deployed')).toBe(1)
    expect(await client.incr('deployed')).toBe(2)
  })

  it('begins no command while it closes, and cuts off a client that stays', { tags: ['long'] }, async () => {
    const own = await opened({ path: join(folder, 'stays.sock') })
    const socket = connect({ path: own.address, allowHalfOpen: true })
    onTestFinished(() => void socket.destroy())
    socket.write('PING\r\n')
    await once(socket, 'data')
    const closed = own.close()
    await once(socket, 'end')
    expect(await new Promise(resolve => socket.write('SET late 1\r\n', resolve))).toBeFalsy()
    await closed
    expect(await redis.get('late')).toBeNull()
  })
})

it('a client does not notice that its values are compressed', async () => {
  const own = await opened({ path: join(folder, 'pages.sock'), name: 'pages', compress: true })
  const client = new Redis(own.address)
  onTestFinished(() => client.disconnect())
  const page = 'page'.repeat(25_000)
  await client.set('a', page)
  await client.setex('b', 60, page)
  await client.set('c', page, 'PX', 60_000, 'NX')
  expect(mesh.cache('pages').stats().bytes).toBeLessThan(page.length / 10)
  expect(await client.mget('a', 'b', 'c')).toEqual([page, page, page])
  expect([await client.strlen('a'), await client.getrange('a', 1, 4)]).toEqual([page.length, 'agep'])
  expect(await client.append('b', '!')).toBe(page.length + 1)
  expect(await client.get('b')).toBe(`${page}!`)
})
