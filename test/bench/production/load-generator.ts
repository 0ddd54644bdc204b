/** Sends HTTP requests to the servers of one contender, checks the responses, and measures. */
import { setTimeout as sleep } from 'node:timers/promises'
import { seededRandom } from '../../../lib/sim/world.ts'
import { zipf } from '../workload.ts'
import { utilizationDuring } from './cores.ts'
import type { Deployment } from './deployment.ts'
import type { Measurement, RequestLog } from './figures.ts'
import type { Network } from './network.ts'
import type { ProductionOptions } from './options.ts'
import type { RowVersion, Written } from './server.ts'
import { VersionLedger } from './version-ledger.ts'

const PAGE_READS = 10
const PING_EVERY_MS = 50
const WARM_UP_CALLERS = 48
/** With rare writes, V8 would take minutes to compile their code. */
const WARM_UP_WRITE_SHARE_MIN = 0.01

export class LoadGenerator {
  /** Of measured and unmeasured runs. */
  failures = 0
  firstError: string | undefined
  readonly #deployment: Deployment
  readonly #network: Network
  readonly #options: ProductionOptions
  readonly #requestsPerS: number
  readonly #ledger: VersionLedger
  readonly #random = seededRandom('production')
  readonly #drawId: () => number

  constructor(deployment: Deployment, network: Network, options: ProductionOptions, requestsPerS: number) {
    this.#deployment = deployment
    this.#network = network
    this.#options = options
    this.#requestsPerS = requestsPerS
    this.#ledger = new VersionLedger(options.keys)
    this.#drawId = zipf(options.keys, 1, this.#random)
  }

  /**
   * Fills the cache, runs at full load while V8 compiles the code, and reads all keys. That comes last, because right after
   * so many writes without a read, a near cache has backed off and keeps few copies.
   */
  async warmUp(ms: number): Promise<void> {
    const rows = Array.from({ length: this.#options.keys }, (_, id) => this.#ledger.current(id))
    await this.#deployment.fill(rows)
    this.#ledger.recordCached(rows)
    await this.saturate(ms)
    await this.#deployment.readAll()
  }

  /** Runs at full load, without measuring. */
  async saturate(ms: number): Promise<void> {
    const writeShare = Math.max(this.#options.writeShare, WARM_UP_WRITE_SHARE_MIN)
    const untilMs = performance.now() + ms
    const sendBackToBack = async () => {
      while (performance.now() < untilMs) await this.#request(writeShare, emptyLog())
    }
    await Promise.all(Array.from({ length: WARM_UP_CALLERS }, sendBackToBack))
  }

  /** Afterwards, no product is cached. No request may be in flight. */
  async switchKeys(): Promise<void> {
    await this.#deployment.switchKeys()
    this.#ledger.forgetCached()
  }

  runFor(ms: number): Promise<Measurement> {
    return this.runDuring(() => sleep(ms))
  }

  /** Runs for as long as so many requests take to arrive, on average. */
  runRequests(count: number): Promise<Measurement> {
    return this.runFor((1_000 * count) / this.#requestsPerS)
  }

  /** Measures from the start of `work` until it and all requests have ended. */
  async runDuring(work: () => Promise<void>): Promise<Measurement> {
    this.#ledger.recordCached((await this.#deployment.takeUsage()).loads)
    const log = emptyLog()
    const beganMs = performance.now()
    let endedMs: number | undefined
    const isRunning = () => endedMs === undefined
    const [roundTripsMs, utilization] = await Promise.all([
      this.#pingWhile(isRunning),
      utilizationDuring(this.#sendWhile(isRunning, log)),
      work().finally(() => {
        endedMs = performance.now()
      })
    ])
    const { cpuUs, readsInProcess, loads } = await this.#deployment.takeUsage()
    const reloads = this.#ledger.countReloads(loads)
    this.#ledger.recordCached(loads)
    const tookMs = (endedMs as number) - beganMs
    return { ...log, tookMs, roundTripsMs, utilization, cpuUs, readsInProcess, queries: loads.length, reloads }
  }

  /** An open loop: requests arrive at random times, whether or not earlier ones have ended. */
  async #sendWhile(isRunning: () => boolean, log: RequestLog): Promise<void> {
    const requests: Promise<void>[] = []
    let dueMs = performance.now()
    while (isRunning()) {
      requests.push(this.#request(this.#options.writeShare, log))
      dueMs -= (1_000 * Math.log(1 - this.#random.float())) / this.#requestsPerS
      const waitMs = dueMs - performance.now()
      if (waitMs > 0) await sleep(Math.ceil(waitMs))
    }
    await Promise.all(requests)
  }

  async #pingWhile(isRunning: () => boolean): Promise<number[]> {
    const timesMs: number[] = []
    while (isRunning()) {
      timesMs.push(await this.#network.pingMs())
      await sleep(PING_EVERY_MS)
    }
    return timesMs
  }

  async #request(writeShare: number, log: RequestLog): Promise<void> {
    const writesPerPage = (PAGE_READS * writeShare) / (1 - writeShare)
    const isWrite = this.#random.float() < writesPerPage / (1 + writesPerPage)
    try {
      await (isWrite ? this.#write(log) : this.#readPage(log))
    } catch (error) {
      log.failures++
      this.failures++
      this.firstError ??= String(error)
    }
  }

  async #write(log: RequestLog): Promise<void> {
    const id = this.#drawId()
    const { version, cacheMs } = await this.#send<Written>('POST', `/product?id=${id}`)
    this.#ledger.recordWrite({ id, version })
    log.writesMs.push(cacheMs)
  }

  async #readPage(log: RequestLog): Promise<void> {
    const expected = Array.from({ length: PAGE_READS }, () => this.#ledger.current(this.#drawId()))
    const beganMs = performance.now()
    const products = await this.#send<(RowVersion | null)[]>('GET', `/page?ids=${expected.map(({ id }) => id)}`)
    const tookMs = performance.now() - beganMs
    for (const [i, { id, version }] of expected.entries()) {
      const product = products[i]
      if (product?.id !== id) throw new Error(`Expected product ${id}, got ${product?.id}.`)
      if (product.version < version) log.staleReads++
    }
    log.reads += PAGE_READS
    log.pagesMs.push(tookMs)
  }

  #send<Body>(method: string, path: string): Promise<Body> {
    const host = Math.floor(this.#random.float() * this.#options.members)
    return this.#deployment.upstreamOf(host).send(method, path)
  }
}

function emptyLog(): RequestLog {
  return { pagesMs: [], writesMs: [], reads: 0, staleReads: 0, failures: 0 }
}
