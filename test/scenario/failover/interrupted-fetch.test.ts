/** A new primary fetches a log in pages. If the link is lost between two of them, it begins again (replication.md P3). */
import { expect, it } from 'vitest'
import { keysOfOnePartition } from '../../support/placed.ts'
import { mesh, products, replicasOf, withProducts } from '../../support/scenario.ts'

/** One value fills a page, and a page takes 100 ms. */
const NEW = 'x'.repeat(6_000)

it('a primary that wakes gets all writes of its stand-in, although their link is reset', {
  tags: ['long']
}, async () => {
  const t = await withProducts(2, 1, { near: false }, { options: { transferRate: '64kb' } })
  const keys = keysOfOnePartition('sim', 'products', 8)
  const [primary] = replicasOf(t, keys) as [number]
  const standIn = 1 - primary
  await t.until(products(t, standIn).setMany(keys.map(key => [key, 'old'])))
  t.pause(primary)
  await t.run('8s')
  await t.until(products(t, standIn).setMany(keys.map(key => [key, NEW])))
  t.resume(primary)
  const pulled = (): number => mesh(t, primary).stats().recordsPulledTotal
  for (let ms = 0; pulled() < keys.length - 1; ms++) {
    expect(ms, 'the primary fetches the log').toBeLessThan(5_000)
    await t.run(1)
  }
  t.disconnect(primary, standIn)
  await t.run('5s')
  const values = await t.until(products(t, standIn).getMany(keys))
  expect(keys.filter((_, i) => values[i] !== NEW)).toEqual([])
})
