/** The processes of one session store, and the users who send them requests. */
import type { ChildProcess } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { Pool } from 'undici'
import { freePort, type Processes, type Program, processorUsOf } from '../processes.ts'
import type { Network } from '../production/network.ts'
import { type RedisServer, startRedis, startTlsRedis } from '../redis-server.ts'
import { quantile } from '../rounds.ts'
import type { ServerPlan } from './server.ts'
import type { SessionTable } from './session-table.ts'

export const STORES = ['cachemesh', 'cachemesh-no-near', 'connect-redis'] as const
export const POSTGRES_STORES = ['cachemesh-with-pg', 'connect-pg-simple'] as const
type StoreName = (typeof STORES)[number]

const SERVERS = 4
const ANSWER_MS_MAX = 120_000
const LOGINS_AT_ONCE = 16
/** A turn with visits has users for this rate, and ends early if the machine is faster. */
const REQUESTS_PER_MS_MAX = 5

export interface Load {
  readonly changeShare: number
  readonly connections: number
  readonly ms: number
  /** The requests of each user, whom no process has seen before. Without it, the same users come again and again. */
  readonly visit?: number
}

export type Figures = Record<'CPU µs' | 'requests/s' | 'p50 ms' | 'p99 ms' | 'round trips', number>

interface Setting {
  readonly processes: Processes
  /** Without it, all connections are socket files. */
  readonly network: Network | undefined
  readonly users: number
}

/** What a site has beside its Express processes. */
interface Backend {
  /** The processes of the store. */
  processes(): Promise<readonly Pick<ChildProcess, 'pid'>[]>
  readonly table?: SessionTable
}

export class Site {
  readonly #servers: readonly Program<number>[]
  readonly #backend: Backend
  readonly #pools: readonly Pool[]
  readonly #cookies: string[] = []

  private constructor(servers: readonly Program<number>[], ports: readonly number[], backend: Backend) {
    this.#servers = servers
    this.#backend = backend
    // Idle connections stay open while the other stores have their turns.
    this.#pools = ports.map(port => new Pool(`http://127.0.0.1:${port}`, { keepAliveTimeout: ANSWER_MS_MAX }))
  }

  /** Resolves when all users are logged in. */
  static async start(name: StoreName, setting: Setting): Promise<Site> {
    const { plans, redis } = name === 'connect-redis' ? await redisPlans(setting) : await meshPlans(name, setting)
    const site = await Site.#launch(setting.processes, plans, { processes: async () => (redis ? [redis.child] : []) })
    await inParallel(LOGINS_AT_ONCE, async lane => {
      for (let user = lane; user < setting.users; user += LOGINS_AT_ONCE)
        site.#cookies.push(await site.#get(user, '/login'))
    })
    return site
  }

  static onPostgres(name: (typeof POSTGRES_STORES)[number], processes: Processes, table: SessionTable): Promise<Site> {
    const cache = name === 'cachemesh-with-pg' ? { mesh: { name }, near: true, members: SERVERS } : undefined
    const plans = Array.from({ length: SERVERS }, () => ({ postgres: table.urlFor(name), cache }))
    return Site.#launch(processes, plans, { processes: () => table.backendsOf(name), table })
  }

  static async #launch(processes: Processes, plans: readonly ServerPlan[], backend: Backend): Promise<Site> {
    const servers = plans.map(plan => processes.launch<number>('sessions/server', plan, [], ANSWER_MS_MAX))
    return new Site(servers, await Promise.all(servers.map(({ started }) => started)), backend)
  }

  /** A closed loop: each connection sends its next request when it has the response. */
  async run({ changeShare, connections, ms, visit = 1 }: Load): Promise<Figures> {
    const newUsers = await this.#backend.table?.newUsers(Math.ceil((REQUESTS_PER_MS_MAX * ms) / visit))
    const nextUser = () => (newUsers ? newUsers.pop() : this.#cookies[Math.floor(Math.random() * this.#cookies.length)])
    const before = await this.#usage()
    const timesMs: number[] = []
    const fromMs = performance.now()
    await inParallel(connections, async () => {
      for (let cookie = nextUser(); cookie !== undefined && performance.now() < fromMs + ms; cookie = nextUser())
        for (let request = 0; request < visit; request++) {
          const beganMs = performance.now()
          await this.#get(Math.floor(Math.random() * SERVERS), Math.random() < changeShare ? '/change' : '/', cookie)
          timesMs.push(performance.now() - beganMs)
        }
    })
    const tookMs = performance.now() - fromMs
    const after = await this.#usage()
    const all = Float64Array.from(timesMs)
    return {
      'CPU µs': (after.cpuUs - before.cpuUs) / all.length,
      'requests/s': (1_000 * all.length) / tookMs,
      'p50 ms': quantile(all, 0.5),
      'p99 ms': quantile(all, 0.99),
      'round trips': (after.roundTrips - before.roundTrips) / all.length
    }
  }

  /** Returns the cookie of the response. */
  async #get(turn: number, path: string, cookie = ''): Promise<string> {
    const { headers, body } = await (this.#pools[turn % SERVERS] as Pool).request({
      method: 'GET',
      path,
      headers: { cookie }
    })
    const text = await body.text()
    if (text !== 'ok') throw new Error(`A request to ${path} has failed: ${text}`)
    return String(headers['set-cookie']).split(';')[0] as string
  }

  async #usage(): Promise<{ cpuUs: number; roundTrips: number }> {
    const counts = await Promise.all(this.#servers.map(server => server.ask<number>({}, ANSWER_MS_MAX)))
    const children = [...this.#servers.map(({ child }) => child), ...(await this.#backend.processes())]
    return { cpuUs: processorUsOf(children), roundTrips: counts.reduce((sum, count) => sum + count) }
  }
}

interface Plans {
  readonly plans: readonly ServerPlan[]
  readonly redis?: RedisServer
}

async function redisPlans({ processes, network }: Setting): Promise<Plans> {
  const plansOf = (plan: ServerPlan) => Array.from({ length: SERVERS }, () => plan)
  if (network === undefined) {
    const redis = await startRedis(processes)
    return { redis, plans: plansOf({ redis: { path: redis.path, tls: false } }) }
  }
  const redis = await startTlsRedis(processes)
  const place = { host: '127.0.0.1', port: await network.openRoute(redis.port) }
  return { redis, plans: plansOf({ redis: { ...place, tls: true, ca: redis.certificate, servername: 'bench' } }) }
}

async function meshPlans(name: StoreName, { network }: Setting): Promise<Plans> {
  const common = { near: name === 'cachemesh', members: SERVERS }
  const secret = randomBytes(32).toString('base64')
  const routes: { listen: string; announce: string }[] = []
  while (network !== undefined && routes.length < SERVERS) {
    const port = await freePort()
    routes.push({ listen: `127.0.0.1:${port}`, announce: `127.0.0.1:${await network.openRoute(port)}` })
  }
  const seeds = routes.map(({ announce }) => announce)
  const planOf = (_: unknown, i: number): ServerPlan => {
    const route = routes[i]
    if (route === undefined) return { ...common, mesh: { name } }
    return {
      ...common,
      seeds,
      mesh: { name, secret, host: `host-${i}`, listen: route.listen, announce: [route.announce] }
    }
  }
  return { plans: Array.from({ length: SERVERS }, planOf) }
}

async function inParallel(count: number, work: (lane: number) => Promise<void>): Promise<void> {
  await Promise.all(Array.from({ length: count }, (_, lane) => work(lane)))
}
