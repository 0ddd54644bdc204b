/** A session store in virtual time, and the calls that the frameworks make for a request. */
import { EventEmitter } from 'node:events'
import session, { type Session, type Store } from 'express-session'
import { vi } from 'vitest'
import type { Mesh } from '../../../lib/index.ts'
import { type SessionOptions, type SessionStore, sessionStore } from '../../../lib/integrations/session.ts'
import type { Cluster } from '../../../lib/testing.ts'

type Callback = (error?: unknown, answer?: unknown) => void
type Stored = { readonly cookie: { readonly expires?: Date | null } }

export type OpenSession = Session & { user?: string; views?: number }

const QUERY_MS = 1

/** Like `connect-pg-simple`: `set` inserts or updates, and `touch` changes only the expiry beside the JSON. */
export class SimulatedStore extends EventEmitter {
  readonly rows = new Map<string, { readonly json: string; expiresAt: number }>()
  readonly queries: string[] = []
  /** While it is set, each query fails with it. */
  error: Error | undefined
  /** Runs before a `set` takes effect. */
  beforeSet: (() => Promise<unknown>) | undefined
  readonly #sleep: (ms: number) => Promise<void>

  constructor(sleep: (ms: number) => Promise<void>) {
    super()
    this.#sleep = sleep
  }

  get(id: string, callback: Callback): void {
    this.#query('get', callback, () => {
      const row = this.rows.get(id)
      return row !== undefined && row.expiresAt > Date.now() ? JSON.parse(row.json) : null
    })
  }

  set(id: string, stored: Stored, callback: Callback): void {
    const row = { json: JSON.stringify(stored), expiresAt: expiryOf(stored) }
    this.#query('set', callback, async () => {
      await this.beforeSet?.()
      this.rows.set(id, row)
    })
  }

  touch(id: string, stored: Stored, callback: Callback): void {
    this.#query('touch', callback, () => void Object.assign(this.rows.get(id) ?? {}, { expiresAt: expiryOf(stored) }))
  }

  destroy(id: string, callback: Callback): void {
    this.#query('destroy', callback, () => void this.rows.delete(id))
  }

  #query(name: string, callback: Callback, work: () => unknown): void {
    this.queries.push(name)
    const run = async (): Promise<unknown> => {
      await this.#sleep(QUERY_MS)
      if (this.error !== undefined) throw this.error
      return work()
    }
    run().then(answer => callback(null, answer), callback)
  }
}

function expiryOf({ cookie }: Stored): number {
  return cookie.expires ? new Date(cookie.expires).getTime() : Date.now() + 86_400_000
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
    return callbackOf(done => (this.store as SessionStore)[change ? 'set' : 'touch'](opened.id, opened, done))
  }

  async request(id: string, change?: object): Promise<OpenSession | undefined> {
    const opened = await this.open(id)
    if (opened !== undefined) await this.close(opened, change)
    return opened
  }
}
