/** The pods of one contender, each under its CPU quota. It starts and stops them as Kubernetes does. */
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { freePorts } from '../../e2e/processes.ts'
import type { Processes, Program } from '../processes.ts'
import { startRedis } from '../redis-server.ts'
import { type CpuGroups, UNLIMITED } from './cgroups.ts'
import type { BusyOptions, ContenderName } from './options.ts'
import { PodProxy } from './proxy.ts'
import type { Order, ServerPlan } from './server.ts'
import type { StoresPlan } from './stores.ts'

const ANSWER_MS_MAX = 120_000
/** V8 sizes its young generation by the memory of the machine. This is its size in a small container. */
const NODE_FLAGS = ['--max-semi-space-size=16']
const KEYS_POLL_MS = 500
const KEYS_WAIT_MS_MAX = 180_000
const REDIS_CPUS = 0.5
/** What the program in `kubernetes.md` passes to `mesh.ready`. */
const JOIN_READY_PODS = 2
/** With `thread: true`, a pod has two members. */
const PORTS_PER_POD = 2

export interface Site {
  readonly processes: Processes
  readonly groups: CpuGroups
  readonly databasePort: number
}

export interface Pod {
  readonly program: Program<number>
  readonly proxy: PodProxy
  readonly meshPort: number
  /** From the start of the process until it accepted requests. */
  readonly readyAfterMs: number
}

export class Deployment {
  /** The pods that get requests. */
  readonly serving: Pod[] = []
  readonly #name: ContenderName
  readonly #site: Site
  readonly #options: BusyOptions
  readonly #secret = randomBytes(32).toString('base64')
  #redisPort: number | undefined

  private constructor(name: ContenderName, site: Site, options: BusyOptions) {
    this.#name = name
    this.#site = site
    this.#options = options
  }

  /** Resolves when the cache is full, and each pod has read each key. The pods have no quota yet. */
  static async start(name: ContenderName, site: Site, options: BusyOptions): Promise<Deployment> {
    const deployment = new Deployment(name, site, options)
    if (name === 'ioredis') await deployment.#startRedis()
    const pods = await deployment.#startPods(options.pods, UNLIMITED, options.pods)
    await ask(pods[0] as Pod, { do: 'fill' })
    await deployment.#askAll({ do: 'readAll' })
    return deployment
  }

  /** Pages render nothing during `work`, so that a warm-up is short. Afterwards the pods have their quota. */
  async warmUp(work: () => Promise<void>): Promise<void> {
    await this.#askAll({ do: 'render', ms: 0 })
    await work()
    await this.#askAll({ do: 'render', ms: this.#options.renderMs })
    for (const { program } of this.serving) this.#site.groups.limit(program.child.pid as number, this.#options.cpus)
  }

  /** Starts pods under their quota. Each gets requests as soon as it is ready. */
  add(count: number): Promise<Pod[]> {
    return this.#startPods(count, this.#options.cpus, JOIN_READY_PODS)
  }

  /** Waits until each pod has its share of the keys. A pod that joins a busy mesh serves long before that. */
  async waitForKeys(): Promise<void> {
    const untilMs = performance.now() + KEYS_WAIT_MS_MAX
    while (performance.now() < untilMs) {
      const count = await ask(this.serving[0] as Pod, { do: 'countDataMembers' })
      if (count === undefined || count === this.serving.length) return
      await sleep(KEYS_POLL_MS)
    }
  }

  /** A rolling deploy with `maxSurge: 1` and `maxUnavailable: 0`. The next pod starts while the last one terminates. */
  async replaceAll(preStopMs: number): Promise<void> {
    const terminations: Promise<void>[] = []
    for (const old of [...this.serving]) {
      await this.add(1)
      terminations.push(this.#terminate(old, preStopMs))
    }
    await Promise.all(terminations)
  }

  async #startRedis(): Promise<void> {
    const { child, port } = await startRedis(this.#site.processes)
    this.#site.groups.add(child.pid as number, REDIS_CPUS)
    this.#redisPort = port
  }

  async #startPods(count: number, cpus: number, readyPods: number): Promise<Pod[]> {
    const firstPort = await freePorts(count * PORTS_PER_POD)
    const ports = Array.from({ length: count }, (_, i) => firstPort + i * PORTS_PER_POD)
    const seedPorts = [...this.serving.map(pod => pod.meshPort), ...ports]
    return Promise.all(ports.map(port => this.#startPod(port, cpus, this.#storesPlan(port, seedPorts, readyPods))))
  }

  async #startPod(meshPort: number, cpus: number, stores: StoresPlan): Promise<Pod> {
    const { processes, groups, databasePort } = this.#site
    const { keys, sessions, renderMs } = this.#options
    const plan: ServerPlan = { stores, databasePort, keys, sessions, renderMs }
    const beganMs = performance.now()
    const program = processes.launch<number>('busy/server', plan, NODE_FLAGS, ANSWER_MS_MAX)
    groups.add(program.child.pid as number, cpus)
    const proxy = new PodProxy(await program.started)
    const pod = { program, proxy, meshPort, readyAfterMs: performance.now() - beganMs }
    this.serving.push(pod)
    return pod
  }

  #storesPlan(port: number, seedPorts: readonly number[], readyPods: number): StoresPlan {
    if (this.#redisPort !== undefined) return { kind: 'redis', port: this.#redisPort }
    const thread = this.#name === 'cachemesh-thread'
    return {
      kind: 'mesh',
      secret: this.#secret,
      host: `node-${port}`,
      listen: thread ? `127.0.0.1:${port}-${port + 1}` : `127.0.0.1:${port}`,
      seeds: seedPorts.map(each => `127.0.0.1:${each}`),
      thread,
      readyMembers: thread ? 2 * readyPods : readyPods
    }
  }

  async #terminate(pod: Pod, preStopMs: number): Promise<void> {
    this.serving.splice(this.serving.indexOf(pod), 1)
    await sleep(preStopMs)
    await pod.proxy.drain()
    await ask(pod, { do: 'stop' })
    await pod.program.end()
  }

  async #askAll(order: Order): Promise<void> {
    await Promise.all(this.serving.map(pod => ask(pod, order)))
  }
}

async function ask({ program }: Pod, order: Order): Promise<unknown> {
  const { result } = await program.ask<{ result: unknown }>(order, ANSWER_MS_MAX)
  return result
}
