/** Near caches spread tombstones by gossip, also those of another region. */
import { expect, it } from 'vitest'
import { formed, products, times } from '../../scenario/story.ts'

it('an invalidation does not come back from another region and remove later values', async () => {
  const t = await formed(6, {
    seed: 1,
    faults: { betweenRegionsMs: 40 },
    options: index => ({ region: index < 3 ? 'eu' : 'us' }),
    start: member => member.cache('products', { ttl: '1h', regions: 'invalidate' })
  })
  const pages = t.meshes.map(member => member.cache('pages', { ttl: '1h', near: {}, load: (key: string) => key }))
  await t.run('20s')
  for (const index of t.meshes.keys()) t.slow(index, 5)
  await t.until(Promise.all(pages.map(cache => cache.getMany(times(20, i => `page ${i}`)))))
  const [cache, keys] = [products(t, 0), times(80, i => `key ${i}`)]
  for (const key of keys) {
    void cache.invalidateTag(key).then(() => cache.set(key, 'new', { tags: [key] }))
    await t.run('20ms')
  }
  await t.run('3s')
  expect(await t.until(cache.getMany(keys))).toEqual(keys.map(() => 'new'))
})
