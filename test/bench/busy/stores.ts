/** Where a pod keeps its products and sessions: in a mesh, as `lib/docs/operations/kubernetes.md` sets it up, or in Redis. */
import type { Mesh } from 'cachemesh'
import { type AppCache, ioredis, meshCache } from '../app/caches.ts'
import type { Product } from '../workload.ts'

const SESSION_TTL_S = 3_600

interface MeshPlan {
  readonly kind: 'mesh'
  readonly secret: string
  readonly host: string
  readonly listen: string
  readonly seeds: readonly string[]
  readonly thread: boolean
  /** The number of members that `mesh.ready` waits for. */
  readonly readyMembers: number
}

export type StoresPlan = MeshPlan | { readonly kind: 'redis'; readonly port: number }

/** The calls that `express-session` makes. */
interface Sessions {
  get(user: string): Promise<unknown>
  set(user: string, session: object): Promise<unknown>
  touch(user: string): Promise<unknown>
}

interface Stores {
  readonly products: AppCache
  readonly sessions: Sessions
  /** The number of members that have keys, as this pod sees it. Undefined with Redis, where no pod has any. */
  countDataMembers(): number | undefined
  /** What the pod does before it exits. */
  leave(): Promise<unknown>
}

type Load = (key: string) => Promise<Product>

/** Resolves when the pod may accept requests. It imports only the library that it uses, because its start is measured. */
export function openStores(plan: StoresPlan, load: Load): Promise<Stores> {
  return plan.kind === 'mesh' ? joinMesh(plan, load) : connectToRedis(plan.port, load)
}

async function joinMesh(plan: MeshPlan, load: Load): Promise<Stores> {
  const { createMesh, seeds } = await import('cachemesh')
  const { secret, host, listen, thread, readyMembers } = plan
  const discovery = [seeds(plan.seeds)]
  const mesh = await createMesh({ name: 'shop', secret, host, listen, discovery, thread, memory: '200mb', log: false })
  const stores = {
    products: meshCache(mesh, load),
    sessions: meshSessions(mesh),
    countDataMembers: () => mesh.members.filter(({ weight }) => weight > 0).length,
    leave: () => mesh.leave({ timeout: '15s' })
  }
  await mesh.ready({ members: readyMembers, warm: 0.9, timeout: '40s' }).catch(error => console.warn(error.message))
  return stores
}

/** As in the store for `express-session`, a session is extended in the background, and only by 1 % of its TTL or more. */
function meshSessions(mesh: Mesh): Sessions {
  const ttl = `${SESSION_TTL_S}s` as const
  const cache = mesh.cache<object>('sessions', { ttl })
  let hasWarned = false
  const warnOnce = (error: Error) => {
    if (!hasWarned) console.warn(`A session was not touched: ${error.message}`)
    hasWarned = true
  }
  return {
    get: user => cache.get(user),
    set: (user, session) => cache.set(user, session),
    async touch(user) {
      const leftMs = ((await cache.getEntry(user))?.expiresAt ?? 0) - Date.now()
      if (leftMs < 0.99 * SESSION_TTL_S * 1_000) cache.touch(user, ttl, { backupAcks: 0 }).catch(warnOnce)
    }
  }
}

async function connectToRedis(port: number, load: Load): Promise<Stores> {
  const { Redis } = await import('ioredis')
  const address = { host: '127.0.0.1', port }
  const client = new Redis({ ...address, keyPrefix: 'session:' })
  const products = await ioredis(address, load)
  await client.ping()
  const sessions: Sessions = {
    get: async user => JSON.parse((await client.get(user)) ?? 'null') ?? undefined,
    set: (user, session) => client.setex(user, SESSION_TTL_S, JSON.stringify(session)),
    touch: user => client.expire(user, SESSION_TTL_S)
  }
  return { products, sessions, countDataMembers: () => undefined, leave: () => client.quit() }
}
