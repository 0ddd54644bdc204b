import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import fastifyRateLimit from '@fastify/rate-limit'
import type { ThrottlerStorage } from '@nestjs/throttler'
import express from 'express'
import { type Options, rateLimit, type Store } from 'express-rate-limit'
import fastify from 'fastify'
import * as flexible from 'rate-limiter-flexible'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { encodeKey } from '../../lib/base/codec/keys.ts'
import { counterNamespaceOf } from '../../lib/cluster/topology/cache-definition.ts'
import { createMesh, type Mesh } from '../../lib/index.ts'
import { Hits, msLeft } from '../../lib/integrations/rate-limit/hits.ts'
import { expressStore, fastifyStore, flexibleLimiter, nestStorage } from '../../lib/integrations/rate-limit.ts'
import { cluster } from '../../lib/testing.ts'
import { times } from '../support/scenario.ts'

const MINUTE_MS = 60_000

let mesh: Mesh
/** A mesh that cannot answer any more. */
let gone: Mesh

beforeAll(async () => {
  mesh = await createMesh({ name: 'limits', listen: false })
  gone = await createMesh({ name: 'limits-gone', listen: false })
})

afterAll(() => mesh.leave())

/** Three members that have found each other, in virtual time. */
async function formed(seed: number) {
  const t = cluster(3, { seed })
  await t.run('3s')
  return t
}

describe('a store for express-rate-limit', () => {
  const storeOf = (in_: Mesh, name: string, windowMs = MINUTE_MS): Required<Omit<Store, 'shutdown'>> => {
    const store = expressStore(in_, name) satisfies Store
    store.init({ windowMs })
    return store as Required<Omit<Store, 'shutdown'>>
  }

  it('counts the requests of all members together, in a window that begins with the first one', async () => {
    const t = await formed(4100)
    const stores = t.meshes.map(member => storeOf(member, 'api'))
    const hit = (i: number) => t.until(Promise.resolve((stores[i % 3] as Store).increment('ann')))
    const first = await hit(0)
    await t.run('50s')
    for (let i = 1; i < 9; i++) await hit(i)
    const last = await hit(9)
    expect(last.totalHits).toBe(10)
    expect(Math.abs(Number(last.resetTime) - Number(first.resetTime))).toBeLessThanOrEqual(5)
    await t.run('11s')
    expect((await hit(1)).totalHits).toBe(1)
  })

  it('remembers no hit in a window of 0', async () => {
    const store = storeOf(mesh, 'off', 0)
    await store.increment('ann')
    expect(await store.increment('ann')).toMatchObject({ totalHits: 1 })
  })

  it('takes hits back, but gives the next window no free one', async () => {
    const store = storeOf(mesh, 'refunds')
    await store.increment('ann')
    await store.increment('ann')
    await store.decrement('ann')
    expect(await store.get('ann')).toMatchObject({ totalHits: 1, resetTime: expect.any(Date) })
    for (let i = 0; i < 3; i++) await store.decrement('ann')
    await store.decrement('bob')
    expect([await store.increment('ann'), await store.increment('bob')]).toMatchObject([
      { totalHits: 1 },
      { totalHits: 1 }
    ])
  })

  it('takes the last hit back only once', async () => {
    const store = storeOf(mesh, 'last-refund')
    await store.increment('ann')
    await Promise.all([store.decrement('ann'), store.decrement('ann'), store.decrement('ann')])
    expect(await store.increment('ann')).toMatchObject({ totalHits: 1 })
  })

  it('resets one key, or all of its limiter', async () => {
    const api = storeOf(mesh, 'api')
    const login = storeOf(mesh, 'api/login')
    for (const key of ['ann', 'bob']) await Promise.all([api.increment(key), login.increment(key)])
    await api.resetKey('ann')
    expect([await api.get('ann'), await api.get('bob')]).toMatchObject([undefined, { totalHits: 1 }])
    await api.resetAll()
    expect([await api.get('bob'), await login.get('bob')]).toMatchObject([undefined, { totalHits: 1 }])
  })

  it('takes numbers and very long strings as keys', async () => {
    const store = storeOf(mesh, 'keys')
    for (const key of [42 as never, 'x'.repeat(100_000), `${'x'.repeat(100_000)}y`]) {
      expect(await store.increment(key)).toMatchObject({ totalHits: 1 })
    }
  })

  it('needs a mesh and a name', () => {
    expect(() => expressStore(Promise.resolve(mesh) as never, 'api')).toThrow('Expected a mesh, got a promise')
    expect(() => expressStore(mesh, undefined as never)).toThrow("Write expressStore(mesh, 'api')")
  })

  /** The status of each request to an application with this limit. */
  async function statuses(count: number, options: Partial<Options>): Promise<number[]> {
    const app = express()
    const logger = { warn: console.warn, error: () => {} }
    app.use(rateLimit({ windowMs: MINUTE_MS, logger, ...options }))
    app.use((_request, response) => void response.send('ok'))
    app.use(
      ((_error, _request, response, _next) => void response.sendStatus(500)) satisfies express.ErrorRequestHandler
    )
    const server = createServer(app).listen(0)
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
    const found: number[] = []
    for (let i = 0; i < count; i++) found.push((await fetch(url)).status)
    server.close()
    return found
  }

  it('limits an application', async () => {
    expect(await statuses(4, { limit: 2, store: expressStore(mesh, 'app') })).toEqual([200, 200, 429, 429])
  })

  it('lets `passOnStoreError` decide if the mesh fails, without `localFallback`', async () => {
    const store = () => expressStore(gone, 'app', { localFallback: false })
    const stores = [store(), store()]
    await gone.leave()
    expect(await statuses(1, { limit: 0, store: stores[0] as Store })).toEqual([500])
    expect(await statuses(1, { limit: 0, store: stores[1] as Store, passOnStoreError: true })).toEqual([200])
  })
})

