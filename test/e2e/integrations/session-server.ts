/** A web server with sessions, in Express or Fastify, for the tests of sessions. It sends its port when it is ready. */
import { EventEmitter, once } from 'node:events'
import type { AddressInfo } from 'node:net'
import fastifyCookie from '@fastify/cookie'
import fastifySession from '@fastify/session'
import express from 'express'
import session from 'express-session'
import fastify from 'fastify'
import pg from 'pg'
import { type Cache, createMesh } from '../../../lib/index.ts'
import { followPostgres } from '../../../lib/integrations/postgres.ts'
import { sessionStore } from '../../../lib/integrations/session.ts'
import { openStore } from './session-stores.ts'

interface Session {
  user?: string
  destroy(done: () => void): unknown
}

const [framework, members, storeUrl] = process.argv.slice(2)
const mesh = await createMesh({ name: 'sessions', requestTimeout: '20s' })
const stored = storeUrl === undefined ? {} : { store: await openStore(storeUrl) }
const options = { secret: 'a secret of at least thirty-two bytes', saveUninitialized: false }
const cookie = { maxAge: 200_000, secure: false }

let following: Awaited<ReturnType<typeof followPostgres>> | undefined

function follow(copies: Cache<unknown>): ReturnType<typeof followPostgres> {
  return followPostgres(mesh, { connect: () => new pg.Client(storeUrl), tables: { session: copies } })
}

async function respond(url: string, session: Session, id: string): Promise<string> {
  const [, action, user = ''] = url.split('/')
  const sessions = mesh.cache(storeUrl === undefined ? 'sessions' : 'session-copies')
  if (action === 'slow') {
    process.send?.('waiting')
    await once(process, 'message')
  }
  if (action === 'name' || action === 'slow') session.user = user
  if (action === 'logout') await new Promise<void>(resolve => session.destroy(resolve))
  if (action === 'expiry') return `${(await sessions.getEntry(id))?.expiresAt}`
  if (action === 'follow') following = await follow(sessions)
  if (action === 'caught-up') await following?.caughtUp()
  if (action === 'near') return `${sessions.stats().reads.near}`
  if (action === 'safe') return `${mesh.health().safeToStop.ok}`
  return session.user ?? 'nobody'
}

async function startExpress(): Promise<AddressInfo> {
  const server = express()
    .use(
      session({ ...options, cookie, resave: false, rolling: true, store: sessionStore(mesh, session.Store, stored) })
    )
    .use(async (request, response) => void response.end(await respond(request.url, request.session, request.sessionID)))
    .listen(0, '127.0.0.1')
  await once(server, 'listening')
  return server.address() as AddressInfo
}

async function startFastify(): Promise<AddressInfo> {
  const app = fastify()
  await app.register(fastifyCookie)
  await app.register(fastifySession, { ...options, cookie, store: sessionStore(mesh, EventEmitter, stored) })
  app.get('/*', ({ url, session }) => respond(url, session, session.sessionId))
  await app.listen({ port: 0, host: '127.0.0.1' })
  return app.server.address() as AddressInfo
}

const { port } = await (framework === 'Express' ? startExpress() : startFastify())
await mesh.ready({ members: Number(members), warm: 1, timeout: '2m' })
process.send?.(port)
