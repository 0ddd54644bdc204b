/** A value is removed in both regions when it should, and no earlier: by its TTL, a clear or a tag. */
import { expect, it } from 'vitest'
import type { CacheOptions } from '../../../lib/index.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, products } from '../../support/scenario.ts'

async function twoRegions(options: Partial<CacheOptions<unknown, string>>, persist?: string): Promise<Cluster> {
  const t = await formed(2, {
    seed: 1,
    faults: { betweenRegionsMs: 75 },
    options: index => ({ region: index === 0 ? 'eu' : 'us', persist, tombstoneTtl: '1m' }),
    start: member => member.cache('products', { ttl: '1h', ...options })
  })
  await t.run('20s')
  return t
}

it.each([0, 1])('a copy removes the older value although region %i has invalidated its tag', async region => {
  const t = await twoRegions({ regions: 'copy' })
  await t.until(products(t, 0).set('lamp', 'old'))
  await t.run('1s')
  if (region === 1) t.cut([0], [1])
  await t.until(products(t, 0).set('lamp', 'new', { tags: ['sale'] }))
  if (region === 1) await t.run('1s')
  await t.until(products(t, region).invalidateTag('sale'))
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 1).get('lamp'))).toBeUndefined()
})

it('a region that restarts from its files tells only the clears that the other one lacks', async () => {
  const t = await twoRegions({ regions: 'copy' }, 'cache')
  await t.until(mesh(t, 0).invalidateTag('sale'))
  await t.run('2s')
  await t.until(products(t, 1).set('lamp', 'new', { tags: ['sale'] }))
  await t.until(products(t, 1).set('desk', 'old', { tags: ['wood'] }))
  await t.run('2s')
  t.cut([0], [1])
  await t.until(products(t, 0).invalidateTag('wood'))
  await t.run('3m')
  t.crash(0)
  t.restart(0)
  t.heal()
  await t.run('20s')
  expect(await t.until(products(t, 1).getMany(['lamp', 'desk']))).toEqual(['new', undefined])
})

it('a touch that shortens an unacknowledged value does not undo the delete of another region', async () => {
  const t = await twoRegions({})
  t.cut([0], [1])
  await t.until(products(t, 0).set('lamp', 'old'))
  await t.run('2s')
  await t.until(products(t, 1).delete('lamp'))
  await t.run('2s')
  await t.until(products(t, 0).touch('lamp', '30m'))
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 0).get('lamp'))).toBeUndefined()
})

it('an early refresh does not keep the row of a replica that lags behind', async () => {
  const t = await twoRegions({ refreshAhead: 0.5 })
  const read = (row: string) => t.until(products(t, 1).getOrSet('lamp', () => row))
  await t.until(products(t, 0).delete('lamp'))
  for (let second = 1; second < 8; second++) {
    await t.run('1s')
    await read('old')
  }
  await t.run('15s')
  expect(await read('new')).toBe('new')
})

it('a copy keeps its running TTL while two regions change it in turn', async () => {
  const t = await twoRegions({ regions: 'copy' })
  await t.until(products(t, 0).set('lamp', '', { ttl: '10s' }))
  for (let i = 0; i < 45; i++) {
    await t.until(products(t, i % 2).update('lamp', text => `${text}.`))
    await t.run('200ms')
  }
  await t.run('2s')
  expect(await t.until(products(t, 0).has('lamp'))).toBe(false)
})

it.each([false, true])('a region that began alone with a later clock has the copies (restart: %s)', async restarts => {
  const t = await twoRegions({ regions: 'copy' })
  t.restart(1, { clockAheadMs: 3_600_000 })
  t.cut([0], [1])
  await t.run('20s')
  t.heal()
  await t.run('1m')
  await t.until(products(t, 0).set('lamp', 'new', { ttl: '5m' }))
  await t.run('5s')
  if (restarts) t.restart(1)
  await t.run('30s')
  expect(await t.until(products(t, 1).get('lamp'))).toBe('new')
})

