/**
 * The counts that the rate limiters of one process fall back on while the mesh fails or is late.
 *
 * The result of each change in the mesh is remembered here, and local hits are added to it. So a client that has used up its
 * limit gets no new one when the mesh fails. The next change that the mesh makes replaces the local count.
 */
import { LRUCache } from 'lru-cache'
import type { Count, Mesh } from '../../index.ts'

/** Enough for about 30,000 IP addresses. The clients that were seen least recently are dropped first. */
const BYTES_MAX = 8 * 2 ** 20
/** An estimate for a count and its place in the cache, without the key. */
const ENTRY_BYTES = 200

/** The limiter, and the client that it counts. */
export type CountKey = readonly [limiter: string, client: string]

export class LocalCounts {
  static readonly #ofMesh = new WeakMap<Mesh, LocalCounts>()
  readonly #counts = new LRUCache<string, Count>({
    maxSize: BYTES_MAX,
    sizeCalculation: (_count, id) => ENTRY_BYTES + 2 * id.length
  })

  /** All limiters of a mesh share one instance. So its memory does not grow with the number of routes. */
  static of(mesh: Mesh): LocalCounts {
    const counts = LocalCounts.#ofMesh.get(mesh) ?? new LocalCounts()
    LocalCounts.#ofMesh.set(mesh, counts)
    return counts
  }

  get(key: CountKey): Count | undefined {
    const count = this.#counts.get(idOf(key))
    return count !== undefined && count.expiresAt > Date.now() ? count : undefined
  }

  add(key: CountKey, by: number, windowMs: number): Count {
    const { value, expiresAt } = this.get(key) ?? { value: 0, expiresAt: Date.now() + windowMs }
    return this.set(key, { value: value + by, expiresAt })
  }

  /** Undefined removes the count. */
  set<C extends Count | undefined>(key: CountKey, count: C): C {
    if (count === undefined) this.#counts.delete(idOf(key))
    else this.#counts.set(idOf(key), count)
    return count
  }

  clear(limiter: string): void {
    for (const id of [...this.#counts.keys()]) if (JSON.parse(id)[0] === limiter) this.#counts.delete(id)
  }
}

function idOf(key: CountKey): string {
  return JSON.stringify(key)
}
