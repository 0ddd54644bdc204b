/** A shop in the simulator, whose database has a read replica. Its caches count their queries and their alarms. */
import type { CacheEvents, LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { CacheStats } from '../../../lib/base/observe/cache-counters.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { formed, mesh } from '../../support/scenario.ts'

export interface Product {
  readonly price: number
}

export type Options = Partial<CacheOptions<unknown, string>>
type Comparisons = CacheStats['comparisons']

export const QUERY_MS = 5
export const NO_COMPARISONS: Comparisons = { match: 0, superseded: 0, unstable: 0, mismatch: 0, skipped: 0 }

export class Shop {
  t!: Cluster
  readonly mismatches: CacheEvents['mismatch'][] = []
  readonly warnings: { readonly code: string; readonly message: string }[] = []
  /** The keys of all queries. */
  readonly queries: string[] = []
  /** Queries see a change only after this time. */
  lagMs = 0
  readonly #changes = new Map<string, { readonly atMs: number; readonly row: unknown }[]>()

  /** `options` may differ by the index of the member. Without options, that member declares no cache. */
  static async start(
    seed: number,
    options: Options | ((index: number, shop: Shop) => Options | undefined),
    { size = 3, ...more }: Partial<ClusterOptions> & { size?: number } = {}
  ): Promise<Shop> {
    const shop = new Shop()
    const start = (member: Mesh, index: number): void =>
      shop.#declare(member, typeof options === 'function' ? options(index, shop) : options)
    shop.t = await formed(size, { seed, start, newIds: true, ...more })
    return shop
  }

  #declare(member: Mesh, options: Options | undefined): void {
    if (options === undefined) return
    const cache = member.cache('products', { ttl: '1h', load: (key: string) => this.query(key), ...options } as never)
    cache.on('mismatch', mismatch => void this.mismatches.push(mismatch as CacheEvents['mismatch']))
    member.on('warning', warning => void this.warnings.push(warning))
  }

  /** A row that was never changed has the price 1. One that is an error is thrown. */
  async query(key: string): Promise<unknown> {
    this.queries.push(key)
    const change = this.#changes.get(key)?.findLast(({ atMs }) => atMs + this.lagMs <= this.t.now)
    const row = change === undefined ? { price: 1 } : change.row
    await this.t.sleep(QUERY_MS)
    if (row instanceof Error) throw row
    return structuredClone(row)
  }

  commit(key: string, row: unknown): void {
    this.#changes.getOrInsert(key, []).push({ atMs: this.t.now, row })
  }

  cache(index = 0): LoadingCache<Product> {
    return mesh(this.t, index).cache('products') as unknown as LoadingCache<Product>
  }

  async price(key: string, index = 0): Promise<number | undefined> {
    return ((await this.t.until(this.cache(index).get(key))) as Product | undefined)?.price
  }

  /** Reads a key ten times a second in each of these members. Reads may fail. */
  async readFor(ms: number, key: string, members = [...this.t.meshes.keys()]): Promise<void> {
    for (const untilMs = this.t.now + ms; this.t.now < untilMs; await this.t.run(100))
      void Promise.allSettled(members.map(index => this.cache(index).get(key)))
  }

  modes(members = [...this.t.meshes.keys()]): string[] {
    return members.map(index => this.cache(index).stats().mode)
  }

  /** The sum over all members. */
  comparisons(): Comparisons {
    const all = this.t.meshes.map((_, index) => this.cache(index).stats().comparisons)
    const names = Object.keys(NO_COMPARISONS) as (keyof Comparisons)[]
    return Object.fromEntries(names.map(name => [name, all.reduce((sum, one) => sum + one[name], 0)])) as Comparisons
  }
}
