/**
 * The caches, counters and cached functions that this process has declared. The same name always gives the same object.
 * A second declaration may bring new functions, but no other options.
 */

import { withCompression } from '../base/codec/compression.ts'
import type { KeyPart } from '../base/codec/keys.ts'
import { got, MeshError } from '../base/errors.ts'
import { CacheCounters, type CacheStats, recordOf, STORE_STATS, totalsOf } from '../base/observe/cache-counters.ts'
import type { CallTotals } from '../base/observe/stats.ts'
import { directly, noTracing, type Within } from '../base/ports/tracing.ts'
import {
  type Awaitable,
  type CacheDefinition,
  cacheNameOf,
  checkRedefinition,
  isCache
} from '../cluster/topology/cache-definition.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { LoadingCache } from './cache.ts'
import { CacheHandle, type CacheHandleDeps } from './cache-handle.ts'
import {
  bareDefinition,
  type CacheOptions,
  type CounterOptions,
  cacheDefinition,
  counterDefinition
} from './cache-options.ts'
import { checkCall, type DeleteOptions } from './call-options.ts'
import { invalidateTags } from './calls/clears.ts'
import { CounterHandle } from './counter.ts'

/** A bare number below 1,000 is suspicious in these options. In a timeout it is not. */
const LIFETIMES = ['ttl', 'negativeTtl', 'staleWhileRevalidate', 'staleIfError'] as const

const NO_USAGE = recordOf(STORE_STATS, () => 0)

/** `load` or `loadMany`. */
type Loader<K, C, R> = (key: K, context: C, within?: Within) => R
type SharedDeps = CacheHandleDeps & Pick<Context, 'catalog' | 'compressor' | 'detach'>

/** A function with a cache for its results. The key is the list of its arguments. */
export interface Cached<A extends KeyPart[], R> {
  (...args: A): Promise<R>
  /** The cache of the results, for example to delete one of them. Its keys are lists of arguments. */
  readonly cache: LoadingCache<R, A>
}

const COUNTERS_MAX = 4_096

export class CacheRegistry {
  readonly #deps: SharedDeps
  readonly #byName = new Map<string, CacheHandle>()
  readonly #counters = new Map<string, CounterHandle>()

  constructor(deps: SharedDeps) {
    this.#deps = deps
  }

