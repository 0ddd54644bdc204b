/** A new primary takes its partitions in slices, and callers do not wait for the last one (replication.md P3). */
import { expect, it, vi } from 'vitest'
import { FollowerStream } from '../../../lib/replication/follower-stream.ts'
import { LogFetcher } from '../../../lib/replication/log-fetcher.ts'
import { Partition } from '../../../lib/replication/state/partition.ts'
import { ProgressTracker } from '../../../lib/replication/state/progress-tracker.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

/** Each message takes 10 ms, so a slice takes 20 ms or more. */
const SLOW = { faults: { delayMsMin: 10, delayMsMax: 10 } }

const syncing = (t: Cluster, index: number): number => mesh(t, index).stats().partitionsSyncing

async function untilSyncing(t: Cluster, index: number): Promise<void> {
  for (let ms = 0; syncing(t, index) === 0; ms++) {
    expect(ms, 'the member takes partitions').toBeLessThan(10_000)
    await t.world.run(1)
  }
}

it('a newcomer answers reads before it has taken its other partitions', {
  tags: ['long', 'all-partitions']
}, async () => {
  const t = await withProducts(3, 9_100, {}, SLOW)
  const keys = keysOf(t, 2, 20)
  await t.until(products(t, 0).setMany(keys.map(key => [key, key])))
  await t.until(mesh(t, 2).leave())
  await t.run('3s')
  t.restart(2)
  await untilSyncing(t, 2)
  expect(await t.until(Promise.all(keys.map(key => products(t, 2).get(key))))).toEqual(keys)
  expect(syncing(t, 2)).toBeGreaterThan(512)
  await t.run('1s')
  expect(syncing(t, 2)).toBe(0)
})

it('the backup of a dead primary answers at once, also in partitions that it takes later', async () => {
  const t = await withProducts(3, 9_101, {}, SLOW)
  const keys = keysHeldBy(t, 20, 2, 1)
  await t.until(products(t, 0).setMany(keys.map(key => [key, key])))
  await t.run('1s')
  t.crash(2)
  await untilSyncing(t, 1)
  const reading = watch(t, Promise.all(keys.map(key => products(t, 1).get(key))))
  await t.world.run(1)
  expect(reading.value).toEqual(keys)
})

it('the first write of a partition reaches its backup while older copies still wait', async () => {
  const t = await withProducts(3, 9_102, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 1, 0) as [string]
  t.crash(2)
  await untilSyncing(t, 1)
  const writing = watch(t, products(t, 1).set(key, 1, { backupAcks: 1 }))
  await t.run(100)
  expect(writing.state).toBe('fulfilled')
})

it('a write that waits for a dead backup gets the next one without delay', async () => {
  const t = await withProducts(3, 9_103, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 0, 2, 1) as [string]
  t.crash(2)
  const writing = watch(t, products(t, 0).set(key, 1, { backupAcks: 1 }))
  await untilSyncing(t, 0)
  await t.run(100)
  expect(writing.state).toBe('fulfilled')
})

it('a repeated write resolves at the next primary, although its value has expired', async () => {
  const t = await withProducts(3, 9_111, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 2, 1, 0) as [string]
  const write = products(t, 0).set(key, 1, { ttl: '5ms', backupAcks: 1 })
  // The backup has heard of the write, and the primary has not replied.
  await t.run(25)
  t.crash(2)
  await expect(t.until(write)).resolves.toBeTypeOf('string')
})

/** Member 2 writes values that no backup gets. Then it leaves, and pauses while member 1 takes its keys. */
async function writeLeaveAndStall(t: Cluster, keys: readonly string[], value: string): Promise<void> {
  const note = vi.spyOn(FollowerStream.prototype, 'markPending').mockImplementation(() => {})
  await t.until(
    products(t, 2).setMany(
      keys.map(key => [key, value]),
      { backupAcks: 0 }
    )
  )
  watch(t, mesh(t, 2).leave())
  await untilSyncing(t, 1)
  t.pause(2)
  note.mockRestore()
}

