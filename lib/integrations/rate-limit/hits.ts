/**
 * The hit counts of one rate limiter. All limiters of a mesh share one counter, and prefix their keys with their name,
 * so that two limiters can count the same address separately.
 *
 * A limiter stands in front of every request, so it must not fail or stall with the mesh. A call that the mesh does not
 * answer in time is answered from `LocalCounts`, unless the application has switched that off.
 */
import { type CallOptions, type Count, type Counter, type Duration, isMeshError, type Mesh } from '../../index.ts'
import { checkMesh } from '../shared/check-mesh.ts'
import { exactTtl } from '../shared/exact-ttl.ts'
import { shortKey } from '../shared/short-key.ts'
import { type CountKey, LocalCounts } from './local-counts.ts'

export interface RateLimitOptions {
  /**
   * True counts in this process while the mesh fails, or takes longer than 150 ms. False waits for the mesh, and fails
   * if it does not answer. Use false where a limit must hold for all processes together, as for logins. Default true.
   */
  readonly localFallback?: boolean | undefined
}

/** The timeout of one call. An operation of a limiter makes up to three, and so takes less than half a second. */
const BRIEFLY: CallOptions = { timeout: '150ms' }
/** With these errors the call itself is wrong, and a fallback would hide that. */
const MISTAKES = ['ERR_MESH_OPTION', 'ERR_MESH_KEY', 'ERR_MESH_VALUE'] as const

type MeshCall<C> = (options?: CallOptions) => Promise<C>
type LocalCall<C> = (local: LocalCounts) => C

export class Hits {
  readonly #mesh: Mesh
  readonly #counter: Counter<CountKey>
  readonly #limiter: string
  /** Undefined without `localFallback`. */
  readonly #local: LocalCounts | undefined

  constructor(mesh: Mesh, limiter: string, { localFallback = true }: RateLimitOptions = {}) {
    checkMesh(mesh)
    if (typeof limiter !== 'string' || limiter === '') {
      throw new TypeError(
        `Expected the name of a rate limiter to be a string, got ${JSON.stringify(limiter)}. Write expressStore(mesh, 'api'), for example. Limiters with the same name share their counts.`
      )
    }
    if (typeof localFallback !== 'boolean') {
      throw new TypeError(
        `Expected localFallback to be true or false, got ${JSON.stringify(localFallback)}. Write { localFallback: false } for a limiter that fails when the mesh does.`
      )
    }
    this.#mesh = mesh
    this.#limiter = limiter
    this.#local = localFallback ? LocalCounts.of(mesh) : undefined
    // This TTL is never used, because each call passes the window of its limiter.
    this.#counter = mesh.counter('rate-limits', { ttl: '1m' })
  }

  /** Counts `by` hits. The window begins with the first hit of a key, and no later one extends it. It may be infinite. */
  async add(client: string, by: number, windowMs: number): Promise<Count> {
    // Applications disable a limiter with a window of 0.
    if (windowMs === 0) return { value: by, expiresAt: Date.now() }
    const key = this.#keyOf(client)
    return this.#call(
      async options => {
        const count = await this.#counter.add(key, by, { ...options, ttl: ttlOf(windowMs) })
        return this.#local?.recordAdd(key, by, count) ?? count
      },
      local => local.add(key, by, windowMs)
    )
  }

  /** Replaces the hits of a key, and begins a new window. */
  set(client: string, hits: number, windowMs: number): Promise<Count> {
    const key = this.#keyOf(client)
    const count = (): Count => ({ value: hits, expiresAt: Date.now() + windowMs })
    return this.#call(
      async options => {
        await this.#counter.set(key, hits, { ...options, ttl: ttlOf(windowMs) })
        return this.#local?.recordSet(key, count()) ?? count()
      },
      local => local.set(key, count())
    )
  }

  /** Takes one hit back, but never more than there are. */
  async takeBack(client: string): Promise<Count | undefined> {
    const count = await this.get(client)
    if (count === undefined || count.value <= 0) return count
    // If the window has just expired, this creates a count of -1. Its window of 1 ms keeps it from granting a free hit.
    const rest = await this.add(client, -1, 1)
    // Another call may have taken the last hit meanwhile.
    return rest.value < 0 ? this.add(client, 1, 1) : rest
  }

  /**
   * Does not update the local count. A mesh that rejects writes of a key may still report that the key has no count.
   */
  get(client: string): Promise<Count | undefined> {
    const key = this.#keyOf(client)
    return this.#call(
      async options => {
        const count = await this.#counter.getEntry(key, options)
        return this.#local?.countAbove(key, count?.value ?? 0) ?? count
      },
      local => local.get(key)
    )
  }

  async reset(client: string): Promise<void> {
    const key = this.#keyOf(client)
    await this.#call(
      async options => {
        await this.#counter.reset(key, options)
        this.#local?.delete(key)
      },
      local => local.delete(key)
    )
  }

  /** This is an operator's call and not part of a request. So it has no fallback: its caller must know if it fails. */
  resetAll(): Promise<void> {
    this.#local?.clear(this.#limiter)
    return this.#counter.clear({ prefix: [this.#limiter] })
  }

  async #call<C>(inMesh: MeshCall<C>, inProcess: LocalCall<C>): Promise<C> {
    if (this.#local === undefined) return inMesh()
    try {
      return await inMesh(BRIEFLY)
    } catch (error) {
      if (!isMeshError(error) || MISTAKES.some(code => code === error.code)) throw error
      this.#mesh.reportFallback(`the rate limiter '${this.#limiter}' counts in this process`, error)
      return inProcess(this.#local)
    }
  }

  /** Plain JavaScript often passes a numeric user id, hence the `String`. */
  #keyOf(client: string): CountKey {
    return [this.#limiter, shortKey(String(client))]
  }
}

/** A negative window is passed on unchanged, so that the mesh rejects it. */
function ttlOf(windowMs: number): Duration | 'forever' {
  return windowMs > 0 ? exactTtl(windowMs) : windowMs
}

/** Never negative, although clock skew between machines can make a running window look expired. */
export function msLeft({ expiresAt }: Count): number {
  return Math.max(0, expiresAt - Date.now())
}
