/**
 * A map for in-flight work, in which entries are added and deleted all the time.
 *
 * V8 repeatedly replaces the hash table of such a `Map`, and each old table refers to the next one. Once one table has
 * reached the old generation, all later tables and their values stay in memory until the next full collection. That
 * makes each minor collection of the application several times as long, so this class periodically starts a new `Map`.
 */

/**
 * The minimum number of `set` calls between renewals. A larger map waits longer, because all its entries are copied.
 */
const SETS_MIN = 64

export class HighChurnMap<K, V> {
  #map = new Map<K, V>()
  #sets = 0

  get size(): number {
    return this.#map.size
  }

  get(key: K): V | undefined {
    return this.#map.get(key)
  }

  set(key: K, value: V): void {
    if (++this.#sets > SETS_MIN + 4 * this.#map.size) this.#renew()
    this.#map.set(key, value)
  }

  delete(key: K): boolean {
    return this.#map.delete(key)
  }

  /** A snapshot of the keys, in insertion order. */
  keys(): K[] {
    return [...this.#map.keys()]
  }

  values(): V[] {
    return [...this.#map.values()]
  }

  #renew(): void {
    const old = this.#map
    this.#map = new Map()
    this.#sets = 0
    for (const [key, value] of old) this.#map.set(key, value)
  }
}
