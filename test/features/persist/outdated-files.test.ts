/** A process returns with files from before an invalidation, when the mesh no longer has its tombstones. */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh, products, times, withProducts } from '../../support/scenario.ts'

const KEYS = times(200, i => `key-${i}`)

/** Three members, whose files have tagged values. */
async function withValuesOnSale(seed: number): Promise<Cluster> {
  const t = await withProducts(
    3,
    seed,
    { tags: () => ['sale'] },
    { newIds: true, options: { persist: 'cache', tombstoneTtl: '20s' } }
  )
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'])))
  await t.run('2s')
  return t
}

function killAll(t: Cluster): void {
  for (const index of t.meshes.keys()) t.crash(index)
}

async function start(t: Cluster, indices: readonly number[]): Promise<void> {
  for (const index of indices) t.restart(index)
  await t.run('8s')
}

/** How many members store a value of the key, as its primary or as a backup. */
function copiesOf(t: Cluster, key: string): number {
  const stores = times(t.meshes.length, index => t.partsOf(index).store)
  return stores.filter(store => store.record(namespaceOf('products', 1), encodeKey(key, 'products'))?.kind === 'value')
    .length
}

it('old files bring no value back whose tombstone has expired, but is not swept yet', { tags: ['long'] }, async () => {
  const t = await withValuesOnSale(9730)
  await t.until(mesh(t, 2).leave())
  await t.until(products(t, 0).invalidateTag('sale'))
  // The files of the successors begin with the tombstones of the values, and their replay has no reason to sweep.
  for (const index of [0, 1]) {
    await t.until(mesh(t, index).leave())
    await start(t, [index])
  }
  await t.run('10s')
  await t.until(products(t, 0).set('a frame after the end of all tombstones', 'new'))
  await t.run('1s')
  killAll(t)
  await start(t, [0, 1, 2])
  expect(KEYS.filter(key => copiesOf(t, key) > 0)).toEqual([])
})

it('an expired tag tombstone from files that come too late removes no backup', { tags: ['long'] }, async () => {
  const t = await withValuesOnSale(9731)
  await t.until(products(t, 0).invalidateTag('sale'))
  t.losePower(2)
  await t.run('1.5s')
  killAll(t)
  // Its files lack the invalidation, and it serves alone for longer than `tombstoneTtl`.
  await start(t, [2])
  await t.run('20s')
  await start(t, [0, 1])
  expect(new Set(KEYS.map(key => copiesOf(t, key)))).toEqual(new Set([0, 2]))
})
