/** `cache.keyFilter`, as an application sees it: its calls, and the memory that its options cost. */
import type { Key } from '../base/codec/keys.ts'
import type { CallOptions } from './call-options.ts'

/**
 * A Bloom filter of the keys that exist in the origin. It keeps requests for other keys away from your database. It is
 * available as `cache.keyFilter` if the cache was declared with the option `keyFilter`.
 */
export interface KeyFilter<K extends Key = string> {
  /**
   * Builds a new filter from these keys. The old filter stays in use until the new one is complete, and keys that are
   * added in the meantime go into both.
   *
   * `timeout` limits the wait for other members, once at the first key and once after the last. Default '30s'.
   *
   * @param keys All keys that exist. The list must be current: it has to contain every key that was added more than a
   *   minute ago.
   * @throws `ERR_MESH_OPTION` if the cache was declared without `keyFilter`.
   * @example
   * await products.keyFilter.fill(db.productIds())
   */
  fill(keys: Iterable<K> | AsyncIterable<K>, options?: CallOptions): Promise<void>
  /**
   * Adds new keys to the filter. Add a key after its row is stored, and before you hand the key to anyone.
   *
   * The promise resolves when no member rejects these keys any more. If the call fails, repeat it. The default
   * `timeout` is two and a half times the `requestTimeout` of the mesh, plus 5 s.
   *
   * @param keys An array of keys, or a single string key.
   * @throws `ERR_MESH_OPTION` if the cache was declared without `keyFilter`.
   * @example
   * const { id } = await db.saveProduct({ name: 'Floor lamp' })
   * await products.keyFilter.add(id)
   */
  add(keys: (K & string) | readonly K[], options?: CallOptions): Promise<void>
  /**
   * Removes the filter from all members, so that every key is loaded again. It also works without the option
   * `keyFilter`.
   *
   * @example
   * await products.keyFilter.clear()
   */
  clear(options?: CallOptions): Promise<void>
}

/** A gigabit in the whole mesh, 128 MiB: more than a hundred million keys at 1 %. */
export const BITS_MAX = 2 ** 30

/** The size in bits of a Bloom filter for this number of keys and this false positive rate. */
export function bitsFor(keys: number, falsePositives: number): number {
  return Math.ceil((-keys * Math.log2(falsePositives)) / Math.LN2)
}
