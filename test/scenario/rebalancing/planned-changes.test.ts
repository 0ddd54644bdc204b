/** Members that join or leave: the records move first, and the partitions second (replication.md P5). */
import { expect, it, vi } from 'vitest'
import type { Rebalanced } from '../../../lib/base/observe/stats.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, keyOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const KEYS = times(300, i => `key-${i}`)
const VALUES = KEYS.map(() => 'x'.repeat(5_000))
const isInSync = (t: Cluster): Promise<unknown> => t.until(Promise.all(t.meshes.map(each => each?.ready({ warm: 1 }))))

/** Runs until member 0 sees that the newcomer has taken its weight, and at most one step longer. */
async function untilAllHaveWeight(t: Cluster, stepMs = 1): Promise<void> {
  const endMs = t.now + 30_000
  while (mesh(t, 0).members.filter(({ weight }) => weight > 0).length < t.meshes.length) {
    expect(t.now).toBeLessThan(endMs)
    await t.run(stepMs)
  }
}

/** Member 2 has crashed, and the others have 300 keys without backups. */
async function filled(seed: number, transferRate: `${number}kb`): Promise<Cluster> {
  const t = await withProducts(3, seed, { backups: 0 }, { options: { transferRate } })
  t.crash(2)
  await t.run('3s')
  await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, VALUES[i]])))
  return t
}

it('a newcomer has the records before it has the partitions', { tags: ['long', 'all-partitions'] }, async () => {
  const t = await filled(9600, '32000kb')
  t.restart(2)
  const moved = watch(t, new Promise<Rebalanced>(resolve => mesh(t, 2).on('rebalanced', resolve)))
  await isInSync(t)
  expect(mesh(t, 2).stats().primaryPartitions).toBeGreaterThan(1_000)
  expect(moved.value?.records).toBeGreaterThan(50)
  expect(mesh(t, 2).stats().recordsPulledTotal).toBe(0)
  expect(await t.until(products(t, 2).getMany(KEYS))).toEqual(VALUES)
})

it('a newcomer that is blocked while it takes its partitions causes no call of the origin', {
  tags: ['long']
}, async () => {
  const load = vi.fn((key: string) => `row ${key}`)
  const t = await withProducts(3, 9610, { load, backups: 0 })
  const readAll = () => Promise.all(KEYS.map(key => products(t, 0).get(key)))
  t.crash(2)
  await t.run('6s')
  await t.until(readAll())
  t.restart(2)
  await untilAllHaveWeight(t)
  t.pause(2)
  const reads = watch(t, readAll())
  await t.run('400ms')
  t.resume(2)
  await t.until(reads.promise)
  expect(load).toHaveBeenCalledTimes(KEYS.length)
})

it('the previous primaries answer for a blocked newcomer, until it has asked them for the partition', {
  tags: ['long', 'all-partitions']
}, async () => {
  const t = await withProducts(3, 9612)
  t.crash(2)
  await t.run('6s')
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'stored'])))
  t.restart(2)
  await untilAllHaveWeight(t)
  t.pause(2)
  const reads = keysOf(t, 2, 80).map(key => watch(t, products(t, 0).getEntry(key)))
  await t.run('200ms')
  // It has asked for its first slice, which is a tenth of its partitions.
  expect(reads.filter(({ value }) => value?.from === 'backup').length).toBeGreaterThan(60)
})

it('the backups answer for a blocked member that leaves, while its copies wait for `transferRate`', async () => {
  const load = vi.fn(() => 'loaded')
  const t = await withProducts(3, 9614, { load }, { options: { transferRate: '64kb' } })
  await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, VALUES[i]])))
  await t.run('6s')
  void mesh(t, 2).leave({ timeout: '25s' })
  await t.run('1s')
  t.pause(2)
  await t.until(products(t, 0).getMany(KEYS))
  expect(load.mock.calls.length).toBe(0)
})

