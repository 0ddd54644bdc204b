/**
 * The contenders that this machine has, and their processes. Each has a client process and a server process. Two Redis
 * clients share a server, because only one of them runs at a time.
 */
import type { ChildProcess } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { userInfo } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import type { Order, Slice } from './client.ts'
import type { ContenderPlan } from './contenders.ts'
import { NO_COPIES } from './mesh-options.ts'
import { isInstalled, type Processes, type Program, processorUsOf, type Server } from './processes.ts'
import type { Row } from './report.ts'
import { interleaved } from './rounds.ts'
import type { Listening, ServerPlan } from './server.ts'

/** Three processes on two cores need so long to compile the code of an operation. A real process runs for days. */
const WARM_UP = { callers: 64, ms: 4_000 } as const
/** The additional time that an order may take on a busy machine. */
const ORDER_MS_MAX = 60_000

/** With the CPU time of all servers for each call. */
type Served = Slice & { readonly serversUs: number }

export class Field {
  readonly secret = randomBytes(32).toString('hex')
  readonly leftOut: string[] = []
  #redis: Server | undefined
  #memcached: Server | undefined
  readonly #processes: Processes
  readonly #clients = new Map<string, Program<unknown>>()
  readonly #servers = new Map<string, readonly ChildProcess[]>()
  /** The operations that each contender has run since the last `fill`. */
  readonly #warmedUp = new Set<string>()
  #meshes = 0
  #memoryBytes: number | undefined

  private constructor(processes: Processes) {
    this.#processes = processes
  }

  static async open(processes: Processes): Promise<Field> {
    const field = new Field(processes)
    if (isInstalled('redis-server')) field.#redis = await field.#startRedis()
    else field.leftOut.push('Redis: redis-server is not on the PATH')
    if (isInstalled('memcached')) field.#memcached = await field.#startMemcached()
    else field.leftOut.push('memcached: it is not on the PATH')
    return field
  }

  get processes(): Processes {
    return this.#processes
  }

