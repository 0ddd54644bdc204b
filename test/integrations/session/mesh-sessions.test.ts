import { EventEmitter, once } from 'node:events'
import type { Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import express from 'express'
import session, { type Session } from 'express-session'
import { describe, expect, it, vi } from 'vitest'
import { createMesh, type Mesh } from '../../../lib/index.ts'
import { type SessionOptions, type SessionStore, sessionStore } from '../../../lib/integrations/session.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { times } from '../../support/scenario.ts'
import { Application, callbackOf, shareClock } from './simulated-store.ts'

declare module 'express-session' {
  interface SessionData {
    user: string
  }
}

type Two = [SessionStore, SessionStore]

/** Three members, each with a store. */
async function startStores(seed: number): Promise<{ t: Cluster; stores: SessionStore[] }> {
  const t = cluster(3, { seed })
  await t.run('3s')
  return { t, stores: t.meshes.map(mesh => sessionStore(mesh, session.Store)) }
}

type Method = (callback: (error: unknown, answer?: never) => void) => void

function call<T>(t: Cluster, method: Method): Promise<T> {
  return t.until(callbackOf<T>(method))
}

function inMs(ms: number): Date {
  return new Date(Date.now() + ms)
}

/** Starts a web server that keeps its sessions in this member. */
async function serve(mesh: Mesh): Promise<Server> {
  const app = express()
  const store = sessionStore(mesh, session.Store)
  app.use(session({ store, secret: 'tea', resave: false, saveUninitialized: false, cookie: { maxAge: 3_600_000 } }))
  app.get('/', ({ session }, response) => void response.end(session.user ?? 'nobody'))
  app.get('/login', ({ session }, response) => {
    session.user = 'Ann'
    response.end()
  })
  app.get('/renew', (request, response) => {
    const { user } = request.session
    request.session.regenerate(() => {
      Object.assign(request.session, { user })
      response.end()
    })
  })
  app.get('/logout', ({ session }, response) => void session.destroy(() => response.end()))
  const server = app.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return server
}

interface Page {
  readonly cookie: string
  readonly text: string
}

async function pageOf(server: Server, path: string, cookie: string): Promise<Page> {
  const { port } = server.address() as AddressInfo
  const response = await fetch(`http://127.0.0.1:${port}${path}`, { headers: { cookie, connection: 'close' } })
  return { cookie: response.headers.get('set-cookie') ?? '', text: await response.text() }
}

describe('sessionStore', () => {
  it('serves express-session: a login counts in all processes until the logout, also after a crash', {
    tags: ['long']
  }, async () => {
    const t = cluster(3, { seed: 29 })
    await t.run('3s')
    const servers = await Promise.all(t.meshes.map(serve))
    // A response completes when its session is stored, and that takes virtual time.
    const get = (index: number, path: string, cookie = ''): Promise<Page> =>
      t.until(pageOf(servers[index] as Server, path, cookie), '10m')
    const { cookie: first } = await get(0, '/login')
    expect((await get(1, '/', first)).text).toBe('Ann')
    const { cookie: second } = await get(2, '/renew', first)
    t.crash(0)
    expect([(await get(1, '/', first)).text, (await get(2, '/', second)).text]).toEqual(['nobody', 'Ann'])
    await get(1, '/logout', second)
    expect((await get(2, '/', second)).text).toBe('nobody')
    for (const server of servers) server.close()
  })

  it('keeps every session if one process crashes', async () => {
    const { t, stores } = await startStores(30)
    const [first, second] = stores as Two
    const ids = Array.from({ length: 50 }, (_, i) => `session-${i}`)
    for (const id of ids) await call(t, done => first.set(id, { user: id, cookie: {} }, done))
    t.crash(0)
    for (const id of ids) expect(await call(t, done => second.get(id, done))).toEqual({ user: id, cookie: {} })
    expect(await call(t, done => second.length(done))).toBe(50)
  })

  it.each(['1m', Temporal.Duration.from('PT1M')] as const)(
    'expires a session when its cookie expires, or %s after the last request',
    async ttl => {
      const t = cluster(2, { seed: 31 })
      await t.run('3s')
      const [first, second] = t.meshes.map((mesh): SessionStore => sessionStore(mesh, session.Store, { ttl })) as Two
      await call(t, done => first.set('shop', { cookie: { expires: inMs(30_000) } }, done))
      await call(t, done => first.set('browser', { cookie: { expires: null } }, done))
      // The framework refuses this cookie itself, with an error that names it.
      await call(t, done => first.set('no date', { cookie: { expires: new Date(Number.NaN) } }, done))
      await call(t, done => first.set('over', { cookie: { expires: inMs(-1) } }, done))
      const ids = async (): Promise<string[]> => Object.keys(await call<object>(t, done => second.all(done))).sort()
      expect(await ids()).toEqual(['browser', 'no date', 'shop'])
      await t.run('40s')
      expect(await ids()).toEqual(['browser', 'no date'])
      await call(t, done => second.touch('browser', { cookie: { expires: null } }, done))
      await t.run('40s')
      expect(await ids()).toEqual(['browser'])
      await t.run('30s')
      expect(await ids()).toEqual([])
    }
  )

  it('moves the expiry of the cookie with each request', async () => {
    const { t, stores } = await startStores(32)
    const [first, second] = stores as Two
    const expiry = async (): Promise<number> => {
      const { cookie } = await call<{ cookie: { expires: string } }>(t, done => second.get('a', done))
      return new Date(cookie.expires).getTime()
    }
    await call(t, done => first.set('a', { cookie: { expires: inMs(60_000) } }, done))
    const before = await expiry()
    await call(t, done => first.touch('a', { cookie: { expires: inMs(3_600_000) } }, done))
    await t.run('100ms')
    expect((await expiry()) - before).toBeGreaterThan(3_500_000)
  })

  it('removes a session whose cookie a request has expired', async () => {
    const { t, stores } = await startStores(37)
    const [first, second] = stores as Two
    await call(t, done => first.set('a', { cookie: { expires: inMs(60_000) } }, done))
    await call(t, done => first.touch('a', { cookie: { expires: inMs(-1) } }, done))
    expect(await call(t, done => second.get('a', done))).toBeUndefined()
  })

  it('does not bring a session back that was destroyed', async () => {
    const { t, stores } = await startStores(33)
    const [first, second] = stores as Two
    await call(t, done => first.set('a', { cookie: {} }, done))
    await call(t, done => second.destroy('a', done))
    await call(t, done => first.touch('a', { cookie: {} }, done))
    expect(await call(t, done => first.get('a', done))).toBeUndefined()
    await call(t, done => first.set('b', { cookie: {} }, done))
    await call(t, done => second.clear(done))
    expect(await call(t, done => first.length(done))).toBe(0)
  })

  it('does not let a request of express-session that completes after the logout bring its session back', async () => {
    const { t, stores } = await startStores(39)
    const [first, second] = stores as Two
    const read = (id: string) => call<Session>(t, done => (first as unknown as session.Store).load(id, done as never))
    const save = (opened: Session, user: string) => call(t, done => Object.assign(opened, { user }).save(done))
    await call(t, done => first.set('a', { cookie: { expires: inMs(60_000), originalMaxAge: 60_000 } }, done))
    await call(t, done => first.set('b', { cookie: {} }, done))
    const early = await read('a')
    const late = await read('a')
    await save(early, 'Ann')
    await save(await read('b'), 'Bob ☕')
    expect(await call(t, done => second.all(done))).toMatchObject({ a: { user: 'Ann' }, b: { user: 'Bob ☕' } })
    await call(t, done => second.destroy('a', done))
    await save(late, 'Ann')
    expect(await call(t, done => second.get('a', done))).toBeUndefined()
  })

  it('does not let the request that has made a session bring it back after the logout', async () => {
    const { t, stores } = await startStores(39)
    const [first, second] = stores as Two
    const made = { id: 'a', user: 'Ann', cookie: {} }
    await call(t, done => first.set('a', made, done))
    await call(t, done => second.destroy('a', done))
    await call(t, done => first.set('a', made, done))
    expect(await call(t, done => second.get('a', done))).toBeUndefined()
  })

  it('gives a changed session of express-session a copy, and the time of its cookie', async () => {
    const { t, stores } = await startStores(40)
    const [first, second] = stores as Two
    const ids = Array.from({ length: 20 }, (_, i) => `session-${i}`)
    for (const id of ids) {
      await call(t, done => first.set(id, { cookie: {} }, done))
      const opened = await call<Session>(t, done => (first as unknown as session.Store).load(id, done as never))
      opened.cookie.maxAge = 60_000
      await call(t, done => opened.save(done))
    }
    t.crash(0)
    await t.run('50s')
    for (const id of ids) expect(await call(t, done => second.get(id, done))).toHaveProperty('cookie.originalMaxAge')
    await t.run('20s')
    expect(await call(t, done => second.length(done))).toBe(0)
  })

  it('keeps the maxAge that a request of express-session has given to an unchanged session', async () => {
    const { t, stores } = await startStores(43)
    const [first, second] = stores as Two
    const read = () => call<Session>(t, done => (first as unknown as session.Store).load('a', done as never))
    await call(t, done => first.set('a', { cookie: { expires: null, originalMaxAge: null } }, done))
    const early = await read()
    const late = await read()
    early.cookie.maxAge = 3_600_000
    await call(t, done => first.touch('a', early, done))
    expect((await read()).cookie.originalMaxAge).toBeGreaterThan(3_000_000)
    await call(t, done => second.destroy('a', done))
    late.cookie.maxAge = 60_000
    await call(t, done => first.touch('a', late, done))
    expect(await call(t, done => second.get('a', done))).toBeUndefined()
  })

  it('keeps a concurrent change if a request of express-session has changed only the maxAge', async () => {
    const { t, stores } = await startStores(44)
    const [first, second] = stores as Two
    const read = () => call<Session>(t, done => (first as unknown as session.Store).load('a', done as never))
    await call(t, done => first.set('a', { user: 'Ann', cookie: {} }, done))
    const slow = await read()
    await call(t, done => second.set('a', { user: 'Bob', cookie: {} }, done))
    slow.cookie.maxAge = 3_600_000
    await call(t, done => first.touch('a', slow, done))
    expect(await read()).toMatchObject({ user: 'Bob', cookie: { originalMaxAge: expect.any(Number) } })
  })

  it.each([
    ['only reads', undefined],
    ['changes the data', { user: 'Bob' }]
  ])('keeps a longer maxAge if a slow request of express-session %s', async (_, change) => {
    const t = cluster(3, { seed: 16_010 })
    await shareClock(t)
    const [first, second] = t.meshes.map(mesh => new Application(mesh, {})) as [Application, Application]
    await t.until(first.logIn('a', 100_000))
    await t.run('10s')
    const [slow, remembering] = (await t.until(Promise.all([first.open('a'), second.open('a')]))) as [Session, Session]
    remembering.cookie.maxAge = 3_600_000
    await t.until(second.close(remembering))
    await t.until(first.close(slow, change))
    await t.run('200s')
    expect(await t.until(first.open('a'))).toMatchObject({ cookie: { originalMaxAge: 3_600_000 }, ...change })
  })

  it('refuses a session of express-session that has grown over 1 MB', async () => {
    const t = cluster(1, { seed: 42, options: { memory: '100mb' } })
    await t.run('3s')
    const store = sessionStore(t.meshes[0] as Mesh, session.Store)
    await call(t, done => (store as SessionStore).set('a', { cookie: {} }, done))
    const opened = await call<Session>(t, done => store.load('a', done as never))
    const saving = call(t, done => Object.assign(opened, { user: 'x'.repeat(2 ** 20) }).save(done))
    await expect(saving).rejects.toMatchObject({ code: 'ERR_MESH_VALUE_TOO_LARGE' })
  })

  it('saves for @fastify/session only over the generation that the request has read', async () => {
    const { t, stores } = await startStores(36)
    const [first, second] = stores as Two
    const save = (expected: string, generation: string, cookie = {}): Promise<unknown> =>
      call(t, done => first.compareAndSet('a', expected, { __fastifySessionMetadata: { generation }, cookie }, done))
    // A session of an earlier release has no generation, and its id counts as one.
    await call(t, done => second.set('a', {}, done))
    await save('a', 'regenerated')
    await expect(save('a', 'a')).rejects.toMatchObject({ code: 'ENOENT' })
    await save('regenerated', 'regenerated', { expires: inMs(-1) })
    await expect(save('regenerated', 'regenerated')).rejects.toMatchObject({ code: 'ENOENT' })
    expect(await call(t, done => second.get('a', done))).toBeUndefined()
  })

  it('keeps a logout in a split, if @fastify/session has only moved the expiry on the other side', {
    tags: ['long']
  }, async () => {
    const { t, stores } = await startStores(41)
    const [first, second] = stores as Two
    const ids = Array.from({ length: 20 }, (_, i) => `session-${i}`)
    const until = (ms: number) => ({ user: 'Ann', cookie: { expires: inMs(ms), originalExpires: inMs(ms - 1) } })
    for (const id of ids) await call(t, done => first.set(id, until(600_000), done))
    t.cut([0], [1, 2])
    await t.run('8s')
    const [kept, ...ended] = ids as [string, ...string[]]
    for (const id of ended) await call(t, done => first.destroy(id, done))
    for (const id of ids) await call(t, done => second.compareAndSet(id, id, until(3_600_000), done))
    t.heal()
    await t.run('20m')
    expect(Object.keys(await call<object>(t, done => second.all(done)))).toEqual([kept])
  })

  it('keeps a logout in a split, if two requests on the other side have overtaken each other', async () => {
    const { t, stores } = await startStores(41)
    const [first, second] = stores as Two
    const ids = Array.from({ length: 20 }, (_, i) => `session-${i}`)
    const until = (ms: number) => ({ user: 'Ann', cookie: { expires: inMs(ms) } })
    for (const id of ids) await call(t, done => first.set(id, until(600_000), done))
    t.cut([0], [1, 2])
    await t.run('8s')
    for (const id of ids) await call(t, done => first.destroy(id, done))
    for (const id of ids)
      for (const ms of [3_600_000, 3_599_900]) await call(t, done => second.touch(id, until(ms), done))
    t.heal()
    await t.run('30s')
    expect(await call(t, done => second.all(done))).toEqual({})
  })

  it('saves one session for many requests at once, and repeats each save at most once', async () => {
    const { t, stores } = await startStores(37)
    const [first] = stores as Two
    await call(t, done => first.set('a', {}, done))
    const save = (page: number) => new Promise(done => first.compareAndSet('a', 'a', { page }, done))
    const errors = await t.until(Promise.all(Array.from({ length: 50 }, (_, page) => save(page))))
    expect(errors.filter(Boolean)).toEqual([])
    const { local, primary, near } = (t.meshes[0] as Mesh).cache('sessions').stats().reads
    // Each save reads once to see whether the session has changed, and once for each attempt to write it.
    expect(local + primary + near).toBeLessThan(50 * 3)
  })

  it('knows the logins and logouts of another region', async () => {
    const t = cluster(2, { seed: 35, options: index => ({ region: index === 0 ? 'eu' : 'us' }) })
    await t.run('8s')
    const [eu, us] = t.meshes.map(mesh => sessionStore(mesh, session.Store)) as unknown as Two
    await call(t, done => eu.set('a', { user: 'ann' }, done))
    await t.run('1s')
    expect(await call(t, done => us.get('a', done))).toEqual({ user: 'ann' })
    await call(t, done => us.destroy('a', done))
    await t.run('1s')
    expect(await call(t, done => eu.get('a', done))).toBeUndefined()
  })

  it('gives errors to the callback', async () => {
    const { t, stores } = await startStores(34)
    await t.until(t.meshes[0]?.leave() as Promise<unknown>)
    await expect(call(t, done => stores[0]?.get('a', done))).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
  })

  it('fails no request whose session cannot be extended, and warns', async () => {
    const { t, stores } = await startStores(34)
    const mesh = t.meshes[0] as Mesh
    await t.until(mesh.leave())
    await call(t, done => stores[0]?.touch('a', { cookie: {} }, done))
    expect(mesh.memberStats().warnings).toMatchObject([{ code: 'CACHEMESH_FALLBACK' }])
  })

  it('extends the class that it gets, and refuses anything else', async () => {
    await using mesh = await createMesh({ name: 'session-class-test', listen: false })
    expect(sessionStore(mesh, EventEmitter)).toBeInstanceOf(EventEmitter)
    expect(sessionStore(mesh, session.Store)).toBeInstanceOf(session.Store)
    expect(() => sessionStore(mesh, session as never)).toThrow("got the function 'session'. Write sessionStore(mesh, ")
    expect(() => sessionStore(mesh, undefined as never)).toThrow('got undefined.')
    expect(() => sessionStore(Promise.resolve(mesh) as never, EventEmitter)).toThrow('Expected a mesh, got a promise')
  })
})

/** Calls the store as each framework does for a request that changes its session with `change`, or only reads it. */
type Request = (store: SessionStore, id: string, change?: object) => Promise<{ user?: string } | undefined>

const byExpress: Request = async (store, id, change) => {
  const opened = await callbackOf<(Session & { user?: string }) | undefined>(done =>
    (store as unknown as session.Store).load(id, done as never)
  )
  if (opened === undefined) return undefined
  const touched = Object.assign(opened, change).touch()
  await callbackOf(done => store[change ? 'set' : 'touch'](id, touched, done))
  return opened
}

const byFastify: Request = async (store, id, change) => {
  const stored = await callbackOf<{ cookie: session.Cookie; user?: string } | undefined>(done => store.get(id, done))
  if (stored === undefined) return undefined
  const { originalMaxAge } = stored.cookie
  const cookie = { ...stored.cookie, expires: originalMaxAge ? inMs(originalMaxAge) : null }
  await callbackOf(done => store.compareAndSet(id, id, { ...stored, ...change, cookie }, done))
  return stored
}

describe.each([
  ['express-session', byExpress],
  ['@fastify/session', byFastify]
])('the requests of %s', (_, request) => {
  const IDS = times(12, i => `session-${i}`)
  const LIFETIME_MS = 100_000

  /** Each member has read each session. `Date.now` follows the virtual time. */
  async function startReading(seed: number, maxAge: number | null = LIFETIME_MS, options: SessionOptions = {}) {
    const t = cluster(3, { seed })
    await shareClock(t)
    const stores = t.meshes.map(
      (mesh): SessionStore => sessionStore(mesh, session.Store, { ttl: LIFETIME_MS, ...options })
    )
    const cookie = { expires: maxAge && inMs(maxAge), originalMaxAge: maxAge }
    await t.until(Promise.all(IDS.map(id => callbackOf(done => stores[0]?.set(id, { user: 'Ann', cookie }, done)))))
    const usersAt = async (index: number, change?: object) => {
      const sessions = await Promise.all(IDS.map(id => request(stores[index] as SessionStore, id, change)))
      return [...new Set(sessions.map(each => each?.user))]
    }
    const readEverywhere = async () => [...new Set((await t.until(Promise.all([0, 1, 2].map(i => usersAt(i))))).flat())]
    for (const _ of times(3, i => i)) await readEverywhere()
    const caches = t.meshes.map(mesh => mesh.cache('sessions'))
    const remoteReads = () => caches.reduce((sum, cache) => sum + cache.stats().reads.primary, 0)
    return { t, stores, caches, usersAt, readEverywhere, remoteReads }
  }

  it.each([LIFETIME_MS, null])(
    'neither write nor leave the process if they only read, with the maxAge %s',
    async maxAge => {
      const { t, caches, readEverywhere, remoteReads } = await startReading(14_701, maxAge)
      const touches = caches.map(cache => vi.spyOn(cache, 'touch'))
      const before = remoteReads()
      for (const _ of times(10, i => i)) {
        expect(await readEverywhere()).toEqual(['Ann'])
        await t.run('50ms')
      }
      expect([touches.flatMap(touch => touch.mock.calls), remoteReads()]).toEqual([[], before])
    }
  )

  it.each([LIFETIME_MS, null])(
    'keep a session alive from any process, with the maxAge %s',
    { tags: ['long'] },
    async maxAge => {
      const { t, usersAt } = await startReading(14_702, maxAge)
      // The short pauses skip the extension. After each long one, hardly any lifetime is left.
      for (const [i, pauseMs] of [900, 98_900, 900, 900, 98_900, 99_500, 900].entries()) {
        await t.run(pauseMs)
        expect(await t.until(usersAt(i % 3))).toEqual(['Ann'])
      }
      await t.run(LIFETIME_MS + 100)
      expect(await t.until(usersAt(0))).toEqual([undefined])
    }
  )

  it('send a change to the holders of a session, which need not fetch it', async () => {
    const { t, usersAt, readEverywhere, remoteReads } = await startReading(14_703)
    await t.until(usersAt(1, { user: 'Bob' }))
    const before = remoteReads()
    expect([await readEverywhere(), remoteReads()]).toEqual([['Bob'], before])
  })

  it.each([300, 2_200])('see a change and a logout in a holder that was blocked for %i ms', async blockedMs => {
    const { t, stores, usersAt, readEverywhere } = await startReading(14_704)
    async function usersAfterBlock(write: () => Promise<unknown>) {
      await readEverywhere()
      t.pause(2)
      const resumed = t.sleep(blockedMs).then(() => t.resume(2))
      await t.until(write())
      // The holder reads in its first turn, before it has seen its socket.
      return t.until(resumed.then(() => usersAt(2)))
    }
    expect(await usersAfterBlock(() => usersAt(0, { user: 'Bob' }))).toEqual(['Bob'])
    const logOut = () => Promise.all(IDS.map(id => callbackOf(done => stores[1]?.destroy(id, done))))
    expect(await usersAfterBlock(logOut)).toEqual([undefined])
  })

  it('read from the primary with near: false', async () => {
    const { caches } = await startReading(14_705, LIFETIME_MS, { near: false })
    expect(caches.map(cache => cache.stats().reads.near)).toEqual([0, 0, 0])
  })
})
