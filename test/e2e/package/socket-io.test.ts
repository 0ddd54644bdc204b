/**
 * Socket.IO on three processes with the packed package, through a crash and a rolling restart. Each adapter must give the
 * same answers. The runs with redis-server show that these are the answers of Redis.
 *
 * @module-tag long
 */
import { type ChildProcess, fork, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { io, type Socket } from 'socket.io-client'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { EVENT_MS_MAX, isListening, plainEnv, until } from '../processes.ts'
import { Consumer } from './packed.ts'

const REDIS_SERVER = '/usr/bin/redis-server'
const OWN = 'cachemesh/socket.io'
const PUBSUB = '@socket.io/redis-adapter'
const STREAMS = '@socket.io/redis-streams-adapter'
const LARGE_BYTES = 900_000
const CHAT_PAUSE_MS = 50

const consumer = new Consumer()

beforeAll(async () => {
  await consumer.install()
  for (const name of ['socket.io', 'socket.io-adapter', 'ioredis', PUBSUB, STREAMS]) consumer.link(name)
})

afterAll(() => consumer.end())

it.concurrent.for([
  [PUBSUB, 'redis-server'],
  [STREAMS, 'redis-server'],
  [OWN, 'the mesh'],
  [PUBSUB, 'the mesh'],
  [STREAMS, 'the mesh']
] as const)('%s over %s answers through a crash and a rolling restart', async ([adapter, backend], context) => {
  const isRedis = backend === 'redis-server'
  context.skip(isRedis && !existsSync(REDIS_SERVER), `there is no ${REDIS_SERVER}: install the package redis-server`)
  const deployment = new Deployment()
  context.onTestFinished(() => deployment.end())
  const args = isRedis ? [adapter, await deployment.startRedis()] : [adapter]
  const servers = await Promise.all([1, 2, 3].map(() => deployment.start(args)))
  await expectAnswers(servers)
  await expectLargeMessages(servers)

  for (const signal of ['SIGKILL', 'SIGTERM', 'SIGTERM', 'SIGTERM'] as const) {
    const oldest = servers.shift() as ChatServer
    await expectNoLoss([...servers], async () => {
      await oldest.stop(signal)
      await expectAnswers(servers)
      servers.push(await deployment.start(args))
      await expectAnswers(servers)
    })
  }
  await expectLargeMessages(servers)
})

it.concurrent('the clients of a frozen process reconnect if it has missed messages', async ({ onTestFinished }) => {
  const deployment = new Deployment()
  onTestFinished(() => deployment.end())
  const servers = await Promise.all([1, 2, 3].map(() => deployment.start([OWN])))
  const [sender, frozen] = servers as [ChatServer, ChatServer]
  await expectAnswers(servers)
  frozen.child.kill('SIGSTOP')
  await until('the frozen server is not counted', async () => (await sender.call('count')) === 2)
  await sender.call('emit', 'note', 'missed')
  frozen.child.kill('SIGCONT')
  await until('its client has reconnected', () => frozen.disconnects.length > 0 && frozen.client.connected)
  expect(frozen.disconnects[0]).toBe('transport close')
  expect(frozen.stderr).toContain('CACHEMESH_SOCKET_IO_GAP')
  await until('it gets messages again', async () => {
    sender.client.emit('call', 'emit', ['note', 'back'], () => {})
    return frozen.notes.includes('back')
  })
})

/** Once the servers have found each other, every call must be right at the first attempt. */
async function expectAnswers(servers: readonly ChatServer[]): Promise<void> {
  await untilConnected(servers)
  const pids = servers.map(({ pid }) => pid).sort()
  for (const server of servers) {
    expect((await server.call<number[]>('sockets', [])).sort()).toEqual(pids)
    expect((await server.call<unknown[]>('acks', 'ping')).sort()).toEqual(pids.map(pid => [pid, 'ping']))
    expect((await server.askServers()).sort()).toEqual(pids.filter(pid => pid !== server.pid))
  }

  const first = servers[0] as ChatServer
  const last = servers.at(-1) as ChatServer
  const room = uniqueName()
  const end = uniqueName()
  await first.call('join', last.client.id, room)
  await until('the client is in the room', async () => (await last.call<number[]>('sockets', room)).length > 0)
  expect(await first.call('sockets', room)).toEqual([last.pid])
  await first.call('emitTo', room, 'note', room)
  await first.call('emit', 'note', end)
  await until('all have the last note', () => servers.every(({ notes }) => notes.includes(end)))
  expect(servers.filter(({ notes }) => notes.includes(room)).map(({ pid }) => pid)).toEqual([last.pid])
}

/** Redis clients subscribe in the background, and nothing tells when the streams adapter has begun to read. */
async function untilConnected(servers: readonly ChatServer[]): Promise<void> {
  for (const server of servers) {
    const note = uniqueName()
    await until(`process ${server.pid} counts and reaches ${servers.length} servers`, async () => {
      await server.call('emit', 'note', note)
      await sleep(CHAT_PAUSE_MS)
      return (await server.call('count')) === servers.length && servers.every(({ notes }) => notes.includes(note))
    })
  }
}

async function expectLargeMessages(servers: readonly ChatServer[]): Promise<void> {
  const sender = servers[0] as ChatServer
  const bytes = randomBytes(LARGE_BYTES)
  const text = bytes.toString('latin1').replace(/[^a-z]/g, '-')
  const isText = (note: unknown): boolean => note === text
  const isBytes = (note: unknown): boolean => Buffer.isBuffer(note) && note.equals(bytes)
  await sender.call('emit', 'note', text)
  await sender.call('emit', 'note', bytes)
  await until('all have both large notes', () =>
    servers.every(({ notes }) => notes.some(isText) && notes.some(isBytes))
  )
  const acks = await sender.call<[number, unknown][]>('acks', text)
  expect(acks.map(([, echo]) => isText(echo))).toEqual(servers.map(() => true))
}

/** The servers emit numbers during the work. Each of their clients must get all numbers, once and in order. */
async function expectNoLoss(servers: readonly ChatServer[], work: () => Promise<void>): Promise<void> {
  let isWorking = true
  const chat = async (sender: ChatServer): Promise<void> => {
    const prefix = uniqueName()
    const sent = [] as string[]
    while (isWorking) {
      sent.push(`${prefix} ${sent.length}`)
      await sender.call('emit', 'note', sent.at(-1))
      await sleep(CHAT_PAUSE_MS)
      await until(`all have ${sent.at(-1)}`, () => servers.every(({ notes }) => notes.includes(sent.at(-1))))
    }
    for (const { notes } of servers)
      expect(notes.filter(note => typeof note === 'string' && note.startsWith(prefix))).toEqual(sent)
  }
  const working = work().finally(() => {
    isWorking = false
  })
  await Promise.all([working, ...servers.map(chat)])
  expect(servers.flatMap(({ disconnects }) => disconnects)).toEqual([])
}

function uniqueName(): string {
  return randomBytes(8).toString('hex')
}

/** A process of `consumer/chat.mjs`, and its one client. */
class ChatServer {
  readonly child: ChildProcess
  readonly pid: number
  readonly client: Socket
  readonly notes: unknown[] = []
  readonly disconnects: string[] = []
  stderr = ''

  constructor(child: ChildProcess, port: number) {
    this.child = child
    this.pid = child.pid as number
    child.stderr?.on('data', text => {
      this.stderr += text
    })
    this.client = io(`http://127.0.0.1:${port}`, { transports: ['websocket'], forceNew: true })
      .on('note', note => this.notes.push(note))
      .on('ask', (payload, answer) => answer([this.pid, payload]))
      .on('disconnect', reason => this.disconnects.push(reason))
  }

  async call<T>(name: string, ...args: unknown[]): Promise<T> {
    const calling = this.client.timeout(EVENT_MS_MAX).emitWithAck('call', name, args)
    const { value, error } = await calling.catch(({ message }) => ({ error: message }))
    if (error !== undefined) throw new Error(`'${name}' failed in process ${this.pid}: ${error}\n${this.stderr}`)
    return value
  }

  /** Socket.IO gives this call a fixed timeout of 5 s, which a busy machine may exceed. */
  async askServers(attempts = 5): Promise<number[]> {
    return this.call<number[]>('servers').catch(error => {
      if (attempts === 1 || !error.message.includes('timeout reached')) throw error
      return this.askServers(attempts - 1)
    })
  }

  async stop(signal: 'SIGKILL' | 'SIGTERM'): Promise<void> {
    this.client.io.reconnection(false)
    this.child.kill(signal)
    expect(await once(this.child, 'exit'), this.stderr).toEqual(signal === 'SIGKILL' ? [null, signal] : [0, null])
  }
}

/** The processes of one test. Members find each other in its directory. */
class Deployment {
  readonly #dir = mkdtempSync(join(tmpdir(), 'cachemesh-chat-'))
  readonly #children: ChildProcess[] = []
  readonly #clients: Socket[] = []

  /** Returns the path of its socket. */
  async startRedis(): Promise<string> {
    const path = join(this.#dir, 'redis.sock')
    this.#children.push(spawn(REDIS_SERVER, ['--port', '0', '--unixsocket', path, '--save', ''], { stdio: 'ignore' }))
    await until('redis-server listens', () => isListening(path))
    return path
  }

  async start(args: readonly string[]): Promise<ChatServer> {
    const child = fork(join(consumer.dir, 'chat.mjs'), args, { env: plainEnv(this.#dir), execArgv: [], silent: true })
    this.#children.push(child)
    const port = await new Promise<number>((resolve, reject) => {
      child.once('message', resolve)
      child.once('exit', () => reject(new Error(`the server exited: ${child.stderr?.read()}`)))
    })
    const server = new ChatServer(child, port)
    this.#clients.push(server.client)
    await until('the client has connected', () => server.client.connected)
    return server
  }

  async end(): Promise<void> {
    for (const client of this.#clients) client.close()
    await Promise.all(this.#children.filter(child => child.kill('SIGKILL')).map(child => once(child, 'exit')))
    rmSync(this.#dir, { recursive: true, force: true })
  }
}
