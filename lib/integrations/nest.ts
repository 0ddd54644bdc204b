/**
 * `cachemesh/nest`: one cache for all processes of a Nest application, in place of `CacheModule`.
 *
 *   @Module({ imports: [MeshModule.forRoot({ name: 'shop', isGlobal: true })] })
 *
 * `CACHE_MANAGER`, `CacheInterceptor`, `@CacheKey` and `@CacheTTL` of `@nestjs/cache-manager` work as before. But `wrap`
 * calls its function once in the whole mesh, and not once in each process.
 *
 * Failures follow cache-manager. A read that fails or is late is a miss, and a late `set` continues in the background. A
 * write that fails rejects, because the old value may still be there. If the mesh cannot answer, `wrap` calls its
 * function, once at a time in each process.
 */
import { EventEmitter } from 'node:events'
// Nest identifies a provider by its class, so this must be a value import.
import { CACHE_MANAGER, Cache } from '@nestjs/cache-manager'
import { type DynamicModule, type FactoryProvider, Inject, type ModuleMetadata } from '@nestjs/common'
import {
  type CacheOptions,
  type Duration,
  type Entry,
  isMeshError,
  type LoadContext,
  type Mesh,
  type Cache as MeshCache,
  type MeshOptions,
  sharedMesh
} from '../index.ts'
import { isClientError, original, portable, thrownElsewhere } from './nest/exceptions.ts'
import { checkMesh } from './shared/check-mesh.ts'
import { exactTtl } from './shared/exact-ttl.ts'
import { addUser, leaveIfLast } from './shared/mesh-users.ts'
import { shortKey } from './shared/short-key.ts'
import { briefRead, briefWrite } from './shared/waiting.ts'

/** Injects the mesh, for counters, topics and further caches: `@Inject(MESH) mesh: Mesh`. */
export const MESH = 'CACHEMESH'
const OPTIONS = 'CACHEMESH_OPTIONS'
/** The name in the mesh of the cache behind `CACHE_MANAGER`. */
const CACHE_NAME = 'nest'

export type CacheManagerOptions = Partial<Omit<CacheOptions<unknown, string>, 'load' | 'loadMany' | 'keyFilter'>>

/** The options of `createMesh`, such as `classes` for your entities, and those of the cache behind `CACHE_MANAGER`. */
export interface MeshModuleOptions extends MeshOptions {
  /** Default `{ ttl: 'forever' }`, as in cache-manager. */
  readonly cache?: CacheManagerOptions
}

export interface MeshModuleAsyncOptions extends Pick<ModuleMetadata, 'imports'> {
  /** Returns the options of the module, or a promise of them. */
  readonly useFactory: FactoryProvider<MeshModuleOptions>['useFactory']
  /** The providers that are passed to `useFactory`. */
  readonly inject?: FactoryProvider['inject']
  /** True provides the cache and the mesh to all modules. Default false. */
  readonly isGlobal?: boolean
}

/**
 * A Nest module that provides `CACHE_MANAGER` and `MESH`. With `app.close()` or `enableShutdownHooks()`, it leaves the
 * mesh once the server has closed. Otherwise the mesh leaves by itself when the process ends.
 */
export class MeshModule {
  readonly #mesh: Mesh

  constructor(mesh: Mesh) {
    this.#mesh = mesh
  }

  /**
   * Configures the module with fixed options. With `isGlobal`, all modules can inject the cache and the mesh.
   *
   * @example
   * import { Module } from '@nestjs/common'
   * import { MeshModule } from 'cachemesh/nest'
   *
   * @Module({ imports: [MeshModule.forRoot({ name: 'shop', cache: { ttl: '10m' } })] })
   * export class AppModule {}
   */
  static forRoot({ isGlobal = false, ...options }: MeshModuleOptions & { isGlobal?: boolean }): DynamicModule {
    return MeshModule.forRootAsync({ isGlobal, useFactory: () => options })
  }

