/**
 * Sessions that stay in the application's own store, with the mesh as a cache in front of it. The store is the truth,
 * so a fault of the mesh costs only queries.
 *
 *   read     one query for all processes, and near copies until the copy expires
 *   extend   one request in the whole mesh for each life of a copy passes its touch on, and the others write nothing
 *   change   read the store again ─▶ write it ─▶ invalidate the copy. A load that overlaps this is not stored
 *   logout   mark the session as ended ─▶ destroy it in the store ─▶ invalidate the copy
 */
import { LRUCache } from 'lru-cache'
import type { Cache, Counter, LoadContext, Mesh } from '../../index.ts'
import { exactTtl } from '../shared/exact-ttl.ts'
import type { StoreClient } from './backing-store.ts'
import {
  checkGeneration,
  dataOf,
  hasNewMaxAge,
  hasSameData,
  hasShortenedCookie,
  haveSameCookie,
  isOvertaken,
  isSessionEnded,
  keepLongerMaxAge,
  leftMsOf,
  maxAgeMsOf,
  plainCookie,
  type SessionData,
  type Sessions
} from './session-data.ts'

/** The store does not say when a session expires, so a copy can outlive it. It does so by this share at most. */
const COPY_SHARE_MAX = 0.01
/** The marks only save writes and close a narrow race, so no request waits long for them. */
const MARK_TIMEOUT_MS = 250
/** A save takes less time than this between its read and its write. */
const ENDED_MARK_MS = 60_000
const EXTENDED_IDS_MAX = 10_000

/** A session as it was when `express-session` read or saved it. */
interface Snapshot {
  readonly id: string
  readonly maxAgeMs: number
  readonly data: string
}

export class CachedSessions implements Sessions {
  readonly #mesh: Mesh
  readonly #store: StoreClient
  readonly #cacheTtlMs: number
  readonly #copies: Cache<SessionData>
  /** Which sessions were extended or destroyed lately. An invalidation of the copies leaves them alone. */
  readonly #marks: Counter
  /** When the marks expire that this process has seen. Until then, it need not ask again. */
  readonly #extendedUntil = new LRUCache<string, number>({ max: EXTENDED_IDS_MAX })
  readonly #snapshots = new WeakMap<object, Snapshot>()

  constructor(mesh: Mesh, store: StoreClient, name: string, cacheTtlMs: number, near: boolean) {
    this.#mesh = mesh
    this.#store = store
    this.#cacheTtlMs = cacheTtlMs
    // A copy costs one query to load again, so it needs no backup. The pool of the store limits the queries. Each
    // load sets its own TTL, so processes with another `cacheTtl` declare the same cache.
    const loads = { negativeTtl: 0, errorBackoff: 0, jitter: 0, loadConcurrency: 100_000 }
    this.#copies = mesh.cache(name, { ...loads, ttl: '1m', near, backups: 0, persist: false })
    this.#marks = mesh.counter(`${name}-marks`, { ttl: ENDED_MARK_MS, backups: 0 })
  }

