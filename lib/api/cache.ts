/**
 * A cache as an application uses it: all operations, with what they promise. `cache-handle.ts` implements them. Editors
 * show these comments, so they are written for readers who do not know this library.
 */

import type { Key } from '../base/codec/keys.ts'
import type { MeshError } from '../base/errors.ts'
import type { CacheStats } from '../base/observe/cache-counters.ts'
import type { Duration } from '../base/units.ts'
import type { Explanation } from '../cache/client/explain.ts'
import type { Awaitable, Entry, LoadContext, LoadManyContext, Version } from '../cluster/topology/cache-definition.ts'
import type {
  AckOptions,
  CallOptions,
  ClearOptions,
  DeleteOptions,
  EntryOptions,
  GetManyOptions,
  GetOptions,
  InvalidateOptions,
  PrefixOptions,
  SetOptions,
  WaitForBackupsOptions,
  WarmOptions
} from './call-options.ts'
import type { WarmResult } from './calls/warm-up.ts'
import type { CommandName, CommandReplies, TransactionWork } from './commands.ts'
import type { KeyFilter } from './key-filter.ts'

export interface Cache<V, K extends Key = string> {
  readonly name: string
  /**
   * Returns the value, or undefined if there is none.
   *
   * @example await products.get('lamp')
   */
  get(key: K, options?: GetOptions): Promise<V | undefined>
  /**
   * Returns the value at once if this process has it, as a near copy or as the primary, and it needs no refresh. Undefined
   * does not mean that there is no value.
   *
   * @example products.peek('lamp')
   */
  peek(key: K): V | undefined
  /**
   * Returns the values in the order of the keys. A missing value is undefined.
   *
   * @example await products.getMany(['lamp', 'desk'])
   */
  getMany(keys: readonly K[], options?: GetManyOptions): Promise<(V | undefined)[]>
  /**
   * Returns the value with its version, expiry and tags. Undefined if there is none, or if a loader found nothing.
   *
   * @example (await products.getEntry('lamp'))?.version
   */
  getEntry(key: K, options?: GetOptions): Promise<Entry<V> | undefined>
  /**
   * Returns true if there is a value. It never loads.
   *
   * @example await products.has('lamp')
   */
  has(key: K, options?: CallOptions): Promise<boolean>
  /**
   * The same for many keys, in their order.
   *
   * @example await products.hasMany(['lamp', 'desk'])
   */
  hasMany(keys: readonly K[], options?: CallOptions): Promise<boolean[]>
  /**
   * Returns the value. If there is none, `load` makes it, once in the whole mesh. It runs in the process of the first
   * caller, in that caller's async context.
   *
   * @example await pages.getOrSet(url, () => render(url))
   */
  getOrSet<R extends V | undefined>(
    key: K,
    load: (context: LoadContext<V>) => Awaitable<R>,
    options?: EntryOptions & GetOptions
  ): Promise<V | Extract<R, undefined>>
  /**
   * Returns many values, in the order of the keys. `load` gets the missing keys, except those that another caller
   * loads. It returns one result for each key, in their order. A result may be an Error. `load` may be called several
   * times.
   *
   * @example await pages.getOrSetMany(urls, missing => renderAll(missing))
   */
  getOrSetMany<R extends V | undefined>(
    keys: readonly K[],
    load: (keys: readonly K[], context: LoadManyContext<K, V>) => Awaitable<readonly (R | Error)[]>,
    options?: EntryOptions & GetOptions
  ): Promise<(V | Extract<R, undefined>)[]>
  /**
   * Replaces the value and its TTL. Returns the version of the new value, once no near copy can return the old one.
   *
   * @example await carts.set('ada', ['lamp'], { ttl: '1d' })
   */
  set(key: K, value: V, options?: SetOptions): Promise<Version>
  /**
   * Writes many values. Each entry may have its own options. All entries are checked before the first is written. If a
   * key comes twice, only its last entry is written.
   *
   * @example await carts.setMany([['ada', []], ['bob', []]])
   */
  setMany(entries: Iterable<readonly [K, V, SetOptions?]>, options?: SetOptions): Promise<void>
  /**
   * Replaces the value with the result of `fn`, and returns it. If the value changes meanwhile, `fn` runs again with
   * the new one. If `fn` returns undefined, nothing is written.
   *
   * The value keeps its running TTL and its tags, unless the call gives others. A `tags` function of the cache gives
   * new tags. A missing or stale value is loaded only if the cache has a `writer`. Such a cache needs `load` for this call.
   *
   * @example await carts.update('ada', cart => [...(cart ?? []), 'desk'])
   */
  update(key: K, fn: (now: V | undefined) => Awaitable<V | undefined>, options?: SetOptions): Promise<V | undefined>
  /**
   * Writes the value only if the stored one has the version `expected`, or for null, only if there is none. Returns the
   * new version, or false if nothing was written. The value keeps its running TTL and its tags, unless the call gives
   * a `ttl`. A `tags` function of the cache gives new tags.
   *
   * This is no lock. Two callers may both succeed on two sides of a split, or if the primary dies between their calls.
   *
   * @example await jobs.compareAndSet('report', null, 'started')
   */
  compareAndSet(key: K, expected: Version | null, next: V, options?: SetOptions): Promise<Version | false>
  /**
   * Changes the value with one of the commands of Redis, and returns its reply. The primary of the key makes the change in
   * one step. So many callers can change one key at once, and no change is lost or made twice.
   *
   * A new value gets the TTL of the cache. A cache with a `codec` takes only `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
   * One with a `writer` or `tags` takes `TYPE` too. Use `update` there.
   *
   * @example await stock.apply('lamp', 'DECRBY', 2)
   */
  apply<C extends CommandName>(
    key: K,
    command: C,
    ...args: readonly (string | number | Uint8Array)[]
  ): Promise<CommandReplies[C]>
  /**
   * Runs several commands of `apply` on one key. They take effect together, or not at all. `work` gets a function that
   * runs a command on a copy of the value, and returns its reply. If the value changes meanwhile, `work` runs again. So
   * it must do nothing else. A `touch` that keeps the version is no change, so use the command `EXPIRE` for such keys.
   *
   * @example await hits.transaction(ip, run => (run('INCR') === 1 ? run('EXPIRE', 60) : 0))
   */
  transaction<R>(key: K, work: TransactionWork<R>): Promise<R>
  /**
   * Gives the value a new TTL, which begins now. Returns false if there is no fresh value. The version stays,
   * unless the value now expires earlier.
   *
   * @example await sessions.touch(id, '30m')
   */
  touch(key: K, ttl: Duration | 'forever', options?: AckOptions): Promise<boolean>
  /**
   * Deletes the value. Returns true if there was one, or with `soft`, a fresh one. The result of a running load is not
   * stored.
   *
   * @example await products.delete('lamp')
   */
  delete(key: K, options?: DeleteOptions): Promise<boolean>
  /**
   * Deletes many values. Returns the results of `delete`, in the order of the keys.
   *
   * @example await products.deleteMany(['lamp', 'desk'])
   */
  deleteMany(keys: readonly K[], options?: DeleteOptions): Promise<boolean[]>
  /**
   * Drops the value because its row in the origin has changed. It does not call `writer`. Returns true if there was a
   * value, or with `soft`, a fresh one.
   *
   * With the `version` of the row, reports that come twice or late do nothing. After a crash or a move of the key, one
   * of them may drop the value once more.
   *
   * @example await products.invalidate('lamp', { version: row.version })
   */
  invalidate(key: K, options?: InvalidateOptions): Promise<boolean>
  /**
   * Drops all values, or those under `prefix`, in all members. Results of running loads are not stored. If a member
   * does not confirm in time, the call fails with ERR_MESH_PARTIAL. The other side of a split follows when the split
   * heals.
   *
   * With `soft`, the values become stale instead. This misses the other side of a split.
   *
   * @example await products.clear({ prefix: 'shoes:' })
   */
  clear(options?: ClearOptions): Promise<void>
  /**
   * Drops all values of this cache with one of these tags, in all members. If a member does not confirm in time, the
   * call fails with ERR_MESH_PARTIAL. A running load returns such a value only to callers from before its begin.
   *
   * @example await products.invalidateTag('summer')
   */
  invalidateTag(tag: string | readonly string[], options?: DeleteOptions): Promise<void>
  /**
   * Waits until backups have what this member has written to this cache. It covers only writes that have resolved, so
   * await them first. By default it waits for all `backups` of the cache.
   *
   * If too few have it in time, it fails with ERR_MESH_BACKUPS. It also fails if a member that took a write has
   * exited without handing its records over, because its backups are not known then. With `regions: true`, it also waits
   * until the other regions have heard of it, and the error names those that have not.
   *
   * @example await carts.waitForBackups()
   */
  waitForBackups(options?: WaitForBackupsOptions): Promise<{ readonly acked: number }>
  /**
   * Explains the state of a key: its primary, what is stored, its load, and its latest events.
   *
   * @example await products.explain('lamp')
   */
  explain(key: K, options?: CallOptions): Promise<Explanation>
  /**
   * Iterates over the keys that have a value, page by page. `timeout` applies to each page. A key comes exactly once,
   * unless a member is lost. A key that is added or deleted meanwhile may be missing.
   *
   * @example for await (const key of products.keys()) …
   */
  keys(options?: PrefixOptions): AsyncIterable<K>
  /**
   * Returns up to some thousand keys, and the cursor for the next call. Begin with 0. After the last keys, the cursor is 0
   * again. Any process can go on with it, so it suits pages of an HTTP API. Otherwise `keys` is simpler.
   *
   * @example const { keys, cursor } = await products.scan(0)
   */
  scan(cursor: number, options?: CallOptions): Promise<{ readonly keys: K[]; readonly cursor: number }>
  /**
   * Iterates over keys and values, as `keys` does.
   *
   * @example for await (const [key, value] of products.entries()) …
   */
  entries(options?: PrefixOptions): AsyncIterable<readonly [K, V]>
  /**
   * Returns the number of keys that have a value. It asks all members for their keys, so it is slow in a large cache.
   *
   * @example await products.size()
   */
  size(options?: PrefixOptions): Promise<number>
  /**
   * Returns the metrics of this cache in this process. It does no I/O.
   *
   * @example products.stats().hitRatio
   */
  stats(): CacheStats
  /**
   * Calls `listener` for events in this member. Other members have their own. Returns a function that removes it.
   *
   * @example products.on('loadError', ({ key, error }) => …)
   */
  on<E extends keyof CacheEvents<K>>(event: E, listener: (event: CacheEvents<K>[E]) => void): () => void
}

