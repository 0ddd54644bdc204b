/**
 * Maps the keys of all caches of a mesh to partitions.
 *
 * All versions of a cache place a key in the same partition, so the key's primary sees its changes, loads and values in
 * every version (placement.md S4). The partitioner also tracks which versions of each cache exist.
 */
import { PARTITIONS, partitionOf, type Salt, saltOf } from './hash.ts'

/** The namespace of key filters, whose keys are not hashed: each is a list that ends with its partition number. */
export const NUMBERED = '["filter","exists",""]'

/**
 * Maximum number of namespaces that are tracked: enough for several versions of all caches that a process may declare.
 * For any further namespace, the salt is computed on each call, and `versionsOf` does not list it for other versions.
 */
export const NAMESPACES_MAX = 16_384
/** The suffix of a namespace without a version. */
export const NO_VERSION = ',""]'

/** The state that all versions of a cache share. */
interface PlacedCache {
  readonly salt: Salt
  readonly isNumbered: boolean
  /** The known versions, in the order in which they were learned. */
  namespaces: string[]
  /** The last lookup is memoized, because every module that handles a call looks up the partition of the same key. */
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
   * Returns this namespace, and all versions of its cache that this member has learned or placed a key of. It does not
   * register `namespace`, because the clears of two regions would then pass old versions back and forth forever.
   */
  versionsOf(namespace: string): readonly string[] {
    const known = this.#byNamespace.get(namespace)
    return known?.namespaces ?? [...(this.#byName.get(withoutVersion(namespace))?.namespaces ?? []), namespace]
  }

  /** Registers a version, so that `versionsOf` lists it for the other versions of its cache. */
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
    // A counter has no version, and is tracked only for speed. It is never removed, so it must leave room for caches.
    const countMax = namespace.endsWith(NO_VERSION) ? NAMESPACES_MAX / 4 : NAMESPACES_MAX
    if (this.#byNamespace.size >= countMax) return cache
    cache.namespaces.push(namespace)
    this.#byNamespace.set(namespace, cache)
    this.#byName.set(name, cache)
    return cache
  }
}

/** The partition number at the end of a key. It is masked into range, because a peer may send any key. */
function numberIn(key: string): number {
  return Number.parseInt(key.slice(key.lastIndexOf(',') + 1), 10) & (PARTITIONS - 1)
}

/** The salt of a cache, which is the same for all its versions. */
export function cacheSaltOf(namespace: string, meshSalt: Salt): Salt {
  return saltOf(withoutVersion(namespace), meshSalt)
}

/**
 * Strips the version from a namespace, which is a JSON list of strings with the version last. Quotes within a string
 * are escaped, so the separator `","` occurs only between two strings.
 */
export function withoutVersion(namespace: string): string {
  const end = namespace.lastIndexOf('","')
  return end === -1 ? namespace : namespace.slice(0, end)
}
