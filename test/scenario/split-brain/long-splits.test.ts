/**
 * A tombstone expires after `tombstoneTtl`. After a longer split, a member may hold values that the others have deleted, and
 * no tombstone is left. So members must drop old records that only one side has (replication.md P7).
 */
import { afterEach, describe, expect, it, vi } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { StoreLog } from '../../../lib/replication/log.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { formed, mesh, times, watch, withProducts } from '../../support/scenario.ts'

const KEYS = times(60, i => `key-${i}`)
const memberCounts = (t: Cluster): number[] => t.meshes.map(({ members }) => members.length)
const products = (t: Cluster, index: number) => mesh(t, index).cache<string>('products')

afterEach(() => {
  vi.restoreAllMocks()
})

/** The member has a value of the key, for itself or for others. */
function holds(t: Cluster, index: number, key: string): boolean {
  return t.partsOf(index).store.record(namespaceOf('products', 1), encodeKey(key, 'products'))?.kind === 'value'
}

function formedWithShortTombstones(seed: number, members = 5): Promise<Cluster> {
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', backups: 1 })
  return formed(members, { seed, start, options: { tombstoneTtl: '10s' } })
}

/** Deletes all keys while member 4 is cut off. Returns what members 3 and 4 read after the split. */
async function readAfterSplit(
  restOfSplit: string,
  crashed?: number,
  deleteAll: (cache: Cache<string>) => Promise<unknown> = cache => cache.deleteMany(KEYS)
): Promise<(string | undefined)[]> {
  const t = await formedWithShortTombstones(8300)
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old', { tags: ['old'] }] as const)))
  await t.run('2s')
  t.cut([4], [0, 1, 2, 3])
  await t.run('8s')
  await t.until(deleteAll(products(t, 0)))
  await t.run(restOfSplit as '40s')
  if (crashed !== undefined) {
    t.crash(crashed)
    await t.run('8s')
  }
  t.heal()
  await t.run('15s')
  const values = await Promise.all([3, 4].map(index => t.until(products(t, index).getMany(KEYS))))
  return values.flat()
}

describe('a value that is deleted while a member is cut off', () => {
  it('stays deleted, however long the split lasts', { tags: ['long'] }, async () => {
    for (const restOfSplit of ['1s', '60s'])
      expect(new Set(await readAfterSplit(restOfSplit)), restOfSplit).toEqual(new Set([undefined]))
  })

  it('stays deleted by a clear or by its tag', { tags: ['long'] }, async () => {
    for (const crashed of [undefined, 1]) {
      const cleared = await readAfterSplit('60s', crashed, cache => cache.clear())
      const invalidated = await readAfterSplit('60s', crashed, cache => cache.invalidateTag('old'))
      expect(new Set([...cleared, ...invalidated])).toEqual(new Set([undefined]))
    }
  })

  it('stays deleted by a clear that its backup has applied before it took over', async () => {
    const t = await formedWithShortTombstones(8309, 2)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'] as const)))
    await t.run('2s')
    t.cut([0], [1])
    watch(t, products(t, 1).clear())
    await t.run('30s')
    t.heal()
    await t.run('15s')
    expect(KEYS.filter(key => holds(t, 0, key) || holds(t, 1, key))).toEqual([])
  })

  it('stays deleted if its primary crashes before the end of the split', { tags: ['long'] }, async () => {
    for (const primary of [0, 1, 2]) expect(new Set(await readAfterSplit('60s', primary))).toEqual(new Set([undefined]))
  })

  it('would come back if the member kept its old records', { tags: ['long'] }, async () => {
    vi.spyOn(StoreLog.prototype, 'dropOthers').mockReturnValue([])
    expect((await readAfterSplit('60s')).filter(value => value === 'old').length).toBeGreaterThan(0)
  })
})

it.each([
  ['its tag', (cache: Cache<unknown>) => cache.invalidateTag('sale')],
  ['a clear', (cache: Cache<unknown>) => cache.clear()]
])('a value that %s removes during a merge does not come back from a third side', async (_, end) => {
  const t = await withProducts(3, 8320, { backups: 2 }, { options: { tombstoneTtl: '20s' } })
  t.cut([0], [1, 2])
  await t.run('8s')
  await t.until(products(t, 1).setMany(KEYS.map(key => [key, 'old', { tags: ['sale'] }] as const)))
  await t.run('1s')
  t.cut([1], [2])
  await t.run('8s')
  await t.until(end(products(t, 0)))
  // If member 1 sweeps a value after it has resigned and before member 0 has its log, nobody records that purge. With a
  // third side, that is a known limitation ("The mesh forgets what it has removed").
  const sweep = vi.spyOn(t.partsOf(1).store, 'expire').mockReturnValue(0)
  t.heal()
  t.cut([0, 1], [2])
  await t.run('5s')
  sweep.mockRestore()
  await t.run('40s')
  t.heal()
  await t.run('15s')
  expect(new Set(await t.until(products(t, 0).getMany(KEYS)))).toEqual(new Set([undefined]))
})

