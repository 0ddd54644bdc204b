/**
 * `mesh.cached`: a function with a cache for its results. Either way, concurrent calls in the whole mesh share one
 * execution. Where it runs depends on the option `key`:
 *
 * - Without `key`, the arguments are the key. So the function is the loader of the cache, and the primary can run it.
 * - With `key`, no other process can recover the arguments. So the caller runs it under a load lease, as in `getOrSet`.
 */

import type { Key, KeyPart } from '../../base/codec/keys.ts'
import { got, MeshError } from '../../base/errors.ts'
import type { Cache, LoadingCache } from '../cache.ts'
import type { CacheHandle } from '../cache-handle.ts'
import type { CacheOptions } from '../cache-options.ts'

/** A function with a cache for its results. The key is the list of its arguments. */
export interface Cached<A extends KeyPart[], R> {
  (...args: A): Promise<R>
  /** The cache of the results, for example to invalidate one. Its keys are lists of arguments. */
  readonly cache: LoadingCache<R, A>
}

/** A function with a cache for its results. The option `key` makes the key from its arguments. */
export interface CachedByKey<A extends unknown[], R, K extends Key> {
  (...args: A): Promise<R>
  /** The cache of the results, for example to invalidate one. It has no loader, and its keys are those of `key`. */
  readonly cache: Cache<Exclude<R, undefined>, K>
}

type Fn = (...args: unknown[]) => unknown
type Options = CacheOptions<never, never>

export type CachedFunction = Fn & { readonly cache: CacheHandle }
export type CachedOptions = Options & { readonly key?: ((...args: unknown[]) => Key) | undefined }

const KEY_EXAMPLE = "{ ttl: '1h', key: query => [query.text, query.page] }"

export function cachedFunction(
  name: string,
  fn: Fn,
  options: CachedOptions,
  declare: (options: Options) => CacheHandle
): CachedFunction {
  const problem = problemOf(name, fn, options)
  if (problem !== undefined) throw new MeshError('ERR_MESH_OPTION', problem, { cache: name })

  const { key, ...cacheOptions } = options
  if (key === undefined) {
    const cache = declare({ ...cacheOptions, load: (args: KeyPart[]) => fn(...args) })
    const call = async (...args: unknown[]) => cache.get(argumentsAsKey(name, args))
    return Object.assign(call, { cache })
  }
  const cache = declare(cacheOptions)
  const call = async (...args: unknown[]) => cache.getOrSet(key(...args), () => fn(...args))
  return Object.assign(call, { cache })
}

function problemOf(name: string, fn: unknown, options: CachedOptions): string | undefined {
  const advice = `Write mesh.cached('${name}', id => db.product(id), { ttl: '1h' }).`
  if (typeof fn !== 'function')
    return `Expected the second argument of cached to be a function, got ${got(fn)}. ${advice}`
  if (typeof options !== 'object' || options === null)
    return `Expected the options of cached, got ${got(options)}. ${advice}`
  if ('keyFilter' in options)
    return `A cached function has a result for all arguments, so '${name}' takes no keyFilter. Leave keyFilter out, or declare mesh.cache('${name}', { load, keyFilter }).`
  if ('load' in options)
    return `The function given to cached is the loader of '${name}', so it takes no load. Leave load out, or declare mesh.cache('${name}', { load }).`
  if (options.key === undefined) return undefined
  if (typeof options.key !== 'function')
    return `Expected key of the cached function '${name}' to be a function, got ${got(options.key)}. Write ${KEY_EXAMPLE}.`
  if (options.loadMany !== undefined)
    return `The arguments of '${name}' cannot be recovered from its keys, so it takes no loadMany. Leave out loadMany or key.`
  return undefined
}

function argumentsAsKey(name: string, args: unknown[]): KeyPart[] {
  if (args.length > 0 && args.every(isKeyPart)) return args
  const position = args.findIndex(arg => !isKeyPart(arg))
  const message =
    args.length === 0
      ? `The cached function '${name}' was called without arguments, but its arguments are the key. Pass the option key to mesh.cached, like { ttl: '1h', key: () => 'all' }.`
      : `The arguments of the cached function '${name}' are its key, so expected a string, a number or a boolean as argument ${position + 1}, got ${got(args[position])}. Pass the option key to mesh.cached, like ${KEY_EXAMPLE}.`
  throw new MeshError('ERR_MESH_KEY', message, { cache: name })
}

function isKeyPart(arg: unknown): arg is KeyPart {
  return typeof arg === 'string' || typeof arg === 'number' || typeof arg === 'boolean'
}
