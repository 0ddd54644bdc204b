/** A new primary takes its partitions in slices, and each one needs a slow round trip. */
import { expect, it } from 'vitest'
import { mesh, products, watch, withProducts } from '../../support/scenario.ts'

it('confirms a delete that the previous primary has made, before the turn of its partition', async () => {
  const t = await withProducts(2, 7021, {}, { faults: { delayMsMin: 200, delayMsMax: 200 } })
  await t.run('30s')
  const deletes = []
  for (let i = 0; i < 250; i++, await t.run('10ms')) {
    if (i === 50) void mesh(t, 0).leave()
    deletes.push(watch(t, products(t, 1).delete(`key-${i}`)))
  }
  await t.run('6s')
  expect(deletes.filter(({ value }) => value === undefined)).toEqual([])
})
