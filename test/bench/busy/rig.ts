/** One contender in one part of the benchmark: its warm pods, their database and their traffic, and the means to measure. */
import { setTimeout as sleep } from 'node:timers/promises'
import { processorUsOf } from '../processes.ts'
import { Database } from './database.ts'
import { Deployment, type Pod, type Site } from './deployment.ts'
import { begunIn, countFailed, countStale, type Figures, type Span } from './figures.ts'
import type { BusyOptions, ContenderName } from './options.ts'
import { Traffic } from './traffic.ts'

const WARM_UP_REQUESTS_PER_POD = 1_500
/** The CPU time that a nominal load assumes for HTTP and the cache in each request. */
const OVERHEAD_MS = 1

type Machine = Omit<Site, 'databasePort'>

export interface Measured extends Span {
  readonly reloads: number
}

export class Rig {
  readonly options: BusyOptions
  readonly deployment: Deployment
  readonly traffic: Traffic
  readonly #machine: Machine
  readonly #database: Database

  private constructor(machine: Machine, database: Database, deployment: Deployment, options: BusyOptions) {
    this.#machine = machine
    this.#database = database
    this.options = options
    this.deployment = deployment
    this.traffic = new Traffic(deployment.serving, options)
  }

  static async start(name: ContenderName, machine: Machine, options: BusyOptions): Promise<Rig> {
    const database = await Database.start(options.keys)
    const deployment = await Deployment.start(name, { ...machine, databasePort: database.port }, options)
    const rig = new Rig(machine, database, deployment, options)
    await deployment.warmUp(() => rig.traffic.saturate(WARM_UP_REQUESTS_PER_POD * options.timeScale))
    return rig
  }

  async end(): Promise<void> {
    await this.#machine.processes.endAll()
    this.#database.close()
  }

  /** The requests a second that nominally take this share of the quota of so many pods. All contenders get the same. */
  nominalPerS(share: number, pods = this.options.pods): number {
    const { cpus, renderMs } = this.options
    return (share * pods * cpus * 1_000) / (renderMs + OVERHEAD_MS)
  }

  /** The time is multiplied by `--time-scale`. */
  wait(ms: number): Promise<void> {
    return sleep(ms * this.options.timeScale)
  }

  async measure(work: () => Promise<unknown>): Promise<Measured> {
    const fromMs = performance.now()
    const reloadsBefore = this.#database.reloads
    await work()
    return { fromMs, toMs: performance.now(), reloads: this.#database.reloads - reloadsBefore }
  }

  /** Waits like `wait`, and also measures which share of their quota the pods use. */
  async measureQuota(ms: number, pods: readonly Pod[]): Promise<Measured & { readonly quotaShare: number }> {
    const children = pods.map(pod => pod.program.child)
    const beforeUs = processorUsOf(children)
    const measured = await this.measure(() => this.wait(ms))
    const quotaUs = 1_000 * (measured.toMs - measured.fromMs) * pods.length * this.options.cpus
    return { ...measured, quotaShare: (processorUsOf(children) - beforeUs) / quotaUs }
  }

  /** The last columns of each table. Stale reads and reloads are always those of all pods. */
  faultFigures(measured: Measured, outcomes = this.traffic.outcomes): Figures {
    return {
      failed: countFailed(begunIn(measured, outcomes)),
      stale: countStale(begunIn(measured, this.traffic.outcomes)),
      reloads: measured.reloads
    }
  }
}