/** A cache with a loader. `get` loads a missing value, and its type is what `load` returns. */
export interface LoadingCache<R, K extends Key = string>
  extends Omit<Cache<Exclude<R, undefined>, K>, 'get' | 'getMany'> {
  /** Tells the mesh which keys exist. All others are not loaded. It needs the option `keyFilter`. */
  readonly keyFilter: KeyFilter<K>
  /**
   * Returns the value, and loads it if it is missing.
   *
   * @example await products.get('lamp')
   */
  get(key: K, options?: GetOptions & { load?: true }): Promise<R>
  get(key: K, options: GetOptions): Promise<R | undefined>
  /**
   * Returns the values in the order of the keys, and loads the missing ones.
   *
   * @example await products.getMany(['lamp', 'desk'])
   */
  getMany(keys: readonly K[], options?: GetManyOptions & { load?: true }): Promise<R[]>
  getMany(keys: readonly K[], options: GetManyOptions): Promise<(R | undefined)[]>
  /**
   * Loads the value now, once in the whole mesh, even if one is stored. It joins a load that is running.
   *
   * @example await products.refresh('lamp')
   */
  refresh(key: K, options?: CallOptions): Promise<R>
  /**
   * Loads the missing values of many keys, at `rate`. Loads that callers wait for go first. A failed load is counted,
   * and the others go on. `on('warm')` tells the progress.
   *
   * @example await products.warm(popularIds, { rate: 100 })
   */
  warm(keys: Iterable<K> | AsyncIterable<K>, options?: WarmOptions): Promise<WarmResult>
}

