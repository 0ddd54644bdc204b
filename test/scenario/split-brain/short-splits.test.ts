/**
 * Splits of a few seconds, in which the larger side goes on with the keys of the smaller one. A member that is cut off
 * alone may not even notice. The others declare it dead sooner than it declares them dead.
 */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Version } from '../../../lib/cluster/topology/cache-definition.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { products, withProducts } from '../../support/scenario.ts'

const KEYS = Array.from({ length: 120 }, (_, i) => `key-${i}`)

function numbers(t: Cluster, index: number) {
  return (t.meshes[index] as Mesh).cache<number>('numbers')
}

function membersSeenBy(t: Cluster, index: number): number {
  return (t.meshes[index] as Mesh).members.length
}

/** Starts members, and gives each key a value. */
async function startWithNumbers(size: number, seed: number): Promise<Cluster> {
  const start = (mesh: Mesh): void => void mesh.cache<number>('numbers', { ttl: '1h', backups: 1 })
  const t = cluster(size, { seed, options: { tombstoneTtl: '10s' }, start })
  await t.run('1500ms')
  await t.until(numbers(t, 0).setMany(KEYS.map((key, i) => [key, i] as const)))
  await t.run('3s')
  return t
}

/** Cuts off member 3 until the others have declared it dead. It has not given up all of them yet. */
async function untilLastIsDead(t: Cluster): Promise<void> {
  t.cut([0, 1, 2], [3])
  while ([0, 1, 2].some(index => membersSeenBy(t, index) > 3)) await t.run(10)
  expect(membersSeenBy(t, 3)).toBeGreaterThan(1)
}

async function untilAllAreSeen(t: Cluster): Promise<void> {
  while (membersSeenBy(t, 0) < 4) await t.run(1)
}

it.each([1, 2, 3, 4, 5])(
  'all members answer reads at once when one is back, and soon with the new values (seed %i)',
  { tags: ['long'] },
  async seed => {
    const t = await startWithNumbers(4, seed)
    await untilLastIsDead(t)
    await t.until(numbers(t, 0).setMany(KEYS.map((key, i) => [key, 1_000 + i] as const)))
    t.heal()
    await untilAllAreSeen(t)
    for (const index of [0, 1, 2, 3]) await t.until(numbers(t, index).getMany(KEYS), '250ms')
    await t.run('5s')
    for (const index of [0, 1, 2, 3])
      expect(await t.until(numbers(t, index).getMany(KEYS))).toEqual(KEYS.map((_, i) => 1_000 + i))
  }
)

/**
 * The remaining members replace values during the split. They try the same `compareAndSet` again in each millisecond
 * after it. In some of these moments, a returned primary does not know yet that it was declared dead.
 */
it.each([
  [4, [3], 'in both directions', 3_400, 4_404],
  [4, [3], 'in both directions', 5_000, 6_000],
  [5, [3, 4], 'in both directions', 6_500, 6_003],
  [4, [3], 'in the sending direction', 9_000, 10_004],
  [5, [3, 4], 'in the sending direction', 9_000, 10_005],
  [3, [2], 'in both directions', 4_300, 5_309],
  [3, [2], 'in the sending direction', 9_000, 10_003]
] as const)(
  'no `compareAndSet` with a replaced version succeeds (%i members, %j cut off %s for %i ms, seed %i)',
  { tags: ['long'] },
  async (size, cutOff, way, ms, seed) => {
    const t = await startWithNumbers(size, seed)
    const entries = await t.until(Promise.all(KEYS.map(key => numbers(t, 0).getEntry(key))))
    const before = new Map(KEYS.map((key, i) => [key, entries[i]?.version as Version]))
    const remaining = t.meshes.flatMap((_, index) => (cutOff.some(member => member === index) ? [] : [index]))
    t.cutOneWay(cutOff, remaining)
    if (way === 'in both directions') t.cutOneWay(remaining, cutOff)
    await t.run(ms - 300)
    const replaced: string[] = []
    const replacedTwice: string[] = []
    const compare = async (key: string, by: number, succeeded: string[]): Promise<void> => {
      // Only a confirmed success counts.
      const version = await numbers(t, by)
        .compareAndSet(key, before.get(key) as Version, by)
        .catch(() => false)
      if (version !== false) succeeded.push(key)
    }
    const replacing = KEYS.map(key => compare(key, 0, replaced))
    await t.run(300)
    t.heal()
    const known = [...replaced]
    // Writes whose primary or backup is cut off may still be waiting.
    expect(known.length).toBeGreaterThan(KEYS.length / 4)
    const comparing: Promise<void>[] = []
    for (let atMs = 0; atMs < 350; atMs++) {
      await t.run(1)
      for (let i = 0; i < 4; i++)
        for (const by of remaining)
          comparing.push(compare(known[(atMs * 4 + i) % known.length] as string, by, replacedTwice))
    }
    await t.until(Promise.all([...replacing, ...comparing]))
    expect(replacedTwice).toEqual([])
  }
)

it('a member that is declared dead in a short stall keeps its records, although all had stalled before', async () => {
  // The first stall must not count, although it began longer ago than tombstones live.
  const t = await startWithNumbers(4, 4)
  for (const index of [0, 1, 2, 3]) t.pause(index)
  await t.run('6s')
  for (const index of [0, 1, 2, 3]) t.resume(index)
  await t.run('12s')
  t.pause(3)
  while (membersSeenBy(t, 0) > 3) await t.run(10)
  t.resume(3)
  await untilAllAreSeen(t)
  await t.run('1s')
  expect((t.meshes[3] as Mesh).stats().recordsOutdatedTotal).toBe(0)
  expect(await t.until(numbers(t, 3).getMany(KEYS))).toEqual(KEYS.map((_, i) => i))
})

/** The primary still has the invalidated records when it copies them, because its sweep comes later (replication.md P7). */
it('an earlier value of the other side stays replaced if a newcomer takes over right after an invalidation', async () => {
  const t = await withProducts(3, 722)
  t.crash(2)
  t.cut([0], [1, 2])
  await t.run('8s')
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'earlier'] as const)))
  // The next sweep is 600 ms away.
  await t.run('1400ms')
  await t.until(Promise.all(KEYS.map(key => products(t, 1).set(key, 'later', { tags: ['sale'] }))))
  await t.until(products(t, 1).invalidateTag('sale'))
  t.restart(2)
  await t.run('5s')
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 0).getMany(KEYS))).not.toContain('earlier')
})