describe('the local counts of a store', () => {
  /** A store whose mesh has counted two hits of Ann, and has then left. */
  async function stranded() {
    vi.useFakeTimers({ toFake: ['Date'] })
    onTestFinished(() => void vi.useRealTimers())
    const left = await createMesh({ name: 'limits-local', listen: false, log: false })
    const store = expressStore(left, 'api')
    const other = expressStore(left, 'login')
    await store.increment('ann')
    const { resetTime } = await store.increment('ann')
    await left.leave()
    return { store, other, resetTime }
  }

  it('go on from the last count of the mesh, until its window is over', async () => {
    const { store, other, resetTime } = await stranded()
    const hits = await Promise.all([store.increment('ann'), store.increment('ann'), other.increment('ann')])
    expect(hits).toMatchObject([{ totalHits: 3, resetTime }, { totalHits: 4, resetTime }, { totalHits: 1 }])
    vi.setSystemTime(resetTime)
    expect(await store.increment('ann')).toMatchObject({ totalHits: 1 })
  })

  it('can be taken back and reset, but `resetAll` reports that the mesh has failed', async () => {
    const { store, other } = await stranded()
    await store.decrement('ann')
    expect(await store.get('ann')).toMatchObject({ totalHits: 1 })
    await store.resetKey('ann')
    expect(await store.get('ann')).toBeUndefined()
    await Promise.all([store.increment('bob'), other.increment('bob')])
    await expect(store.resetAll()).rejects.toThrow('has left')
    expect([await store.get('bob'), await other.get('bob')]).toMatchObject([undefined, { totalHits: 1 }])
  })

  it('drop the clients that were seen least recently in a flood', { tags: ['long'] }, async () => {
    const { store } = await stranded()
    for (let i = 0; i < 1_000; i++) {
      await store.increment(String(i).padEnd(5_000))
      await store.increment('bob')
    }
    expect([await store.get('ann'), await store.get('bob')]).toMatchObject([undefined, { totalHits: 1_000 }])
  })

  it('hide no mistake of the application', async () => {
    const store = expressStore(mesh, 'negative')
    store.init({ windowMs: -1 })
    await expect(store.increment('ann')).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
    expect(() => expressStore(mesh, 'api', { localFallback: 'no' as never })).toThrow('Expected localFallback')
  })
})

