/** The users of the pods. It sends their requests, checks the responses, and records each outcome. */
import { setTimeout as sleep } from 'node:timers/promises'
import { seededRandom } from '../../../lib/sim/world.ts'
import { VersionLedger } from '../production/version-ledger.ts'
import { zipf } from '../workload.ts'
import type { Pod } from './deployment.ts'
import type { BusyOptions } from './options.ts'
import { ShedError } from './proxy.ts'

const PAGE_READS = 10
/** Of all requests that use the cache. */
const WRITE_SHARE = 0.03
const WARM_UP_CALLERS_PER_POD = 3

type Kind = 'page' | 'write' | 'uncached'

export interface Outcome {
  readonly pod: Pod
  readonly kind: Kind
  readonly beganMs: number
  /** Undefined if the proxy has shed the request, or the pod has answered with an error. */
  readonly servedMs: number | undefined
  readonly staleReads: number
}

/** Requests that arrive at random times, whether or not earlier ones have ended. Its rate may be changed. */
interface Stream {
  perS: number
}

export class Traffic {
  /** Of all requests that have ended, measured or not. */
  readonly outcomes: Outcome[] = []
  /** The error of each request that has failed in a pod. */
  readonly errors: string[] = []
  readonly #pods: readonly Pod[]
  readonly #sessions: number
  readonly #ledger: VersionLedger
  readonly #random = seededRandom('busy')
  readonly #drawId: () => number
  readonly #streams: Promise<void>[] = []
  #isStopped = false

  /** `pods` is the live list of the pods that get requests. */
  constructor(pods: readonly Pod[], { keys, sessions }: BusyOptions) {
    this.#pods = pods
    this.#sessions = sessions
    this.#ledger = new VersionLedger(keys)
    this.#drawId = zipf(keys, 1, this.#random)
  }

  /** Sends requests back to back, so that V8 compiles the code. */
  async saturate(requestsPerPod: number): Promise<void> {
    const call = async (pod: Pod) => {
      for (let i = 0; i < requestsPerPod / WARM_UP_CALLERS_PER_POD; i++) await this.#request(pod, this.#drawKind())
    }
    await Promise.all(this.#pods.flatMap(pod => Array.from({ length: WARM_UP_CALLERS_PER_POD }, () => call(pod))))
  }

  /** Starts a stream that goes to all pods in turn. */
  toAll(perS: number): Stream {
    let turn = 0
    return this.#start(perS, () => this.#request(this.#pods[turn++ % this.#pods.length] as Pod, this.#drawKind()))
  }

  /** Starts a stream that goes to one pod. */
  toOne(pod: Pod, perS: number, usesCache: boolean): Stream {
    return this.#start(perS, () => this.#request(pod, usesCache ? this.#drawKind() : 'uncached'))
  }

  /** Ends all streams, and waits for their requests. */
  async stop(): Promise<void> {
    this.#isStopped = true
    await Promise.all(this.#streams)
  }

  #start(perS: number, request: () => Promise<void>): Stream {
    const stream = { perS }
    this.#streams.push(this.#sendUntilStopped(stream, request))
    return stream
  }

  async #sendUntilStopped(stream: Stream, request: () => Promise<void>): Promise<void> {
    const requests: Promise<void>[] = []
    let dueMs = performance.now()
    while (!this.#isStopped) {
      requests.push(request())
      dueMs -= (1_000 * Math.log(1 - this.#random.float())) / stream.perS
      const waitMs = dueMs - performance.now()
      if (waitMs > 0) await sleep(Math.ceil(waitMs))
    }
    await Promise.all(requests)
  }

  #drawKind(): Kind {
    return this.#random.float() < WRITE_SHARE ? 'write' : 'page'
  }

  async #request(pod: Pod, kind: Kind): Promise<void> {
    const request = { pod, kind, beganMs: performance.now() }
    try {
      let staleReads = 0
      if (kind === 'page') staleReads = await this.#readPage(pod)
      else if (kind === 'write') await this.#write(pod)
      else await pod.proxy.send('GET', '/uncached')
      this.outcomes.push({ ...request, servedMs: performance.now(), staleReads })
    } catch (error) {
      this.outcomes.push({ ...request, servedMs: undefined, staleReads: 0 })
      if (!(error instanceof ShedError)) this.errors.push(String(error))
    }
  }

  /** Returns the number of stale reads. */
  async #readPage({ proxy }: Pod): Promise<number> {
    const expected = Array.from({ length: PAGE_READS }, () => this.#ledger.current(this.#drawId()))
    const user = this.#sessions > 0 ? `&user=${Math.floor(this.#random.float() * this.#sessions)}` : ''
    const versions = await proxy.send<number[]>('GET', `/page?ids=${expected.map(({ id }) => id)}${user}`)
    return expected.filter(({ version }, i) => (versions[i] as number) < version).length
  }

  async #write({ proxy }: Pod): Promise<void> {
    const id = this.#drawId()
    this.#ledger.recordWrite({ id, version: await proxy.send<number>('POST', `/product?id=${id}`) })
  }
}
