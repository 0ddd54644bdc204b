/** The driver for bentocache as the guide "Other libraries" shows it. A test compares the two. */
import type { L2CacheDriver } from 'bentocache/types'
import type { Cache } from '../../../lib/index.ts'

export function meshDriver(cache: Cache<string>, prefix: string): L2CacheDriver {
  const full = (key: string) => `${prefix}:${key}`
  return {
    type: 'l2',
    namespace: name => meshDriver(cache, full(name)),
    get: key => cache.get(full(key)),
    pull: key => cache.update(full(key), value => value, { expiresAt: 0 }), // Reads and deletes in one step.
    set: (key, value, ttl) => cache.set(full(key), value, { ttl: ttl || 'forever' }).then(() => true),
    delete: key => cache.delete(full(key)),
    deleteMany: keys => cache.deleteMany(keys.map(full)).then(() => true),
    clear: () => cache.clear({ prefix: full('') }),
    disconnect: async () => {}
  }
}