/** The newcomer refuses the values before their primary sweeps. The other side has followed the log past them. */
it('an invalidated value does not come back if a newcomer takes over right after the invalidation', async () => {
  const t = await withProducts(3, 8321, { backups: 2 }, { options: { tombstoneTtl: '10s' } })
  t.crash(2)
  await t.run('5s')
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old', { tags: ['sale'] }] as const)))
  await t.run('1s')
  t.cut([0], [1, 2])
  await t.run('8400ms')
  await t.until(products(t, 1).invalidateTag('sale'))
  t.restart(2)
  await t.run('20s')
  t.heal()
  await t.run('10s')
  expect(KEYS.filter(key => holds(t, 0, key))).toEqual([])
})

it('a near cache on the smaller side forgets values that the larger side has deleted', { tags: ['long'] }, async () => {
  const t = await withProducts(5, 8304, { backups: 1 }, { options: { tombstoneTtl: '10s' } })
  const readAll = (): Promise<(string | undefined)[]> => t.until(Promise.all(KEYS.map(key => products(t, 4).get(key))))
  const readOften = async (times: number): Promise<void> => {
    for (let i = 0; i < times; i++) {
      await readAll()
      await t.run('200ms')
    }
  }
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'] as const)))
  t.cut([3, 4], [0, 1, 2])
  await t.run('8s')
  await t.until(products(t, 0).deleteMany(KEYS))
  await readOften(300)
  expect(mesh(t, 4).stats().nearEntries).toBeGreaterThan(0)
  t.heal()
  const isWhole = (): boolean =>
    t.meshes.every(member => member.members.length === 5 && member.stats().partitionsSyncing === 0)
  while (!isWhole()) await readOften(1)
  await readOften(5)
  expect(new Set(await readAll())).toEqual(new Set([undefined]))
})

/** Their tombstones expire one after the other, some of them between the question of a new primary and the answer. */
it('a value stays deleted everywhere if its tombstone expires while the sides meet again', {
  tags: ['long']
}, async () => {
  const t = await formedWithShortTombstones(8306)
  const keys = times(1_500, i => `key-${i}`)
  const neighbours = times(1_500, i => `neighbour-${i}`)
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'] as const)))
  await t.run('2s')
  t.cut([4], [0, 1, 2, 3])
  await t.run('8s')
  await t.until(products(t, 0).setMany(neighbours.map(key => [key, 'new'] as const)))
  for (const first of times(30, i => i * 50)) {
    watch(t, products(t, 4).deleteMany(keys.slice(first, first + 50)))
    await t.run('40ms')
  }
  await t.run('9300ms')
  t.heal()
  await t.run('20s')
  const isHeld = (key: string): boolean => t.meshes.some((_, index) => holds(t, index, key))
  expect(keys.filter(isHeld)).toEqual([])
})

/** Crashes these members in turn. Returns the keys that had no value before, and have one now. */
async function keysRevivedByCrashes(t: Cluster, ...members: readonly number[]): Promise<string[]> {
  const before = await t.until(products(t, 0).getMany(KEYS))
  for (const member of members) {
    t.crash(member)
    await t.run('8s')
  }
  const after = await t.until(products(t, 0).getMany(KEYS))
  return KEYS.filter((_, i) => before[i] === undefined && after[i] !== undefined)
}

it('a delete whose tombstone expires before a backup hears of it is not undone, even if the primary crashes later', {
  tags: ['long']
}, async () => {
  for (let seed = 8310; seed < 8314; seed++) {
    const t = await formedWithShortTombstones(seed)
    const primary = 3
    const backup = 4
    const keys = keysHeldBy(t, 5, primary, backup)
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'] as const)))
    await t.run('2s')
    // The other members reach both, so both stay in every view.
    t.cut([primary], [backup])
    const deletion = watch(t, products(t, 0).deleteMany(keys))
    await t.run('30s')
    expect(deletion.state).not.toBe('pending')
    expect(memberCounts(t)).toEqual([5, 5, 5, 5, 5])
    t.heal()
    await t.run('40s')
    expect(new Set(await t.until(products(t, 0).getMany(keys))), `seed ${seed}`).toEqual(new Set([undefined]))
    t.crash(primary)
    await t.run('8s')
    expect(new Set(await t.until(products(t, 0).getMany(keys))), `seed ${seed}`).toEqual(new Set([undefined]))
  }
})

