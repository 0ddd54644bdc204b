/**
 * Sessions that live only in the mesh, each as JSON in a cache.
 *
 * A session has a copy in a second process before its request is answered. So nobody is logged out if one process
 * crashes. If all processes exit at once, all sessions are lost.
 *
 * Most requests only read their session, and need no message: a near copy answers, and the expiry is extended only
 * when that is worth a write.
 */
import type { Cache, Duration, Mesh } from '../../index.ts'
import { durationMsOf } from '../shared/duration.ts'
import { exactTtl } from '../shared/exact-ttl.ts'
import { unlessWritten } from '../shared/unless-written.ts'
import {
  checkGeneration,
  dataOf,
  hasLongerMaxAge,
  hasNewMaxAge,
  hasSameData,
  haveSameCookie,
  isOvertaken,
  keepLongerMaxAge,
  leftMsOf,
  maxAgeMsOf,
  type SessionData,
  type Sessions,
  sessionEnded
} from './session-data.ts'

/** A request that would move the expiry by less than this share of the lifetime writes nothing. */
const EXTENSION_SHARE_MIN = 0.01

/** `apply` stores the string as bytes. */
type Json = string | Buffer

/** A session as it was when `express-session` read or saved it. */
interface Snapshot {
  readonly id: string
  readonly maxAgeMs: number
  /** The expiry in the mesh. A cookie without a lifetime does not show it. */
  readonly expiresAt: number | undefined
}

export class MeshSessions implements Sessions {
  readonly #cache: Cache<Json>
  readonly #mesh: Mesh
  readonly #ttlMs: number
  readonly #snapshots = new WeakMap<object, Snapshot>()
  /** The expiry of each object that `get` has returned, until `express-session` makes a session of it. */
  readonly #expiries = new WeakMap<object, number>()

  constructor(mesh: Mesh, name: string, ttl: Duration, near: boolean) {
    this.#mesh = mesh
    this.#cache = mesh.cache<Json>(name, { ttl, near, regions: 'copy' })
    // The cache has checked the ttl, so only 'forever' is no duration.
    this.#ttlMs = durationMsOf(ttl, 'the ttl of sessions') || Number.POSITIVE_INFINITY
  }

  /** An extension changes only the TTL of the stored string, so the cookie's expiry is taken from the entry. */
  async get(id: string): Promise<SessionData | undefined> {
    const entry = await this.#cache.getEntry(id)
    if (entry === undefined) return undefined
    const session = parse(entry.value)
    if (session.cookie?.expires) session.cookie.expires = new Date(entry.expiresAt)
    this.#expiries.set(session, entry.expiresAt)
    return session
  }

  restored(id: string, session: SessionData, read: SessionData): void {
    this.#snapshots.set(session, { id, maxAgeMs: maxAgeMsOf(session), expiresAt: this.#expiries.get(read) })
  }

  async set(id: string, session: SessionData): Promise<unknown> {
    const lifetimeMs = this.#lifetimeMsOf(session)
    const before = this.#snapshots.get(session)
    if (lifetimeMs === 0) return await this.#cache.delete(id).catch(unlessWritten)
    if (before?.id === id) return await this.#replaceIfThere(id, session, before).catch(unlessWritten)
    await this.#cache.set(id, JSON.stringify(session), { ttl: exactTtl(lifetimeMs) }).catch(unlessWritten)
    // The same request may save the session again after a logout, and that save must not restore it.
    if ('id' in session && session.id === id) this.restored(id, session, session)
    return undefined
  }

  touch(id: string, session: SessionData): Promise<unknown> | undefined {
    const lifetimeMs = this.#lifetimeMsOf(session)
    const before = this.#snapshots.get(session)
    // A logout may change nothing but the cookie.
    if (lifetimeMs === 0) return this.#cache.delete(id)
    if (before !== undefined && hasNewMaxAge(session, before.maxAgeMs))
      return this.#replaceCookie(id, session).catch(unlessWritten)
    if (before?.id !== id) this.#inBackground(this.#setLifetime(id, lifetimeMs))
    else if (!endsNear(before.expiresAt, lifetimeMs)) this.#inBackground(this.#extend(id, session, lifetimeMs))
    return undefined
  }

  saveGeneration(id: string, generation: string, session: SessionData): Promise<unknown> {
    return this.#saveGeneration(id, generation, session).catch(unlessWritten)
  }

