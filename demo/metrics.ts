/** The metrics that matter: reads of the cache in all processes, and the calls that the database got for them. */
import type { CacheStats, Mesh } from 'cachemesh'
import { ask } from './ask.ts'

export interface Metrics {
  readonly reads: number
  /** The reads that needed no network: from a near copy, or from the keys that the process stores itself. */
  readonly readsInProcess: number
  readonly calls: number
}

export const NO_METRICS: Metrics = { reads: 0, readsInProcess: 0, calls: 0 }

/** Returns how often the database was queried for this product, or without an id, for any. */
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
    // This process always reports, but serves no reads, so at least one other report is needed.
    if (members.length < 2)
      throw new Error('no process of the shop has answered. All of them start, or this machine is very busy')
    const all = [...this.#reads.values()]
    return {
      reads: sum(all.flatMap(reads => Object.values(reads))),
      readsInProcess: sum(all.map(({ near, local }) => near + local)),
      calls
    }
  }
}

/** Formats the metrics in one line. With `before`, it is about the time since then. */
export function describe(now: Metrics, before = NO_METRICS): string {
  const reads = now.reads - before.reads
  const percent = Math.floor((100 * (now.readsInProcess - before.readsInProcess)) / reads)
  const share = reads === 0 ? '' : `, ${percent} % answered inside the process`
  return `${counted(reads, 'read')}${share}, ${counted(now.calls - before.calls, 'database call')}`
}

function sum(counts: readonly number[]): number {
  return counts.reduce((total, count) => total + count, 0)
}

/** Puts a number before its word, as in '1 process' and '2,000 processes'. */
export function counted(number: number, one: string, many = `${one}s`): string {
  return `${number.toLocaleString('en')} ${number === 1 ? one : many}`
}