describe('a count whose primary answers only now and then', () => {
  /** Member 0 is the primary of the client's count. `Date.now` follows the virtual time. */
  async function withSlowPrimary() {
    const t = await formed(4105)
    const { meshClock, topology } = t.partsOf(1)
    const now = vi.spyOn(Date, 'now').mockImplementation(() => Math.round(meshClock.wallOf(meshClock.now())))
    onTestFinished(() => now.mockRestore())
    const [primary, here, elsewhere] = t.meshes as [Mesh, Mesh, Mesh]
    const hits = new Hits(here, 'api')
    const partitionOf = (client: string): number =>
      topology.partitionOf(counterNamespaceOf('rate-limits'), encodeKey(['api', client], 'rate-limits'))
    const client = times(100, String).find(client => topology.primaryOf(partitionOf(client)) === primary.id) as string
    const hit = () => t.until(hits.add(client, 1, MINUTE_MS))

    /** The calls time out, and the primary discards them when it resumes. */
    async function duringStall(calls: () => Promise<unknown>): Promise<void> {
      t.pause(0)
      await t.until(calls())
      await t.run('1s')
      t.resume(0)
      await t.run('1s')
    }
    const loseHits = (count: number) => duringStall(() => hits.add(client, count, MINUTE_MS))
    return { t, client, hits, otherHits: new Hits(elsewhere, 'api'), hit, duringStall, loseHits }
  }

  it('keeps the hits that only this process has counted', async () => {
    const { t, client, hits, otherHits, hit, loseHits } = await withSlowPrimary()
    await hit()
    await loseHits(10)
    expect(await t.until(hits.get(client))).toMatchObject({ value: 11 })
    expect([await hit(), await hit()]).toMatchObject([{ value: 12 }, { value: 13 }])
    expect(await t.until(otherHits.get(client))).toMatchObject({ value: 3 })
  })

  it('keeps them only for their own window, although that of the mesh began later', async () => {
    const { t, hit, loseHits } = await withSlowPrimary()
    await loseHits(10)
    await t.run('50s')
    expect(await hit()).toMatchObject({ value: 11 })
    await t.run('10s')
    expect(await hit()).toMatchObject({ value: 2 })
  })

  it('keeps a block that only this process has recorded', async () => {
    const { t, client, hits, hit, duringStall } = await withSlowPrimary()
    await hit()
    await duringStall(() => hits.set(client, 100, 10 * MINUTE_MS))
    expect(await hit()).toMatchObject({ value: 101 })
    await t.run('50s')
    expect(msLeft(await hit())).toBeGreaterThan(MINUTE_MS)
  })

  it('follows the mesh when its count is higher', async () => {
    const { t, client, otherHits, hit, loseHits } = await withSlowPrimary()
    await loseHits(10)
    await t.until(otherHits.add(client, 20, MINUTE_MS))
    expect(await hit()).toMatchObject({ value: 21 })
  })

  it('follows the mesh after a reset in another process', async () => {
    const { t, client, otherHits, hit, loseHits } = await withSlowPrimary()
    await hit()
    await loseHits(10)
    await t.until(otherHits.reset(client))
    expect(await hit()).toMatchObject({ value: 1 })
  })
})

