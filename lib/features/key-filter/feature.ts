/**
 * Key filters prevent loads of keys that the origin does not have. The application writes the filters
 * (`key-filter-handle.ts`), and the primary of a key checks them before a load (`filters.ts`).
 */
import { cacheDefinition } from '../../api/cache-options.ts'
import { NUMBERED } from '../../cluster/placement/partitioner.ts'
import type { CacheDefinition, Entry } from '../../cluster/topology/cache-definition.ts'
import type { Modules } from '../../member/build-member.ts'
import type { Feature } from '../../member/feature.ts'
import { joined, type PartitionFilter } from './bloom-filter.ts'
import { KeyFilters } from './filters.ts'
import { KeyFilterHandle } from './key-filter-handle.ts'

export function keyFilter(modules: Modules): Feature {
  const filters = new KeyFilters(modules)
  const filterCache = modules.caches.hidden(filterCacheDefinition())
  const deps = { ...modules, random: modules.random.fork('salts'), filters, filterCache }
  return {
    calls: { keyFilter: definition => new KeyFilterHandle({ ...deps, definition }) },
    loads: { mayExist: (namespace, key) => filters.mayExist(namespace, key) },
    lifecycle: { viewChanged: view => filters.viewChanged(view) }
  }
}

/** The cache with the key filters of all other caches. Every member declares it. */
function filterCacheDefinition(): CacheDefinition {
  const merge = (a: Entry<PartitionFilter>, b: Entry<PartitionFilter>): PartitionFilter => joined(a.value, b.value)
  // An older record is merged too, because it may have other keys: the clocks of two meshes differ, and a `fill` may
  // have read its keys early.
  const mergeOlder = (earlier: Entry<unknown>, later: Entry<unknown>): unknown => {
    const filter = later.value as PartitionFilter
    // An unfilled record may stand in for a lost one. The older filter would deny the keys of that one.
    return filter.bits === undefined ? filter : joined(filter, earlier.value as PartitionFilter)
  }
  // An old filter from the disk would deny keys that were added in the last second.
  const options = { ttl: 'forever', near: false, persist: false, backupAcks: 'all', merge, regions: 'copy' } as const
  return Object.freeze({ ...cacheDefinition('exists', options as never), namespace: NUMBERED, mergeOlder })
}
