/** The option `holdOff`: a load soon after a change is returned, but not stored (loads.md F13). */
import { describe, expect, it } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import { type Product, Shop } from '../../features/verify/shop.ts'
import { errorOf, keyOf, mesh, times, weighing } from '../../support/scenario.ts'

const LAG_MS = 1_000
const HOLD_OFF = { holdOff: '2s' } as const
const TAGGED = { tags: () => ['sale'], staleWhileRevalidate: '1h' } as const

type Change = (cache: LoadingCache<Product>, key: string) => Promise<unknown>
const invalidate: Change = (cache, key) => cache.invalidate(key)

/** Changes the price to 2, while the replica still has the old row and members keep reading. */
async function priceAfterLag(shop: Shop, change: Change, key = 'k', readers = [0, 1]): Promise<number | undefined> {
  await shop.readFor(300, key, readers)
  shop.lagMs = LAG_MS
  shop.commit(key, { price: 2 })
  await shop.t.until(change(shop.cache(0), key))
  await shop.readFor(3_000, key, readers)
  return shop.price(key, readers[0])
}

describe('a loader that reads from a lagging replica', () => {
  it('keeps the old row until the TTL without holdOff', async () => {
    expect(await priceAfterLag(await Shop.start(16_800, {}), invalidate)).toBe(1)
  })

  it.each<[string, Change]>([
    ['invalidate', invalidate],
    ['a soft invalidate', (cache, key) => cache.invalidate(key, { soft: true })],
    ['invalidateTag', cache => cache.invalidateTag('sale')],
    ['a soft invalidateTag', cache => cache.invalidateTag('sale', { soft: true })],
    ['clear', cache => cache.clear()],
    ['a set with a short TTL', (cache, key) => cache.set(key, { price: 2 }, { ttl: '200ms' })]
  ])('caches the new row after %s', async (_, change) => {
    const shop = await Shop.start(16_801, { ...HOLD_OFF, ...TAGGED })
    expect(await priceAfterLag(shop, change)).toBe(2)
    shop.queries.length = 0
    await shop.readFor(500, 'k')
    expect(shop.queries).toEqual([])
  })

  it.each([
    ['a missing row', null],
    ['an expected error', Object.assign(new Error('gone'), { status: 404 })]
  ])('does not cache %s, nor lose the record of the change to it', async (_, before) => {
    const shop = await Shop.start(16_802, { ...HOLD_OFF, ...TAGGED, negativeTtl: '1h' })
    await shop.price('k')
    shop.commit('k', before)
    await shop.t.until(shop.cache().invalidate('k', { soft: true }))
    await shop.readFor(500, 'k')
    shop.commit('k', { price: 2 })
    await shop.readFor(500, 'k')
    shop.commit('k', { price: 3 })
    await shop.readFor(1_500, 'k')
    expect(await shop.price('k')).toBe(3)
  })

  it('caches the new row although the primary crashes meanwhile', async () => {
    const shop = await Shop.start(16_803, HOLD_OFF)
    const change: Change = (cache, key) => cache.invalidate(key).then(() => shop.t.crash(2))
    expect(await priceAfterLag(shop, change, keyOf(shop.t, 2))).toBe(2)
  })

  it('caches the new row in a primary that has not declared the cache, such as a thread', async () => {
    const shop = await Shop.start(16_804, index => (index === 2 ? undefined : HOLD_OFF), {
      options: weighing([0, 0, 1])
    })
    expect(await priceAfterLag(shop, invalidate)).toBe(2)
  })

  it('caches the new row with loadMany', async () => {
    const shop = await Shop.start(16_805, (_, own) => ({
      ...HOLD_OFF,
      loadMany: keys => Promise.all(keys.map(key => own.query(key)))
    }))
    expect(await priceAfterLag(shop, invalidate)).toBe(2)
  })

  it('caches the new row in another version, even one that is declared after the change', async () => {
    const shop = await Shop.start(16_806, index => (index === 2 ? undefined : HOLD_OFF))
    const declare = () =>
      mesh(shop.t, 2).cache('products', { ttl: '1h', version: 2, ...HOLD_OFF, load: (key: string) => shop.query(key) })
    const change: Change = async (cache, key) => {
      await cache.invalidate(key)
      declare()
      await shop.t.sleep(100)
      await shop.cache(2).get(key)
    }
    await priceAfterLag(shop, change)
    expect(await shop.price('k', 2)).toBe(2)
  })

  it('caches the new row in another region', async () => {
    const shop = await Shop.start(16_807, HOLD_OFF, {
      size: 4,
      options: index => ({ region: index < 2 ? 'eu' : 'us' }),
      faults: { betweenRegionsMs: 80 }
    })
    expect(await priceAfterLag(shop, invalidate, 'k', [2, 3])).toBe(2)
  })

  it('caches the new row when a split heals within holdOff', async () => {
    const shop = await Shop.start(16_808, { holdOff: '20s' })
    await shop.price('k', 2)
    shop.t.cut([0, 1], [2])
    await shop.t.run('6s')
    shop.lagMs = 15_000
    shop.commit('k', { price: 2 })
    await shop.t.until(shop.cache().invalidate('k'))
    shop.t.heal()
    await shop.t.run('6s')
    await shop.readFor(15_000, 'k', [2])
    expect(await shop.price('k', 2)).toBe(2)
  })
})

describe('within holdOff', () => {
  it('concurrent reads still share one load, which is counted and explained', async () => {
    const shop = await Shop.start(16_810, HOLD_OFF)
    const key = keyOf(shop.t, 0)
    await shop.t.until(shop.cache().invalidate(key))
    await shop.t.until(Promise.all(times(30, i => shop.cache(i % 3).get(key))))
    expect(shop.queries).toEqual([key])
    expect(mesh(shop.t, 0).stats().loadsHeldOffTotal).toBe(1)
    expect(JSON.stringify(await shop.t.until(shop.cache().explain(key)))).toContain('within its holdOff')
  })

  it('a refresh ends the value of a set, and further ones do not extend the time', async () => {
    const shop = await Shop.start(16_811, HOLD_OFF)
    await shop.t.until(shop.cache().set('k', { price: 2 }))
    shop.commit('k', { price: 3 })
    await shop.t.until(shop.cache().refresh('k'))
    expect(await shop.price('k', 1)).toBe(3)
    for (const _ of times(5, i => i)) {
      await shop.t.run(500)
      await shop.t.until(shop.cache().refresh('k'))
    }
    expect(await shop.t.until(shop.cache().has('k'))).toBe(true)
  })

  it('an update with a writer does not build on a row that may be old', async () => {
    const shop = await Shop.start(16_812, { holdOff: '10s', writer: () => {} })
    await shop.t.until(shop.cache().invalidate('k'))
    const error = await errorOf(
      shop.t,
      shop.cache().update('k', () => ({ price: 2 }))
    )
    expect(error).toMatchObject({ code: 'ERR_MESH_CONFLICT', message: expect.stringContaining('holdOff') })
  })
})

it('a value that has expired is no change, so its next load is stored', async () => {
  const shop = await Shop.start(16_813, { ttl: '1s', jitter: 0, holdOff: '1m' })
  await shop.readFor(2_500, 'k')
  expect(shop.queries).toHaveLength(3)
})
