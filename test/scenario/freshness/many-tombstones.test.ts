/** Range and tag tombstones reach other members, however many and however long they are (deletes.md T5). */
import { expect, it } from 'vitest'
import { formed, keyOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

const longTags = (round: number): string[] => times(64, i => `${round}.${i}`.padEnd(200, 't'))

it('a member joins although the tombstones would fill more than a message', { tags: ['long'] }, async () => {
  const t = await formed(2, { seed: 1 })
  const cache = mesh(t, 0).cache('n'.repeat(200), { ttl: '1h' })
  t.crash(1)
  await t.run('5s')
  for (let round = 0; round < 512; round++) await t.until(cache.invalidateTag(longTags(round)))
  for (let i = 0; i < 400; i++) await t.until(cache.clear({ prefix: String(i).padEnd(8_000, 'p') }))
  t.restart(1)
  await t.run('5s')
  expect(mesh(t, 1).stats().primaryPartitions).toBeGreaterThan(0)
})

it('a backup gets a large value right after a burst of invalidated tags', { tags: ['long'] }, async () => {
  const t = await withProducts(2, 2, { maxValueBytes: '14mb' }, { options: { memory: '200mb' } })
  const cache = products<Buffer>(t, 0)
  const key = keyOf(t, 0)
  await t.until(cache.set(key, Buffer.alloc(1), { backupAcks: 1 }))
  await t.until(Promise.all(times(200, round => cache.invalidateTag(longTags(round)))))
  await t.until(cache.set(key, Buffer.alloc(14e6), { backupAcks: 1 }))
  t.crash(0)
  await t.run('5s')
  expect((await t.until(products<Buffer>(t, 1).get(key)))?.length).toBe(14e6)
})

it('long prefixes in one cache delete nothing in a cache with more but short ones', async () => {
  const t = await withProducts(1, 3)
  const pages = mesh(t, 0).cache('pages', { ttl: '1h' })
  await t.until(products(t, 0).set('lamp', 1))
  for (let i = 0; i < 400; i++) await t.until(products(t, 0).clear({ prefix: `user-${i}` }))
  for (let i = 0; i < 280; i++) await t.until(pages.clear({ prefix: String(i).padEnd(8_000, 'p') }))
  expect(await t.until(products(t, 0).get('lamp'))).toBe(1)
})
