/** The real `@fastify/session`, with sessions in the mesh and in front of two stores. */
import { EventEmitter } from 'node:events'
import fastifyCookie from '@fastify/cookie'
import fastifySession from '@fastify/session'
import fastify from 'fastify'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { type SessionOptions, sessionStore } from '../../../lib/integrations/session.ts'
import { times } from '../../support/scenario.ts'
import { SimulatedStore } from './simulated-store.ts'

declare module 'fastify' {
  interface Session {
    user: string
  }
}

type Cookies = Record<string, string>

interface Query {
  readonly user?: string
  readonly maxAge?: string
  readonly regenerate?: string
  /** A request that begins after this one has read its session, and completes before it. */
  readonly meanwhile?: string
}

const HOUR_MS = 3_600_000
const MONTH_MS = 720 * HOUR_MS

const newStore = () => new SimulatedStore(async () => {}, { hasCompareAndSet: true })

async function serve(options: SessionOptions, cookie: { maxAge?: number } = { maxAge: HOUR_MS }) {
  const mesh = await createMesh({ name: 'fastify-session', listen: false })
  onTestFinished(async () => void (await mesh.leave()))
  const app = fastify()
  const store = sessionStore(mesh, EventEmitter, options)
  await app.register(fastifyCookie)
  await app.register(fastifySession, { store, secret: 'tea'.repeat(11), cookie: { secure: false, ...cookie } })
  app.get<{ Querystring: Query }>('/', async request => {
    const { query, cookies } = request
    if (query.regenerate !== undefined) await request.session.regenerate()
    const { session } = request
    if (query.meanwhile !== undefined) await app.inject({ url: query.meanwhile, cookies: cookies as Cookies })
    if (query.user !== undefined) session.set('user', query.user)
    if (query.maxAge !== undefined) session.options({ maxAge: Number(query.maxAge) })
    return { user: session.get('user'), maxAge: session.cookie.originalMaxAge }
  })
  app.get('/logout', ({ session }) => session.destroy())
  app.get('/renew', ({ session }) => session.regenerate())
  return {
    /** Returns the cookies that the response sets. */
    async visit(query: Query | string, cookies: Cookies = {}): Promise<Cookies> {
      const url = typeof query === 'string' ? query : `/?${new URLSearchParams({ ...query })}`
      const response = await app.inject({ url, cookies })
      expect(response.statusCode).toBe(200)
      return Object.fromEntries(response.cookies.map(({ name, value }) => [name, value]))
    },
    sessionOf: async (cookies: Cookies) => (await app.inject({ url: '/', cookies })).json()
  }
}

describe.each([
  ['in the mesh', () => ({})],
  ['in a store with rows of JSON', () => ({ store: newStore() })],
  ['in the MemoryStore of the framework', () => ({ store: new fastifySession.MemoryStore() })]
])('with sessions %s, it', (_, optionsOf) => {
  it('logs a user in and out', async () => {
    const { visit, sessionOf } = await serve(optionsOf())
    const cookies = await visit({})
    await visit({ user: 'Ann' }, cookies)
    expect(await sessionOf(cookies)).toHaveProperty('user', 'Ann')
    await visit('/logout', cookies)
    expect(await sessionOf(cookies)).not.toHaveProperty('user')
  })

  it('keeps a concurrent change if a slow request only reads', async () => {
    const { visit, sessionOf } = await serve(optionsOf())
    const cookies = await visit({})
    await visit({ meanwhile: '/?user=Ann' }, cookies)
    expect(await sessionOf(cookies)).toEqual({ user: 'Ann', maxAge: HOUR_MS })
  })

  it('lets a request shorten its maxAge', async () => {
    const { visit, sessionOf } = await serve(optionsOf())
    const cookies = await visit({ maxAge: `${MONTH_MS}` })
    await visit({ maxAge: `${HOUR_MS}` }, cookies)
    expect(await sessionOf(cookies)).toEqual({ maxAge: HOUR_MS })
  })

  it('lets a request shorten its maxAge, although less than that was left of the session', async () => {
    const { visit, sessionOf } = await serve(optionsOf(), { maxAge: 2 * HOUR_MS })
    const cookies = await visit({})
    vi.spyOn(Date, 'now').mockReturnValue(Date.now() + 1.5 * HOUR_MS)
    await visit({ maxAge: `${HOUR_MS}` }, cookies)
    expect(await sessionOf(cookies)).toEqual({ maxAge: HOUR_MS })
  })

  it('lets a login shorten the maxAge of the session that it has just regenerated', async () => {
    const { visit, sessionOf } = await serve(optionsOf(), { maxAge: MONTH_MS })
    const cookies = await visit({ regenerate: 'yes', user: 'Ann', maxAge: `${HOUR_MS}` })
    expect(await sessionOf(cookies)).toEqual({ user: 'Ann', maxAge: HOUR_MS })
  })

  it.each(['/logout', '/renew'])('does not let a slow change undo %s', async meanwhile => {
    const { visit, sessionOf } = await serve(optionsOf())
    const cookies = await visit({ user: 'Ann' })
    await visit({ user: 'Bob', meanwhile }, cookies)
    expect(await sessionOf(cookies)).not.toHaveProperty('user')
  })

  it('ends the old cookie of a regenerated session, although the new one counts as unmodified', async () => {
    const { visit, sessionOf } = await serve(optionsOf())
    const cookies = await visit({ user: 'Ann' })
    await visit('/renew', cookies)
    expect(await sessionOf(cookies)).not.toHaveProperty('user')
  })
})

