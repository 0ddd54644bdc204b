/**
 * Sends steady traffic to the service, and checks the answers. A read must return at least the version of the last write
 * that was confirmed before the read began. A failed write may or may not have happened, so it changes no expectation.
 */
import type { Namespace } from './namespace.ts'

export const KEYS = 2_000
/** Half of the requests go to this many keys, so that reads meet recent writes and near copies. */
const HOT_KEYS = 50
const REQUESTS_PER_S = 30
const BATCH_KEYS = 50
const KINDS = ['product', 'session'] as const
const WRITE_SHARES = { product: 0.1, session: 0.3 }

type Kind = (typeof KINDS)[number]

export class Traffic {
  requests = 0
  staleReads = 0
  /** The message of each failed request. */
  readonly failures: string[] = []
  readonly #namespace: Namespace
  readonly #confirmed: Record<Kind, number[]> = { product: [], session: [] }
  /** Two concurrent writes of one key would have no known order. */
  readonly #writing = new Set<string>()
  readonly #inFlight = new Set<Promise<void>>()
  #timer: NodeJS.Timeout | undefined
  #lastVersion = Date.now()

  constructor(namespace: Namespace) {
    this.#namespace = namespace
  }

  /** Writes all sessions, and loads all products. */
  async fill(): Promise<void> {
    this.#confirmed.session = await this.#sendForAllKeys('write-session')
    this.#confirmed.product = await this.#sendForAllKeys('read-product')
  }

  start(): void {
    this.#timer = setInterval(() => {
      const request = this.#sendAny().finally(() => this.#inFlight.delete(request))
      this.#inFlight.add(request)
    }, 1_000 / REQUESTS_PER_S)
  }

  async stop(): Promise<void> {
    clearInterval(this.#timer)
    await Promise.all(this.#inFlight)
  }

  /** Counts the keys that are missing, or older than their last confirmed write. */
  async countLostWrites(): Promise<number> {
    let lost = 0
    for (const kind of KINDS) {
      const versions = await this.#sendForAllKeys(`read-${kind}`)
      lost += versions.filter((version, id) => version < (this.#confirmed[kind][id] as number)).length
    }
    return lost
  }

  async #sendAny(): Promise<void> {
    const kind = Math.random() < 0.5 ? 'product' : 'session'
    const id = Math.floor(Math.random() * (Math.random() < 0.5 ? HOT_KEYS : KEYS))
    const isWrite = Math.random() < WRITE_SHARES[kind] && !this.#writing.has(kind + id)
    const versionMin = this.#confirmed[kind][id] as number
    this.requests++
    if (isWrite) this.#writing.add(kind + id)
    try {
      const [version = -1] = await this.#send(`${isWrite ? 'write' : 'read'}-${kind}`, [id])
      if (isWrite) this.#confirmed[kind][id] = version
      else if (version < versionMin) this.staleReads++
    } catch (error) {
      this.failures.push((error as Error).message)
    } finally {
      if (isWrite) this.#writing.delete(kind + id)
    }
  }

  async #sendForAllKeys(route: string): Promise<number[]> {
    const versions: number[] = []
    while (versions.length < KEYS) {
      const ids = Array.from({ length: BATCH_KEYS }, (_, i) => versions.length + i)
      versions.push(...(await this.#send(route, ids)))
    }
    return versions
  }

  #send(route: string, ids: readonly number[]): Promise<number[]> {
    return this.#namespace.request(`services/shop:http/proxy/${route}/${ids}/${++this.#lastVersion}`)
  }
}