/**
 * Events in this member. Those of keys come after the change, outside the async context of any caller. If thousands
 * come at once, some are dropped.
 */
export interface CacheEvents<K extends Key = string> {
  /** A load in this process has returned a value, and the value was stored. `ms` is the time that the loader took. */
  load: { readonly key: K; readonly ms: number }
  /**
   * A load in this process has failed or took too long. `error` is what a waiting caller gets, and its `cause` is the
   * error of the loader. It also comes if all callers get an old value.
   */
  loadError: { readonly key: K; readonly error: MeshError }
  /**
   * `key`: a key was deleted, or emptied because nobody knows what the origin has. This member is its primary, or had a
   * near copy. `tag`: a tag was invalidated. `clear`: the cache was cleared, or a prefix of it.
   */
  invalidate: { readonly key: K } | { readonly tag: string } | { readonly clear: true }
  /**
   * A value of this member was dropped to make room, or because its time was over. The next read or sweep finds an
   * expired value, so its event may be late. A write may prevent it. Moves may lose or repeat it.
   */
  evict: { readonly key: K; readonly reason: 'size' | 'ttl' }
  /**
   * Other members read a key of this one at least 100 times a second, and far more often than the rest. Reads of their near
   * copies count too.
   */
  hot: { readonly key: K; readonly perSecond: number }
  /** The progress of a `warm` call on this object, up to ten times a second and at its end. */
  warm: WarmResult & { readonly done: boolean }
}
