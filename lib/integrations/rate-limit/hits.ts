/**
 * The hits that a rate limiter has counted. All limiters of a mesh share one counter, and the name of a limiter begins
 * its keys. So two limiters can count the same address.
 */
import type { Count, Counter, Duration, Mesh } from '../../index.ts'
import { checkMesh } from '../shared/check-mesh.ts'
import { exactTtl } from '../shared/exact-ttl.ts'
import { shortKey } from '../shared/short-key.ts'

export class Hits {
  readonly #counter: Counter<string[]>
  readonly #limiter: string

  constructor(mesh: Mesh, limiter: string) {
    checkMesh(mesh)
    if (typeof limiter !== 'string' || limiter === '') {
      throw new TypeError(
        `Expected the name of a rate limiter to be a string, got ${JSON.stringify(limiter)}. Write expressStore(mesh, 'api'), for example. Limiters with the same name share their counts.`
      )
    }
    this.#limiter = limiter
    // Each window has the length that its limiter gives to `add`, so this one is never used.
    this.#counter = mesh.counter('rate-limits', { ttl: '1m' })
  }

  /** Counts `by` hits. The window begins with the first hit of a key, and no later one extends it. */
  add(key: string, by: number, window: Duration | 'forever'): Promise<Count> {
    // Applications switch a limiter off in this way.
    if (window === 0) return Promise.resolve({ value: by, expiresAt: Date.now() })
    return this.#counter.add(this.#keyOf(key), by, { ttl: ttlOf(window) })
  }

  /** Replaces the hits of a key, and begins a new window. */
  set(key: string, hits: number, window: Duration | 'forever'): Promise<void> {
    return this.#counter.set(this.#keyOf(key), hits, { ttl: ttlOf(window) })
  }

  /** Takes one hit back, but never more than there are. */
  async takeBack(key: string): Promise<Count | undefined> {
    const count = await this.get(key)
    if (count === undefined || count.value <= 0) return count
    // If the window has just expired, this begins a count of -1. It must not give the next window a free hit.
    const rest = await this.add(key, -1, '1ms')
    // Another call may have taken the last hit meanwhile.
    return rest.value < 0 ? this.add(key, 1, '1ms') : rest
  }

  get(key: string): Promise<Count | undefined> {
    return this.#counter.getEntry(this.#keyOf(key))
  }

  reset(key: string): Promise<void> {
    return this.#counter.reset(this.#keyOf(key))
  }

  resetAll(): Promise<void> {
    return this.#counter.clear({ prefix: [this.#limiter] })
  }

  /** In JavaScript, the key of a limiter is often the number of a user. */
  #keyOf(key: string): string[] {
    return [this.#limiter, shortKey(String(key))]
  }
}

/** The mesh refuses a negative window. */
function ttlOf(window: Duration | 'forever'): Duration | 'forever' {
  return typeof window === 'number' && window > 0 ? exactTtl(window) : window
}

/** The clocks of two machines differ, so a window that runs may seem to be over. */
export function msLeft({ expiresAt }: Count): number {
  return Math.max(0, expiresAt - Date.now())
}