describe('a store for @fastify/rate-limit', () => {
  /** An application with a limit of 2, and one of 1 for `/own`. */
  async function application(in_: Mesh, options: object = {}) {
    const app = fastify()
    await app.register(fastifyRateLimit, { max: 2, store: fastifyStore(in_, 'shop'), ...options })
    app.get('/', () => 'ok')
    app.get('/own', { config: { rateLimit: { max: 1 } } }, () => 'ok')
    return async (url: string) => (await app.inject(url)).statusCode
  }

  it('counts for two applications together, and each limit by itself', async () => {
    const first = await application(mesh)
    const second = await application(mesh)
    expect([await first('/'), await second('/'), await first('/'), await second('/')]).toEqual([200, 200, 429, 429])
    expect([await first('/own'), await second('/own')]).toEqual([200, 429])
  })

  it('reads a count, and takes hits back', async () => {
    const app = fastify()
    await app.register(fastifyRateLimit, { store: fastifyStore(mesh, 'other shop') })
    const logins = app.createRateLimit({ max: 3, store: fastifyStore(mesh, 'other login') })
    app.get('/', async request => {
      const steps = [{}, {}, { refund: true }, { increment: false }, { refund: true }, { refund: true }]
      const left: unknown[] = []
      for (const step of steps) left.push(await logins(request, step))
      return left
    })
    const answers: { remaining: number; ttl: number }[] = (await app.inject('/')).json()
    expect(answers.map(({ remaining }) => remaining)).toEqual([2, 1, 2, 2, 3, 3])
    expect(answers[3]?.ttl).toBeGreaterThan(0)
  })

  it('lets `skipOnError` decide if the mesh fails, without `localFallback`', async () => {
    const left = await createMesh({ name: 'limits-left', listen: false })
    const store = fastifyStore(left, 'shop', { localFallback: false })
    const strict = await application(left, { store })
    const lenient = await application(left, { store, skipOnError: true })
    await left.leave()
    expect([await strict('/'), await strict('/own'), await lenient('/')]).toEqual([500, 500, 200])
  })

  it('refuses windows that get longer, and limits without a name', async () => {
    await expect(application(mesh, { continueExceeding: true })).rejects.toThrow('Expected continueExceeding')
    const app = fastify()
    await app.register(fastifyRateLimit, { store: fastifyStore(mesh, 'shop') })
    expect(() => app.createRateLimit({ max: 5 })).toThrow("store: fastifyStore(mesh, 'login')")
  })
})

describe('a storage for @nestjs/throttler', () => {
  it.each([
    ['as long as the window', 60],
    ['shorter than the window', 10],
    ['longer than the window', 600]
  ])('blocks in all members, for a time %s', async (_, blockSeconds) => {
    const t = await formed(4110)
    const storages: ThrottlerStorage[] = t.meshes.map(member => nestStorage(member, 'api'))
    const blockMs = blockSeconds * 1_000
    const hit = (i: number) =>
      t.until((storages[i % 3] as ThrottlerStorage).increment('ann', MINUTE_MS, 5, blockMs, 'default'))
    const first = await Promise.all(Array.from({ length: 5 }, (_, i) => hit(i)))
    expect(first.map(({ totalHits }) => totalHits).sort()).toEqual([1, 2, 3, 4, 5])
    expect(first.some(({ isBlocked }) => isBlocked)).toBe(false)
    expect([await hit(0), await hit(1)]).toMatchObject([{ isBlocked: true }, { isBlocked: true, totalHits: 6 }])
    await t.run(`${blockSeconds - 1}s`)
    expect(await hit(2)).toMatchObject({ isBlocked: true })
    await t.run('2s')
    expect(await hit(0)).toMatchObject({ isBlocked: false, totalHits: 1 })
  })

  it('lets no request pass that is under way while a short block begins', async () => {
    const t = await formed(4111)
    const storages: ThrottlerStorage[] = t.meshes.map(member => nestStorage(member, 'api'))
    const hits = []
    for (let i = 0; i < 40; i++) {
      hits.push(...storages.map(storage => storage.increment('ann', MINUTE_MS, 5, 10_000, 'default')))
      await t.run('0.2ms')
    }
    const passed = (await t.until(Promise.all(hits))).filter(({ isBlocked }) => !isBlocked)
    expect(passed).toHaveLength(5)
  })

  it('tells times in seconds, and without a block it refuses until the window expires', async () => {
    const storage: ThrottlerStorage = nestStorage(mesh, 'plain')
    const hit = () => storage.increment('ann', MINUTE_MS, 1, 0, 'default')
    expect(await hit()).toEqual({ totalHits: 1, timeToExpire: 60, isBlocked: false, timeToBlockExpire: 0 })
    expect(await hit()).toEqual({ totalHits: 2, timeToExpire: 60, isBlocked: true, timeToBlockExpire: 60 })
  })

  it('blocks in its own process if the mesh fails, or fails too without `localFallback`', async () => {
    const left = await createMesh({ name: 'limits-nest', listen: false, log: false })
    const strict = nestStorage(left, 'a', { localFallback: false })
    const lenient = nestStorage(left, 'a')
    await left.leave()
    await expect(strict.increment('ann', MINUTE_MS, 1, 0, 'default')).rejects.toThrow('has left')
    const hit = async () => (await lenient.increment('ann', MINUTE_MS, 1, 10 * MINUTE_MS, 'default')).isBlocked
    expect([await hit(), await hit(), await hit()]).toEqual([false, true, true])
  })
})

