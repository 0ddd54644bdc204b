/**
 * Maps the keys of all caches of a mesh to partitions.
 *
 * All versions of a cache place a key in the same partition. So the primary of a key sees its changes, its loads and
 * its values in every version (placement.md S4).
 */
import { PARTITIONS, partitionOf, type Salt, saltOf } from './hash.ts'

/** The namespace whose keys choose their partition. They are lists that end with its number. */
export const NUMBERED = '["filter","exists",""]'

/**
 * So many namespaces are kept: several versions of all caches that a process may declare. For any other one, the salt
 * is computed each time, and the other versions do not know of it.
 */
export const NAMESPACES_MAX = 16_384
/** The end of a namespace that has no versions. */
export const NO_VERSION = ',""]'

/** The versions of a cache share this. */
interface PlacedCache {
  readonly salt: Salt
  readonly isNumbered: boolean
  /** The known versions, in the order in which they were learned. */
  namespaces: string[]
  /** Each module that handles a call asks for the partition of its key, so the last answer is kept. */
  lastKey: string | undefined
  lastPartition: number
}

export class Partitioner {
  /** The salt of the mesh. */
  readonly salt: Salt
  readonly #byNamespace = new Map<string, PlacedCache>()
  readonly #byName = new Map<string, PlacedCache>()

  constructor(mesh: string) {
    this.salt = saltOf(mesh)
  }

  partitionOf(namespace: string, key: string): number {
    const cache = this.#byNamespace.get(namespace) ?? this.#add(namespace)
    if (key !== cache.lastKey) {
      cache.lastPartition = cache.isNumbered ? numberIn(key) : partitionOf(key, cache.salt)
      cache.lastKey = key
    }
    return cache.lastPartition
  }

  /**
   * This version of a cache, and all that this member has learned or placed a key of. The question teaches no version.
   * Otherwise the clears of two regions would pass old versions back and forth for ever.
   */
  versionsOf(namespace: string): readonly string[] {
    const known = this.#byNamespace.get(namespace)
    return known?.namespaces ?? [...(this.#byName.get(withoutVersion(namespace))?.namespaces ?? []), namespace]
  }

  /** From now on, the other versions of the cache know of this one. */
  learn(namespace: string): void {
    if (!this.#byNamespace.has(namespace)) this.#add(namespace)
  }

  forget(namespace: string): void {
    const cache = this.#byNamespace.get(namespace)
    if (cache === undefined) return
    this.#byNamespace.delete(namespace)
    cache.namespaces = cache.namespaces.filter(version => version !== namespace)
    if (cache.namespaces.length === 0) this.#byName.delete(withoutVersion(namespace))
  }

  #add(namespace: string): PlacedCache {
    const name = withoutVersion(namespace)
    const isNumbered = namespace === NUMBERED
    const salt = cacheSaltOf(namespace, this.salt)
    const cache = this.#byName.get(name) ?? { salt, isNumbered, namespaces: [], lastKey: undefined, lastPartition: 0 }
    // A counter has no version, so it is kept only for speed. It is never forgotten, and must leave space for caches.
    const countMax = namespace.endsWith(NO_VERSION) ? NAMESPACES_MAX / 4 : NAMESPACES_MAX
    if (this.#byNamespace.size >= countMax) return cache
    cache.namespaces.push(namespace)
    this.#byNamespace.set(namespace, cache)
    this.#byName.set(name, cache)
    return cache
  }
}

/** Another member may send any key. */
function numberIn(key: string): number {
  return Number.parseInt(key.slice(key.lastIndexOf(',') + 1), 10) & (PARTITIONS - 1)
}

/** The salt of a cache, which is the same for all its versions. */
export function cacheSaltOf(namespace: string, meshSalt: Salt): Salt {
  return saltOf(withoutVersion(namespace), meshSalt)
}

/**
 * A namespace is a JSON list of strings, and the last one is the version. A quote within a string is escaped, so this
 * separator stands only between two strings.
 */
export function withoutVersion(namespace: string): string {
  const end = namespace.lastIndexOf('","')
  return end === -1 ? namespace : namespace.slice(0, end)
}
