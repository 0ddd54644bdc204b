/**
 * Backups without room drop partitions. These must not count in `partitionsWithoutBackup`, because operators stop a
 * member only when that is 0.
 */
import { expect, it } from 'vitest'
import { formed, mesh, times } from './story.ts'

it.each([1, 2, 3])(
  'members with a full cache may be stopped 20 s after the last write (seed %i)',
  { tags: ['long'] },
  async seed => {
    const options = { ttl: '1h', backups: 3 } as const
    const t = await formed(5, {
      seed,
      options: { memory: '1mb' },
      start: member => void member.cache('pages', options)
    })
    for (let from = 0; from < 3_000; from += 50) {
      const pages = (index: number) => mesh(t, index).cache('pages')
      const writes = times(50, i => pages(i % 5).set(`page-${from + i}`, 'x'.repeat(2_000)))
      await t.until(Promise.all(writes))
      await t.run(20)
    }
    await t.run('20s')
    const stats = t.meshes.map(member => member.stats())
    expect(stats.some(({ backupPartitionsDroppedTotal }) => backupPartitionsDroppedTotal > 0)).toBe(true)
    expect(stats.map(({ partitionsWithoutBackup }) => partitionsWithoutBackup)).toEqual([0, 0, 0, 0, 0])
  }
)
