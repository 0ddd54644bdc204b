/** The caches of a run, and their options. */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Counter } from '../../../lib/api/counter.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import type { MemberOptions } from '../../../lib/testing.ts'
import type { CacheName } from '../checkers/checker.ts'
import { partitionOfKey } from '../inspect.ts'
import { type Knobs, machineOf, majorityOf, zoneOf } from '../knobs.ts'
import { SHORT_TOMBSTONE_MS } from './trouble.ts'

export const KEYS = ['k0', 'k1', 'k2', 'k3', 'k4', 'k5']
const BULK_KEYS = 40
const BULK_UNITS_MAX = 200
const LARGE_UNITS_MAX = 12_000
const MEMORY_BYTES_MIN = 40_000
const MEMORY_BYTES_RANGE = 160_000

/** All values of a tagged cache have this tag, and one of their own. */
export const TAG_OF_ALL = 'rows'

export function tagOf(key: string): string {
  return `row of ${key}`
}

export type BulkValue = string

/** Their values lie beside others. So most partitions have several records, some of them with other backups. */
export const bulkKeys = keysBesideOthers()

function keysBesideOthers(): readonly string[] {
  const others = KEYS.flatMap(key => [partitionOfKey('safe', key), partitionOfKey('copied', key)])
  const keys: string[] = []
  for (let i = 0; keys.length < BULK_KEYS; i++) if (others.includes(partitionOfKey('bulk', `b${i}`))) keys.push(`b${i}`)
  return keys
}

export function bulkKey(random: Random): string {
  return bulkKeys[random.integer(BULK_KEYS)] as string
}

export function bulkValue(random: Random, { pressure, halfCopies }: Knobs): string {
  return 'x'.repeat(1 + random.integer(pressure || halfCopies ? LARGE_UNITS_MAX : BULK_UNITS_MAX))
}

/** The caches that are read at the end of a run. */
export const READ_CACHES = ['loaded', 'plain', 'safe', 'copied', 'near'] as const satisfies CacheName[]

export function meshOptions(knobs: Knobs, random: Random): (index: number) => MemberOptions {
  const { pressure, longSplits, halfCopies, minMembers } = knobs
  const common: MemberOptions = {
    ...(halfCopies && { transferRate: '256kb' }),
    ...(minMembers && { minMembers: majorityOf(knobs) }),
    ...(pressure && { memory: MEMORY_BYTES_MIN + random.integer(MEMORY_BYTES_RANGE) }),
    ...(longSplits && { tombstoneTtl: SHORT_TOMBSTONE_MS })
  }
  return index => {
    const machine = machineOf(index, knobs)
    return {
      ...common,
      ...(knobs.hosts > 0 && { host: `host-${machine}` }),
      ...(knobs.files && { persist: 'cache' }),
      ...(knobs.zones && { zone: `zone-${zoneOf(index, knobs)}` })
    }
  }
}

export function declareCaches(
  mesh: Mesh,
  knobs: Knobs,
  load: (key: string, signal: AbortSignal) => Promise<number>
): void {
  const ttl = '1h'
  const common = { ttl, near: knobs.near, backups: knobs.backups, ...usualAcks(knobs) } as const
  const tags = knobs.tags ? { tags: (_: number, key: string) => [tagOf(key), TAG_OF_ALL] } : {}
  const loading = { loadTimeout: '10s', load: (key: string, { signal }: LoadContext) => load(key, signal) } as const
  mesh.cache<number, string>('loaded', { ...common, ...loading, ...tags })
  mesh.cache<number>('plain', common)
  mesh.cache<number>('guarded', common)
  if (knobs.commands) stockOf(mesh, knobs)
  else counterOf(mesh, knobs)
  mesh.cache<number>('safe', { ttl, near: knobs.near, ...ackedOptions(knobs) })
  mesh.cache<number>('copied', common)
  mesh.cache<number>('near', { ...common, ...tags })
  const bulkBackups = knobs.mixedBackups ? 1 + (knobs.backups % 2) : knobs.backups
  mesh.cache<string>('bulk', { ttl, backups: bulkBackups, ...usualAcks(knobs) })
}

/** For the caches whose writes may be asynchronous. */
export function usualAcks({ defaultAcks }: Knobs): { backupAcks?: 0 } {
  return defaultAcks ? {} : { backupAcks: 0 }
}

/** For the caches whose writes always wait for a backup. */
export function ackedOptions({ backups, acks }: Knobs): { backups: number; backupAcks?: 1 } {
  return { backups: Math.max(1, backups), ...(acks === 1 && { backupAcks: acks }) }
}

export function counterOf(mesh: Mesh, { backups }: Knobs): Counter {
  return mesh.counter('hits', { ttl: '1h', backups })
}

/** Counts as values of a cache. Like a counter, it has no near copies. */
export function stockOf(mesh: Mesh, knobs: Knobs): Cache<number> {
  return mesh.cache<number>('stock', { ttl: '1h', near: false, backups: knobs.backups, ...usualAcks(knobs) })
}
