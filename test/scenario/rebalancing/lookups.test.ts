/** Members that have just joined fetch records for reads. */
import { expect, it } from 'vitest'
import { mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

it('two members that join at once do not wait for each other', async () => {
  const t = await withProducts(4, 8221, { backups: 0 })
  for (const index of [2, 3]) t.crash(index)
  await t.run('15s')
  const keys = times(300, i => `key-${i}`)
  await t.until(products<string>(t, 0).setMany(keys.map(key => [key, `set ${key}`] as const)))
  for (const index of [2, 3]) t.restart(index)
  while ([2, 3].some(index => mesh(t, index).members.length < 4)) await t.run(5)
  const beganMs = t.now
  const reads = [2, 3].flatMap(index => keys.map(key => watch(t, products(t, index).get(key))))
  await t.run('10s')
  expect(reads.map(({ value }) => value)).toEqual([...keys, ...keys].map(key => `set ${key}`))
  expect(Math.max(...reads.map(({ atMs }) => atMs - beganMs))).toBeLessThan(200)
})