it.each([
  { stall: '1200ms', value: 'new' },
  { stall: '2s', value: 'loaded' }
] as const)(
  'a read waits up to 1.5 s for the last write of the previous primary, and then loads (%o)',
  { tags: ['long'] },
  async ({ stall, value }) => {
    const t = await withProducts(3, 9_119, { load: () => 'loaded' }, SLOW)
    const [key] = keysHeldBy(t, 1, 2, 1) as [string]
    await t.until(products(t, 2).set(key, 'old'))
    await t.run('5s')
    await writeLeaveAndStall(t, [key], 'new')
    const reading = products(t, 0).get(key)
    await t.run(stall)
    t.resume(2)
    expect(await t.until(reading)).toBe(value)
  }
)

it('a read also waits while the link to the previous primary is made again', { tags: ['long'] }, async () => {
  const t = await withProducts(3, 9_120, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 2, 1) as [string]
  await t.until(products(t, 2).set(key, 'old'))
  await t.run('5s')
  await writeLeaveAndStall(t, [key], 'new')
  t.disconnect(1, 2)
  const reading = products(t, 0).get(key)
  await t.run('700ms')
  t.resume(2)
  expect(await t.until(reading)).toBe('new')
})

it('a read also waits if the link breaks while a newcomer fetches the last write of the previous primary', async () => {
  const t = await withProducts(3, 9_121, { backupAcks: 0 }, SLOW)
  const [key] = keysHeldBy(t, 1, 2, 1) as [string]
  await t.until(mesh(t, 2).leave())
  await t.until(products(t, 1).set(key, 'old'))
  await t.run('3s')
  t.restart(2)
  while (t.partsOf(2).membership.self.weight === 0) await t.run(1)
  vi.spyOn(FollowerStream.prototype, 'markPending').mockImplementation(() => {})
  const fetch = vi.spyOn(LogFetcher.prototype, 'fetch').mockImplementationOnce(() => {})
  await t.until(products(t, 1).set(key, 'new'))
  while (fetch.mock.calls.length === 0) await t.run(1)
  t.disconnect(1, 2)
  expect(await t.until(products(t, 0).get(key))).toBe('new')
})

it('a touch and a soft delete wait for a newer value that the silent previous primary still has', {
  tags: ['long']
}, async () => {
  const t = await withProducts(3, 9_112, { staleWhileRevalidate: '1h' }, SLOW)
  const keys = keysHeldBy(t, 2, 2, 1) as [string, string]
  await t.until(products(t, 2).setMany(keys.map(key => [key, 'old'])))
  await t.run('1s')
  await writeLeaveAndStall(t, keys, 'new')
  const changes = Promise.all([products(t, 1).touch(keys[0], '1m'), products(t, 1).delete(keys[1], { soft: true })])
  await t.run('2s')
  t.resume(2)
  await t.until(changes)
  await t.run('1s')
  expect(await t.until(products(t, 1).getMany(keys))).toEqual(['new', 'new'])
})

it('a load does not replace a value that the silent previous primary still has', { tags: ['long'] }, async () => {
  const t = await withProducts(3, 9_113, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 2, 1) as [string]
  await writeLeaveAndStall(t, [key], 'written')
  // The first read is still open when the epoch begins without member 2.
  await t.run('1s')
  for (let read = 0; read < 2; read++)
    expect(await t.until(products(t, 1).getOrSet(key, () => 'loaded'))).toBe('loaded')
  t.resume(2)
  await t.run('1s')
  expect(await t.until(products(t, 1).get(key))).toBe('written')
})

/** Member 2 leaves, and pauses with the last write of the key. Member 3 starts then, and will be its primary. */
async function joinBehindSilentLeaver(seed: number) {
  const t = await withProducts(4, seed, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 3, 2) as [string]
  await t.until(mesh(t, 3).leave())
  await t.until(products(t, 2).set(key, 'old'))
  await t.run('3s')
  await writeLeaveAndStall(t, [key], 'new')
  t.restart(3)
  return { t, key }
}

it('a newcomer does not update an old value while a silent member that leaves has a newer one', {
  tags: ['long']
}, async () => {
  const { t, key } = await joinBehindSilentLeaver(9_114)
  await t.run('1500ms')
  const updating = products(t, 1).update(key, now => `${now}, updated`)
  await t.run('500ms')
  t.resume(2)
  expect(await t.until(updating)).toBe('new, updated')
})