describe('a limiter of rate-limiter-flexible', () => {
  const options = { keyPrefix: 'login', points: 5, duration: 60 }

  it('counts points of all members together, and blocks for longer than the window', async () => {
    const t = await formed(4120)
    const limiters = t.meshes.map(member => flexibleLimiter(flexible, member, { ...options, blockDuration: 600 }))
    const consume = (i: number, points = 1) =>
      t.until((limiters[i % 3] as flexible.RateLimiterAbstract).consume('ann', points)).catch(refusal => refusal)
    expect(await consume(0)).toMatchObject({ consumedPoints: 1, remainingPoints: 4, isFirstInDuration: true })
    expect(await consume(1, 4)).toMatchObject({ consumedPoints: 5, remainingPoints: 0, isFirstInDuration: false })
    expect(await consume(2)).toMatchObject({ consumedPoints: 6, msBeforeNext: 600_000 })
    await t.run('599s')
    expect(await consume(0)).toMatchObject({ consumedPoints: 7 })
    await t.run('2s')
    expect(await consume(1)).toMatchObject({ consumedPoints: 1 })
    // After a block that is shorter than the window, the client begins anew too.
    await t.until((limiters[2] as flexible.RateLimiterAbstract).block('ann', 10))
    expect(await consume(0)).toMatchObject({ consumedPoints: 7 })
    await t.run('11s')
    expect(await consume(1)).toMatchObject({ consumedPoints: 1 })
  })

  it('keeps a client blocked while the block is renewed', async () => {
    const limiter = flexibleLimiter(flexible, mesh, { ...options, keyPrefix: 'renewed' })
    await limiter.block('ann', 30)
    const calls = await Promise.allSettled([limiter.block('ann', 30), limiter.consume('ann')])
    expect(calls).toMatchObject([{ status: 'fulfilled' }, { reason: { consumedPoints: 7 } }])
  })

  it('keeps one of two counts that are set at once', async () => {
    const limiter = flexibleLimiter(flexible, mesh, { ...options, keyPrefix: 'twice' })
    await Promise.all([limiter.set('ann', 2, 30), limiter.set('ann', 3, 30)])
    expect(await limiter.get('ann')).toMatchObject({ consumedPoints: 3 })
  })

  it('gets, sets, rewards, blocks and deletes', async () => {
    const limiter = flexibleLimiter(flexible, mesh, { ...options, keyPrefix: 'calls' })
    expect([await limiter.get('ann'), await limiter.delete('ann')]).toEqual([null, false])
    await limiter.consume('ann', 3)
    expect(await limiter.reward('ann', 2)).toMatchObject({ consumedPoints: 1 })
    await limiter.set('ann', 4, 0)
    expect(await limiter.get('ann')).toMatchObject({ consumedPoints: 4, msBeforeNext: -1 })
    await limiter.block('ann', 30)
    await expect(limiter.consume('ann')).rejects.toMatchObject({ consumedPoints: 7 })
    expect([await limiter.delete('ann'), await limiter.get('ann')]).toEqual([true, null])
  })

  it('asks the `insuranceLimiter` if the mesh fails, without `localFallback`', async () => {
    const left = await createMesh({ name: 'limits-flexible', listen: false })
    const plain = flexibleLimiter(flexible, left, { ...options, localFallback: false })
    const insuranceLimiter = new flexible.RateLimiterMemory(options)
    const insured = flexibleLimiter(flexible, left, { ...options, localFallback: false, insuranceLimiter })
    await left.leave()
    await expect(plain.consume('ann')).rejects.toThrow('has left')
    expect(await insured.consume('ann')).toMatchObject({ consumedPoints: 1 })
  })
})
