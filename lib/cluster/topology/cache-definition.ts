/**
 * The definition of a declared cache, and the types of the functions that an application gives it.
 *
 * Name and version identify a cache in the mesh. Another version is another cache. So a rolling deploy that changes the
 * shape of the values never mixes two shapes.
 */

import type { Key } from '../../base/codec/keys.ts'
import { encodeTags, NO_TAGS } from '../../base/codec/tags.ts'
import type { ValueCodec } from '../../base/codec/values.ts'
import { MeshError } from '../../base/errors.ts'
import type { CacheCounters } from '../../base/observe/cache-counters.ts'
import type { Within } from '../../base/ports/tracing.ts'
import { Signal } from '../../base/signal.ts'
import { interned } from '../../base/strings.ts'
import type { Duration } from '../../base/units.ts'
import { arePlain, type LifetimeTerms } from '../../store/lifetime.ts'
import type { RegionMode } from '../../store/region-mode.ts'
import { NO_VERSION } from '../placement/partitioner.ts'
import type { LoadReason } from '../rpc/messages.ts'

export const DEFAULT_LOAD_TIMEOUT = '10s'

/** A value or a promise of it. Callbacks with this return type, such as loaders, may be synchronous or async. */
export type Awaitable<T> = T | PromiseLike<T>

/** The version of a value: a safe integer in base 36, as a string. Later versions are greater. It can serve as an ETag. */
export type Version = string & { readonly __version: unique symbol }

/** A cached value with its metadata, as `getEntry` returns it. */
export interface Entry<V> {
  /** The cached value. */
  readonly value: V
  /** Its version, which you can pass to `compareAndSet`. */
  readonly version: Version
  /**
   * The end of its freshness, comparable with `Date.now()` on this machine. `Infinity` means never. A value that is not
   * stored has expired already. But a value that this process has just loaded for another primary shows its full TTL.
   */
  readonly expiresAt: number
  /** True if the value is past its TTL, and a stale window still allows it. */
  readonly stale: boolean
  /** The tags by which `invalidateTag` finds it. */
  readonly tags: readonly string[]
  /**
   * Where the value came from.
   * - `local`: this member is the primary of the key.
   * - `primary`: another member is, and has answered.
   * - `backup`: a backup has answered instead of the primary.
   * - `near`: the near cache of this process.
   * - `load`: the loader, just now.
   */
  readonly from: 'near' | 'local' | 'primary' | 'backup' | 'load'
}

/** A loader chooses the TTL and the tags of its result. With `false` the callers get it, and it is not stored. */
export type StoreChoice = { ttl?: Duration | 'forever' | undefined; tags?: readonly string[] | undefined } | false

/** The context that a loader receives with each call. */
export interface LoadContext<V = unknown> {
  /** Aborts at `loadTimeout`. It may abort earlier, when no caller in the mesh waits for the result any more. */
  readonly signal: AbortSignal
  /**
   * - `miss`: a caller waits. There is no value, or only a stale one that may not be answered at once.
   * - `stale`: callers get the stale value meanwhile, or `refresh` asked for the load.
   * - `early`: the value is in the last share of its TTL.
   * - `warm`: `warm` asked for the load.
   */
  readonly reason: LoadReason
  /** The stored value, for example for an `If-None-Match` request. Return its value to keep it. */
  readonly previous: Entry<V> | undefined
  /**
   * Chooses how the result of this load is stored, for example with a TTL that depends on the value.
   *
   * @example
   * mesh.cache('products', {
   *   ttl: '1h',
   *   load: async (id: string, context) => {
   *     const product = await db.product(id)
   *     if (product?.price === 0) context.store({ ttl: '1m' })
   *     return product
   *   }
   * })
   */
  store(choice: StoreChoice): void
}

/** The second argument of `loadMany`. */
export interface LoadManyContext<K = Key, V = unknown> {
  /** Aborts at `loadTimeout`. It may abort earlier, when no caller waits for any of the results any more. */
  readonly signal: AbortSignal
  /**
   * Returns why this key is being loaded, as `reason` of `LoadContext` does.
   *
   * @example
   * await products.getOrSetMany(['lamp', 'desk'], (ids, context) => {
   *   for (const id of ids) console.log(id, context.reason(id))
   *   return db.products(ids)
   * })
   */
  reason(key: K): LoadReason
  /**
   * Returns the entry that is currently stored for this key, if there is one. Return its value to keep it.
   *
   * @example
   * await products.getOrSetMany(['lamp', 'desk'], async (ids, context) => {
   *   const rows = await db.products(ids)
   *   return ids.map((id, i) => rows[i] ?? context.previous(id)?.value)
   * })
   */
  previous(key: K): Entry<V> | undefined
  /**
   * Chooses how the result for this key is stored.
   *
   * @example
   * await products.getOrSetMany(['lamp', 'desk'], (ids, context) => {
   *   for (const id of ids) context.store(id, { tags: [`product:${id}`] })
   *   return db.products(ids)
   * })
   */
  store(key: K, choice: StoreChoice): void
}