it('a soft invalidation spares a newer copy without the tag', async () => {
  const t = await twoRegions({ regions: 'copy', staleWhileRevalidate: '1m' })
  await t.until(products(t, 0).set('lamp', 'old', { tags: ['sale'] }))
  await t.run('2s')
  t.cut([0], [1])
  await t.until(products(t, 1).set('lamp', 'new'))
  await t.run('3s')
  await t.until(products(t, 0).invalidateTag('sale', { soft: true }))
  t.heal()
  await t.run('20s')
  for (const region of [0, 1]) expect(await t.until(products(t, region).get('lamp'))).toBe('new')
})

it('a soft invalidation invalidates a large copy that it has overtaken', async () => {
  const t = await twoRegions({ regions: 'copy', staleWhileRevalidate: '1m' })
  t.network.faults.bytesPerSecond = 100_000
  await t.until(products(t, 1).set('lamp', 'x'.repeat(200_000), { tags: ['sale'] }))
  await t.run('300ms')
  await t.until(products(t, 0).invalidateTag('sale', { soft: true }))
  for (let i = 0; i < 40; i++) {
    await t.run('100ms')
    expect(await t.until(products(t, 0).has('lamp'))).toBe(false)
  }
})

it.each([
  ['invalidates the rows that the other region has loaded', { load: () => 'new' }, 'new'],
  ['spares the later values of a cache without a loader', {}, 'old']
])('a clear during a long cut %s', async (_, options, expected) => {
  const t = await twoRegions(options)
  t.cut([0], [1])
  await t.until(products(t, 0).clear())
  await t.run('15s')
  await t.until(products(t, 1).getOrSet('lamp', () => 'old'))
  t.heal()
  await t.run('30s')
  expect(await t.until(products(t, 1).get('lamp'))).toBe(expected)
})

it('an unacknowledged soft clear outlasts its members, if their successor was joining meanwhile', async () => {
  const t = await formed(3, {
    seed: 1,
    options: index => ({ region: index < 2 ? 'eu' : 'us' }),
    start: member => member.cache('products', { ttl: '1h', staleWhileRevalidate: '1m', load: () => 'old' })
  })
  t.crash(1)
  await t.run('20s')
  await t.until(products(t, 2).get('lamp'))
  for (let i = 0; i < 9; i++) await t.until(products(t, 0).get(`chair-${i}`))
  t.cut([0, 1], [2])
  t.restart(1)
  await t.run('150ms')
  expect(mesh(t, 0).members.map(({ weight }) => weight)).toContain(0)
  await t.until(products(t, 0).clear({ soft: true }))
  await t.run('5s')
  await t.until(mesh(t, 0).leave())
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 2).has('lamp'))).toBe(false)
})

it('a clear from the files spares a cache with regions: false in the other region', async () => {
  const t = await formed(2, {
    seed: 1,
    options: index => ({ region: index === 0 ? 'eu' : 'us', persist: 'cache' }),
    start: member => void member.on('ready', () => member.cache('products', { ttl: '1h', regions: false }))
  })
  await t.until(products(t, 1).set('lamp', 'own'))
  await t.until(products(t, 0).clear())
  await t.until(mesh(t, 0).leave())
  t.restart(0)
  await t.run('10s')
  expect(await t.until(products(t, 1).get('lamp'))).toBe('own')
})

it.each([2, 3])('a region that stops sends its last deletes although contact %i has just left', async contact => {
  const t = await formed(4, {
    seed: 2,
    faults: { betweenRegionsMs: 40 },
    options: index => ({ region: index < 2 ? 'eu' : 'us' }),
    start: member => member.cache('products', { ttl: '1h', regions: 'copy' })
  })
  const keys = [keyOf(t, 0), keyOf(t, 1)]
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'])))
  await t.run('1s')
  await t.until(mesh(t, contact).leave())
  await t.until(products(t, 0).deleteMany(keys))
  await t.until(Promise.all([mesh(t, 0).leave(), mesh(t, 1).leave()]))
  await t.run('2s')
  expect(await t.until(products(t, 5 - contact).getMany(keys))).toEqual([undefined, undefined])
})
