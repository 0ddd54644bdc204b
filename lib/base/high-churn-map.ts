/**
 * A map for things under way, which gains and loses entries all the time.
 *
 * V8 replaces the table of such a `Map` again and again, and each old table refers to the next one. Once a single table has
 * reached the old generation, all later tables stay in memory until the next full collection, with the values in them. That
 * makes each minor collection of the application several times as long. So this class begins a new `Map` now and then.
 */

/** The map is renewed after so many calls of `set`. A larger one waits longer, because all its entries are copied. */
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

  /** The keys of this moment, in the order in which they came. */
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
