/** `cache.keyFilter`, as an application sees it: its calls, and the memory that its options cost. */
import type { Key } from '../base/codec/keys.ts'
import type { CallOptions } from './call-options.ts'

export interface KeyFilter<K extends Key = string> {
  /**
   * Replaces the filter with a new one of these keys. The old filter stays in use until the new one is complete. Keys
   * that are added meanwhile are in both. A list must be fresh: it needs all keys that were added over a minute ago.
   *
   * `timeout` limits the wait for other members, once at the first key and once after the last. Default '30s'.
   *
   * @example await products.keyFilter.fill(allIds)
   */
  fill(keys: Iterable<K> | AsyncIterable<K>, options?: CallOptions): Promise<void>
  /**
   * Adds keys that exist from now on: an array, or one string key. Add a key when its row is stored, and before you give
   * the key to anybody.
   *
   * Resolves when no member denies these keys any more. If it fails, call it again. The default `timeout` is two and a
   * half times that of the mesh, and 5 s more.
   *
   * @example await products.keyFilter.add(newId)
   */
  add(keys: (K & string) | readonly K[], options?: CallOptions): Promise<void>
  /**
   * Removes the filter from all members, so that every key is loaded. It works without the option `keyFilter` too.
   *
   * @example await products.keyFilter.clear()
   */
  clear(options?: CallOptions): Promise<void>
}

/** A gigabit in the whole mesh, 128 MiB: more than a hundred million keys at 1 %. */
export const BITS_MAX = 2 ** 30

/** The bits of a filter for so many keys that lets through this share of all others. */
export function bitsFor(keys: number, falsePositives: number): number {
  return Math.ceil((-keys * Math.log2(falsePositives)) / Math.LN2)
}