  /** A request that has only read the data saves only its cookie, because another one may have changed the data. */
  async #saveGeneration(id: string, generation: string, session: SessionData): Promise<unknown> {
    const entry = await this.#cache.getEntry(id)
    if (entry === undefined) throw sessionEnded()
    const stored = checkGeneration(id, generation, parse(entry.value))
    const isCookieOnly = hasSameData(session, generation)
    if (isOvertaken(session, entry.expiresAt)) keepLongerMaxAge(session, stored)
    const lifetimeMs = this.#lifetimeMsOf(session)
    // If only the expiry has changed, extend it. A full write would override an earlier logout in another region or on
    // the other side of a split, and an extension does not.
    const isUnchanged = (isCookieOnly || dataOf(session) === dataOf(stored)) && haveSameCookie(session, stored)
    if (isUnchanged && lifetimeMs > 0) {
      if (!endsNear(entry.expiresAt, lifetimeMs)) this.#inBackground(this.#setLifetime(id, lifetimeMs))
      return undefined
    }
    const options = lifetimeMs === 0 ? { expiresAt: 0 } : { ttl: exactTtl(lifetimeMs) }
    const replacing = (old: SessionData): string =>
      JSON.stringify(isCookieOnly ? { ...old, cookie: session.cookie } : session)
    // Unlike `update`, this needs no second read, and the near copy of this process gets the new value.
    if (await this.#cache.compareAndSet(id, entry.version, replacing(stored), options)) return undefined
    const replace = (json?: Json) => replacing(checkGeneration(id, generation, json ? parse(json) : undefined))
    return await this.#cache.update(id, replace, options)
  }

  destroy(id: string): Promise<unknown> {
    return this.#cache.delete(id)
  }

  clear(): Promise<unknown> {
    return this.#cache.clear()
  }

  async all(): Promise<Record<string, SessionData>> {
    const all: [string, SessionData][] = []
    for await (const [id, text] of this.#cache.entries()) all.push([id, parse(text)])
    return Object.fromEntries(all)
  }

  length(): Promise<number> {
    return this.#cache.size()
  }

  /** Another request may have raised the `maxAge` since this one has read the session, so it is read again. */
  async #extend(id: string, session: SessionData, lifetimeMs: number): Promise<void> {
    const json = await this.#cache.get(id)
    if (json !== undefined && !hasLongerMaxAge(parse(json), session)) await this.#setLifetime(id, lifetimeMs)
  }

  #setLifetime(id: string, lifetimeMs: number): Promise<unknown> {
    return this.#cache.touch(id, exactTtl(lifetimeMs), { backupAcks: 0 })
  }

  /** If an extension is lost, the next request repeats it. */
  #inBackground(extension: Promise<unknown>): void {
    extension.catch(error => this.#mesh.reportFallback('a request has not extended its session', error))
  }

  /** A request may complete after a logout. Its save must not bring the session back. */
  async #replaceIfThere(id: string, session: SessionData, before: Snapshot): Promise<void> {
    const leftMs = leftMsOf(session)
    const lifetime = Number.isNaN(leftMs) ? [] : ['PX', Math.max(1, leftMs)]
    const replaced = await this.#cache.apply(id, 'SET', JSON.stringify(session), 'XX', 'GET', ...lifetime)
    if (!Buffer.isBuffer(replaced) || hasNewMaxAge(session, before.maxAgeMs)) return
    // The usual case needs no parsing.
    if (replaced.includes(`"originalMaxAge":${session.cookie?.originalMaxAge},`)) return
    const stored = parse(replaced)
    if (!hasLongerMaxAge(stored, session)) return
    keepLongerMaxAge(session, stored)
    await this.#replaceCookie(id, session)
  }

  /** Keeps the stored data, which another request may have changed. A session that was destroyed stays so. */
  #replaceCookie(id: string, session: SessionData): Promise<unknown> {
    const replace = (json: Json | undefined) => json && JSON.stringify({ ...parse(json), cookie: session.cookie })
    return this.#cache.update(id, replace, { ttl: exactTtl(this.#lifetimeMsOf(session)) })
  }

  #lifetimeMsOf(session: SessionData): number {
    const leftMs = leftMsOf(session)
    return Number.isNaN(leftMs) ? this.#ttlMs : Math.max(0, leftMs)
  }
}

/** The decision rests on the stored expiry, so it is the same in every process. */
function endsNear(expiresAt: number | undefined, lifetimeMs: number): boolean {
  const leftMs = (expiresAt ?? Number.NaN) - Date.now()
  return leftMs === lifetimeMs || Math.abs(leftMs / lifetimeMs - 1) < EXTENSION_SHARE_MIN
}

function parse(json: Json): SessionData {
  return JSON.parse(String(json))
}