  async get(id: string): Promise<SessionData | undefined> {
    let failure: { readonly error: unknown } | undefined
    const load = (context: LoadContext<SessionData>): Promise<SessionData | undefined> =>
      this.#load(id, context).catch(error => {
        failure = { error }
        throw error
      })
    try {
      return await this.#copies.getOrSet(id, load)
    } catch (error) {
      // The mesh wraps the error of a loader, and the application expects that of its store.
      if (failure !== undefined) throw failure.error
      this.#mesh.reportFallback('a session was read from its store', error)
      return await this.#store.get(id)
    }
  }

  /** The copy keeps the types that the store returns, such as a `Date`. Some stores return the framework's objects. */
  async #load(id: string, context: LoadContext<SessionData>): Promise<SessionData | undefined> {
    const session = await this.#store.get(id)
    if (session === undefined) return undefined
    // `@fastify/session` ends a session whose cookie has expired, even if the store has a later one by then.
    const leftMs = leftMsOf(session)
    context.store({ ttl: exactTtl(Math.min(this.#copyMsOf(session), leftMs > 0 ? leftMs : Number.POSITIVE_INFINITY)) })
    return { ...Object.fromEntries(Object.entries(session)), cookie: plainCookie(session.cookie) }
  }

  restored(id: string, session: SessionData): void {
    this.#snapshots.set(session, { id, maxAgeMs: maxAgeMsOf(session), data: dataOf(session) })
  }

  async set(id: string, session: SessionData): Promise<void> {
    const before = this.#snapshots.get(session)
    if (leftMsOf(session) <= 0) return await this.destroy(id)
    await (before?.id === id
      ? this.#update(id, session, before)
      : this.#invalidateAfter(id, this.#store.call('set', id, session)))
    // The same request may save the session again after a logout, and that save must not restore it.
    if ('id' in session && session.id === id) this.restored(id, session)
  }

  #update(id: string, session: SessionData, before: Snapshot): Promise<unknown> | undefined {
    // With `resave: true`, every request saves its session.
    if (dataOf(session) === before.data) return this.touch(id, session)
    const keepsMaxAge = !hasNewMaxAge(session, before.maxAgeMs)
    return this.#save(id, session, keepsMaxAge, () => this.#replace(id, session, keepsMaxAge))
  }

  touch(id: string, session: SessionData): Promise<unknown> | undefined {
    const before = this.#snapshots.get(session)
    // A logout may change nothing but the cookie.
    if (leftMsOf(session) <= 0) return this.destroy(id)
    if (before !== undefined && hasNewMaxAge(session, before.maxAgeMs))
      return this.#save(id, session, false, () => this.#replaceCookie(id, session, false))
    return this.#extendOnce(id, session, () =>
      this.#store.has('touch') ? this.#store.call('touch', id, session) : this.#replaceCookie(id, session, true)
    )
  }

  /** Its extensions rewrite the cookie, because the framework takes the expiry from there and not from the store. */
  async saveGeneration(id: string, generation: string, session: SessionData): Promise<unknown> {
    if (leftMsOf(session) <= 0) return await this.#endGeneration(id, generation)
    const copy = checkGeneration(id, generation, await this.get(id))
    if (isOvertaken(session, copy.cookie?.expires)) keepLongerMaxAge(session, copy)
    const keepsMaxAge = !hasNewMaxAge(session, maxAgeMsOf(copy))
    if (!hasSameData(session, generation))
      return await this.#save(id, session, keepsMaxAge, () => this.#replace(id, session, keepsMaxAge, generation))
    if (hasShortenedCookie(session) || !haveSameCookie(session, copy))
      return await this.#save(id, session, keepsMaxAge, () => this.#replaceCookie(id, session, keepsMaxAge, generation))
    return await this.#extendOnce(id, session, () => this.#replaceCookie(id, session, true, generation))
  }

  async #endGeneration(id: string, generation: string): Promise<void> {
    checkGeneration(id, generation, await this.#store.get(id))
    await this.destroy(id)
  }

  async destroy(id: string): Promise<void> {
    await this.#marks
      .add(['ended', id], 1, { timeout: MARK_TIMEOUT_MS })
      .catch(error => this.#mesh.reportFallback('a logout was not announced to concurrent requests', error))
    await this.#invalidateAfter(id, this.#store.call('destroy', id))
  }

  clear(): Promise<unknown> {
    return this.#store.call('clear').finally(() => this.#copies.clear().catch(this.#reportStaleCopy))
  }

  // ── writes ──

  /** A write that has failed may have taken effect, so the copy is invalidated then too. */
  #invalidateAfter(id: string, write: Promise<unknown>): Promise<unknown> {
    return write.finally(() => this.#copies.invalidate(id).catch(this.#reportStaleCopy))
  }

  readonly #reportStaleCopy = (error: unknown): void =>
    this.#mesh.reportFallback('other processes may return an old session until their copy expires', error)

  /**
   * A new `maxAge` counts as an extension, and renews that mark. Otherwise a slower request would touch the session with
   * its old `maxAge`, and the mark of a longer one could block the extensions until the session has expired.
   */
  async #save(id: string, session: SessionData, keepsMaxAge: boolean, write: () => Promise<void>): Promise<void> {
    if (!keepsMaxAge)
      await this.#marks
        .set(['extended', id], 1, { ttl: exactTtl(this.#copyMsOf(session)), timeout: MARK_TIMEOUT_MS })
        .catch(error => this.#mesh.reportFallback('a new maxAge was not announced to concurrent requests', error))
    await this.#invalidateAfter(id, write())
  }

  /** `keepsMaxAge`: the request has set no `maxAge`, so a longer one in the store stays. */
  #replace(id: string, session: SessionData, keepsMaxAge: boolean, generation?: string): Promise<void> {
    return this.#rewrite(id, generation, stored => {
      if (keepsMaxAge) keepLongerMaxAge(session, stored)
      return session
    })
  }

  /** Keeps the stored data, which another request may have changed. */
  #replaceCookie(id: string, session: SessionData, keepsMaxAge: boolean, generation?: string): Promise<void> {
    return this.#rewrite(id, generation, stored => {
      if (keepsMaxAge) keepLongerMaxAge(session, stored)
      return { ...stored, cookie: session.cookie }
    })
  }

  /**
   * Writes a session only if it still exists. The `set` of a store would insert it again after a logout, or after
   * somebody has deleted its row while this request read a copy.
   *
   * A logout can also fall between the read and the write. It marks the session before it destroys it, so this request
   * then finds the mark, and destroys what it has written.
   */
  async #rewrite(
    id: string,
    generation: string | undefined,
    change: (stored: SessionData) => SessionData
  ): Promise<void> {
    const stored = await this.#store.get(id)
    if (generation !== undefined) checkGeneration(id, generation, stored)
    if (stored === undefined) return
    if (generation !== undefined && this.#store.has('compareAndSet')) {
      await this.#store.call('compareAndSet', id, generation, change(stored))
      return
    }
    await this.#store.call('set', id, change(stored))
    if (await this.#hasJustEnded(id)) await this.#invalidateAfter(id, this.#store.call('destroy', id))
  }

  async #hasJustEnded(id: string): Promise<boolean> {
    try {
      return (await this.#marks.get(['ended', id], { timeout: MARK_TIMEOUT_MS })) > 0
    } catch (error) {
      this.#mesh.reportFallback('a save was not checked for a concurrent logout', error)
      return false
    }
  }

  // ── extensions ──

  /**
   * The response waits for an extension, which could otherwise overtake the user's next request and undo its change. It
   * does not fail with it, so copies are still served while the store is down.
   */
  #extendOnce(id: string, session: SessionData, extend: () => Promise<unknown>): Promise<unknown> | undefined {
    const copyMs = this.#copyMsOf(session)
    const leftMs = (this.#extendedUntil.get(id) ?? 0) - Date.now()
    if (leftMs > 0 && leftMs <= copyMs) return undefined
    return this.#claimExtension(id, copyMs)
      .then(isFirst => isFirst && extend())
      .catch(error => {
        if (isSessionEnded(error)) throw error
        this.#mesh.reportFallback('a request has not extended its session', error)
      })
  }

  /**
   * True for one request in the whole mesh in that time. The request that has loaded the copy could not take this
   * task, because it may never touch its session, as a WebSocket does not.
   */
  async #claimExtension(id: string, forMs: number): Promise<boolean> {
    // Further requests of this process need not ask. That also limits the extensions while the mesh fails.
    this.#extendedUntil.set(id, Date.now() + forMs)
    try {
      const options = { ttl: exactTtl(forMs), timeout: MARK_TIMEOUT_MS }
      const { value, expiresAt } = await this.#marks.add(['extended', id], 1, options)
      this.#extendedUntil.set(id, Math.min(expiresAt, Date.now() + forMs))
      return value === 1
    } catch (error) {
      this.#mesh.reportFallback('each process extends its sessions by itself', error)
      return true
    }
  }

  #copyMsOf(session: SessionData): number {
    const shareMs = Math.ceil(maxAgeMsOf(session) * COPY_SHARE_MAX)
    return shareMs > 0 ? Math.min(shareMs, this.#cacheTtlMs) : this.#cacheTtlMs
  }
}
