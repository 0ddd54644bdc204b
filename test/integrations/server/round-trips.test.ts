/**
 * How many calls of the cache a server makes at once. In a mesh of several processes, each such round is a round trip.
 */
import { mkdtempSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Duplex } from 'node:stream'
import { afterAll, afterEach, expect, it, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { MemcachedConversation } from '../../../lib/integrations/memcached/conversation.ts'
import { serveMemcached } from '../../../lib/integrations/memcached.ts'
import type { StoredKey } from '../../../lib/integrations/redis/session.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'
import { Backlog } from '../../../lib/integrations/server/backlog.ts'
import { Connection } from '../../../lib/integrations/server/connection.ts'
import { Turns } from '../../../lib/integrations/server/turns.ts'

const folder = mkdtempSync(join(tmpdir(), 'cachemesh-rounds-'))
const mesh = await createMesh({ name: 'rounds', listen: false, log: false })
const redis = await serveRedis(mesh, { path: join(folder, 'redis.sock') })
const memcached = await serveMemcached(mesh, { path: join(folder, 'memcached.sock'), name: 'redis' })

afterEach(() => vi.restoreAllMocks())
afterAll(async () => {
  await Promise.all([redis.close(), memcached.close()])
  await mesh.leave()
})

/** Holds each call of the cache until the next turn. The result gets the number of calls in each turn. */
function countRounds(): number[] {
  vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(false)
  const cache = mesh.cache<unknown>('redis')
  const rounds: number[] = []
  const held: (() => void)[] = []
  const endRound = (): void => {
    rounds.push(held.length)
    for (const goOn of held.splice(0)) goOn()
  }
  for (const name of ['apply', 'set', 'touch', 'delete', 'deleteMany', 'getEntry', 'getMany'] as const) {
    const call = cache[name].bind(cache) as (...given: unknown[]) => Promise<never>
    vi.spyOn(cache, name).mockImplementation(async (...given: unknown[]) => {
      if (held.length === 0) setImmediate(endRound)
      await new Promise<void>(resolve => held.push(resolve))
      return call(...given)
    })
  }
  return rounds
}

/** The text for twenty keys. */
const each = (text: string): string => Array.from({ length: 20 }, (_, i) => text.replaceAll('#', `${i}`)).join('')

it.each([
  ['a pipeline with two commands for each key', redis, each('INCR a#;EXPIRE a# 99;'), [20, 20]],
  ['a batch of one name', redis, `MULTI;${each('SETEX b# 99 x;')}EXEC;`, [20]],
  ['a batch that gives each key a time', redis, `MULTI;${each('HSET c# f x;EXPIRE c# 99;')}EXEC;`, [20, 20]],
  ['a batch of several names', redis, 'MULTI;HSET job f x;LPUSH queue job;PEXPIRE lock 0;EXEC;', [1, 1, 1]],
  ['writes, and a delete behind them', memcached, `${each('set d# 0 0 1 noreply;x;')}delete lock;`, [20, 1]],
  ['reads with tokens and a new time', memcached, `gats 99${each(' d#')};`, [20, 1, 20]]
])('%s', async (_, server, text, expected) => {
  const rounds = countRounds()
  const replies = await connect(server.address).end(text.replaceAll(';', '\r\n')).toArray()
  expect(replies.join('')).not.toMatch(/ERR/)
  expect(rounds).toEqual(expected)
})

it('runs the commands of all pieces that a socket emits in one turn', async () => {
  const socket = new Duplex({ read: () => {}, write: (_, __, done) => done() })
  const closed = new Promise(destroySoon => Object.assign(socket, { destroySoon, setTimeout: () => socket }))
  const cache = mesh.cache<unknown, StoredKey>('redis')
  new Connection(socket as Socket, new MemcachedConversation(cache), new Backlog())
  for (const key of ['first', 'last']) socket.emit('data', Buffer.from(`set ${key} 0 0 1\r\nx\r\n`))
  socket.push(null)
  await closed
  expect(await cache.hasMany(['first', 'last'])).toEqual([true, true])
})
