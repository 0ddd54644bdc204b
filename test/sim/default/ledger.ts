/** Lists that many clients update, in caches with a `writer`. `orders` writes through, and `drafts` writes behind. */
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { nameOf } from '../checkers/changes.ts'
import type { Calls } from './calls.ts'

const CACHES = ['orders', 'drafts'] as const
/** So many keys of each cache are in use. The oldest one makes way for a new one, so some updates make a row. */
const KEYS = 4
const NEW_KEY_EVERY_MS = 1_000
const WRITER_MS_MAX = 600
const WORK_MS_MAX = 100

export class Ledger {
  /** The rows of the origin, by `nameOf`. */
  readonly rows = new Map<string, number[]>()
  readonly #random: Random
  readonly #sleep: (ms: number) => Promise<void>
  #lastNumber = 0

  constructor(random: Random, sleep: (ms: number) => Promise<void>) {
    this.#random = random
    this.#sleep = sleep
  }

  declare(mesh: Mesh, backups: number): void {
    for (const cache of CACHES)
      mesh.cache<number[] | undefined, string>(cache, {
        ttl: '1h',
        backups,
        writeBehind: cache === 'drafts',
        load: key => this.#after(WORK_MS_MAX, this.rows.get(nameOf({ cache, key }))),
        writer: async (key, list) =>
          void this.rows.set(nameOf({ cache, key }), await this.#after(WRITER_MS_MAX, list ?? []))
      })
  }

  callSomething(cluster: Cluster, calls: Calls): void {
    const member = this.#random.integer(cluster.meshes.length)
    const mesh = cluster.meshes[member] as Mesh
    if (!cluster.isAlive(member) || mesh.state !== 'ready') return
    const cache = CACHES[this.#random.integer(CACHES.length)] as (typeof CACHES)[number]
    const key = `${Math.floor(cluster.now / NEW_KEY_EVERY_MS) + this.#random.integer(KEYS)}`
    if (this.#random.float() < 0.25) return calls.runUnjudged(mesh.cache(cache).invalidate(key))
    const wrote = ++this.#lastNumber
    void calls.run({ kind: 'update', cache, key, member, wrote }, async () => {
      await mesh.cache<number[]>(cache).update(key, now => this.#after(WORK_MS_MAX, [...(now ?? []), wrote]))
      return {}
    })
  }

  async #after<T>(msMax: number, value: T): Promise<T> {
    await this.#sleep(this.#random.float() * msMax)
    return value
  }
}
