/** The options of meshes and caches in the benchmark. */
import { type CacheOptions, type Discovery, local, seeds } from 'cachemesh'

/** The number of backups of each value, and of those that a write waits for. */
export interface Copying {
  readonly backups: number
  readonly backupAcks: number
}

export const NO_COPIES: Copying = { backups: 0, backupAcks: 0 }
/** The default of a cache. */
export const ONE_BACKUP: Copying = { backups: 1, backupAcks: 0 }

/** With `bySocketFile`, members find each other as processes of one host do without options. */
export function discoveryOf(members: readonly string[], bySocketFile = false): Discovery[] {
  return [...(members.length > 0 ? [seeds(members)] : []), ...(bySocketFile ? [local()] : [])]
}

export function cacheOptions(copying: Copying, near = false): CacheOptions<unknown, string> & { load?: undefined } {
  return { ttl: '1h', maxValueBytes: '4mb', ...(near && { near: { maxEntries: 200_000 } }), ...copying }
}
