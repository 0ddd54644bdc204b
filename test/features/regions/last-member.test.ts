/** The successor of the last member of a region starts when that member has given up its partitions already. */
import { expect, it } from 'vitest'
import { keyOf, keysOf, mesh, products, watch, withProducts } from '../../support/scenario.ts'

it.each([
  { name: 'the other region is down', down: [1, 2], clockAheadMs: 0 },
  { name: 'its clock is ahead', down: [1], clockAheadMs: 7_200_000 }
])('the successor gets the values although $name', async ({ down, clockAheadMs }) => {
  const t = await withProducts(3, 1, { ttl: '1h' }, { options: index => ({ region: index < 2 ? 'eu' : 'us' }) })
  await t.run('6s')
  for (const index of down) t.crash(index)
  await t.run('10s')
  await t.until(products(t, 0).set('lamp', 'new'))
  const load = products(t, 0).getOrSet('slow', () => t.sleep('2s'))
  watch(t, load)
  await t.run(5)
  watch(t, mesh(t, 0).leave())
  await t.run(300)
  t.restart(1, { clockAheadMs })
  await t.run('10s')
  expect(await t.until(products(t, 1).get('lamp'))).toBe('new')
})

it('the successor does not repeat the changes of a member that has left before its start', async () => {
  const t = await withProducts(3, 1, {}, { newIds: true, options: index => ({ region: index < 2 ? 'eu' : 'us' }) })
  const keys = keysOf(t, 1, 3)
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'row'])))
  await t.run('15s')
  for (const key of keys) await t.until(products(t, 2).getOrSet(key, () => 'row'))
  const load = products(t, 0).getOrSet(keyOf(t, 0), () => t.sleep('2s'))
  watch(t, load)
  await t.run(5)
  watch(t, mesh(t, 0).leave())
  await t.until(mesh(t, 1).leave())
  t.restart(1)
  await t.run('10s')
  for (const index of [1, 2]) expect(await t.until(products(t, index).getMany(keys))).toEqual(['row', 'row', 'row'])
})
