/** The server logs what it refuses although Redis would do it, because libraries hide such errors. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { createClient } from 'redis'
import { expect, it, onTestFinished } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { type RedisServerOptions, serveRedis } from '../../../lib/integrations/redis.ts'
import { RedisClient } from '../../e2e/redis/redis-client.ts'

const SECRET = 'secret'

async function opened(options: RedisServerOptions = {}) {
  const mesh = await createMesh({ name: 'refusals', listen: false, log: false })
  const warnings: string[] = []
  mesh.on('warning', ({ code, message }) => code === 'CACHEMESH_REDIS_REFUSED' && warnings.push(message))
  const path = join(mkdtempSync(join(tmpdir(), 'cachemesh-refusals-')), 'server.sock')
  const server = await serveRedis(mesh, { path, ...options })
  onTestFinished(async () => {
    await server.close()
    await mesh.leave()
  })
  const client = new RedisClient(path)
  const send = (...lines: string[]) => client.ask(lines.map(line => line.split(' ')))
  return { path, warnings, send }
}

it.each([
  [[`MIGRATE ${SECRET}`], 'the command MIGRATE is not supported'],
  [[`${SECRET}:1`], 'the command (unreadable) is not supported'],
  [[`CLIENT TRACKING ${SECRET}`], 'the command CLIENT TRACKING is not supported'],
  [[`MSETNX ${SECRET} 1 b 2`], 'MSETNX with several keys'],
  [[`WATCH ${SECRET} b`], 'WATCH with several keys'],
  [[`SETRANGE ${SECRET} 20000000 x`], 'string exceeds maximum allowed size'],
  [['MULTI', `SETRANGE ${SECRET} 20000000 x`, 'EXEC'], 'string exceeds maximum allowed size'],
  [[`KEYS ${SECRET.repeat(200)}`], 'a pattern or channel may have 1024 bytes']
])('logs one warning without keys and values for refusal %#', async (lines, reason) => {
  const { warnings, send } = await opened()
  await send(...lines, ...lines)
  expect(warnings).toEqual([expect.stringContaining(reason)])
  expect(warnings[0]?.toLowerCase()).not.toContain(SECRET)
})

it('tells the client and the log that job queues need Redis or a database', async () => {
  const { warnings, send } = await opened()
  const advice = 'Job queues such as BullMQ need Redis or a database'
  expect(await send('EVAL script 2 {q}:wait {q}:active')).toEqual([expect.stringMatching(`^-CROSSSLOT .*${advice}`)])
  expect(warnings).toEqual([expect.stringContaining(advice)])
})

it('logs each kind of refusal, up to a limit', async () => {
  const { warnings, send } = await opened()
  await send(...Array.from({ length: 30 }, (_, i) => `NO${'O'.repeat(i)}`))
  expect(new Set(warnings).size).toBe(16)
})

it('does not log the errors that Redis gives too', async () => {
  const { warnings, send } = await opened()
  const [, ...replies] = await send('SET a x', 'HGET a b', 'INCR a', 'GET', 'SET a x QQ', 'EVALSHA ff 1 a', 'EXEC')
  expect(replies).toEqual(Array(6).fill(expect.stringMatching(/^-/)))
  expect(warnings).toEqual([])
})

it('logs nothing until a client has given the password', async () => {
  const password = 'long-enough-for-a-test'
  const { warnings, send } = await opened({ password })
  await send('MIGRATE')
  await send(`AUTH ${password}`, 'DUMP a')
  expect(warnings).toEqual([expect.stringContaining('DUMP')])
})

it('does not log the handshakes of ioredis and node-redis', async () => {
  const { path, warnings, send } = await opened()
  const ioredis = new Redis(path)
  const nodeRedis = await createClient({ socket: { path, tls: false } }).connect()
  expect(await Promise.all([ioredis.quit(), nodeRedis.quit()])).toEqual(['OK', 'OK'])
  // Newer releases of both libraries send this too.
  await send('CLIENT MAINT_NOTIFICATIONS ON')
  expect(warnings).toEqual([])
})
