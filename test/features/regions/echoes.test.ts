/** An invalidation that is told again must remove the values from before it, and none that were written after it. */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, products, times } from '../../support/scenario.ts'

it('later values stay although near caches spread the tombstones by gossip', { tags: ['long'] }, async () => {
  const t = await formed(6, {
    seed: 1,
    faults: { betweenRegionsMs: 40 },
    options: index => ({ region: index < 3 ? 'eu' : 'us' }),
    start: member => member.cache('products', { ttl: '1h', regions: 'invalidate' })
  })
  const pages = t.meshes.map(member => member.cache('pages', { ttl: '1h', load: (key: string) => key }))
  await t.run('20s')
  for (const index of t.meshes.keys()) t.slow(index, 5)
  await t.until(Promise.all(pages.map(cache => cache.getMany(times(20, i => `page ${i}`)))))
  const cache = products(t, 0)
  const keys = times(80, i => `key ${i}`)
  for (const key of keys) {
    void cache.invalidateTag(key).then(() => cache.set(key, 'new', { tags: [key] }))
    await t.run('20ms')
  }
  await t.run('3s')
  expect(await t.until(cache.getMany(keys))).toEqual(keys.map(() => 'new'))
})

/** Each region has one member. The first one writes. */
async function withRegions(names: readonly string[]): Promise<Cluster> {
  const t = await formed(names.length, {
    seed: 2,
    faults: { betweenRegionsMs: 40 },
    options: index => ({ region: names[index], persist: 'cache', tombstoneTtl: '1m' }),
    start: member => member.cache('products', { ttl: '1h', regions: 'invalidate' })
  })
  await t.run('20s')
  return t
}

async function clearAndWrite(t: Cluster): Promise<void> {
  await t.until(products(t, 0).clear())
  await t.until(products(t, 0).set('lamp', 'new'))
  await t.run('3s')
}

it('a later value stays if its region restarts from its files', async () => {
  const t = await withRegions(['eu', 'us'])
  await clearAndWrite(t)
  t.crash(0)
  t.restart(0)
  await t.run('20s')
  expect(await t.until(products(t, 0).get('lamp'))).toBe('new')
})

it('a later value stays if other regions pass the clear on after a long cut', async () => {
  const t = await withRegions(['eu', 'us', 'asia'])
  t.cut([0], [1, 2])
  await clearAndWrite(t)
  await t.run('35s')
  t.heal()
  await t.run('40s')
  expect(await t.until(products(t, 0).get('lamp'))).toBe('new')
})

it.each([600, 1_500])(
  'a region that crashes just after a cut hears again of a clear %i ms after its own',
  async gapMs => {
    const t = await withRegions(['eu', 'us'])
    const hasLamp = () => t.until(products(t, 0).has('lamp'))
    t.cut([0], [1])
    await t.until(products(t, 0).clear())
    await t.until(products(t, 0).set('lamp', 'old'))
    await t.run(gapMs)
    await t.until(products(t, 1).clear())
    await t.run('6s')
    t.heal()
    for (let i = 0; i < 2_000 && (await hasLamp()); i++) await t.run('10ms')
    await t.run('60ms')
    t.crash(0)
    t.restart(0)
    await t.run('20s')
    expect(await hasLamp()).toBe(false)
  }
)
