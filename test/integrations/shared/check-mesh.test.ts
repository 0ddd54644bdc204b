/** The protocol servers, the sessions, the rate limits and Prometheus have this case in their own files. */
import { expect, it } from 'vitest'
import { dashboard } from '../../../lib/integrations/dashboard/dashboard.ts'
import { drizzleCache } from '../../../lib/integrations/drizzle.ts'
import { healthHandler } from '../../../lib/integrations/health.ts'
import { keyvStore } from '../../../lib/integrations/keyv.ts'
import { MeshCacheManager } from '../../../lib/integrations/nest.ts'
import { followPostgres } from '../../../lib/integrations/postgres.ts'

it.each<[string, (mesh: never) => unknown]>([
  ['dashboard', mesh => dashboard(mesh)],
  ['followPostgres', mesh => followPostgres(mesh, undefined as never)],
  ['drizzleCache', mesh => drizzleCache(mesh, { ttl: '1h' })],
  ['healthHandler', mesh => healthHandler(mesh)],
  ['keyvStore', mesh => keyvStore(mesh)],
  ['MeshCacheManager', mesh => new MeshCacheManager(mesh)]
])('%s says that it got no mesh', async (_, make) => {
  await expect(async () => make(Promise.resolve() as never)).rejects.toThrow('Expected a mesh, got a promise')
  await expect(async () => make(undefined as never)).rejects.toThrow('Expected a mesh, got undefined')
})
