/** The session store that an application already has, with promises instead of callbacks. */
import { isSessionEnded, type SessionData } from './session-data.ts'

type Callback = (error?: unknown, answer?: never) => void

/**
 * A store of `express-session` or `@fastify/session`, such as `connect-pg-simple` or `connect-redis`. The parameters
 * have the type `never` only so that the session and callback types of any store are accepted.
 */
export interface BackingStore {
  get(id: string, callback: never): unknown
  set(id: string, session: never, callback: never): unknown
  destroy(id: string, callback: never): unknown
}

export type Method = 'get' | 'set' | 'destroy' | 'touch' | 'compareAndSet' | 'all' | 'length' | 'clear' | 'on'
type Methods = { readonly [name in Method]?: (...args: unknown[]) => unknown }

export class StoreClient {
  readonly #store: Methods

  constructor(store: BackingStore) {
    this.#store = store as Methods
    const missing = (['get', 'set', 'destroy'] as const).filter(name => !this.has(name))
    if (missing.length === 0) return
    const got = typeof store === 'function' ? 'a class or a function' : `something without ${missing.join(', ')}`
    throw new TypeError(
      `Expected the option store of sessionStore to be a session store with the methods get, set and destroy, got ${got}. Write sessionStore(mesh, session.Store, { store: new PgStore({ pool }) }).`
    )
  }

  has(name: Method): boolean {
    return typeof this.#store?.[name] === 'function'
  }

  async get(id: string): Promise<SessionData | undefined> {
    try {
      return ((await this.call('get', id)) ?? undefined) as SessionData | undefined
    } catch (error) {
      if (isSessionEnded(error)) return undefined
      throw error
    }
  }

  /** Many stores return a promise as well, and some of those reject it without calling back. */
  call(name: Method, ...args: readonly unknown[]): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const callback: Callback = (error, answer) => (error ? reject(error) : resolve(answer))
      Promise.resolve(this.#store[name]?.(...args, callback)).catch(reject)
    })
  }

  on(event: string, listener: () => void): void {
    this.#store.on?.(event, listener)
  }
}
