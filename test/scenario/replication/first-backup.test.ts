/** The first backup has missed a write that the second one has. No reader may get the older value. */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { partitionOf, saltOf } from '../../../lib/cluster/placement/hash.ts'
import { cacheSaltOf } from '../../../lib/cluster/placement/partitioner.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { errorOf, formed, mesh, times, watch } from '../../support/scenario.ts'

const CACHE_SALT = cacheSaltOf(namespaceOf('products', 1), saltOf('sim'))

function products(t: Cluster, index: number) {
  return mesh(t, index).cache<string>('products')
}

/** Member 0 is primary of `keys`, and 1 and 2 are its first and second backup. All three have the values 'old'. */
async function meshWithOldValues(seed: number): Promise<{ t: Cluster; keys: readonly string[] }> {
  const t = await formed(5, { seed, start: member => void member.cache('products', { ttl: '1h', backups: 2 }) })
  const keys = keysHeldBy(t, 60, 0, 1, 2)
  await t.until(Promise.all(keys.map(key => products(t, 3).set(key, 'old', { backupAcks: 2 }))))
  return { t, keys }
}

/** Two of the keys that share a partition. */
function keysOfOnePartition(keys: readonly string[]): [string, string] {
  const partitionOfKey = (key: string): number => partitionOf(encodeKey(key, 'products'), CACHE_SALT)
  for (const [i, a] of keys.entries()) {
    const b = keys.slice(i + 1).find(key => partitionOfKey(key) === partitionOfKey(a))
    if (b !== undefined) return [a, b]
  }
  throw new Error('each key has a partition of its own')
}

it('a write with `backupAcks: 1` waits for the first backup, which is the next primary', {
  tags: ['long', 'all-partitions']
}, async () => {
  const { t, keys } = await meshWithOldValues(820)
  const key = keys[0] as string
  t.cut([0], [1])
  const write = watch(t, products(t, 3).set(key, 'new', { backupAcks: 1 }))
  await t.run('1s')
  expect(write.state).toBe('pending')
  t.heal()
  await t.until(write.promise)
  t.crash(0)
  const values = new Set<string | undefined>()
  for (const _ of times(60, i => i)) {
    await t.run('50ms')
    values.add(await t.until(products(t, 4).get(key)))
  }
  expect([...values]).toEqual(['new'])
})

it('a write fails and names the first backup if only the primary cannot reach it', {
  tags: ['long', 'all-partitions']
}, async () => {
  const { t, keys } = await meshWithOldValues(821)
  t.cut([0], [1])
  t.disconnect(0, 1)
  await t.run(5)
  // A relay takes the place of the path after a second.
  const error = await errorOf(t, products(t, 3).set(keys[0] as string, 'new', { backupAcks: 1, timeout: '300ms' }))
  expect(error).toMatchObject({ code: 'ERR_MESH_BACKUPS', written: true, acked: 0, wanted: 1, missing: ['member-1'] })
})

it('a write stops waiting for the first backup when that one is suspected', {
  tags: ['long', 'all-partitions']
}, async () => {
  const { t, keys } = await meshWithOldValues(822)
  t.pause(1)
  await t.until(products(t, 3).set(keys[0] as string, 'new', { backupAcks: 1 }), '3s')
})

it('a later write does not hide that the backup missed an earlier one', {
  tags: ['long', 'all-partitions']
}, async () => {
  const { t, keys } = await meshWithOldValues(850)
  const [first, second] = keysOfOnePartition(keys)
  t.cut([0], [1])
  t.disconnect(0, 1)
  await t.until(products(t, 3).set(first, 'new'))
  t.heal()
  while (!t.isLinked) await t.run(1)
  await t.run(20)
  await t.until(products(t, 3).set(second, 'new'))
  await t.run(20)
  t.cut([0], [3])
  t.disconnect(3, 0)
  await t.run(5)
  expect(await t.until(products(t, 3).get(first))).toBe('new')
})