describe('with sessions in the mesh, it also', () => {
  it('keeps a concurrent change if a slow request sets a maxAge', async () => {
    const { visit, sessionOf } = await serve({})
    const cookies = await visit({})
    await visit({ maxAge: `${2 * HOUR_MS}`, meanwhile: '/?user=Ann' }, cookies)
    expect(await sessionOf(cookies)).toEqual({ user: 'Ann', maxAge: 2 * HOUR_MS })
  })

  it.each([
    { what: 'only reads', query: {}, cookie: { maxAge: HOUR_MS } },
    { what: 'changes the data', query: { user: 'Ann' }, cookie: { maxAge: HOUR_MS } },
    { what: 'has a cookie without a time', query: {}, cookie: {} }
  ])('keeps "remember me" if a slow request $what', async ({ query, cookie }) => {
    const { visit, sessionOf } = await serve({}, cookie)
    const cookies = await visit({})
    await visit({ ...query, meanwhile: `/?user=Ann&maxAge=${MONTH_MS}` }, cookies)
    expect(await sessionOf(cookies)).toEqual({ user: 'Ann', maxAge: MONTH_MS })
  })
})

it('refuses a store without compareAndSet, as it does without the mesh', async () => {
  await expect(serve({ store: new SimulatedStore(async () => {}) })).rejects.toThrow('must implement compareAndSet')
})

it.each(['/logout', '/renew'])('keeps %s in force while a replica still has the session', async logout => {
  const store = newStore()
  const { visit, sessionOf } = await serve({ store })
  const cookies = await visit({ user: 'Ann' })
  store.replica = new Map(store.rows)
  await visit({ user: 'Bob', meanwhile: logout }, cookies)
  expect(await sessionOf(cookies)).not.toHaveProperty('user')
})

it('writes a rolling session once in the life of its copy, with the expiry that the framework checks', async () => {
  const store = newStore()
  const { visit } = await serve({ store })
  const cookies = await visit({ user: 'Ann' })
  const nowMs = Date.now() + 20_000
  vi.spyOn(Date, 'now').mockReturnValue(nowMs)
  store.queries.length = 0
  for (const _ of times(10, i => i)) await visit({}, cookies)
  expect(store.queries).toEqual(['get', 'compareAndSet', 'get'])
  const [{ json }] = [...store.rows.values()] as [{ json: string; expiresAt: number }]
  expect(JSON.parse(json)).toMatchObject({ user: 'Ann', cookie: { expires: new Date(nowMs + HOUR_MS).toISOString() } })
})

it('does not let the last extension of a long maxAge delay those of a short one', async () => {
  const store = newStore()
  const { visit } = await serve({ store, cacheTtl: '1h' }, { maxAge: MONTH_MS })
  const cookies = await visit({ user: 'Ann' })
  await visit({}, cookies)
  await visit({ maxAge: `${HOUR_MS}` }, cookies)
  const nowMs = Date.now() + HOUR_MS / 50
  vi.spyOn(Date, 'now').mockReturnValue(nowMs)
  await visit({}, cookies)
  expect([...store.rows.values()]).toMatchObject([{ expiresAt: nowMs + HOUR_MS }])
})
