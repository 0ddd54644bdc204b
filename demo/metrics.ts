/** The metrics that matter: reads of the cache in all processes, and the calls that the database got for them. */
import type { CacheStats, Mesh } from 'cachemesh'
import { ask } from './ask.ts'

export interface Metrics {
  readonly reads: number
  readonly calls: number
}

/** Returns how often the database was asked for this product, or without an id, for any. */
export function countCalls(databaseUrl: string, id = ''): Promise<number> {
  return ask('the database', `${databaseUrl}/calls/${id}`)
}

export class Counter {
  readonly #mesh: Mesh
  readonly #databaseUrl: string
  /** The latest metrics of each member. They stay when the member has departed. */
  readonly #reads = new Map<string, CacheStats['reads']>()

  constructor(mesh: Mesh, databaseUrl: string) {
    this.#mesh = mesh
    this.#databaseUrl = databaseUrl
  }

  async count(): Promise<Metrics> {
    const [members, calls] = await Promise.all([this.#mesh.allMemberStats(), countCalls(this.#databaseUrl)])
    for (const { member, caches } of members) {
      if (caches.products !== undefined) this.#reads.set(member, caches.products.reads)
    }
    // This process has no reads of its own.
    if (members.length < 2)
      throw new Error('no process of the shop has answered. All of them start, or this machine is very busy')
    const reads = [...this.#reads.values()]
      .flatMap(reads => Object.values(reads))
      .reduce((sum, count) => sum + count, 0)
    return { reads, calls }
  }
}

/** Formats the metrics in one line. With `before`, it is about the time since then. */
export function describe(now: Metrics, before: Metrics = { reads: 0, calls: 0 }): string {
  return `${counted(now.reads - before.reads, 'read')}, ${counted(now.calls - before.calls, 'database call')}`
}

/** Puts a number before its word, as in '1 process' and '2,000 processes'. */
export function counted(number: number, one: string, many = `${one}s`): string {
  return `${number.toLocaleString('en')} ${number === 1 ? one : many}`
}
