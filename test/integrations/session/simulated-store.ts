/** A session store in virtual time, and the calls that the frameworks make for a request. */
import session, { type Session, type Store } from 'express-session'
import { vi } from 'vitest'
import type { Mesh } from '../../../lib/index.ts'
import { type SessionOptions, type SessionStore, sessionStore } from '../../../lib/integrations/session.ts'
import type { Cluster } from '../../../lib/testing.ts'

export type Callback = (error?: unknown, answer?: never) => void

export interface Stored {
  readonly cookie: { readonly expires?: Date | string | null | undefined; readonly originalMaxAge?: number | null }
  readonly __fastifySessionMetadata?: { readonly generation: string }
}

export interface Row {
  readonly json: string
  readonly expiresAt: number
}

/** The ways in which real stores differ. The defaults are those of `connect-pg-simple`. */
export interface Quirks {
  /**
   * - 'expiry' changes only the expiry beside the JSON, even of an expired row, as an `UPDATE` does.
   * - 'unexpired' does the same unless the row has expired, like `connect-redis`.
   * - 'cookie' also writes the cookie, like `session-file-store`.
   * - 'disabled' does nothing, as with the option `disableTouch`.
   */
  readonly touch?: 'expiry' | 'unexpired' | 'cookie' | 'disabled' | 'missing'
  readonly hasCompareAndSet?: boolean
  /** `destroy` confirms this long before the row is gone, like `connect-typeorm`. */
  readonly confirmsEarlyMs?: number
  /** The lifetime of a session whose cookie has none. */
  readonly ttlMs?: number
}

export type OpenSession = Session & { user?: string; views?: number }

const QUERY_MS = 1

export class SimulatedStore extends session.Store {
  readonly rows = new Map<string, Row>()
  readonly queries: string[] = []
  /** While it is set, reads get these rows, as from a replica that lags. */
  replica: ReadonlyMap<string, Row> | undefined
  /** While it is set, each query fails with it. */
  error: Error | undefined
  /** Runs before a query takes effect. */
  before: { [query: string]: (() => Promise<unknown>) | undefined } = {}
  readonly #sleep: (ms: number) => Promise<void>
  readonly #quirks: Quirks

  constructor(sleep: (ms: number) => Promise<void>, quirks: Quirks = {}) {
    super()
    this.#sleep = sleep
    this.#quirks = quirks
    if (quirks.touch === 'missing') Object.assign(this, { touch: undefined })
    if (quirks.hasCompareAndSet !== true) Object.assign(this, { compareAndSet: undefined })
  }

  get(id: string, callback: Callback): void {
    this.#query('get', callback, () => this.unexpired(id, this.replica) ?? null)
  }

  set(id: string, stored: Stored, callback: Callback): void {
    const row = this.#rowOf(stored)
    this.#query('set', callback, () => void this.rows.set(id, row))
  }

  compareAndSet(id: string, generation: string, stored: Stored, callback: Callback): void {
    const row = this.#rowOf(stored)
    this.#query('compareAndSet', callback, () => {
      if (this.unexpired(id)?.__fastifySessionMetadata?.generation !== generation)
        throw Object.assign(new Error('The session has ended.'), { code: 'ENOENT' })
      this.rows.set(id, row)
    })
  }

  override touch(id: string, stored: Stored, callback: Callback): void {
    const { touch = 'expiry' } = this.#quirks
    const touched = this.#rowOf(stored)
    this.#query('touch', callback, () => {
      const row = this.rows.get(id)
      if (row === undefined || touch === 'disabled' || (touch !== 'expiry' && !this.unexpired(id))) return
      const withCookie = () => JSON.stringify({ ...JSON.parse(row.json), cookie: JSON.parse(touched.json).cookie })
      this.rows.set(id, { json: touch === 'cookie' ? withCookie() : row.json, expiresAt: touched.expiresAt })
    })
  }

  destroy(id: string, callback: Callback): void {
    const { confirmsEarlyMs = 0 } = this.#quirks
    const remove = () => void this.rows.delete(id)
    this.#query(
      'destroy',
      callback,
      confirmsEarlyMs > 0 ? () => void this.#sleep(confirmsEarlyMs).then(remove) : remove
    )
  }

  unexpired(id: string, rows: ReadonlyMap<string, Row> = this.rows): Stored | undefined {
    const row = rows.get(id)
    return row !== undefined && row.expiresAt > Date.now() ? JSON.parse(row.json) : undefined
  }

  #rowOf(stored: Stored): Row {
    const { expires } = stored.cookie
    const expiresAt = expires ? new Date(expires).getTime() : Date.now() + (this.#quirks.ttlMs ?? 86_400_000)
    return { json: JSON.stringify(stored), expiresAt }
  }

  #query(name: string, callback: Callback, work: () => unknown): void {
    this.queries.push(name)
    const run = async (): Promise<unknown> => {
      await this.#sleep(QUERY_MS)
      await this.before[name]?.()
      if (this.error !== undefined) throw this.error
      return work()
    }
    run().then(answer => callback(null, answer as never), callback)
  }
}

/** Lets `Date.now` follow the virtual time, and gives all members the same wall clock. */
export async function shareClock(t: Cluster): Promise<void> {
  await t.run('8s')
  const wallMsOf = (index: number) => t.partsOf(index).meshClock.wallOf(t.partsOf(index).meshClock.now())
  const aheadMs = wallMsOf(0) - t.now
  vi.spyOn(Date, 'now').mockImplementation(() => Math.round(t.now + aheadMs))
  for (const index of t.meshes.keys()) t.jumpClock(index, wallMsOf(0) - wallMsOf(index))
  await t.run('8s')
}

export function callbackOf<T>(method: (callback: (error: unknown, answer?: never) => void) => unknown): Promise<T> {
  return new Promise<T>((resolve, reject) => {
    method((error, answer) => (error ? reject(error) : resolve(answer as T)))
  })
}

/** One process of an application with `express-session`. */
export class Application {
  readonly store: Store & SessionStore

  constructor(mesh: Mesh, options: SessionOptions) {
    this.store = sessionStore(mesh, session.Store, options)
  }

  logIn(id: string, maxAgeMs: number): Promise<void> {
    const cookie = { expires: new Date(Date.now() + maxAgeMs), originalMaxAge: maxAgeMs }
    return callbackOf(done => (this.store as SessionStore).set(id, { cookie, user: 'Ann', views: 0 }, done))
  }

  logOut(id: string): Promise<void> {
    return callbackOf(done => this.store.destroy(id, done))
  }

  open(id: string): Promise<OpenSession | undefined> {
    return callbackOf(done => this.store.load(id, done as never))
  }

  /** Ends a request, as the middleware does. */
  close(opened: OpenSession, change?: object): Promise<void> {
    Object.assign(opened, change).touch()
    if (change === undefined && this.store.touch === undefined) return Promise.resolve()
    return callbackOf(done => (this.store as SessionStore)[change ? 'set' : 'touch'](opened.id, opened, done))
  }

  async request(id: string, change?: object): Promise<OpenSession | undefined> {
    const opened = await this.open(id)
    if (opened !== undefined) await this.close(opened, change)
    return opened
  }
}
