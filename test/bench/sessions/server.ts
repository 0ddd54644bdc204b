/** An Express process of `npm run bench -- sessions`. It answers each message with its round trips so far. */
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import type { Mesh, MeshOptions } from 'cachemesh'
import express from 'express'
import session, { type Store } from 'express-session'
import type { RedisClientOptions } from 'redis'
import { COOKIE_SECRET, MAX_AGE_MS, USER } from './user.ts'

interface MeshPlan {
  readonly mesh: MeshOptions
  readonly seeds?: readonly string[]
  readonly near: boolean
  readonly members: number
}

interface PostgresPlan {
  readonly postgres: string
  /** Puts a mesh in front of the store. */
  readonly cache: MeshPlan | undefined
}

export type ServerPlan = MeshPlan | PostgresPlan | { readonly redis: NonNullable<RedisClientOptions['socket']> }

interface OpenStore {
  readonly store: Store
  /** The calls so far that have waited for another process, or have sent it a write. */
  roundTrips(): number
}

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())

const plan = JSON.parse(process.argv[2] as string) as ServerPlan
const { store, roundTrips } = await openStore(plan)
const cookie = { maxAge: MAX_AGE_MS }
const server = express()
  .use(session({ store, secret: COOKIE_SECRET, resave: false, saveUninitialized: false, rolling: true, cookie }))
  .use((request, response) => {
    const data = request.session as unknown as { user?: object; views: number }
    if (request.url === '/login') Object.assign(data, { user: USER, views: 0 })
    if (request.url === '/change') data.views++
    response.end(data.user === undefined ? 'the session is lost' : 'ok')
  })
  .listen(0, '127.0.0.1')
server.keepAliveTimeout = 0
await once(server, 'listening')
process.on('message', () => process.send?.(roundTrips()))
process.send?.((server.address() as AddressInfo).port)

function openStore(plan: ServerPlan): Promise<OpenStore> {
  if ('postgres' in plan) return connectToPostgres(plan)
  return 'mesh' in plan ? keepInMesh(plan) : connectToRedis(plan.redis)
}

async function joinMesh({ mesh: options, seeds: addresses, members }: MeshPlan): Promise<Mesh> {
  const { createMesh, seeds } = await import('cachemesh')
  const mesh = await createMesh({ ...options, log: false, ...(addresses && { discovery: [seeds(addresses)] }) })
  await mesh.ready({ members, timeout: '1m' })
  return mesh
}

/** Only queries count as round trips here. */
async function connectToPostgres({ postgres, cache }: PostgresPlan): Promise<OpenStore> {
  const [{ Pool }, { default: connectPg }] = await Promise.all([import('pg'), import('connect-pg-simple')])
  // Idle connections stay open while the other store has its turn.
  const pool = new Pool({ connectionString: postgres, idleTimeoutMillis: 0 })
  const roundTrips = countCalls(pool, ['query'])
  const store = new (connectPg(session))({ pool, pruneSessionInterval: false })
  if (cache === undefined) return { store, roundTrips }
  const { sessionStore } = await import('cachemesh/session')
  return { store: sessionStore(await joinMesh(cache), session.Store, { store }), roundTrips }
}

async function keepInMesh(plan: MeshPlan): Promise<OpenStore> {
  const [mesh, { sessionStore }] = await Promise.all([joinMesh(plan), import('cachemesh/session')])
  const store = sessionStore(mesh, session.Store, { near: plan.near })
  const sessions = mesh.cache('sessions')
  const writes = countCalls(sessions, ['set', 'apply', 'touch'])
  return { store, roundTrips: () => writes() + sessions.stats().reads.primary + sessions.stats().reads.backup }
}

async function connectToRedis(socket: NonNullable<RedisClientOptions['socket']>): Promise<OpenStore> {
  const [{ createClient }, { RedisStore }] = await Promise.all([import('redis'), import('connect-redis')])
  const client = await createClient({ socket }).connect()
  return { store: new RedisStore({ client }), roundTrips: countCalls(client, ['get', 'set', 'expire']) }
}

function countCalls(target: object, names: readonly string[]): () => number {
  const methods = target as Record<string, (...args: unknown[]) => unknown>
  let count = 0
  for (const name of names) {
    const method = methods[name]?.bind(target)
    methods[name] = (...args) => {
      count++
      return method?.(...args)
    }
  }
  return () => count
}
