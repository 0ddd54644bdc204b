/** Range and tag tombstones reach other members, however many and however long they are (PROTOCOL T5). */
import { expect, it } from 'vitest'
import { formed, mesh, times } from './story.ts'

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