  /** Limits the memory of Redis, and of each data member that starts later. */
  async limitMemory(bytes: number): Promise<void> {
    this.#memoryBytes = bytes
    if (this.#redis === undefined) return
    const client = new Redis(this.redisSocket)
    await client.config('SET', 'maxmemory-policy', 'allkeys-lru')
    await client.config('SET', 'maxmemory', bytes)
    client.disconnect()
  }

  /** Starts a mesh of data members, and a client member of weight 0. */
  async mesh(name: string, dataMembers: number, copying = NO_COPIES, bySocketFile = false): Promise<void> {
    const mesh = { kind: 'cachemesh', name: `bench-${++this.#meshes}`, secret: this.secret, bySocketFile } as const
    const addresses: string[] = []
    for (let i = 0; i < dataMembers; i++)
      addresses.push(
        ...(await this.#serve({ ...mesh, runningMembers: [...addresses], memoryBytes: this.#memoryBytes }, name))
      )
    await this.add(name, { ...mesh, dataMembers: addresses, copying, cache: `bench ${name}` })
  }

  /** Starts client members of weight 0 with a near cache. Each has its own cache. */
  async near(reads: Readonly<Record<string, 'get' | 'peek'>>): Promise<void> {
    const mesh = { kind: 'cachemesh', name: `bench-${++this.#meshes}`, secret: this.secret } as const
    const addresses = await this.#serve({ ...mesh, runningMembers: [] })
    for (const [name, near] of Object.entries(reads))
      await this.add(name, { ...mesh, dataMembers: addresses, copying: NO_COPIES, cache: `bench ${name}`, near })
  }

  async echo(name: string, valueBytes: number, servers = 1, isEncrypted = false): Promise<void> {
    const ports: number[] = []
    for (let i = 0; i < servers; i++) {
      const [address = ''] = await this.#serve({ kind: 'echo', valueBytes, isEncrypted }, name)
      ports.push(Number(address.split(':')[1]))
    }
    await this.add(name, { kind: 'echo', ports, isEncrypted })
  }

  async redis(): Promise<void> {
    const redis = this.#redis
    if (redis !== undefined)
      await this.add('Redis, ioredis', { kind: 'redis', at: redis.port, autoPipelining: false }, redis)
  }

  async redisAndMemcached(): Promise<void> {
    await this.redis()
    const [redis, memcached] = [this.#redis, this.#memcached]
    if (redis !== undefined) {
      await this.add('  + auto-pipelining', { kind: 'redis', at: redis.port, autoPipelining: true }, redis)
      await this.add('  by a Unix socket', { kind: 'redis', at: this.redisSocket, autoPipelining: false }, redis)
    }
    if (memcached !== undefined)
      await this.add('memcached, memjs', { kind: 'memcached', port: memcached.port }, memcached)
  }

  async add(name: string, plan: ContenderPlan, server?: Server): Promise<void> {
    if (server !== undefined) this.#servers.set(name, [server.child])
    this.#clients.set(name, await this.#processes.program('client', plan))
  }

  get names(): readonly string[] {
    return [...this.#clients.keys()]
  }

  /** Gives each contender the same keys. */
  async fill(order: Omit<Order & { do: 'fill' }, 'do'>): Promise<void> {
    for (const client of this.#clients.values()) await client.ask({ ...order, do: 'fill' }, ORDER_MS_MAX)
    this.#warmedUp.clear()
  }

  /** Each contender stores so many new keys, with the value of the last `fill`. */
  async setNew(count: number): Promise<void> {
    for (const client of this.#clients.values()) await client.ask({ do: 'setNew', count }, 5 * ORDER_MS_MAX)
  }

  /** Measures interleaved rounds of one kind of call, after a warm-up and a round that do not count. */
  async measure(names: readonly string[], rounds: number, order: Omit<Order & { do: 'run' }, 'do'>): Promise<Row[]> {
    const run = async (name: string): Promise<Served> => {
      const client = this.#clients.get(name) as Program<unknown>
      const servers = this.#servers.get(name) ?? []
      const beforeUs = processorUsOf(servers)
      const { slice } = await client.ask<{ slice: Slice }>({ ...order, do: 'run' }, order.ms + ORDER_MS_MAX)
      return { ...slice, serversUs: (processorUsOf(servers) - beforeUs) / slice.calls }
    }
    // One call of `setMany` has more writes under way than all callers of `set`.
    const warmUp = order.operation === 'setMany' ? { ms: WARM_UP.ms } : WARM_UP
    for (const name of names) {
      if (this.#warmedUp.has(`${name} ${order.operation}`)) continue
      this.#warmedUp.add(`${name} ${order.operation}`)
      await (this.#clients.get(name) as Program<unknown>).ask({ ...order, ...warmUp, do: 'run' }, ORDER_MS_MAX)
    }
    await interleaved(names, 1, run)
    const results = await interleaved(names, rounds, run)
    return [...results].map(([contender, slices]) => ({
      contender,
      figures: figuresOf(slices, order.untimed === true)
    }))
  }

  /** Ends the clients. Each one first verifies how its calls were answered. */
  async close(): Promise<void> {
    for (const client of this.#clients.values()) {
      await client.ask({ do: 'end' }, ORDER_MS_MAX)
      await client.end()
    }
    this.#clients.clear()
  }

  /** The CPU time of the server counts for `contender`. */
  async #serve(plan: ServerPlan, contender?: string): Promise<readonly string[]> {
    const { child, started } = await this.#processes.program<Listening>('server', plan)
    if (contender !== undefined) this.#servers.set(contender, [...(this.#servers.get(contender) ?? []), child])
    return (await started).addresses
  }

  get redisPort(): number | undefined {
    return this.#redis?.port
  }

  get redisSocket(): string {
    return join(this.#processes.directory, 'redis.sock')
  }

  #startRedis(): Promise<Server> {
    const settings = ['--bind', '127.0.0.1', '--save', '', '--appendonly', 'no', '--dir', this.#processes.directory]
    settings.push('--unixsocket', this.redisSocket)
    return this.#processes.server('redis-server', port => ['--port', `${port}`, ...settings])
  }

  #startMemcached(): Promise<Server> {
    const settings = ['-l', '127.0.0.1', '-U', '0', '-m', '256', '-I', '4m', '-u', userInfo().username]
    return this.#processes.server('memcached', port => ['-p', `${port}`, ...settings])
  }
}

function figuresOf(slices: readonly Served[], untimed: boolean): Row['figures'] {
  const figures = { 'calls/s': slices.map(slice => slice.callsPerS) }
  if (untimed) return { ...figures, 'ns a call': slices.map(slice => 1e9 / slice.callsPerS) }
  return {
    ...figures,
    'p50 µs': slices.map(slice => slice.p50Us),
    'p99 µs': slices.map(slice => slice.p99Us),
    'client CPU µs': slices.map(slice => slice.cpuUs),
    'servers CPU µs': slices.map(slice => slice.serversUs)
  }
}
