/** Other libraries take no string like '500ms'. So a short TTL of theirs must not cause the advice to write one. */
import { EventEmitter } from 'node:events'
import { afterAll, beforeEach, expect, it } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { drizzleCache } from '../../../lib/integrations/drizzle.ts'
import { keyvStore } from '../../../lib/integrations/keyv.ts'
import { MeshCacheManager } from '../../../lib/integrations/nest.ts'
import { expressStore } from '../../../lib/integrations/rate-limit.ts'
import { sessionStore } from '../../../lib/integrations/session.ts'
import meshDriver from '../../../lib/integrations/unstorage.ts'

const warnings: string[] = []
const ignore = () => {}
const log = { debug: ignore, info: ignore, error: ignore, warn: (_: object, text: string) => void warnings.push(text) }
const mesh = await createMesh({ name: 'short ttls', listen: false, log })
afterAll(() => mesh.leave())
beforeEach(() => void warnings.splice(0))

const session = () => ({ cookie: { expires: new Date(Date.now() + 900) } })
const limiter = expressStore(mesh, 'api')
limiter.init({ windowMs: 300 })

it.each<[string, () => unknown]>([
  ['keyv', () => keyvStore(mesh).set('tea', 1, 300)],
  ['Nest', () => new MeshCacheManager(mesh).set('tea', 1, 300)],
  ['express-session', () => new Promise(done => sessionStore(mesh, EventEmitter).set('ann', session(), done))],
  ['unstorage', () => meshDriver({ mesh, name: 'items', ttl: 0.5 }).setItem?.('tea', '1', { ttl: 0.3 })],
  ['Drizzle', () => drizzleCache(mesh, { ttl: '1m' }).put('select', [], ['teas'], false, { px: 300 })],
  ['a rate limiter', () => limiter.increment('ann')]
])('%s may give a TTL below a second without a warning', async (_, store) => {
  await store()
  expect(warnings).toEqual([])
})

it('the application itself is warned', async () => {
  await mesh.cache('own', { ttl: '1m' }).set('tea', 1, { ttl: 300 })
  expect(warnings).toEqual([expect.stringContaining("Write '300s' for seconds")])
})
