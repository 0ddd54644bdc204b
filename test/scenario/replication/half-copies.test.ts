/** A member that joins has a part of its copies. If another one crashes then, the older copy must not win (replication.md P3). */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { formed, mesh, orOurError, products, times, withProducts } from '../../support/scenario.ts'

/** Keys of both caches that share a partition. Member 0 is its primary, member 1 a backup, and the newcomer will rank before it. */
function keysInSharedPartitions(t: Cluster): { one: string; two: string[] }[] {
  const { topology } = t.partsOf(0)
  const indexOf = (id: string): number => t.meshes.findIndex(member => member.id === id)
  const partitionOf = (cache: string, key: string): number => topology.partitionOf(`["${cache}","1"]`, `s${key}`)
  const found = new Map<number, { one: string; two: string[] }>()
  for (const key of times(12_000, i => `a${i}`)) {
    const partition = partitionOf('one', key)
    const ranked = topology.replicasOf(partition).map(indexOf).slice(0, 3).join()
    if (ranked === '4,0,1' || ranked === '0,4,1') found.set(partition, { one: key, two: [] })
  }
  for (const key of times(30_000, i => `b${i}`)) {
    const { two } = found.get(partitionOf('two', key)) ?? {}
    if (two !== undefined && two.length < 3) two.push(key)
  }
  return [...found.values()].filter(({ two }) => two.length === 3).slice(0, 24)
}

it('a write that a backup has confirmed survives the crash of its primary while another member joins', {
  tags: ['long', 'all-partitions']
}, async () => {
  const start = (member: ReturnType<typeof mesh>): void => {
    member.cache('one', { ttl: '1h', backups: 1 })
    member.cache('two', { ttl: '1h', backups: 2 })
  }
  const t = await formed(5, { seed: 1, options: { transferRate: '1mb' }, start })
  const one = mesh(t, 0).cache<string>('one')
  const two = mesh(t, 0).cache<string>('two')
  const partitions = keysInSharedPartitions(t)
  expect(partitions.length).toBe(24)
  t.crash(4)
  await t.run('2s')
  for (const { one: key } of partitions) await t.until(one.set(key, 'old', { backupAcks: 1 }))
  // So much that the newcomer has only a part of it when the primary crashes.
  for (const key of partitions.flatMap(({ two }) => two))
    await t.until(two.set(key, 'x'.repeat(60_000), { backupAcks: 'all' }))
  await t.run('1s')
  t.restart(4)
  await t.run('1500ms')
  for (const { one: key } of partitions) await t.until(one.set(key, 'new', { backupAcks: 1 }))
  // The last change reaches the second backup, and not the first.
  t.cutOneWay([0], [1])
  for (const { two: keys } of partitions) void orOurError(two.set(keys[0] as string, 'y'))
  await t.run(6)
  t.crash(0)
  await t.run('1s')
  t.heal()
  await t.run('8s')
  const values = await t.until(
    mesh(t, 1)
      .cache('one')
      .getMany(partitions.map(({ one: key }) => key))
  )
  expect(values).toEqual(partitions.map(() => 'new'))
})

it('a leave loses no value if the next primary has a half copy, and has heard of an invalidated tag', {
  tags: ['long']
}, async () => {
  const t = await withProducts(3, 1, { backups: 0 }, { options: { memory: '64mb', transferRate: '1mb' } })
  const partitions = times(24, partition => keysOfOnePartition('sim', 'products', 41, partition))
  for (const [tagged, ...keys] of partitions) {
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'x'.repeat(20_000)])))
    await t.until(products(t, 1).set(tagged as string, 'x', { tags: ['sale'] }))
  }
  await t.until(products(t, 1).invalidateTag('sale'))
  await t.run('2s')
  // The copies get half of the deadline. The next primary fetches the rest.
  await t.until(mesh(t, 0).leave({ timeout: '10s' }))
  expect(await t.until(products(t, 1).size())).toBe(24 * 40)
})
