/**
 * The counts that the rate limiters of one process fall back on while the mesh fails or is late.
 *
 * The result of each change in the mesh is remembered here, and local hits are added to it. So a client that has used up its
 * limit gets no new one when the mesh fails.
 *
 * It gets none when the mesh answers again either. A slow primary discards the hits that reach it after their timeout, so
 * its occasional replies have a count that is far too low:
 *
 *   the mesh counts 1 ─ 29 hits time out, and are counted here ─ the mesh counts 2 ─ the local 31 applies
 *
 * The higher count therefore applies, unless the count in the mesh has fallen. Another process has then reset it or
 * taken a hit back, or its window has ended.
 */
import { LRUCache } from 'lru-cache'
import type { Count, Mesh } from '../../index.ts'

/** Enough for about 30,000 IP addresses. The clients that were seen least recently are dropped first. */
const BYTES_MAX = 8 * 2 ** 20
/** An estimate for a count and its place in the cache, without the key. */
const ENTRY_BYTES = 200

/** The limiter, and the client that it counts. */
export type CountKey = readonly [limiter: string, client: string]

interface Entry {
  /** Includes the changes that were only made in this process. */
  readonly count: Count
  /** The hits that the mesh reported after the last change that it confirmed, or 0 if there was none. */
  readonly meshHits: number
}

export class LocalCounts {
  static readonly #ofMesh = new WeakMap<Mesh, LocalCounts>()
  readonly #entries = new LRUCache<string, Entry>({
    maxSize: BYTES_MAX,
    sizeCalculation: (_entry, id) => ENTRY_BYTES + 2 * id.length
  })

  /** All limiters of a mesh share one instance. So its memory does not grow with the number of routes. */
  static of(mesh: Mesh): LocalCounts {
    const counts = LocalCounts.#ofMesh.get(mesh) ?? new LocalCounts()
    LocalCounts.#ofMesh.set(mesh, counts)
    return counts
  }

  get(key: CountKey): Count | undefined {
    return this.#entry(key)?.count
  }

  add(key: CountKey, by: number, windowMs: number): Count {
    const { value, expiresAt } = this.get(key) ?? { value: 0, expiresAt: Date.now() + windowMs }
    return this.set(key, { value: value + by, expiresAt })
  }

  set(key: CountKey, count: Count): Count {
    return this.#store(key, { count, meshHits: this.#entry(key)?.meshHits ?? 0 })
  }

  delete(key: CountKey): void {
    this.#entries.delete(idOf(key))
  }

  clear(limiter: string): void {
    for (const id of [...this.#entries.keys()]) if (JSON.parse(id)[0] === limiter) this.#entries.delete(id)
  }

  /** Records the result of an `add` in the mesh, and returns the count that applies. */
  recordAdd(key: CountKey, by: number, inMesh: Count): Count {
    const local = this.countAbove(key, inMesh.value - by)
    const count = local === undefined ? inMesh : { value: local.value + by, expiresAt: local.expiresAt }
    return this.#store(key, { count, meshHits: inMesh.value })
  }

  /** Records the result of a `set` in the mesh, which replaces the local hits too. */
  recordSet(key: CountKey, inMesh: Count): Count {
    return this.#store(key, { count: inMesh, meshHits: inMesh.value })
  }

  /** The local count, if it is above the hits that the mesh reports now, and those have not fallen. */
  countAbove(key: CountKey, meshHits: number): Count | undefined {
    const entry = this.#entry(key)
    if (entry === undefined || meshHits < entry.meshHits) return undefined
    return entry.count.value > meshHits ? entry.count : undefined
  }

  #entry(key: CountKey): Entry | undefined {
    const entry = this.#entries.get(idOf(key))
    return entry !== undefined && entry.count.expiresAt > Date.now() ? entry : undefined
  }

  #store(key: CountKey, entry: Entry): Count {
    this.#entries.set(idOf(key), entry)
    return entry.count
  }
}

function idOf(key: CountKey): string {
  return JSON.stringify(key)
}