/** `within` runs the loader in the context of its trace. Functions of an application do not see it. */
type Load = (key: Key, context: LoadContext, within?: Within) => Awaitable<unknown>
export type LoadMany = (
  keys: readonly Key[],
  context: LoadManyContext,
  within?: Within
) => Awaitable<readonly unknown[]>

/** The last argument of `writer`. */
export interface WriterContext {
  /** Aborts at `writerTimeout`, or earlier at the `timeout` of a write-through. */
  readonly signal: AbortSignal
  /**
   * The version of the write as a string. Later writes of a key have greater versions. An origin can store it with the
   * row and refuse a lower one. Then a late write does no harm.
   */
  readonly version: string
}

/** The value is undefined after a delete. */
export type WriterFunction = (key: Key, value: unknown, context: WriterContext) => unknown

/** How writes wait for the origin with write-behind. */
export interface WriteBehindSettings {
  readonly delayMs: number
  /** The most keys that may wait, and the most bytes of their values. */
  readonly pendingMax: number
  readonly pendingBytesMax: number
  /** Calls of `writer` that run at once. */
  readonly atOnce: number
  /** After this time without success, a value is given up. */
  readonly retryForMs: number
}

export interface CacheDefinition {
  readonly name: string
  /** Name and version as one string. Records and requests carry it. */
  readonly namespace: string
  /** MessagePack, or the codec of the application. */
  readonly serializer: ValueCodec
  /** This process compresses the large values that it writes. */
  readonly compress: boolean
  /** Encodes and decodes the values. It is `serializer`, to which `CacheRegistry` adds compression. */
  readonly codec: ValueCodec
  readonly ttlMs: number
  readonly negativeTtlMs: number
  readonly jitter: number
  readonly staleWhileRevalidateMs: number
  readonly staleIfErrorMs: number
  /** The last share of the TTL, in which a read refreshes the value. */
  readonly refreshAhead: number
  readonly loadTimeoutMs: number
  /** `Infinity` means none. */
  readonly softTimeoutMs: number
  /** 0 means none. */
  readonly errorBackoffMs: number
  /** Calls of the origin that run at once in the whole mesh. */
  readonly loadConcurrency: number
  /** Failures that open the circuit breaker. 0 means that there is none. */
  readonly breakerFailures: number
  readonly breakerOpenMs: number
  readonly valueBytesMax: number
  /** The most bytes of this cache in this member. `Infinity` means no limit but that of the member. */
  readonly bytesMax: number
  /** This process keeps near copies of the values that it reads. */
  readonly near: boolean
  /** Callers get frozen values, and may share one. */
  readonly isFrozen: boolean
  /** The number of backups of each value. */
  readonly backups: number
  /** How many of them a write waits for. `ACKS_ALL` means all that exist. */
  readonly backupAcks: number
  /** Decides between two values from two sides of a split. Undefined means that the later one wins. */
  readonly merge: ((a: Entry<unknown>, b: Entry<unknown>) => unknown) | undefined
  /** Decides if one value is from before the other side began (replication.md P8). Without it, the later one wins. */
  readonly mergeOlder?: (earlier: Entry<unknown>, later: Entry<unknown>) => unknown
  readonly tagsOf: ((value: unknown, key: Key) => readonly string[]) | undefined
  /** Undefined for the default: errors with the HTTP status 404 or 410. */
  readonly isExpectedError: ((error: unknown) => unknown) | undefined
  /** About how many keys exist. 0 means that there is no key filter. */
  readonly filterKeys: number
  readonly filterFalsePositives: number
  readonly load: Load | undefined
  readonly loadMany: LoadMany | undefined
  readonly writer: WriterFunction | undefined
  readonly writerTimeoutMs: number
  /** Undefined means that a write waits for `writer`. */
  readonly writeBehind: WriteBehindSettings | undefined
  /** The values may lie on the disks of the members. */
  readonly persist: boolean
  readonly regions: RegionMode
  /** The cache is known by name alone. A later declaration replaces this definition. */
  readonly isUndeclared: boolean
  /** The metrics of the cache in this process. Later declarations keep them. */
  readonly counters: CacheCounters
}

/** A later declaration may replace these functions, for example after a hot reload. `counters` are no option. */
const NOT_COMPARED = new Set<keyof CacheDefinition>([
  'load',
  'loadMany',
  'tagsOf',
  'isExpectedError',
  'serializer',
  'codec',
  'writer',
  'merge',
  'counters'
])

export function namespaceOf(name: string, version: string | number): string {
  return interned(JSON.stringify([name, String(version)]))
}

/** The name of the cache, as an application writes it. */
export function cacheNameOf(namespace: string): string {
  const words: string[] = JSON.parse(namespace)
  return words[words.length - 2] as string
}

