/** The processes of one session store, and the users who send them requests. */
import { randomBytes } from 'node:crypto'
import { Pool } from 'undici'
import { freePort, type Processes, type Program, processorUsOf } from '../processes.ts'
import type { Network } from '../production/network.ts'
import { type RedisServer, startRedis, startTlsRedis } from '../redis-server.ts'
import { quantile } from '../rounds.ts'
import type { ServerPlan } from './server.ts'

export const STORES = ['cachemesh', 'cachemesh-no-near', 'connect-redis'] as const
export type StoreName = (typeof STORES)[number]

const SERVERS = 4
const ANSWER_MS_MAX = 120_000
const LOGINS_AT_ONCE = 16

export interface Load {
  readonly changeShare: number
  readonly connections: number
  readonly ms: number
}

export type Figures = Record<'CPU µs' | 'requests/s' | 'p50 ms' | 'p99 ms' | 'round trips', number>

interface Setting {
  readonly processes: Processes
  /** Without it, all connections are socket files. */
  readonly network: Network | undefined
  readonly users: number
}

export class Site {
  readonly #servers: readonly Program<number>[]
  readonly #redis: RedisServer | undefined
  readonly #pools: readonly Pool[]
  readonly #cookies: string[] = []

  private constructor(servers: readonly Program<number>[], ports: readonly number[], redis: RedisServer | undefined) {
    this.#servers = servers
    this.#redis = redis
    // Idle connections stay open while the other stores have their turns.
    this.#pools = ports.map(port => new Pool(`http://127.0.0.1:${port}`, { keepAliveTimeout: ANSWER_MS_MAX }))
  }

  /** Resolves when all users are logged in. */
  static async start(name: StoreName, setting: Setting): Promise<Site> {
    const { plans, redis } = name === 'connect-redis' ? await redisPlans(setting) : await meshPlans(name, setting)
    const servers = plans.map(plan => setting.processes.launch<number>('sessions/server', plan, [], ANSWER_MS_MAX))
    const site = new Site(servers, await Promise.all(servers.map(({ started }) => started)), redis)
    await inParallel(LOGINS_AT_ONCE, async lane => {
      for (let user = lane; user < setting.users; user += LOGINS_AT_ONCE)
        site.#cookies.push(await site.#get(user, '/login'))
    })
    return site
  }

  /** A closed loop: each connection sends its next request when it has the response. */
  async run({ changeShare, connections, ms }: Load): Promise<Figures> {
    const before = await this.#usage()
    const timesMs: number[] = []
    const untilMs = performance.now() + ms
    await inParallel(connections, async lane => {
      for (let beganMs = performance.now(); beganMs < untilMs; beganMs = performance.now()) {
        const cookie = this.#cookies[Math.floor(Math.random() * this.#cookies.length)]
        await this.#get(lane + timesMs.length, Math.random() < changeShare ? '/change' : '/', cookie)
        timesMs.push(performance.now() - beganMs)
      }
    })
    const after = await this.#usage()
    const all = Float64Array.from(timesMs)
    return {
      'CPU µs': (after.cpuUs - before.cpuUs) / all.length,
      'requests/s': (1_000 * all.length) / ms,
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
    const children = [...this.#servers, ...(this.#redis ? [this.#redis] : [])].map(({ child }) => child)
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