it('a newcomer takes its keys although a member that leaves never answers again', { tags: ['long'] }, async () => {
  const { t } = await joinBehindSilentLeaver(9_115)
  await t.run('8s')
  expect(t.partsOf(3).membership.self.weight).toBe(1)
})

it('a newcomer does not wait for a member without keys that leaves slowly', async () => {
  const t = await withProducts(3, 9_116, {}, { options: index => ({ weight: index === 1 ? 0 : 1 }) })
  await t.until(mesh(t, 2).leave())
  watch(
    t,
    products(t, 1).getOrSet('slow', () => t.sleep('9s'))
  )
  await t.run('100ms')
  watch(t, mesh(t, 1).leave())
  await t.run('100ms')
  t.restart(2)
  await t.run('2s')
  expect(t.partsOf(2).membership.self.weight).toBe(1)
})

it('a newcomer does not wait for a member that has begun to leave after they were linked', async () => {
  const t = await withProducts(4, 9_117)
  await t.until(mesh(t, 3).leave())
  const leaveSlowly = (index: number): void => {
    watch(
      t,
      products(t, index).getOrSet(`slow-${index}`, () => t.sleep('20s'))
    )
    watch(t, mesh(t, index).leave())
  }
  leaveSlowly(1)
  await t.run('1s')
  t.restart(3)
  await t.run('3s')
  leaveSlowly(2)
  await t.run('2s')
  expect([mesh(t, 1).state, mesh(t, 2).state]).toEqual(['left', 'leaving'])
  expect(t.partsOf(3).membership.self.weight).toBe(1)
})

it('two newcomers fetch the rest from the last member, which has left before all copies were there', {
  tags: ['long']
}, async () => {
  const t = await withProducts(3, 9_118)
  await t.until(Promise.all([mesh(t, 1).leave(), mesh(t, 2).leave()]))
  const keys = times(20, i => `key-${i}`)
  await t.until(products(t, 0).setMany(keys.map(key => [key, key])))
  const note = vi.spyOn(FollowerStream.prototype, 'markPending').mockImplementation(() => {})
  t.restart(1)
  t.restart(2)
  await t.run('500ms')
  await t.until(mesh(t, 0).leave({ timeout: '10s' }))
  note.mockRestore()
  await t.run('2s')
  expect(await t.until(products(t, 1).getMany(keys))).toEqual(keys)
})

it('the slices share one epoch, so later questions about them share a message', {
  tags: ['all-partitions']
}, async () => {
  const t = await withProducts(3, 9_104, {}, SLOW)
  await t.until(mesh(t, 2).leave())
  await t.run('3s')
  const take = vi.spyOn(Partition.prototype, 'take')
  t.restart(2)
  await t.run('3s')
  expect(take.mock.calls.length).toBeGreaterThan(1_000)
  expect(new Set(take.mock.calls.map(([epoch]) => epoch.stamp)).size).toBe(1)
})

it('a later slice gets a higher epoch if another member has begun one meanwhile', {
  tags: ['long', 'all-partitions']
}, async () => {
  const t = await withProducts(3, 9_109, {}, SLOW)
  await t.until(mesh(t, 2).leave())
  await t.run('3s')
  const postpone = vi.spyOn(Partition.prototype, 'postpone')
  t.restart(2)
  await untilSyncing(t, 2)
  const last = postpone.mock.contexts.at(-1) as Partition
  const other = { stamp: t.partsOf(0).meshClock.stamp(), member: mesh(t, 0).id }
  last.promise(other)
  await t.run('1s')
  expect(last.role).toBe('primary')
  expect(last.epoch.stamp).toBeGreaterThan(other.stamp)
})

