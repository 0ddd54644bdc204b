/** All processes exit during a split or after it, and the values come back from their disks (`persist`). */
import { expect, it, vi } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Duration } from '../../../lib/base/units.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { rankedMembers } from '../../support/copied.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { formed, mesh, products, withProducts } from '../../support/scenario.ts'

const [KEY, NEIGHBOUR] = keysOfOnePartition('sim', 'products', 2) as [string, string]
const [PAGE] = keysOfOnePartition('sim', 'pages', 1) as [string]
const ON_DISKS = { options: { persist: 'cache' } }

async function restartAll(t: Cluster, down: Duration = 0): Promise<void> {
  for (const index of t.meshes.keys()) t.crash(index)
  t.heal()
  await t.run(down)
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

it('an overwritten value does not return, if a tag removes its successor while the files are read', async () => {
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

/** With these seeds, the logs meet before the first sweep. */
it.each([9513, 9515])(
  'a value is back, although a tombstone of the other side has expired meanwhile (%i)',
  async seed => {
    const t = await withProducts(3, seed, { backups: 1 }, { options: { persist: 'cache', tombstoneTtl: '10s' } })
    const [primary, backup, third] = rankedMembers(t)(KEY) as [number, number, number]
    await t.until(products(t, primary).set(KEY, 'old'))
    await t.run('1s')
    t.cut([primary], [backup, third])
    await t.run('8s')
    await t.until(products(t, primary).set(KEY, 'new'))
    await t.until(products(t, backup).delete(NEIGHBOUR))
    await t.run('1s')
    await restartAll(t, '20s')
    expect(await t.until(products(t, primary).get(KEY))).toBe('new')
  }
)

it('the files lose a value without backups if its successor from the other side expires before it is written', async () => {
  const start = (member: Mesh): void => {
    member.cache('products', { ttl: '1h', backups: 0 })
    member.cache('pages', { ttl: '1h', backups: 1 })
  }
  const t = await formed(2, { seed: 9503, start, ...ON_DISKS })
  const [primary, backup] = rankedMembers(t)(KEY) as [number, number]
  await t.until(products(t, primary).set(KEY, 'old'))
  await t.until(mesh(t, primary).cache('pages').set(PAGE, 'page'))
  await t.run('1s')
  t.cut([primary], [backup])
  await t.run('8s')
  await t.until(products(t, backup).set(KEY, 'short', { ttl: '6s' }))
  t.diskOf(primary).delayMs = 9_000
  await t.run('2s')
  t.heal()
  await t.run('6s')
  t.diskOf(primary).delayMs = 0
  await t.run('15s')
  await restartAll(t)
  expect(await t.until(products(t, primary).get(KEY))).toBeUndefined()
})

it('the files lose a value without backups that is dropped because a crashed primary may have changed it', async () => {
  const t = await withProducts(2, 9504, { backups: 0 }, ON_DISKS)
  const [primary, other] = rankedMembers(t)(KEY) as [number, number]
  t.cut([primary], [other])
  await t.run('8s')
  await t.until(products(t, other).set(KEY, 'old'))
  await t.run('1s')
  t.heal()
  while (t.partsOf(primary).store.size === 0) await t.run(1)
  await t.until(products(t, primary).set(KEY, 'new'))
  t.crash(primary)
  await t.run('20s')
  expect(await t.until(products(t, other).get(KEY))).toBeUndefined()
  await restartAll(t)
  expect(await t.until(products(t, other).get(KEY))).toBeUndefined()
})