  /**
   * Configures the module with options from a factory, which may be async and may inject other providers.
   *
   * @example
   * import { MeshModule } from 'cachemesh/nest'
   *
   * const meshModule = MeshModule.forRootAsync({
   *   inject: ['CONFIG'],
   *   useFactory: (config: { meshSecret: string }) => ({ name: 'shop', secret: config.meshSecret })
   * })
   */
  static forRootAsync({ useFactory, inject = [], imports = [], isGlobal }: MeshModuleAsyncOptions): DynamicModule {
    if (typeof useFactory !== 'function') {
      throw new TypeError(
        `Expected useFactory of MeshModule.forRootAsync to be a function, got ${typeof useFactory}. Write { useFactory: () => ({ name: 'shop' }) }.`
      )
    }
    const providers = [
      { provide: OPTIONS, useFactory, inject },
      { provide: MESH, useFactory: meshOf, inject: [OPTIONS] },
      { provide: CACHE_MANAGER, useFactory: cacheManagerOf, inject: [MESH, OPTIONS] },
      { provide: Cache, useExisting: CACHE_MANAGER }
    ]
    const exports = [MESH, CACHE_MANAGER, Cache]
    return { module: MeshModule, global: isGlobal === true, imports, providers, exports }
  }

  /**
   * Not in the constructor, because Nest also makes modules that it never shuts down.
   *
   * @hidden
   */
  onModuleInit(): void {
    addUser(this.#mesh, this)
  }

  /**
   * Nest calls it when the server has closed, but only after `app.close()` or with `enableShutdownHooks()`.
   *
   * @hidden
   */
  async onApplicationShutdown(): Promise<void> {
    await leaveIfLast(this.#mesh, this)
  }
}
Inject(MESH)(MeshModule, undefined, 0)

/** Several modules may import this one, as they do with `CacheModule`. They share the mesh. */
function meshOf({ cache: _, ...options }: MeshModuleOptions): Promise<Mesh> {
  return sharedMesh(options)
}

function cacheManagerOf(mesh: Mesh, { cache }: MeshModuleOptions): Cache {
  return new MeshCacheManager(mesh, cache)
}

/** As in cache-manager 8, `null` never expires, and a TTL of 0 or less deletes the key. */
type FixedTtl = number | null | undefined
type Ttl = FixedTtl | ((value: never) => FixedTtl)
interface Item<T> {
  key: string
  value: T
  ttl?: FixedTtl
}
interface WrapOptions {
  readonly ttl?: Ttl
  readonly refreshThreshold?: Ttl
  readonly raw?: boolean
}

/**
 * Matches the behaviour of cache-manager: failures are not cached, and a function may run for long. Concurrency is
 * practically unlimited, because one function may wait for another one of the same cache.
 */
const LIKE_CACHE_MANAGER = { errorBackoff: 0, loadTimeout: '1m', loadConcurrency: 1_000_000 } as const

/**
 * The provider behind `CACHE_MANAGER`. It implements the `Cache` interface of cache-manager. Its methods are bound, so
 * you can destructure them.
 */
export class MeshCacheManager implements Cache {
  /** There is no Keyv behind this cache. */
  readonly stores: Cache['stores'] = []
  readonly #events = new EventEmitter()
  readonly #mesh: Mesh
  readonly #cache: MeshCache<unknown>
  /** The versions of values that were refreshed, so that no process does it again. */
  readonly #refreshes: MeshCache<true, [key: string, version: string]>
  readonly #ttl: Duration | 'forever'
  /** The functions of `wrap` that run in this process, by key. */
  readonly #running = new Map<string, Promise<unknown>>()

  constructor(mesh: Mesh, options: CacheManagerOptions = {}) {
    checkMesh(mesh)
    const { isExpectedError = isClientError, loadTimeout = LIKE_CACHE_MANAGER.loadTimeout } = options
    const ttl = options.ttl === 0 || options.ttl === undefined ? 'forever' : options.ttl
    this.#mesh = mesh
    this.#ttl = ttl
    const loading = {
      loadTimeout,
      isExpectedError: (error: unknown) => isExpectedError(original(error) as never)
    }
    this.#cache = mesh.cache<unknown>(CACHE_NAME, { ...LIKE_CACHE_MANAGER, ...options, ...loading, ttl })
    this.#refreshes = mesh.cache(`${CACHE_NAME} refreshes`, { ...LIKE_CACHE_MANAGER, ...loading, ttl: '10s' })
  }

  get = <T>(key: string): Promise<T | undefined> =>
    this.#read('get', { key }, async () => (await this.#cache.get(shortKey(key), briefRead())) as T | undefined)

  mget = async <T>(keys: string[]): Promise<(T | undefined)[]> => {
    const values = await this.#read('mget', { keys }, () =>
      this.#cache.getMany(keys.map(shortKey), briefRead(keys.length))
    )
    return (values ?? keys.map(() => undefined)) as (T | undefined)[]
  }

  ttl = async (key: string): Promise<number | undefined> => endOf(await this.#entry(key))

  set = <T>(key: string, value: T, ttl?: FixedTtl): Promise<T> =>
    this.#write('set', { key, value }, value, () => this.#put(key, value, ttl))

  mset = <T>(list: Item<T>[]): Promise<Item<T>[]> => this.#write('mset', { list }, list, () => this.#putAll(list))

  del = (key: string): Promise<boolean> => this.#write('del', { key }, true, () => this.#cache.delete(shortKey(key)))

  mdel = (keys: string[]): Promise<boolean> =>
    this.#write('mdel', { keys }, true, () => this.#cache.deleteMany(keys.map(shortKey)))

  clear = (): Promise<boolean> => this.#write('clear', undefined, true, () => this.#cache.clear())

  on: Cache['on'] = (event, listener) => this.#events.on(event, listener)

  off: Cache['off'] = (event, listener) => this.#events.off(event, listener)

  /** Does nothing. The mesh has other users, and the module leaves it on shutdown. */
  disconnect = async (): Promise<undefined> => undefined

  cacheId = (): string => CACHE_NAME

  wrap = (async (key: string, fn: () => unknown, second?: Ttl | WrapOptions, third?: Ttl) => {
    const options: WrapOptions =
      typeof second === 'object' && second !== null ? second : { ttl: second, refreshThreshold: third }
    const { refreshThreshold, raw } = options
    const entry = refreshThreshold === undefined && raw !== true ? undefined : await this.#entry(key)
    const value = entry === undefined ? await this.#load(key, fn, options) : entry.value
    const thresholdMs = numberOf(refreshThreshold, value) ?? 0
    if (entry !== undefined && entry.expiresAt - Date.now() < thresholdMs) void this.#refresh(key, fn, options, entry)
    return raw === true ? { value, expires: endOf(entry ?? (await this.#entry(key))) } : value
  }) as Cache['wrap']

  /** The caller whose own function has run gets its result or its original error, even if the mesh then fails. */
  async #load(key: string, fn: () => unknown, { ttl }: WrapOptions): Promise<unknown> {
    let own: Promise<unknown> | undefined
    const load = ({ store }: LoadContext): Promise<unknown> => {
      own = this.#run(key, async () => {
        const value = await fn()
        store({ ttl: this.#ttlOf(ttl, value) })
        return value
      })
      return own.catch(error => Promise.reject(portable(error)))
    }
    try {
      return await this.#cache.getOrSet(shortKey(key), load)
    } catch (error) {
      // An error that is not a `MeshError` is an expected error of the function.
      const isFinal = !isMeshError(error) || FINAL.some(code => error.code === code)
      if (!isFinal) this.#events.emit('get', { key, error })
      if (own === undefined && isFinal) throw thrownElsewhere(error as Error)
      if (own === undefined) return this.#running.get(key) ?? this.#run(key, fn)
      return own
    }
  }

  /** Registers the running function, so that callers share it while the mesh fails, and do not flood the origin. */
  #run(key: string, fn: () => unknown): Promise<unknown> {
    const run = (async () => fn())()
    this.#running.set(key, run)
    const ended = (): void => {
      if (this.#running.get(key) === run) this.#running.delete(key)
    }
    run.then(ended, ended)
    return run
  }

  /** Replaces a value that soon expires. One process of the mesh does so for each version of the value. */
  async #refresh(key: string, fn: () => unknown, { ttl }: WrapOptions, { version }: Entry<unknown>): Promise<void> {
    let ownError: unknown
    const load = async (): Promise<true> => {
      try {
        const value = await fn()
        // Compare-and-set, so that a write or delete made in the meantime wins.
        await this.#cache.compareAndSet(shortKey(key), version, value, { ttl: this.#ttlOf(ttl, value) })
        this.#events.emit('refresh', { key, value })
        return true
      } catch (error) {
        ownError = error
        throw error
      }
    }
    try {
      await this.#refreshes.getOrSet([shortKey(key), version], load)
    } catch (error) {
      // The mesh throws a copy, which has lost its class.
      this.#events.emit('refresh', { key, error: ownError ?? error })
    }
  }

  #entry(key: string): Promise<Entry<unknown> | undefined> {
    return this.#read('ttl', { key }, () => this.#cache.getEntry(shortKey(key), briefRead()))
  }

  #put(key: string, value: unknown, ttl: FixedTtl): Promise<unknown> {
    if (isDeletion({ key, value, ttl })) return this.#cache.delete(shortKey(key))
    const writing = this.#cache.set(shortKey(key), value, { ttl: this.#ttlOf(ttl, value) })
    return briefWrite(this.#mesh, 'Nest', writing).catch(error => this.#leaveUncached([shortKey(key)], error))
  }

  /**
   * A value that cannot be encoded is no failure of the request. A rejection would make `CacheInterceptor` log a stack
   * trace for each one. The old values must still go.
   */
  #leaveUncached(keys: readonly string[], error: unknown): Promise<unknown> {
    if (!isMeshError(error, 'ERR_MESH_VALUE')) throw error
    this.#mesh.warn('CACHEMESH_NOT_CACHED', `Nest has not cached a result: ${error.message}`, 'Nest')
    return this.#cache.deleteMany(keys)
  }

  /** The last entry of a key counts. */
  #putAll(list: readonly Item<unknown>[]): Promise<unknown> {
    const entries = [...new Map(list.map(entry => [shortKey(entry.key), entry]))]
    const written = entries.filter(([, item]) => !isDeletion(item))
    return Promise.all([
      this.#cache
        .setMany(written.map(([key, { value, ttl }]) => [key, value, { ttl: this.#ttlOf(ttl, value) }]))
        .catch(error =>
          this.#leaveUncached(
            written.map(([key]) => key),
            error
          )
        ),
      this.#cache.deleteMany(entries.filter(([, item]) => isDeletion(item)).map(([key]) => key))
    ])
  }

  #ttlOf(ttl: Ttl, value: unknown): Duration | 'forever' {
    const ttlMs = numberOf(ttl, value)
    if (ttlMs === undefined) return this.#ttl
    return ttlMs === null ? 'forever' : exactTtl(ttlMs)
  }

  async #read<T>(event: string, asked: object, read: () => Promise<T>): Promise<T | undefined> {
    try {
      const value = await read()
      if (value !== undefined) this.#events.emit(event, { ...asked, [event === 'mget' ? 'values' : 'value']: value })
      return value
    } catch (error) {
      this.#events.emit(event, { ...asked, error })
      return undefined
    }
  }

  async #write<T>(event: string, about: Written | undefined, result: T, write: () => Promise<unknown>): Promise<T> {
    try {
      // A function in flight may have read the old row, so callers after this write must not share it.
      for (const key of about === undefined ? this.#running.keys() : keysIn(about)) this.#running.delete(key)
      await write()
      this.#events.emit(event, about)
      return result
    } catch (error) {
      this.#events.emit(event, about === undefined ? error : { ...about, error })
      throw error
    }
  }
}

type Written = { key: string; value?: unknown } | { keys: string[] } | { list: { key: string }[] }

function keysIn(written: Written): string[] {
  if ('list' in written) return written.list.map(({ key }) => key)
  return 'keys' in written ? written.keys : [written.key]
}

/** After these errors, `wrap` does not call its function: the call is wrong, or the origin has failed or is busy. */
const FINAL = ['ERR_MESH_OPTION', 'ERR_MESH_KEY', 'ERR_MESH_LOAD', 'ERR_MESH_BACKOFF', 'ERR_MESH_OVERLOADED'] as const

function numberOf(ttl: Ttl, value: unknown): FixedTtl {
  return typeof ttl === 'function' ? ttl(value as never) : ttl
}

/** Undefined is a miss, as in cache-manager. */
function isDeletion({ value, ttl }: Item<unknown>): boolean {
  return value === undefined || (typeof ttl === 'number' && ttl <= 0)
}

function endOf(entry: Entry<unknown> | undefined): number | undefined {
  return entry?.expiresAt === Number.POSITIVE_INFINITY ? undefined : entry?.expiresAt
}