  /** Declares a cache for the records of a feature. The application does not see it, nor do its traces. */
  hidden(definition: CacheDefinition): CacheHandle {
    this.#deps.catalog.declare(definition)
    return new CacheHandle(definition, { ...this.#deps, tracing: noTracing })
  }

  cache(name: string, options: CacheOptions<never, never> | undefined): CacheHandle {
    const known = this.#byName.get(name)
    if (options === undefined && known !== undefined) return known
    const definition = options === undefined ? bareDefinition(name) : cacheDefinition(name, options)
    for (const option of LIFETIMES) this.#deps.shortTtls.check(options?.[option], option, 'cache', name)
    if (known !== undefined && !known.definition.isBare) checkRedefinition(known.definition, definition, 'cache')
    // A declaration without one of these functions keeps that of the declaration before.
    const { load, loadMany, writer, merge, tagsOf, isExpectedError, counters } = known?.definition ?? {}
    const { serializer } = options?.codec === undefined ? (known?.definition ?? definition) : definition
    const current = {
      ...definition,
      counters: counters ?? definition.counters,
      load: this.#detached(definition.load) ?? load,
      // An earlier `loadMany` would run in place of a new `load`.
      loadMany: definition.load === undefined ? loadMany : this.#detached(definition.loadMany),
      writer: definition.writer ?? writer,
      tagsOf: definition.tagsOf ?? tagsOf,
      isExpectedError: definition.isExpectedError ?? isExpectedError,
      serializer,
      codec: withCompression(serializer, this.#deps.compressor, definition.compress),
      merge: options?.merge === 'latest' ? undefined : (this.#detachedMerge(definition.merge) ?? merge)
    }
    if (!definition.isBare) this.#deps.catalog.declare(current)
    if (known !== undefined) {
      known.definition = current
      return known
    }
    const cache = new CacheHandle(current, this.#deps)
    this.#byName.set(name, cache)
    return cache
  }

  /** The metrics of all caches that are declared here or have had records here, by name. A thread with keys declares none. */
  stats(): { [name: string]: CacheStats } {
    const { store } = this.#deps
    const all = new Map([...this.#byName].map(([name, cache]) => [name, { ...cache.stats(), ...NO_USAGE }]))
    for (const namespace of store.namespaces().filter(isCache)) {
      const name = cacheNameOf(namespace)
      const usage = store.usageOf(namespace)
      if (usage.records + usage.evictions === 0) continue
      // All versions count together. Otherwise the evictions would fall in a deploy.
      const sum = all.get(name) ?? new CacheCounters().stats({ hasLoader: false, ...NO_USAGE })
      all.set(name, { ...sum, ...recordOf(STORE_STATS, stat => sum[stat] + usage[stat]) })
    }
    return Object.fromEntries(all)
  }

  /** The calls of all caches and counters together. */
  totals(): CallTotals {
    const all = [...this.#byName.values(), ...this.#counters.values()]
    return totalsOf(all.map(({ definition }) => definition.counters))
  }

  /** `fn` is the loader of the cache. It runs in the primary of the key, if that process has declared it too. */
  cached(
    name: string,
    fn: (...args: KeyPart[]) => Awaitable<unknown>,
    options: CacheOptions<never, never>
  ): Cached<KeyPart[], unknown> {
    const problem = problemOfCached(name, fn, options)
    if (problem !== undefined) throw new MeshError('ERR_MESH_OPTION', problem, { cache: name })

    const load = (args: readonly KeyPart[]): Awaitable<unknown> => fn(...args)
    const cache = this.cache(name, { ...options, load: load as never })
    const call = async (...args: KeyPart[]): Promise<unknown> => {
      if (args.length === 0) throw withoutArguments(name)
      return cache.get(args)
    }
    return Object.assign(call, { cache: cache as unknown as LoadingCache<unknown, KeyPart[]> })
  }

  /** In all caches, even those that only other processes have declared. */
  invalidateTag(tag: string | readonly string[], options: DeleteOptions | undefined): Promise<void> {
    this.#deps.topology.checkServing()
    checkCall(options, 'invalidateTag', 'mesh', '')
    return invalidateTags(this.#deps, undefined, tag, options)
  }

  counter(name: string, options: CounterOptions): CounterHandle {
    const definition = counterDefinition(name, options)
    this.#deps.shortTtls.check(options.ttl, 'ttl', 'counter', name)
    const known = this.#counters.get(name)
    if (known !== undefined) checkRedefinition(known.definition, definition, 'counter')
    else if (this.#counters.size === COUNTERS_MAX) throw tooManyCounters(name)
    const counter = known ?? new CounterHandle(definition, this.#deps)
    this.#counters.set(name, counter)
    return counter
  }

  /**
   * The registered loader works for callers of all members, so it runs outside the async context of any of them. It is
   * wrapped once for each declaration, because keys share a call of `loadMany` only if their function is the same.
   */
  #detached<K, C, R>(load: Loader<K, C, R> | undefined): Loader<K, C, R> | undefined {
    return load && ((key, context, within = directly) => this.#deps.detach(() => within(() => load(key, context))))
  }

  /** A merge has no caller, so it must not see the async context of an unrelated request. */
  #detachedMerge(merge: CacheDefinition['merge']): CacheDefinition['merge'] {
    return merge && ((a, b) => this.#deps.detach(() => merge(a, b)))
  }
}

function problemOfCached(name: string, fn: unknown, options: unknown): string | undefined {
  const advice = `Write mesh.cached('${name}', id => db.product(id), { ttl: '1h' }).`
  if (typeof fn !== 'function')
    return `Expected the second argument of cached to be a function, got ${got(fn)}. ${advice}`
  if (typeof options !== 'object' || options === null)
    return `Expected the options of cached, got ${got(options)}. ${advice}`
  if ('keyFilter' in options)
    return `A cached function has a result for all arguments, so '${name}' takes no keyFilter. Leave keyFilter out, or declare mesh.cache('${name}', { load, keyFilter }).`
  if ('load' in options)
    return `The function given to cached is the loader of '${name}', so it takes no load. Leave load out, or declare mesh.cache('${name}', { load }).`
  return undefined
}

function tooManyCounters(name: string): MeshError {
  return new MeshError(
    'ERR_MESH_OPTION',
    `A process may declare ${COUNTERS_MAX} counters, and '${name}' is one more. Put users and times into keys, and not into names: counter.add([user, day]).`,
    { cache: name }
  )
}

function withoutArguments(name: string): MeshError {
  return new MeshError(
    'ERR_MESH_KEY',
    `The cached function '${name}' was called without arguments, but its arguments are the key. Give it one, like ${JSON.stringify('all')}.`,
    { cache: name }
  )
}
