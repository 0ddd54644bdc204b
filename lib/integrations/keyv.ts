/**
 * `cachemesh/keyv`: a store for keyv 5 and 6, and so for cacheable and cache-manager.
 *
 *   const prices = new Keyv({ store: keyvStore(mesh), namespace: 'prices' })
 *   prices.on('error', error => log.warn(error))
 *
 * A mesh that does not answer must not take the application down. So a failed or late read is a miss with an 'error'
 * event, and a late `set` continues in the background. A failed write rejects, and Keyv turns that into an 'error' event
 * and `false`.
 *
 * The store has no `disconnect`, because the mesh belongs to the application.
 */
import { EventEmitter } from 'node:events'
import { type Cache, type CacheOptions, type Mesh, PartialError, type SetOptions } from '../index.ts'
import { checkMesh } from './shared/check-mesh.ts'
import { exactTtl } from './shared/exact-ttl.ts'
import { shortKey } from './shared/short-key.ts'
import { briefRead, briefWrite } from './shared/waiting.ts'

/** The namespace is a separate part of the key, so that `clear` of 'a' does not affect the namespace 'a:b'. */
type StoreKey = readonly [namespace: string, key: string]
type OriginOption = 'load' | 'loadMany' | 'writer' | 'writerTimeout' | 'writeBehind' | 'keyFilter'

/** The options of the cache that keeps the values, and its name. */
export interface KeyvStoreOptions extends Omit<CacheOptions<unknown, StoreKey>, OriginOption | 'ttl'> {
  /** The name of the cache. Default 'keyv'. */
  name?: string | undefined
  /** How long a value lives if Keyv gives no TTL. Default 'forever'. */
  ttl?: CacheOptions<unknown, StoreKey>['ttl'] | undefined
}

/**
 * Creates a store for Keyv 5 or 6. Each `Keyv` instance needs its own store, because Keyv writes its namespace into it.
 * A read that fails or is too slow counts as a miss, and emits an `error` event.
 *
 * @example
 * import { keyvStore } from 'cachemesh/keyv'
 * import Keyv from 'keyv'
 *
 * const prices = new Keyv({ store: keyvStore(mesh), namespace: 'prices' })
 * prices.on('error', error => console.warn(error))
 */
export function keyvStore(mesh: Mesh, options: KeyvStoreOptions = {}): KeyvStore {
  checkMesh(mesh)
  const { name = 'keyv', ttl = 'forever', ...rest } = options
  return new KeyvStore(mesh, mesh.cache<unknown, StoreKey>(name, { ...rest, ttl }))
}

/**
 * The store that `keyvStore` returns. Only Keyv calls its methods, which are async because Keyv 6 recognizes a store by
 * that.
 */
export class KeyvStore extends EventEmitter<{ error: [unknown] }> {
  /** Keyv 5 has an `iterator` only for the dialects that it knows. */
  readonly opts = { dialect: 'redis' }
  /** Keyv sets it. */
  namespace: string | undefined = undefined
  readonly #mesh: Mesh
  readonly #cache: Cache<unknown, StoreKey>
  #isForKeyv6 = false

  constructor(mesh: Mesh, cache: Cache<unknown, StoreKey>) {
    super()
    this.#mesh = mesh
    this.#cache = cache
  }

  /** Only Keyv 6 reads this property. The store uses that to detect which result `deleteMany` must return. */
  get capabilities(): object {
    this.#isForKeyv6 = true
    return {}
  }

  async get<Value>(key: string): Promise<Value | undefined> {
    return this.#orMiss(this.#cache.get(this.#keyOf(key), briefRead()) as Promise<Value | undefined>, undefined)
  }

  async getMany<Value>(keys: string[]): Promise<(Value | undefined)[]> {
    const values = this.#cache.getMany(keys.map(this.#keyOf), briefRead(keys.length)) as Promise<(Value | undefined)[]>
    return this.#orMiss(
      values,
      keys.map(() => undefined)
    )
  }

  async has(key: string): Promise<boolean> {
    return this.#orMiss(this.#cache.has(this.#keyOf(key), briefRead()), false)
  }

  async hasMany(keys: string[]): Promise<boolean[]> {
    const found = await this.#orMiss(
      this.#cache.hasMany(keys.map(this.#keyOf), briefRead(keys.length)),
      keys.map(() => false)
    )
    return found.map(Boolean)
  }

  async set(key: string, value: unknown, ttlMs?: number): Promise<void> {
    await briefWrite(this.#mesh, 'Keyv', this.#cache.set(this.#keyOf(key), value, lifetimeOf(ttlMs)))
  }

  async setMany(entries: { key: string; value: unknown; ttl?: number }[]): Promise<void> {
    await this.#cache.setMany(entries.map(({ key, value, ttl }) => [this.#keyOf(key), value, lifetimeOf(ttl)]))
    // Keyv 5 returns this as its list of results, although its type for stores says void.
    return entries.map(() => true) as unknown as undefined
  }

  async delete(key: string): Promise<boolean> {
    return this.#cache.delete(this.#keyOf(key))
  }

  /**
   * Keyv 6 expects a result for each key. Keyv 5, whose type is used here, expects one boolean: whether all existed.
   */
  async deleteMany(keys: string[]): Promise<boolean> {
    const deleted = await this.#cache.deleteMany(keys.map(this.#keyOf))
    return this.#isForKeyv6 ? (deleted as unknown as boolean) : deleted.every(Boolean)
  }

  async clear(): Promise<void> {
    await this.#cache.clear({ prefix: [this.namespace ?? ''] })
  }

  async *iterator<Value>(namespace = this.namespace): AsyncGenerator<[string, Awaited<Value>], void> {
    for await (const [[, key], value] of this.#cache.entries({ prefix: [namespace ?? ''] })) {
      yield [key, value as Awaited<Value>]
    }
  }

  readonly #keyOf = (key: string): StoreKey => [this.namespace ?? '', shortKey(key)]

  async #orMiss<T>(reading: Promise<T>, miss: T): Promise<T> {
    try {
      return await reading
    } catch (error) {
      this.emit('error', error)
      return error instanceof PartialError ? (error.values as T) : miss
    }
  }
}

function lifetimeOf(ttlMs: number | undefined): SetOptions {
  return ttlMs === undefined ? {} : { ttl: exactTtl(ttlMs) }
}