it('a previous primary does not answer for a blocked member that was on the other side of a split', async () => {
  const t = await withProducts(2, 9613)
  const key = keyOf(t, 1)
  await t.until(products(t, 1).set(key, 'old', { backupAcks: 1 }))
  t.cut([0], [1])
  await t.run('8s')
  await t.until(products(t, 1).set(key, 'new'))
  t.heal()
  while (mesh(t, 0).members.length < 2) await t.run(0.1)
  t.pause(1)
  const read = watch(t, products(t, 0).get(key))
  await t.run('200ms')
  t.resume(1)
  expect(await t.until(read.promise)).toBe('new')
})

it('a newcomer that waits for a busy member before it takes each partition causes no call of the origin', {
  tags: ['long', 'all-partitions']
}, async () => {
  const load = vi.fn((key: string) => `row ${key}`)
  const t = await withProducts(3, 9611, { load })
  const keys = times(2_000, i => `key-${i}`)
  t.crash(2)
  await t.run('6s')
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'stored'])))
  t.restart(2)
  t.slow(1, 230)
  await untilAllHaveWeight(t)
  // The reader no longer counts the partitions as moving, and the newcomer has not taken the last of them.
  await t.run('1600ms')
  expect(mesh(t, 2).stats().partitionsSyncing).toBeGreaterThan(100)
  const reads: Promise<unknown>[] = []
  for (const key of keysOf(t, 2, 100)) {
    reads.push(products(t, 0).get(key))
    await t.run(5)
  }
  await t.until(Promise.all(reads))
  expect(load).not.toHaveBeenCalled()
})

it('a newcomer that freezes while it waits for a hanging member holds a read no longer than the move', async () => {
  const t = await withProducts(4, 9614, { load: () => 'row' })
  t.crash(3)
  await t.run('6s')
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'stored'])))
  t.restart(3)
  await untilAllHaveWeight(t, 0.2)
  t.pause(1)
  const reads = keysOf(t, 3, 20).map(key => watch(t, products(t, 0).get(key)))
  await t.run('10ms')
  t.pause(3)
  await t.run('1700ms')
  expect(reads.filter(({ state }) => state !== 'fulfilled')).toEqual([])
})

it('a newcomer that loses its link to the only holder begins no counter anew', async () => {
  const t = await withProducts(2, 9611, { backups: 1 })
  const add = (member: number) => mesh(t, member).counter('hits', { ttl: '1h', backups: 1 }).add('home', 1)
  t.crash(1)
  await t.run('3s')
  await t.until(add(0))
  t.restart(1)
  while (mesh(t, 0).members.length < 2) await t.run(1)
  await t.run('100ms')
  t.pause(0)
  t.disconnect(1, 0)
  await t.run('6s')
  expect(await errorOf(t, add(1))).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE' })
})

it('a newcomer answers its callers while it still waits for records', {
  tags: ['long', 'all-partitions']
}, async () => {
  const t = await filled(9601, '64kb')
  t.restart(2)
  await t.run('2s')
  expect(mesh(t, 2).state).toBe('ready')
  expect(mesh(t, 2).stats().primaryPartitions).toBe(0)
  const isWarm = watch(t, mesh(t, 2).ready({ warm: 1 }))
  expect(await t.until(products(t, 2).getMany(KEYS))).toEqual(VALUES)
  expect(isWarm.state).toBe('pending')
  await t.until(isWarm.promise)
  expect(mesh(t, 2).stats().primaryPartitions).toBeGreaterThan(1_000)
})

it('a newcomer that crashes before it has all records leaves nothing behind', async () => {
  const t = await filled(9602, '64kb')
  t.restart(2)
  await t.run('2s')
  t.crash(2)
  await t.run('5s')
  expect(mesh(t, 0).stats().records + mesh(t, 1).stats().records).toBe(KEYS.length)
  expect(mesh(t, 0).stats().partitionsSyncing).toBe(0)
  expect(await t.until(products(t, 0).getMany(KEYS))).toEqual(VALUES)
})

it('a member that leaves has copied its records before, so that nobody has to fetch them', async () => {
  const t = await filled(9603, '32000kb')
  const left = await t.until(mesh(t, 0).leave())
  expect(left.remaining).toEqual({ partitions: 0, records: 0 })
  expect(mesh(t, 1).stats().recordsPulledTotal).toBe(0)
  expect(await t.until(products(t, 1).getMany(KEYS))).toEqual(VALUES)
})

