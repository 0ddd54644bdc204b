/** Libraries whose scripts the server knows. This server runs from source, so it has no thread for any other script. */
import { mkdtempSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { RedisStore } from 'rate-limit-redis'
import { RateLimiterRedis } from 'rate-limiter-flexible'
import { afterAll, expect, it } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'

/** `redlock` has no types. */
interface Lock {
  extend(ttlMs: number): Promise<Lock>
  unlock(): Promise<void>
}
const Redlock: new (clients: Redis[], options: object) => { lock(name: string, ttlMs: number): Promise<Lock> } =
  createRequire(import.meta.url)('redlock')

const mesh = await createMesh({ name: 'known-scripts', listen: false, log: false })
const server = await serveRedis(mesh, { path: join(mkdtempSync(join(tmpdir(), 'cachemesh-scripts-')), 'server.sock') })
const redis = new Redis(server.address)

afterAll(async () => {
  redis.disconnect()
  await server.close()
  await mesh.leave()
})

it('an unknown script needs more than this server has', async () => {
  await expect(redis.eval('return 1', 0)).rejects.toThrow(/^ERR scripts need a file of cachemesh/)
})

it.each(['del', 'pexpire'])('the documentation of Redis: %s a lock for its holder alone', async command => {
  const script = `
    if redis.call("${command === 'del' ? 'get' : 'GET'}",KEYS[1]) == ARGV[1] then
      return redis.call("${command}", KEYS[1]${command === 'del' ? '' : ', ARGV[2]'}) -- released or extended
    else
      return 0
    end`
  await redis.set('lock', 'mine', 'PX', 1_000_000)
  const hash = (await redis.script('LOAD', script)) as string
  expect(await redis.script('EXISTS', hash)).toEqual([1])
  expect(await redis.evalsha(hash, 1, 'lock', 'other', 9_000_000)).toBe(0)
  expect(await redis.eval(script, 1, 'lock', 'mine', 9_000_000)).toBe(1)
  expect((await redis.ttl('lock')) > 8_000).toBe(command === 'pexpire')
})

it('redlock', async () => {
  const locks = new Redlock([redis], { retryCount: 0 })
  const lock = await locks.lock('job', 1_000_000)
  await expect(locks.lock('job', 1_000_000)).rejects.toThrow()
  const extended = await lock.extend(9_000_000)
  expect(Math.round((await redis.ttl('job')) / 1_000)).toBe(9)
  await extended.unlock()
  expect(await redis.exists('job')).toBe(0)
  await expect(extended.unlock()).rejects.toThrow()
})

it('rate-limit-redis', async () => {
  const limits = new RedisStore({
    sendCommand: (name: string, ...words: string[]) => redis.call(name, ...words) as never
  })
  limits.init({ windowMs: 60_000_000 } as never)
  const hits = [await limits.increment('ada'), await limits.increment('ada'), await limits.get('ada')]
  expect(hits.map(each => each?.totalHits)).toEqual([1, 2, 2])
  expect(hits.map(each => Math.round((Number(each?.resetTime) - Date.now()) / 10_000_000))).toEqual([6, 6, 6])
})

it('rate-limiter-flexible', async () => {
  const limiter = new RateLimiterRedis({ storeClient: redis, points: 3, duration: 60 })
  const left = await Promise.all([1, 2, 3].map(() => limiter.consume('ada')))
  expect(left.map(({ remainingPoints }) => remainingPoints).sort()).toEqual([0, 1, 2])
  await expect(limiter.consume('ada')).rejects.toMatchObject({ remainingPoints: 0, consumedPoints: 4 })
})