/** The form that `namespaceOf` makes. `JSON.parse` alone would throw for a malformed namespace from a peer. */
const WORD = String.raw`"(?:[^"\\\p{Cc}]|\\["\\])*"`
const OF_CACHE = new RegExp(String.raw`^\[${WORD},${WORD}\]$`, 'u')

/** False for the namespaces of counters and of features, and for any other string that a peer has sent. */
export function isCache(namespace: string): boolean {
  return OF_CACHE.test(namespace)
}

/** Differs from the namespace of every cache. So a counter and a cache may have the same name. */
export function counterNamespaceOf(name: string): string {
  return interned(JSON.stringify(['counter', name, '']))
}

/** A cache has a version, and a counter has none. */
const COUNTER_START = '["counter",'

export function isCounter(namespace: string): boolean {
  return namespace.startsWith(COUNTER_START) && namespace.endsWith(NO_VERSION)
}

/** The tags of a value: the given ones, or those that the cache derives from the value. */
export function tagsOf(definition: CacheDefinition, key: Key, value: unknown, given: unknown): Uint8Array {
  const chosen = given ?? definition.tagsOf?.(value, key)
  return chosen === undefined ? NO_TAGS : encodeTags(chosen, `the tags of a value of cache '${definition.name}'`)
}

/** The stale windows, the refresh time and the tags of a new value. An undeclared cache has only tags. */
export function keepTermsOf(
  definition: Pick<CacheDefinition, 'staleWhileRevalidateMs' | 'staleIfErrorMs' | 'refreshAhead'> | undefined,
  tags: Uint8Array
): LifetimeTerms | undefined {
  const {
    staleWhileRevalidateMs: revalidateMs = 0,
    staleIfErrorMs: staleMs = 0,
    refreshAhead: ahead = 0
  } = definition ?? {}
  const terms = { revalidateMs, staleMs, ahead, tags }
  return arePlain(terms) ? undefined : terms
}

/** Options whose names differ here by more than a unit. */
const WRITTEN_AS: { readonly [name in keyof CacheDefinition]?: string } = {
  namespace: 'version',
  breakerFailures: 'breaker',
  breakerOpenMs: 'breaker',
  valueBytesMax: 'maxValueBytes',
  bytesMax: 'maxBytes',
  isFrozen: 'values',
  filterKeys: 'keyFilter',
  filterFalsePositives: 'keyFilter'
}

/** A cache may be declared again, but only its functions may differ. */
export function checkRedefinition(was: CacheDefinition, now: CacheDefinition, kind: 'cache' | 'counter'): void {
  const name = (Object.keys(was) as (keyof CacheDefinition)[]).find(
    name => !NOT_COMPARED.has(name) && shown(was[name]) !== shown(now[name])
  )
  if (name === undefined) return
  const option = WRITTEN_AS[name] ?? name.replace(/Ms$/, '')
  throw new MeshError(
    'ERR_MESH_REDEFINED',
    `The ${kind} '${was.name}' is declared already with another ${option} (${shown(was[name])}, now ${shown(now[name])}). Declare it once, or with equal options; only functions may be replaced.`,
    { cache: was.name }
  )
}

function shown(option: unknown): string {
  return typeof option === 'object' ? JSON.stringify(option) : String(option)
}

/** False if no read ever gets a stale value of this cache. Then a soft clear can drop all records at once. */
export function mayBeStale({ isUndeclared, staleWhileRevalidateMs, staleIfErrorMs }: CacheDefinition): boolean {
  return isUndeclared || staleWhileRevalidateMs > 0 || staleIfErrorMs > 0
}

/** Every change that replaces a value waits for all backups, so a healthy backup has what the primary has (requests.md Q2). */
export function hasCurrentBackups(definition: CacheDefinition): boolean {
  const { backups, backupAcks, load } = definition
  // Neither `refresh` nor a soft clear waits for backups.
  return backupAcks >= backups && load === undefined && !mayBeStale(definition)
}

/** Every member keeps the declarations of all others, up to `NAMESPACES_MAX`. So one process must not declare too many. */
const CACHES_MAX = 4_096

/** The caches that this member has declared, by namespace. */
export class CacheCatalog {
  /** A cache was declared for the first time, or again with other functions. */
  readonly declared = new Signal<CacheDefinition>()
  readonly #byNamespace = new Map<string, CacheDefinition>()

  definition(namespace: string): CacheDefinition | undefined {
    return this.#byNamespace.get(namespace)
  }

  definitions(): readonly CacheDefinition[] {
    return [...this.#byNamespace.values()]
  }

  declare(definition: CacheDefinition): void {
    const { name, namespace } = definition
    if (this.#byNamespace.size >= CACHES_MAX && !this.#byNamespace.has(namespace))
      throw new MeshError(
        'ERR_MESH_OPTION',
        `A process may declare ${CACHES_MAX} caches, and '${name}' would be one more. Use fewer caches, and put what differs into the key: cache.get([tenant, id]).`,
        { cache: name }
      )
    this.#byNamespace.set(namespace, definition)
    this.declared.emit(definition)
  }
}
