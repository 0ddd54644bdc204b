/** Channels over several servers in several processes behave like those of one real server. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { expect, it, onTestFinished } from 'vitest'
import { createMesh, local } from '../../../lib/index.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'
import { isListening, until } from '../processes.ts'

const PROGRAM = '/usr/bin/redis-server'
const LONG = { tags: ['long'] }
const urlOf = (file: string): string => JSON.stringify(new URL(`../../../dist/lib/${file}`, import.meta.url))
const SERVER = `
  import { createMesh, local } from ${urlOf('index.js')}
  import { serveRedis } from ${urlOf('integrations/redis.js')}
  const mesh = await createMesh({ name: 'channels', discovery: [local({ dir: process.argv[1] })], log: false })
  await mesh.ready({ members: 2 })
  await serveRedis(mesh, { path: process.argv[2] })
  mesh.on('warning', ({ message }) => console.log(message))
  process.stdin.on('end', () => process.exit()).resume()`

const newFolder = (): string => mkdtempSync(join(tmpdir(), 'cachemesh-channels-'))
const newPath = (): string => join(newFolder(), 'redis.sock')

async function started(program: string, args: string[], path: string): Promise<ChildProcess> {
  const child = spawn(program, args, { stdio: ['pipe', 'pipe', 'inherit'] })
  onTestFinished(() => void child.kill('SIGKILL'))
  await until('the server listens', () => isListening(path))
  return child
}

/** One server in this process, and one in another. */
async function twoServers() {
  const dir = newFolder()
  const here = newPath()
  const there = newPath()
  const mesh = await createMesh({ name: 'channels', discovery: [local({ dir })], log: false })
  const server = await serveRedis(mesh, { path: here })
  onTestFinished(async () => {
    await server.close()
    await mesh.leave()
  })
  const child = await started(process.execPath, ['--input-type=module', '-e', SERVER, dir, there], there)
  return { mesh, here, there, child }
}

function clientOf(path: string): Redis {
  const client = new Redis(path, { retryStrategy: () => null })
  onTestFinished(() => client.disconnect())
  return client
}

/** Returns a function that sends commands, and resolves with all bytes up to the given end, or up to their replies. */
function talkTo(path: string) {
  const socket = connect(path)
  onTestFinished(() => void socket.destroy())
  let text = ''
  socket.on('data', piece => {
    text += piece
  })
  return async (lines: string[], end = 'done\r\n'): Promise<string> => {
    if (lines.length > 0) socket.write(`${lines.join('\r\n')}\r\nPING done\r\n`)
    while (!text.endsWith(end)) await once(socket, 'data')
    const said = text
    text = ''
    return said
  }
}

async function transcript(subscriberPath: string, otherPath: string, protocol: string): Promise<string[]> {
  const subscriber = talkTo(subscriberPath)
  const second = talkTo(otherPath)
  const other = talkTo(otherPath)
  await subscriber([`HELLO ${protocol}`])
  const counts = ['NUMSUB a b s a', 'SHARDNUMSUB a s t', 'NUMPAT', 'CHANNELS a*', 'SHARDCHANNELS t*', 'NUMSUB']
  const count = () => other(counts.map(line => `PUBSUB ${line}`))
  const said = [
    await subscriber(['SSUBSCRIBE s t s', 'GET k', 'SSUBSCRIBE', 'SUBSCRIBE a b', 'PSUBSCRIBE s* x*', 'SSUBSCRIBE a']),
    await second(['SUBSCRIBE b', 'SSUBSCRIBE s', 'PSUBSCRIBE x*']),
    await count()
  ]
  await other(['SPUBLISH s 1', 'PUBLISH s 2', 'SPUBLISH b 3', 'PUBLISH t 4', 'SPUBLISH a 5', 'PUBLISH a last'])
  return [
    ...said,
    await subscriber([], 'last\r\n'),
    await subscriber(['SUNSUBSCRIBE s none', 'UNSUBSCRIBE a', 'SUNSUBSCRIBE a']),
    await count(),
    await subscriber(['UNSUBSCRIBE', 'PUNSUBSCRIBE s* x*', 'SUNSUBSCRIBE', 'SUNSUBSCRIBE', 'GET k']),
    await count()
  ]
}

it.for(['2', '3'])('two servers answer like Redis in version %s of its protocol', LONG, async (protocol, { skip }) => {
  skip(!existsSync(PROGRAM), `there is no ${PROGRAM}: install the package redis-server`)
  const real = newPath()
  await started(PROGRAM, ['--port', '0', '--unixsocket', real, '--save', ''], real)
  const { here, there } = await twoServers()
  expect(await transcript(there, here, protocol)).toEqual(await transcript(real, real, protocol))
})

it('messages arrive right after a subscription, in bursts, and up to the largest request', LONG, async () => {
  const { here, there } = await twoServers()
  const subscriber = clientOf(here)
  const publisher = clientOf(there)
  for (let i = 0; i < 100; i++) {
    await subscriber.subscribe('news')
    await Promise.all([once(subscriber, 'message'), publisher.publish('news', 'first')])
    await subscriber.unsubscribe()
  }
  await subscriber.psubscribe('*'.repeat(1_000))
  const heard: Buffer[] = []
  subscriber.on('pmessageBuffer', (_pattern, _channel, text) => heard.push(text))
  const burst = Array.from({ length: 30 }, (_, i) => Buffer.alloc(900_000, `${i}`))
  const largest = Buffer.alloc(15 * 1024 ** 2 - 100, 'a pattern of 21 bytes')
  for (const texts of [burst, [largest]]) {
    await Promise.all(texts.map(text => publisher.publish('news', text)))
    await until('all messages have arrived', () => heard.length === texts.length)
    expect(heard.splice(0).every((text, i) => text.equals(texts[i] as Buffer))).toBe(true)
  }
})

it('PUBSUB leaves out a server that was just killed', LONG, async () => {
  const { here, there, child } = await twoServers()
  const asker = clientOf(here)
  await Promise.all([here, there].map(path => clientOf(path).subscribe('news')))
  expect(await asker.pubsub('NUMSUB', 'news')).toEqual(['news', 2])
  child.kill('SIGKILL')
  expect(await asker.pubsub('NUMSUB', 'news')).toEqual(['news', 1])
})

it('a frozen server is not counted, and disconnects the subscribers that have missed a message', LONG, async () => {
  const { mesh, here, there, child } = await twoServers()
  const subscriber = clientOf(there)
  const idle = clientOf(there)
  const publisher = clientOf(here)
  await Promise.all([subscriber.subscribe('news'), idle.ping()])
  let log = ''
  child.stdout?.on('data', piece => {
    log += piece
  })
  child.kill('SIGSTOP')
  expect(await publisher.pubsub('NUMSUB', 'news')).toEqual(['news', 0])
  await until('the frozen process is given up', () => mesh.members.length === 1)
  await publisher.publish('news', 'missed')
  child.kill('SIGCONT')
  await once(subscriber, 'end')
  await until('the operator is told', () => log.includes('may have missed messages'))
  expect(await idle.ping()).toBe('PONG')
})