it('a write that waits for its backup does not lift the transfer rate for a newcomer', async () => {
  const t = await withProducts(3, 9_110, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 2, 0, 1) as [string]
  await t.until(mesh(t, 2).leave())
  await t.run('3s')
  vi.spyOn(ProgressTracker.prototype, 'ackedPositionOf').mockReturnValue(0)
  const writing = watch(t, products(t, 0).set(key, 1, { backupAcks: 1 }))
  t.restart(2)
  while (t.partsOf(2).store.size === 0 && writing.state === 'pending') await t.run(10)
  expect(writing.state).toBe('pending')
  expect(mesh(t, 0).stats().recordsPushedTotal).toBe(1)
})

it('a member drops the records that a newcomer has taken in many turns', { tags: ['long'] }, async () => {
  const t = await withProducts(3, 9_105)
  await t.until(mesh(t, 2).leave())
  await t.until(products(t, 0).setMany(times(60_000, i => [`key-${i}`, i])))
  const { store } = t.partsOf(0)
  const drops: number[] = []
  let size = store.size
  t.world.onStep = () => {
    if (store.size < size) drops.push(size - store.size)
    size = store.size
  }
  t.restart(2)
  await t.run('8s')
  expect(store.size).toBeLessThan(45_000)
  expect(Math.max(...drops)).toBeLessThan(4_200)
})

it('a newcomer answers with its copy as soon as its epoch has begun, although it is still syncing', async () => {
  const t = await withProducts(3, 9_106, {}, SLOW)
  const [key] = keysHeldBy(t, 1, 2, 0) as [string]
  await t.until(products(t, 0).set(key, 1))
  await t.until(mesh(t, 2).leave())
  await t.run('3s')
  vi.spyOn(Partition.prototype, 'isComplete', 'get').mockReturnValue(false)
  t.restart(2)
  await untilSyncing(t, 2)
  const reading = watch(t, products(t, 2).get(key))
  await t.run(100)
  expect(reading.value).toBe(1)
})

it.each([0, 1])(
  'a newcomer fetches nothing if nothing was written since the last takeover (%i backups)',
  async backups => {
    const t = await withProducts(3, 9_108, { backups })
    const keys = keysOf(t, 2, 20)
    await t.until(products(t, 0).setMany(keys.map(key => [key, key])))
    await t.until(mesh(t, 2).leave())
    await t.run('3s')
    const fetch = vi.spyOn(LogFetcher.prototype, 'fetch')
    t.restart(2)
    await t.run('3s')
    expect(await t.until(Promise.all(keys.map(key => products(t, 2).get(key))))).toEqual(keys)
    expect(fetch.mock.calls.length).toBe(0)
  }
)

it('a value that is loaded before the epoch has begun is not stored', async () => {
  let loads = 0
  const t = await withProducts(4, 9_107, { load: () => ++loads }, SLOW)
  const [key] = keysHeldBy(t, 1, 3, 2) as [string]
  t.crash(3)
  await untilSyncing(t, 2)
  // Member 2 needs more time to begin its epoch than a read waits, because it is starved and member 1 is silent.
  t.pause(1)
  t.slow(2, 250, { isStarved: true })
  expect(await t.until(products(t, 2).get(key))).toBe(1)
  expect(t.partsOf(2).store.size).toBe(0)
  t.resume(1)
  t.slow(2, 0)
  await t.run(300)
  expect([await t.until(products(t, 0).get(key)), await t.until(products(t, 2).get(key))]).toEqual([2, 2])
})

it('the next primary does not store the value of a load that began without the primary', async () => {
  let row = 'old'
  const load = async (): Promise<string> => {
    const value = row
    await t.sleep('1s')
    return value
  }
  const t: Cluster = await withProducts(3, 9_108, { load, staleIfError: '1h' })
  const [key] = keysHeldBy(t, 1, 0, 1) as [string]
  // A process that has just started does not load by itself so soon (requests.md Q4).
  await t.run('5s')
  t.pause(0)
  const reading = watch(t, products(t, 1).get(key))
  await t.run('500ms')
  expect(mesh(t, 1).stats().loadsUnstoredTotal).toBe(1)
  row = 'new'
  t.crash(0)
  await t.until(products(t, 2).clear({ soft: true }))
  expect(reading.value).toBeUndefined()
  expect([await t.until(products(t, 2).get(key)), reading.value]).toEqual(['new', 'old'])
})