it.each(['500ms', '1500ms', '3500ms'] as const)(
  'the last member with the values leaves when its successor is ready, %s after a machine was lost',
  { tags: ['long'] },
  async since => {
    const t = await withProducts(3, 9610)
    await t.until(mesh(t, 2).leave())
    t.crash(2)
    await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, VALUES[i]])))
    await t.run('2s')
    t.losePower(1)
    await t.run(since)
    // The newcomer waits for the lost machine, and has no keys yet.
    t.restart(2)
    await t.run('300ms')
    const left = await t.until(mesh(t, 0).leave())
    t.crash(0)
    expect(left.remaining).toEqual({ partitions: 0, records: 0 })
    expect(await t.until(products(t, 2).getMany(KEYS))).toEqual(VALUES)
  }
)

it.each([1, 2])(
  'the last copies are no leftovers if their member resigns before %i lost ones are declared dead',
  { tags: ['long'] },
  async count => {
    const t = await withProducts(
      2 + count,
      16_713,
      {},
      { options: index => ({ host: index < 2 ? `host-${index}` : 'lost' }) }
    )
    await t.until(mesh(t, 1).leave())
    t.crash(1)
    await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, VALUES[i]])))
    await t.run('2s')
    t.losePower(2)
    t.restart(1)
    await t.run('300ms')
    await t.until(mesh(t, 0).leave())
    t.crash(0)
    expect(await t.until(products(t, 1).getMany(KEYS))).toEqual(VALUES)
  }
)

it('a member that leaves takes the time that its values need', async () => {
  const t = await filled(9802, '80kb')
  await t.until(mesh(t, 0).leave())
  expect(await t.until(products(t, 1).size())).toBe(KEYS.length)
  expect(mesh(t, 0).memberStats().warnings).toEqual([])
})

it('a member that leaves takes the time that a busy successor needs', async () => {
  const t = await filled(9804, '400kb')
  t.slow(1, '400ms')
  const { remaining } = await t.until(mesh(t, 0).leave())
  expect(remaining.records).toBe(0)
  expect(await t.until(products(t, 1).size())).toBe(KEYS.length)
})

it('a member that leaves warns if its deadline was too short', async () => {
  const t = await filled(9803, '80kb')
  await t.until(mesh(t, 0).leave({ timeout: '1s' }))
  expect(mesh(t, 0).memberStats().warnings).toMatchObject([{ code: 'CACHEMESH_LEAVE_LATE' }])
})

it.each([1, 2, 3])(
  'newcomers get all values if the deadline of the others allows only one copy of each, seed %d',
  { tags: ['long', 'all-partitions'] },
  async seed => {
    const old = times(3, i => i)
    const fresh = times(3, i => 3 + i)
    const t = await withProducts(6, seed, {}, { newIds: true, options: { transferRate: '64kb' } })
    for (const index of fresh) t.crash(index)
    await t.run('12s')
    await t.until(products(t, 0).setMany(times(1_800, i => [`k${i}`, 'x'.repeat(800)])))
    await t.run('2s')
    for (const index of fresh) t.restart(index)
    await t.run('500ms')
    // At this rate, one copy of each value takes about 10 s, and two take twice as long.
    await t.until(Promise.all(old.map(index => mesh(t, index).leave({ timeout: '10500ms' }))))
    await t.run('5s')
    expect(await t.until(products(t, 3).size())).toBe(1_800)
  }
)

it('a rolling deploy keeps all values if each member resigns before its successor has all copies', {
  tags: ['long', 'all-partitions']
}, async () => {
  const t = await withProducts(6, 1, {}, { newIds: true, options: { transferRate: '64kb' } })
  for (const index of [3, 4, 5]) t.crash(index)
  await t.run('12s')
  await t.until(products(t, 0).setMany(times(2_400, i => [`k${i}`, 'x'.repeat(800)])))
  await t.run('2s')
  for (const index of [0, 1, 2]) {
    t.restart(3 + index)
    await t.run('500ms')
    await t.until(mesh(t, index).leave({ timeout: '10s' }))
  }
  await t.run('5s')
  expect(await t.until(products(t, 3).size())).toBe(2_400)
})
