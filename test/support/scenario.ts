/** Helpers of all scenarios: a mesh that has formed, keys with a known primary, and the outcome of calls. */

import { zlibCompressor } from '../../lib/adapters/zlib.ts'
import type { Cache } from '../../lib/api/cache.ts'
import type { CacheOptions } from '../../lib/api/cache-options.ts'
import type { Mesh } from '../../lib/api/mesh.ts'
import { type MeshOptions, meshSettings } from '../../lib/api/mesh-options.ts'
import type { Key } from '../../lib/base/codec/keys.ts'
import { isMeshError } from '../../lib/base/errors.ts'
import type { DiscoverySource } from '../../lib/base/ports/discovery.ts'
import { noPubSub } from '../../lib/base/ports/pubsub.ts'
import { type Logger, noLog } from '../../lib/base/ports/runtime.ts'
import type { Thread } from '../../lib/base/ports/thread.ts'
import { COORDINATOR_KEY } from '../../lib/cache/origin-limit/permits.ts'
import { FEATURES } from '../../lib/features/features.ts'
import { type ThreadAnswers, ThreadedMember } from '../../lib/features/thread/threaded-member.ts'
import { LocalMember } from '../../lib/member/local-member.ts'
import type { SimulatedMesh } from '../../lib/sim/cluster.ts'
import { Process, seededRandom } from '../../lib/sim/world.ts'
import { type Cluster, type ClusterOptions, cluster, type MemberOptions } from '../../lib/testing.ts'
import { placed, placedEncoded } from './placed.ts'

/** Starts members, and waits until they have found each other. */
export async function formed(size: number, options: ClusterOptions): Promise<Cluster> {
  const t = cluster(size, options)
  await t.run('3s')
  return t
}

type ProductsOptions = Partial<CacheOptions<unknown, string> | CacheOptions<never, string>>

/** Starts members that all declare the cache 'products' alike. Its values live for an hour, unless `options` differ. */
export function withProducts(
  size: number,
  seed: number,
  options: ProductsOptions = {},
  o: Partial<ClusterOptions> = {}
): Promise<Cluster> {
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', ...options } as never)
  return formed(size, { seed, start, ...o })
}

/** How a newcomer differs from the members of its mesh. */
interface Newcomer {
  readonly address?: string
  readonly secret?: string
  /** The error of its wall clock. */
  readonly wallSkewMs?: number
  readonly log?: Logger
  readonly options?: Partial<MeshOptions>
  /** As with `NODE_ENV=development`. */
  readonly isDevelopment?: boolean
  /** The newcomer is an application with this thread (`thread: true`). */
  readonly thread?: Thread<ThreadAnswers>
}

/** Makes one more member, which has its own discovery. */
export function newcomer(t: Cluster, source: DiscoverySource, o: Newcomer = {}): LocalMember {
  const { address = 'late:7700', secret = '', wallSkewMs = 0, log = noLog, isDevelopment = false, thread } = o
  const process = Object.assign(new Process('late', 0), { wallSkewMs })
  const ports = {
    clock: t.world.clockOf(process),
    random: seededRandom(1),
    transport: t.network.transport(process, 'late', address, [secret]),
    // Without a link, real gossip would not arrive either.
    pubsub: noPubSub,
    detach: (work: () => unknown) => work() as never,
    compressor: zlibCompressor,
    secretsFor: async () => [],
    log
  }
  const environment = { host: 'late', pid: 9, memoryBytes: 2 ** 30, soloBecause: undefined, cutOffBecause: undefined }
  const options = { name: 'sim', listen: address, insecure: true, discovery: [source], ...o.options }
  const settings = meshSettings(options, { ...environment, isDevelopment, defaultDiscovery: () => source })
  if (thread === undefined) return new LocalMember(ports, settings, FEATURES)
  return new ThreadedMember(ports, { ...settings, weight: 0 }, FEATURES, thread)
}

export function mesh(t: Cluster, index: number): SimulatedMesh {
  return t.meshes[index] as SimulatedMesh
}

/** The cache 'products', as member `index` has it. */
export function products<V = unknown>(t: Cluster, index: number): Cache<V> {
  return mesh(t, index).cache<V>('products')
}

/** The primary of a key in the view of member `by`. Placement depends only on the view, so no member is asked. */
export function primaryOfKey(t: Cluster, key: Key, o: { cache?: string; by?: number } = {}): number {
  return replicasOf(t, [key], o)[0] as number
}

/** The primaries of many keys, in the order of the keys. */
export function replicasOf(t: Cluster, keys: readonly Key[], o: { cache?: string; by?: number } = {}): number[] {
  const { cache = 'products', by = 0 } = o
  const indexOf = new Map(t.meshes.map(({ id }, index) => [id, index]))
  return placed('sim', mesh(t, by).members, cache, keys).map(id => indexOf.get(id) as number)
}

/** The permit coordinator of a cache. */
export function coordinatorOf(t: Cluster, cache: string, by = 0): number {
  const [id] = placedEncoded('sim', mesh(t, by).members, cache, [COORDINATOR_KEY])
  return t.meshes.findIndex(member => member.id === id)
}

const CANDIDATES = times(1_000, i => `key-${i}`)

/** A key whose primary is member `index`. */
export function keyOf(t: Cluster, index: number, o: { cache?: string; by?: number } = {}): string {
  return keysOf(t, index, 1, o)[0] as string
}

/** Keys whose primary is member `index`. */
export function keysOf(t: Cluster, index: number, count: number, o: { cache?: string; by?: number } = {}): string[] {
  const primaries = replicasOf(t, CANDIDATES, o)
  const keys = CANDIDATES.filter((_, i) => primaries[i] === index).slice(0, count)
  if (keys.length < count) throw new Error(`member ${index} is primary of only ${keys.length} candidates`)
  return keys
}

/** The outcome of a promise. Its rejection counts as handled. */
export interface Watched<T> {
  readonly promise: Promise<T>
  state: 'pending' | 'fulfilled' | 'rejected'
  value: T | undefined
  error: unknown
  /** The virtual time at which the promise settled. */
  atMs: number
}

export function watch<T>(t: Cluster, promise: Promise<T>): Watched<T> {
  const watched: Watched<T> = { promise, state: 'pending', value: undefined, error: undefined, atMs: Number.NaN }
  promise.then(
    value => Object.assign(watched, { state: 'fulfilled', value, atMs: t.now }),
    error => Object.assign(watched, { state: 'rejected', error, atMs: t.now })
  )
  return watched
}

export async function errorOf(t: Cluster, promise: Promise<unknown>): Promise<Error & { code?: string }> {
  const watched = watch(t, promise)
  // `watched` has the error.
  await t.until(promise.catch(() => {}))
  if (watched.state !== 'rejected') throw new Error(`the call did not fail but returned ${String(watched.value)}`)
  return watched.error as Error & { code?: string }
}

/** Ignores errors of the mesh, which are expected during faults. Any other error is a bug of the mesh. */
export function orOurError<T>(call: Promise<T>): Promise<T | undefined> {
  return call.catch((error: unknown) => {
    if (isMeshError(error)) return undefined
    throw error
  })
}

export function times<T>(count: number, make: (i: number) => T): T[] {
  return Array.from({ length: count }, (_, i) => make(i))
}

/** Options that give each member its weight. */
export function weighing(weights: readonly number[]): (index: number) => MemberOptions {
  return index => ({ weight: weights[index] as number })
}
