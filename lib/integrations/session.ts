/**
 * `cachemesh/session`: the sessions of `express-session` and `@fastify/session`, for all processes and without a server.
 *
 *   session({ store: sessionStore(mesh, session.Store), secret, resave: false, saveUninitialized: false })
 *
 * A session has a copy in a second process before its request is answered. So nobody is logged out if one process
 * crashes. If all processes end at once, all sessions are gone.
 */
import type { EventEmitter } from 'node:events'
import { callbackify } from 'node:util'
import { type Duration, type Mesh, MeshError } from '../index.ts'
import { checkMesh } from './check-mesh.ts'
import { exactTtl } from './exact-ttl.ts'
import { inTurn } from './in-turn.ts'
import { unlessWritten } from './unless-written.ts'

/** A save waits this long for earlier saves of its session. Each of them may take the whole timeout of a write. */
const TURN_MS_MAX = 10_000

export interface SessionOptions {
  /** The name of the cache in the mesh. Default 'sessions'. */
  readonly name?: string
  /** How long a session lives after its last request, if its cookie has no time of its own. Default '1d'. */
  readonly ttl?: Duration
}

type Done = (error?: unknown) => void
/** `never` accepts callbacks for the session type of any framework. */
type Answer = (error: unknown, answer?: never) => void

export interface SessionStore {
  get(id: string, callback: Answer): void
  set(id: string, session: object, callback?: Done): void
  /** `@fastify/session` saves with it. It fails with the code 'ENOENT' if the session was ended or regenerated. */
  compareAndSet(id: string, generation: string, session: object, callback?: Done): void
  destroy(id: string, callback?: Done): void
  touch(id: string, session: object, callback?: Done): void
  /** The cookies in it expire as they did when the session was last changed. */
  all(callback: Answer): void
  length(callback: Answer): void
  clear(callback?: Done): void
}

interface StoredSession {
  readonly cookie?: { expires?: Date | string | null }
  readonly __fastifySessionMetadata?: { readonly generation?: string }
}

/**
 * `Store` is the class that the store extends: `session.Store` for `express-session`, which needs its methods, and
 * `EventEmitter` for `@fastify/session`.
 */
export function sessionStore<Base extends EventEmitter>(
  mesh: Mesh,
  Store: abstract new () => Base,
  { name = 'sessions', ttl = '1d' }: SessionOptions = {}
): Base & SessionStore {
  checkMesh(mesh)
  if (typeof Store?.prototype?.on !== 'function') throw notStore(Store)
  // A near copy would keep a session alive for a moment after the user has logged out.
  const sessions = mesh.cache<string>(name, { ttl, backups: 1, backupAcks: 1, near: false, regions: 'copy' })

  const store: SessionStore = {
    get: (id, callback) =>
      answer(callback, async () => {
        const entry = await sessions.getEntry(id)
        return entry && withExpiry(JSON.parse(entry.value), entry.expiresAt)
      }),
    set: (id, session, callback) =>
      answer(callback, async () => {
        const lifetime = lifetimeOf(session, ttl)
        if (lifetime === 0) await sessions.delete(id)
        else await sessions.set(id, JSON.stringify(session), { ttl: lifetime }).catch(unlessWritten)
      }),
    compareAndSet: (id, generation, session, callback) =>
      answer(callback, async () => {
        const [text, lifetime] = [JSON.stringify(session), lifetimeOf(session, ttl)]
        const replace = (stored: string | undefined): string => {
          if (stored !== undefined && generationOf(id, JSON.parse(stored)) === generation) return text
          throw Object.assign(new Error('The session was ended or regenerated meanwhile.'), { code: 'ENOENT' })
        }
        const options = lifetime === 0 ? { expiresAt: 0 } : { ttl: lifetime }
        // Fastify saves in each request, and a page may send a hundred at once.
        const untilMs = performance.now() + TURN_MS_MAX
        await inTurn(`${name} ${id}`, async () => {
          if (performance.now() > untilMs) throw tooManySaves(name)
          await sessions.update(id, replace, options).catch(unlessWritten)
        })
      }),
    destroy: (id, callback) => answer(callback, () => sessions.delete(id)),
    touch: (id, session, callback) =>
      answer(callback, async () => {
        const lifetime = lifetimeOf(session, ttl)
        // A logout may change nothing but the cookie. Then `express-session` calls `touch`, and not `set`.
        if (lifetime === 0) await sessions.delete(id)
        // This happens in every request. If the new time is lost in a crash, the session ends a little earlier.
        else await sessions.touch(id, lifetime, { backupAcks: 0 })
      }),
    all: callback =>
      answer(callback, async () => {
        const all: [string, unknown][] = []
        for await (const [id, text] of sessions.entries()) all.push([id, JSON.parse(text)])
        return Object.fromEntries(all)
      }),
    length: callback => answer(callback, () => sessions.size()),
    clear: callback => answer(callback, () => sessions.clear())
  }
  return Object.assign(new (Store as new () => Base)(), store)
}

/** An error that the callback throws is thrown outside of the promise, as the frameworks expect. */
function answer(callback: Answer | Done | undefined, work: () => Promise<unknown>): void {
  callbackify(work)((callback ?? (() => {})) as (error: unknown, answer: unknown) => void)
}

/** A cookie whose time is no date counts as one without a time. The framework reports it when it writes the cookie. */
function lifetimeOf({ cookie }: StoredSession, ttl: Duration): Duration | 'forever' {
  const expiresAt = cookie?.expires ? new Date(cookie.expires).getTime() : Number.NaN
  if (Number.isNaN(expiresAt)) return ttl
  const leftMs = expiresAt - Date.now()
  return leftMs > 0 ? exactTtl(leftMs) : 0
}

function tooManySaves(cache: string): MeshError {
  const text = `A session was not saved, because its earlier saves took over ${TURN_MS_MAX} ms. Check the health of the mesh, and try again.`
  return new MeshError('ERR_MESH_OVERLOADED', text, { cache })
}

function generationOf(id: string, session: StoredSession): string {
  return session.__fastifySessionMetadata?.generation ?? id
}

/** `touch` changes only the time of the stored text, so the cookie in it may be older. */
function withExpiry(session: StoredSession, expiresAt: number): StoredSession {
  if (session.cookie?.expires) session.cookie.expires = new Date(expiresAt).toISOString()
  return session
}

function notStore(given: unknown): TypeError {
  const what = typeof given === 'function' ? `the function '${given.name}'` : String(given)
  return new TypeError(
    `Expected the second argument of sessionStore to be a class of session stores, got ${what}. Write sessionStore(mesh, session.Store) for express-session, or sessionStore(mesh, EventEmitter) for @fastify/session.`
  )
}