describe('after a split longer than `tombstoneTtl`', () => {
  it('a member that starts does not obey a clear that is over, so it takes all copies', async () => {
    const t = await formedWithShortTombstones(8305, 3)
    const keys = keysHeldBy(t, 20, 2, 1)
    t.cut([2], [0, 1])
    await t.run('8s')
    await t.until(products(t, 2).setMany(keys.map(key => [key, 'old'] as const)))
    await t.run('1s')
    await t.until(products(t, 0).clear())
    await t.run('15s')
    t.heal()
    t.restart(1)
    await t.run('15s')
    expect(keys.filter(key => holds(t, 1, key))).toEqual(keys)
  })

  it('a member that wakes does not obey a clear that has expired meanwhile, so it takes all copies', async () => {
    const t = await formedWithShortTombstones(8307, 3)
    const keys = keysHeldBy(t, 20, 2, 1)
    t.cut([2], [0, 1])
    await t.run('8s')
    await t.until(products(t, 2).setMany(keys.map(key => [key, 'old'] as const)))
    await t.run('1s')
    await t.until(products(t, 0).clear())
    await t.run('200ms')
    const { store } = t.partsOf(1)
    // A sweep that is still under way would remove the copies, even though its tombstone has expired.
    while (store.mayHaveCovered) await t.run('10ms')
    // The copies arrive before the next sweep has removed the tombstone.
    vi.spyOn(store, 'expire').mockReturnValue(0)
    t.pause(1, { withClocks: true })
    await t.run('12s')
    t.heal()
    t.resume(1)
    await t.run('15s')
    expect(keys.filter(key => holds(t, 1, key))).toEqual(keys)
  })

  it('a crash revives no value that one member has dropped and another has kept', { tags: ['long'] }, async () => {
    const t = await formedWithShortTombstones(8302)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'] as const)))
    await t.run('2s')
    t.cut([3, 4], [0, 1, 2])
    await t.run('8s')
    // This new process has seen no split, so it keeps old records that member 3 will drop.
    t.restart(4)
    await t.run('20s')
    t.heal()
    await t.run('45s')
    expect(await keysRevivedByCrashes(t, 3, 4)).toEqual([])
  })

  it('the latest value of a key stays, even if its neighbours have been deleted later', {
    tags: ['long']
  }, async () => {
    const t = await formedWithShortTombstones(8308, 3)
    const { topology } = t.partsOf(0)
    const partitionOf = (key: string): number =>
      topology.partitionOf(namespaceOf('products', 1), encodeKey(key, 'products'))
    const keys = keysHeldBy(t, 20, 2, 1)
    const partitions = new Set(keys.map(partitionOf))
    const neighbours = times(60_000, i => `neighbour-${i}`).filter(key => partitions.has(partitionOf(key)))
    await t.until(products(t, 0).setMany([...keys, ...neighbours].map(key => [key, 'old'] as const)))
    t.cut([2], [0, 1])
    await t.run('8s')
    await t.until(products(t, 2).setMany(keys.map(key => [key, 'new'] as const)))
    await t.run('1s')
    await t.until(products(t, 0).deleteMany(neighbours))
    await t.run('15s')
    t.heal()
    await t.run('15s')
    expect(new Set(await t.until(products(t, 0).getMany(keys)))).toEqual(new Set(['new']))
  })

  it('the larger side keeps its old values, and both sides keep their new ones', { tags: ['long'] }, async () => {
    const t = await formedWithShortTombstones(8301)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'] as const)))
    await t.run('2s')
    t.cut([3, 4], [0, 1, 2])
    await t.run('40s')
    await t.until(products(t, 0).set('one', 'by the larger'))
    await t.until(products(t, 4).set('other', 'by the smaller'))
    const kept = (await t.until(products(t, 0).getMany(KEYS))).filter(value => value === 'old').length
    t.heal()
    await t.run('15s')
    const after = await t.until(products(t, 4).getMany([...KEYS, 'one', 'other']))
    expect(after.filter(value => value === 'old').length).toBeGreaterThanOrEqual(kept)
    expect(kept).toBeGreaterThan(30)
    expect(after.slice(-2)).toEqual(['by the larger', 'by the smaller'])
  })
})

it('a clear lasts if only the backup of a value has heard of it before its tombstone expires', async () => {
  const t = await withProducts(3, 2, {}, { options: { tombstoneTtl: '20s' } })
  // The backup itself takes over. It would not pass its early removals on to another new primary.
  const keys = keysHeldBy(t, 40, 1, 2)
  t.cut([0], [1, 2])
  await t.run('20s')
  await t.until(products(t, 1).setMany(keys.map(key => [key, 'old'])))
  await t.run('2s')
  await t.until(products(t, 0).clear())
  t.cut([1], [2])
  // Over a healed link, the tombstone could arrive after the takeover.
  const { store, meshClock } = t.partsOf(2)
  store.mergeRangeTombstones(t.partsOf(0).store.rangeTombstonesSince().tombstones, meshClock.now())
  while (store.mayHaveCovered) store.expire(meshClock.now())
  expect(keys.filter(key => holds(t, 2, key))).toEqual([])
  await t.run(1_500)
  t.heal()
  t.cut([1], [0, 2])
  await t.run('60s')
  t.heal()
  await t.run('40s')
  expect(await t.until(products(t, 0).size())).toBe(0)
})
