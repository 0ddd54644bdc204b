/** A mesh whose cache has a key filter, and ways to see which keys it denies. */
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { formed, mesh } from '../../support/scenario.ts'

export const KEY_COUNT = 20_000
export const existingKey = (i: number): string => `product:${i}`
export const missingKey = (i: number): string => `nowhere:${i}`

/** A mesh, and the keys that it has loaded from the origin. */
interface OriginMesh {
  readonly t: Cluster
  readonly loaded: string[]
}

export function declare(loaded: string[], options: object = {}): (member: Mesh) => void {
  const load = async (key: string): Promise<string | undefined> => {
    loaded.push(key)
    return key.startsWith('nowhere') ? undefined : `row of ${key}`
  }
  // A missing key is not remembered, so each `get` asks the filter again.
  return member =>
    void member.cache('products', { ttl: '1h', negativeTtl: 0, keyFilter: { keys: KEY_COUNT }, load, ...options })
}

export async function startMesh(
  size: number,
  o: Partial<ClusterOptions> & { cache?: object } = {}
): Promise<OriginMesh> {
  const loaded: string[] = []
  const { cache, ...rest } = o
  const t = await formed(size, { seed: 1300 + size, start: declare(loaded, cache), ...rest })
  return { t, loaded }
}

type Products = LoadingCache<string | undefined>
export const products = (t: Cluster, index: number): Products => mesh(t, index).cache('products') as unknown as Products

/** Reads these keys in one member. Returns how many of them have reached the origin. */
export async function countLoaded({ t, loaded }: OriginMesh, index: number, keys: readonly string[]): Promise<number> {
  const before = loaded.length
  for (let from = 0; from < keys.length; from += 2_000)
    await t.until(products(t, index).getMany(keys.slice(from, from + 2_000)))
  return loaded.length - before
}

/**
 * Clears the cache and reads these keys in one member. Returns those without a value. An existing key has none only if
 * it is denied.
 */
export async function withoutValue(t: Cluster, index: number, keys: readonly string[]): Promise<string[]> {
  await t.until(products(t, index).clear())
  const rows = await t.until(products(t, index).getMany(keys))
  return keys.filter((_, i) => rows[i] === undefined)
}
