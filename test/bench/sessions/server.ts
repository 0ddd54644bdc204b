/** An Express process of `npm run bench -- sessions`. It answers each message with its round trips so far. */
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import type { MeshOptions } from 'cachemesh'
import express from 'express'
import session, { type Store } from 'express-session'
import type { RedisClientOptions } from 'redis'

interface MeshPlan {
  readonly mesh: MeshOptions
  readonly seeds?: readonly string[]
  readonly near: boolean
  readonly members: number
}

export type ServerPlan = MeshPlan | { readonly redis: NonNullable<RedisClientOptions['socket']> }

interface OpenStore {
  readonly store: Store
  /** The calls so far that have waited for another process, or have sent it a write. */
  roundTrips(): number
}

const USER = { id: 42, name: 'Ada Lovelace', roles: ['customer'], cart: [{ id: 7, count: 2 }], csrf: 'x'.repeat(40) }

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())

const plan = JSON.parse(process.argv[2] as string) as ServerPlan
const { store, roundTrips } = 'mesh' in plan ? await joinMesh(plan) : await connectToRedis(plan.redis)
const cookie = { maxAge: 3_600_000 }
const server = express()
  .use(session({ store, secret: 'secret', resave: false, saveUninitialized: false, rolling: true, cookie }))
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

async function joinMesh({ mesh: options, seeds: addresses, near, members }: MeshPlan): Promise<OpenStore> {
  const [{ createMesh, seeds }, { sessionStore }] = await Promise.all([
    import('cachemesh'),
    import('cachemesh/session')
  ])
  const mesh = await createMesh({ ...options, log: false, ...(addresses && { discovery: [seeds(addresses)] }) })
  const store = sessionStore(mesh, session.Store, { near })
  await mesh.ready({ members, timeout: '1m' })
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
