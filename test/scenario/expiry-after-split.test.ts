import { expect, it, vi } from 'vitest'
import { keysOfOnePartition } from '../placed.ts'
import { keysHeldBy, rankedMembers } from './copied.ts'
import { products, times, withProducts } from './story.ts'

/** Member 3 sleeps through the end of the split, and the later value has expired when it wakes. */
it.each([
  ['takes over the later value', [0, 3, 1]],
  ['has the later value already', [4, 0, 3]]
])('an overwritten value does not come back from a sleeping backup if the primary %s', async (_, ranks) => {
  const t = await withProducts(5, 8420, { backups: 1 })
  const keys = keysHeldBy(t, 60, ...ranks)
  t.cut([4], [0, 1, 2, 3])
  await t.run('8s')
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'overwritten'] as const)))
  await t.run('1s')
  await t.until(products(t, 4).setMany(keys.slice(30).map(key => [key, 'later', { ttl: '6s' }] as const)))
  t.heal()
  t.pause(3)
  await t.run('12s')
  t.resume(3)
  await t.run('5s')
  t.crash(ranks[0] as number)
  await t.run('8s')
  expect(await t.until(products(t, 1).getMany(keys.slice(30)))).toEqual(times(30, () => undefined))
})

/** When it wakes, the value is over, and so is the tombstone that should have taken its place. */
it('an overwritten value does not come back if the only member with the later one sleeps too long', async () => {
  const t = await withProducts(2, 8421, { backups: 1 }, { options: { tombstoneTtl: '10s' } })
  const keys = times(20, i => `key-${i}`)
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'overwritten'] as const)))
  t.cut([0], [1])
  await t.run('8s')
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'later', { ttl: '1s' }] as const)))
  t.pause(0)
  await t.run('12s')
  t.resume(0)
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 1).getMany(keys))).toEqual(times(20, () => undefined))
})

/** The last value outlives each tombstone before it. So no tombstone would end, and nothing would count as gone (P7). */
it.each([
  ['a tombstone', undefined],
  ['a value', '15s'],
  ['the tombstone of an expired value', '1s']
] as const)('an old value stays gone after a long split, if a short-lived one replaces %s', async (_, ttl) => {
  const t = await withProducts(2, 8422, { backups: 1 }, { options: { tombstoneTtl: '10s' } })
  const [cache, keys] = [products(t, 0), times(20, i => `key-${i}`)]
  await t.until(cache.setMany(keys.map(key => [key, 'old'] as const)))
  await t.run('1s')
  t.cut([0], [1])
  await t.run('8s')
  if (ttl === undefined) await t.until(cache.deleteMany(keys))
  else await t.until(cache.setMany(keys.map(key => [key, 'between', { ttl }] as const)))
  await t.run('5s')
  await t.until(cache.setMany(keys.map(key => [key, 'last', { ttl: '25s' }] as const)))
  for (const key of keys.slice(10)) await t.until(cache.touch(key, '26s'))
  await t.run('45s')
  t.heal()
  await t.run('35s')
  expect(await t.until(products(t, 1).getMany(keys))).toEqual(times(20, () => undefined))
})

it('a touch that prolongs a value does not undo a delete of the other side, although the value has a shadow', async () => {
  const t = await withProducts(2, 8423, { ttl: 'forever', backups: 1 }, { options: { tombstoneTtl: '1m' } })
  await t.until(products(t, 0).set('session', 'old'))
  await t.until(products(t, 0).set('session', 'new', { ttl: '10m' }))
  await t.run('5m')
  t.cut([0], [1])
  await t.run('8s')
  await t.until(products(t, 1).delete('session'))
  await t.run('1s')
  expect(await t.until(products(t, 0).touch('session', '10m'))).toBe(true)
  t.heal()
  await t.run('20s')
  expect(await t.until(products(t, 0).get('session'))).toBeUndefined()
})

/** The tombstone of the expired copy has the version of the prolonged value. It must not count that version as gone (P7). */
it('a touch outlasts a split in which the other side merges the value and lets it expire', async () => {
  const t = await withProducts(3, 8424, { ttl: 'forever', backups: 1 }, { options: { tombstoneTtl: '10s' } })
  const [cache, keys] = [products(t, 0), keysHeldBy(t, 20, 2, 0, 1)]
  t.cut([0, 1], [2])
  await t.run('8s')
  await t.until(cache.setMany(keys.map(key => [key, 'old'] as const)))
  await t.until(cache.setMany(keys.map(key => [key, 'new', { ttl: '15s' }] as const)))
  await t.run('1s')
  t.heal()
  t.cut([0], [1, 2])
  await t.run('8s')
  for (const key of keys) await t.until(cache.touch(key, '10m'))
  await t.run('30s')
  t.heal()
  await t.run('35s')
  expect(await t.until(products(t, 1).getMany(keys))).toEqual(times(20, () => 'new'))
})

it('an overwritten value stays gone, if its successor meets a later value of a third side, and both are over', async () => {
  const t = await withProducts(3, 8424, { backups: 1 })
  const [key, neighbour] = keysOfOnePartition('sim', 'products', 2) as [string, string]
  const [primary, backup, third] = rankedMembers(t)(key) as [number, number, number]
  for (const one of [key, neighbour]) await t.until(products(t, primary).set(one, 'old'))
  await t.run('1s')
  t.cut([backup], [primary, third])
  t.cut([primary], [third])
  await t.run('8s')
  for (const index of [primary, third]) {
    // The sides meet before a sweep has removed the values.
    vi.spyOn(t.partsOf(index).store, 'expire').mockReturnValue(0)
    await t.until(products(t, index).set(key, 'short', { ttl: '1s' }))
    await t.run('2s')
  }
  t.heal()
  t.cut([backup], [primary, third])
  await t.run('10s')
  t.heal()
  await t.run('15s')
  t.crash(primary)
  await t.run('8s')
  expect(await t.until(products(t, backup).getMany([key, neighbour]))).toEqual([undefined, 'old'])
})
