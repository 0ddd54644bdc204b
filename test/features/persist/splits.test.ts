/** All processes end during a split or after it, and the values come back from their disks (`persist`). */
import { expect, it, vi } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../placed.ts'
import { rankedMembers } from '../../scenario/copied.ts'
import { products, withProducts } from '../../scenario/story.ts'

const [KEY, NEIGHBOUR] = keysOfOnePartition('sim', 'products', 2) as [string, string]
const ON_DISKS = { options: { persist: 'cache' } }

async function restartAll(t: Cluster): Promise<void> {
  for (const index of t.meshes.keys()) t.crash(index)
  t.heal()
  for (const index of t.meshes.keys()) t.restart(index)
  await t.run('10s')
}

it('a value is back, although a later one of its partition has expired on the other side of a split', async () => {
  const t = await withProducts(3, 9500, { backups: 1 }, ON_DISKS)
  const [primary, backup, third] = rankedMembers(t)(KEY) as [number, number, number]
  await t.until(products(t, primary).set(KEY, 'kept'))
  t.cut([primary, backup], [third])
  await t.run('8s')
  await t.until(products(t, third).set(NEIGHBOUR, 'short', { ttl: '2s' }))
  await t.run('4s')
  t.heal()
  await t.run('10s')
  await restartAll(t)
  expect(await t.until(products(t, primary).get(KEY))).toBe('kept')
})

it('an overwritten value stays gone, if a tag removes its successor while the files are read', async () => {
  const t = await withProducts(3, 9501, { backups: 2 }, ON_DISKS)
  const [first, second, third] = rankedMembers(t)(KEY) as [number, number, number]
  await t.until(products(t, first).set(KEY, 'old'))
  await t.run('1s')
  t.cut([first], [second, third])
  await t.run('8s')
  await t.until(products(t, second).set(KEY, 'new', { tags: ['sale'] }))
  await t.run('2s')
  // The files get the tombstone of the tag before the sweep has removed the value.
  for (const index of [second, third]) vi.spyOn(t.partsOf(index).store, 'expire').mockReturnValue(0)
  await t.until(products(t, second).invalidateTag('sale'))
  await t.run('1s')
  await restartAll(t)
  expect(await t.until(products(t, first).get(KEY))).toBeUndefined()
})
