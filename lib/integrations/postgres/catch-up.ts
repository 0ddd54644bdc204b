/**
 * Lets any process wait until the reader has invalidated all changes that are committed by now.
 *
 *   caller   ── commits ── adds a random id to a set ── polls for the key of that id ─────────────────── finds it
 *   reader   ───────────────────────── takes the ids ── takes a snapshot ── invalidates ── writes their keys
 *
 * The reader sees an id only after the commit, so its next snapshot includes the commit. This needs no clock, and the
 * caller needs no database connection. A lost request or confirmation only delays the caller, which retries.
 *
 * The requests travel through a cache and not a topic, because clients (`listen: false`) do not receive each other's
 * messages.
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Cache, isMeshError, MeshError } from '../../index.ts'

const WAITERS_MAX = 65_536
/** Requests that the reader takes at once. A process has only one open request, however many of its callers wait. */
const REQUESTS_AT_ONCE = 1_000
/** A caller polls often at first, and less often the longer it waits. */
const POLL_MS = { first: 4, growth: 1.1, max: 100 }
/** The interval at which a request is resent, because a reader may crash after it has taken the request. */
const RESEND_MS = 1_000
const CONFIRMATION_TTL = '10s'

interface Waiter {
  readonly resolve: (isCaughtUp: boolean) => void
  readonly reject: (error: unknown) => void
}

export class CatchUp {
  readonly #cache: Cache<boolean>
  readonly #requestsKey: string
  readonly #waiters = new Set<Waiter>()
  #isRequesting = false

  /** `key` is the same in all processes that share a reader. */
  constructor(cache: Cache<boolean>, key: string) {
    this.#cache = cache
    this.#requestsKey = `${key} requests`
  }

  /** Resolves to false if the reader has not confirmed in time. */
  async wait(timeoutMs: number): Promise<boolean> {
    if (this.#waiters.size >= WAITERS_MAX) throw overloaded()
    const waiter = Promise.withResolvers<boolean>()
    const timer = setTimeout(() => waiter.resolve(false), timeoutMs)
    this.#waiters.add(waiter)
    if (!this.#isRequesting) void this.#requestForAll()
    try {
      return await waiter.promise
    } finally {
      clearTimeout(timer)
      this.#waiters.delete(waiter)
    }
  }

  /** The reader calls this before it takes its snapshot. */
  async takeRequests(): Promise<readonly string[]> {
    const ids = await this.#cache.apply(this.#requestsKey, 'SPOP', REQUESTS_AT_ONCE)
    return Array.from(ids as ReadonlySet<Buffer>, String)
  }

  /** The reader calls this after it has invalidated the changes of that snapshot. */
  async confirm(ids: readonly string[]): Promise<void> {
    await Promise.all(ids.map(id => this.#cache.set(id, true, { ttl: CONFIRMATION_TTL })))
  }

  /** Callers that arrive during a request share the next one: the reader may have taken its snapshot before they committed. */
  async #requestForAll(): Promise<void> {
    this.#isRequesting = true
    while (this.#waiters.size > 0) {
      const batch = [...this.#waiters]
      try {
        const isConfirmed = await this.#request(() => batch.some(waiter => this.#waiters.has(waiter)))
        for (const { resolve } of batch) resolve(isConfirmed)
      } catch (error) {
        for (const { reject } of batch) reject(error)
      }
      for (const waiter of batch) this.#waiters.delete(waiter)
    }
    this.#isRequesting = false
  }

  /** Returns true when the reader has confirmed, and false when nobody waits any more. */
  async #request(isAwaited: () => boolean): Promise<boolean> {
    const id = randomUUID()
    let sentMs = Number.NEGATIVE_INFINITY
    for (let pollMs = POLL_MS.first; isAwaited(); pollMs = Math.min(pollMs * POLL_MS.growth, POLL_MS.max)) {
      if (performance.now() - sentMs >= RESEND_MS) {
        sentMs = performance.now()
        await this.#cache.apply(this.#requestsKey, 'SADD', id).catch(unlessTransient)
      }
      await sleep(pollMs, undefined, { ref: false })
      if (await this.#cache.has(id).catch(unlessTransient)) return true
    }
    return false
  }
}

/** Both calls are safe to repeat, even if the outcome of the last one is unknown. */
function unlessTransient(error: unknown): void {
  if (!isMeshError(error) || !(error.retryable || error.outcome === 'unknown')) throw error
}

function overloaded(): MeshError {
  return new MeshError(
    'ERR_MESH_OVERLOADED',
    `${WAITERS_MAX} calls of caughtUp are waiting already, which is the limit. Call it once after a batch of writes, and not after each one.`
  )
}
