/**
 * The namespace of one run. Changes go through `kubectl`. Requests go through `kubectl proxy`, and the API server sends
 * each one to a ready endpoint of the service, so the tests need no route into the network of the pods.
 */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { get, type IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'

const WAIT_MS_MAX = 180_000
const POLL_MS = 250
const REQUEST_MS_MAX = 8_000

export interface Pod {
  readonly metadata: { readonly name: string; readonly deletionTimestamp?: string }
  readonly spec: { readonly nodeName: string }
  readonly status: {
    readonly phase: string
    readonly containerStatuses?: readonly {
      readonly ready: boolean
      readonly restartCount: number
      readonly lastState: { readonly terminated?: { readonly exitCode: number } }
    }[]
  }
}

export class Namespace {
  readonly name = `cachemesh-test-${randomBytes(3).toString('hex')}`
  readonly #context: string
  readonly #socketPath: string
  #proxy: ChildProcess | undefined

  constructor(context: string, socketPath: string) {
    this.#context = context
    this.#socketPath = socketPath
  }

  async create(): Promise<void> {
    await this.kubectl(`create namespace ${this.name}`)
    await this.kubectl(`label namespace ${this.name} pod-security.kubernetes.io/enforce=restricted`)
    await this.kubectl('wait --for=create serviceaccount/default')
    const args = ['--context', this.#context, 'proxy', '--unix-socket', this.#socketPath]
    const proxy = spawn('kubectl', args, { stdio: ['ignore', 'pipe', 'ignore'] })
    this.#proxy = proxy
    await once(proxy.stdout, 'data', { signal: AbortSignal.timeout(WAIT_MS_MAX) })
  }

  async remove(): Promise<void> {
    this.#proxy?.kill()
    await this.kubectl(`delete namespace ${this.name} --ignore-not-found`)
  }

  async kubectl(line: string, input = ''): Promise<string> {
    const args = ['--context', this.#context, '--namespace', this.name, ...line.split(' ')]
    const running = promisify(execFile)('kubectl', args, { timeout: WAIT_MS_MAX })
    running.child.stdin?.end(input)
    return (await running).stdout
  }

  async apply(...items: object[]): Promise<void> {
    await this.kubectl('apply -f -', JSON.stringify({ apiVersion: 'v1', kind: 'List', items }))
  }

  /** Replaces all keys of the secret. */
  async setSecret(name: string, values: Record<string, string>): Promise<void> {
    const data = Object.fromEntries(Object.entries(values).map(([key, value]) => [key, btoa(value)]))
    await this.apply({ apiVersion: 'v1', kind: 'Secret', metadata: { name }, data })
  }

  /** Requests a path of the API below this namespace, and parses the JSON of the response. */
  async request<T>(path: string): Promise<T> {
    const signal = AbortSignal.timeout(REQUEST_MS_MAX)
    const options = { socketPath: this.#socketPath, path: `/api/v1/namespaces/${this.name}/${path}`, signal }
    const response = await new Promise<IncomingMessage>((resolve, reject) => get(options, resolve).on('error', reject))
    const body = await text(response)
    if (response.statusCode === 200) return JSON.parse(body)
    // The application fails with 500. Any other status comes from the API server.
    throw new Error(response.statusCode === 500 ? body : 'no pod has answered', { cause: body })
  }

  async pods(): Promise<Pod[]> {
    return (await this.request<{ items: Pod[] }>('pods?labelSelector=app%3Dshop')).items
  }

  async until(what: string, isReached: (pods: Pod[]) => boolean, waitMs = WAIT_MS_MAX): Promise<void> {
    const untilMs = performance.now() + waitMs
    while (!isReached(await this.pods())) {
      if (performance.now() > untilMs) throw new Error(`Expected ${what} within ${waitMs / 1_000} s.`)
      await sleep(POLL_MS)
    }
  }

  /** Waits until there are exactly `count` pods, which are all ready. */
  settle(count: number): Promise<void> {
    return this.until(`${count} ready pods`, pods => pods.length === count && pods.every(isReady))
  }
}

function isReady({ metadata, status }: Pod): boolean {
  return metadata.deletionTimestamp === undefined && status.containerStatuses?.[0]?.ready === true
}
