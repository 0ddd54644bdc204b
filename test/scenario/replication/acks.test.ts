/** Writes that wait for backups. They resolve when enough backups have them, and fail otherwise. */
import { describe, expect, it, vi } from 'vitest'
import type { CounterOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { ProgressTracker } from '../../../lib/replication/state/progress-tracker.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { keysHeldBy, rankedMembers } from '../../support/copied.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import {
  errorOf,
  formed,
  keyOf,
  mesh,
  primaryOfKey,
  times,
  type Watched,
  watch,
  weighing,
  withProducts
} from '../../support/scenario.ts'

function startCluster(seed: number, size: number, options: Omit<CounterOptions, 'ttl'> = {}): Promise<Cluster> {
  return formed(size, {
    seed,
    start: member => {
      // Only the writes that ask for it wait for backups.
      member.cache<number>('products', { ttl: '1h', backupAcks: 0, ...options })
      member.counter('hits', { ttl: '1h', ...options })
    }
  })
}

const products = (t: Cluster, index: number) => mesh(t, index).cache<number>('products')
const hits = (t: Cluster, index: number, o: object = {}) => mesh(t, index).counter('hits', { ttl: '1h', ...o })

/** A member besides these that has not left. */
const memberExcept = (t: Cluster, ...excluded: number[]): number =>
  t.meshes.findIndex((member, index) => !excluded.includes(index) && member.state !== 'left')

describe('a write that waits for a backup', () => {
  it.each<[string, (t: Cluster, by: number, key: string) => Promise<unknown>, number | undefined]>([
    ['set', (t, by, key) => products(t, by).set(key, 2, { backupAcks: 1 }), 2],
    ['setMany', (t, by, key) => products(t, by).setMany([[key, 2, { backupAcks: 'all' }]]), 2],
    ['update', (t, by, key) => products(t, by).update(key, () => 2, { backupAcks: 1 }), 2],
    ['delete', (t, by, key) => products(t, by).delete(key), undefined]
  ])('(%s) survives a crash of its primary right after the reply', { tags: ['long'] }, async (_, change, expected) => {
    for (let seed = 8200; seed < 8206; seed++) {
      const t = await startCluster(seed, 4)
      const key = `key-${seed}`
      const [primary, backup] = rankedMembers(t)(key) as [number, number]
      const by = memberExcept(t, primary)
      await t.until(products(t, by).set(key, 1, { backupAcks: 'all' }))
      await t.until(change(t, by, key))
      t.crash(primary)
      expect(await t.until(products(t, memberExcept(t, primary, backup)).get(key)), `seed ${seed}`).toBe(expected)
      await t.run('8s')
      expect(await t.until(products(t, memberExcept(t, primary)).get(key)), `seed ${seed}, later`).toBe(expected)
    }
  })

  it('resolves if its value expires before it is sent', async () => {
    const t = await startCluster(8259, 2, { backupAcks: 1 })
    const key = keyOf(t, 0)
    // The backup follows the partition from now on.
    await t.until(products(t, 0).set(key, 1, { ttl: '10ms' }))
    await t.run('1s')
    const write = products(t, 0).compareAndSet(key, null, 2, { expiresAt: 1 })
    expect(products(t, 0).peek(key)).toBeUndefined()
    await expect(t.until(write)).resolves.toBeTypeOf('string')
  })

  it('survives a crash of its primary, even if that one was the first to take partitions', {
    tags: ['long']
  }, async () => {
    for (const seed of times(12, i => 8_260 + i)) {
      const start = (member: Mesh): unknown => member.cache<number>('products', { ttl: '1h', backupAcks: 1 })
      const t = cluster(3, { seed, start })
      while (mesh(t, 0).members.length < 3) await t.world.run(5)
      await t.until(products(t, 0).set('one', 1))
      t.crash(t.meshes.findIndex(member => member.stats().primaryPartitions > 0))
      await t.run('8s')
      const reader = t.meshes.findIndex((_, index) => t.isAlive(index))
      expect(await t.until(products(t, reader).get('one')), `seed ${seed}`).toBe(1)
    }
  })

  it('survives the crash of the primary and of one backup if it has waited for two', async () => {
    const t = await startCluster(8210, 5, { backups: 2, backupAcks: 'all' })
    const key = 'one'
    const [primary, first, second] = rankedMembers(t)(key) as [number, number, number]
    await t.until(products(t, memberExcept(t, primary, first, second)).set(key, 1))
    t.crash(primary)
    t.crash(first)
    expect(await t.until(products(t, second).get(key))).toBe(1)
  })

  it('(add) counts once, and survives two crashes one after the other', async () => {
    const t = await startCluster(8211, 3, { backupAcks: 1 })
    const counter = (index: number) => hits(t, index, { backupAcks: 1 })
    for (let i = 0; i < 5; i++) await t.until(counter(i % 3).add('k'))
    for (const index of [0, 1]) {
      t.crash(index)
      await t.run('8s')
      expect(await t.until(counter(2).get('k'))).toBe(5)
    }
  })
})

describe('a write that finds too few backups', () => {
  it('fails and names the missing backup, but stays written and is copied later', async () => {
    const t = await startCluster(8223, 3)
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    t.pause(1)
    const error = await errorOf(t, products(t, 2).set(key, 1, { backupAcks: 1, timeout: '500ms' }))
    expect(error).toMatchObject({ code: 'ERR_MESH_BACKUPS', written: true, acked: 0, wanted: 1, missing: ['member-1'] })
    t.resume(1)
    expect(await t.until(products(t, 2).waitForBackups())).toEqual({ acked: 1 })
    t.crash(0)
    expect(await t.until(products(t, 2).get(key))).toBe(1)
  })

  it('(delete) fails and names the missing backup, and can be repeated', async () => {
    const t = await startCluster(8224, 3)
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    await t.until(products(t, 2).set(key, 1, { backupAcks: 1 }))
    t.pause(1)
    const error = await errorOf(t, products(t, 2).delete(key, { timeout: '500ms' }))
    expect(error).toMatchObject({ written: true, acked: 0, wanted: 1, missing: ['member-1'], retryable: true })
    expect(error.message).toContain('delete again')
    t.resume(1)
    expect(await t.until(products(t, 2).delete(key))).toBe(false)
    t.crash(0)
    expect(await t.until(products(t, 2).get(key))).toBeUndefined()
  })
})

describe('waitForBackups', () => {
  it('also waits for partitions that the caller has just lost, until the new primary has their records', {
    tags: ['long']
  }, async () => {
    for (let seed = 8260; seed < 8266; seed++) {
      const t = await startCluster(seed, 4, { backups: 1 })
      const keys = times(60, i => `alone-${i}`).filter(key => !rankedMembers(t)(key).slice(0, 2).includes(3))
      t.cut([3], [0, 1, 2])
      await t.run('15s')
      await t.until(products(t, 3).setMany(keys.map(key => [key, 1] as const)))
      t.heal()
      while (mesh(t, 3).members.length < 4) await t.run('10ms')
      await t.until(products(t, 3).waitForBackups({ backupAcks: 1 }))
      t.crash(3)
      await t.run('8s')
      expect(await t.until(products(t, 0).getMany(keys)), `seed ${seed}`).toEqual(keys.map(() => 1))
    }
  })

  const KEYS = times(200, i => `key-${i}`)

  it('resolves when a backup has all writes of the caller, so that no single crash loses any', async () => {
    for (let seed = 8230; seed < 8234; seed++) {
      const t = await startCluster(seed, 4)
      await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, i])))
      expect(await t.until(products(t, 0).waitForBackups())).toEqual({ acked: 1 })
      t.crash(1 + (seed % 3))
      expect(await t.until(products(t, 0).getMany(KEYS)), `seed ${seed}`).toEqual(times(KEYS.length, i => i))
    }
  })

  it('works for a counter too, and waits for as many backups as `backupAcks` says', async () => {
    const t = await startCluster(8235, 4, { backups: 2 })
    const counter = hits(t, 0, { backups: 2 })
    for (const key of KEYS.slice(0, 20)) await t.until(counter.add(key))
    expect(await t.until(counter.waitForBackups({ backupAcks: 1 }))).toMatchObject({ acked: 1 })
    for (const key of KEYS.slice(0, 20)) await t.until(counter.add(key))
    expect(await t.until(counter.waitForBackups())).toEqual({ acked: 2 })
    t.crash(1)
    t.crash(2)
    for (const key of KEYS.slice(0, 20)) expect(await t.until(counter.get(key))).toBe(2)
  })

  it('does not fail for a primary that has left and handed its records over', async () => {
    const t = await startCluster(8236, 3)
    for (const [leaver, acked] of [
      [1, 1],
      [2, 0]
    ] as const) {
      await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, i])))
      await t.until(mesh(t, leaver).leave())
      await t.run('1s')
      expect(await t.until(products(t, 0).waitForBackups())).toEqual({ acked })
    }
  })

  it('does not fail if it hears only from another member that a primary has handed its records over', async () => {
    const t = await withProducts(4, 8237, {}, { options: weighing([0, 1, 1, 1]) })
    await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, i])))
    const left = mesh(t, 1).leave()
    while (t.partsOf(1).membership.self.status !== 'leaving') await t.run(1)
    t.cut([0], [1])
    await t.until(left)
    await t.run('1s')
    expect(await t.until(products(t, 0).waitForBackups())).toEqual({ acked: 1 })
  })

  it('asks the remaining members if a primary hands its records over while it waits', async () => {
    const t = await startCluster(8236, 2)
    await t.until(products(t, 0).set(keysHeldBy(t, 1, 1, 0)[0] as string, 1))
    const left = watch(t, mesh(t, 1).leave())
    while (t.partsOf(1).store.size > 0) await t.run(1)
    t.pause(0)
    await t.until(left.promise)
    const confirmation = products(t, 0).waitForBackups()
    t.resume(0)
    expect(await t.until(confirmation)).toEqual({ acked: 0 })
  })

  it('counts both backups, although the primary also has a cache with one', async () => {
    const t = await startCluster(7_480, 3, { backups: 2 })
    const others = mesh(t, 0).cache('others', { ttl: '1h', backups: 1 })
    await t.until(others.setMany(times(20, i => [`key-${i}`, i])))
    await t.until(products(t, 0).set('lamp', 1))
    expect(await t.until(products(t, 0).waitForBackups())).toEqual({ acked: 2 })
  })

  it('does not fail if a later call is confirmed first, and the primary then leaves', { tags: ['long'] }, async () => {
    const t = await startCluster(8236, 3)
    await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, i])))
    const left = watch(t, mesh(t, 1).leave())
    while (t.partsOf(1).membership.self.status !== 'leaving') await t.run(1)
    const confirmations: Promise<unknown>[] = []
    for (; left.state === 'pending'; await t.run(2)) confirmations.push(products(t, 0).waitForBackups())
    await t.until(Promise.all(confirmations))
  })

  /** The first backup has written a key, and the second one pauses. */
  async function withSilentSecondBackup(seed: number) {
    const t = await startCluster(seed, 3, { backups: 2 })
    const [primary, first, second] = rankedMembers(t)('key') as [number, number, number]
    const cache = products(t, first)
    t.pause(second)
    await t.until(cache.set('key', 1))
    return { t, cache, primary }
  }

  it('does not wait for the expired tombstones of a cache without backups', async () => {
    const start = (member: Mesh): unknown =>
      times(2, backups => member.cache(`c${backups}`, { ttl: '1h', backups, backupAcks: 0 }))
    const t = await formed(2, { seed: 8239, start, options: { tombstoneTtl: '20s' } })
    const copied = mesh(t, 0).cache('c1')
    const single = mesh(t, 0).cache('c0')
    const keys = times(1_000, i => `key-${i}`)
    await t.until(copied.setMany(keys.map(key => [`kept-${key}`, 1])))
    for (const cache of [copied, single]) await t.until(cache.deleteMany(keys))
    await t.run('30s')
    await t.until(copied.set('last', 1))
    expect(await t.until(copied.waitForBackups())).toEqual({ acked: 1 })
  })

  /** Two members have confirmed two keys of one partition. */
  async function withCopiedKeys(seed: number) {
    const start = (member: Mesh): void => {
      member.cache('copied', { ttl: '1h', backups: 1, backupAcks: 0 })
      member.cache('single', { ttl: '1h', backups: 0, maxBytes: 8_000 })
    }
    const t = await formed(2, { seed, start, options: { tombstoneTtl: '10s' } })
    const primary = t.meshes.findIndex(({ id }) => id === t.partsOf(0).topology.primaryOf(0))
    const cache = mesh(t, primary).cache('copied')
    await t.until(cache.setMany(keysOfOnePartition('sim', 'copied', 2).map(key => [key, 1])))
    await t.run('2s')
    return { t, cache, primary }
  }

  it('waits for a delete whose tombstone has expired before the backup got it', async () => {
    const { t, cache, primary } = await withCopiedKeys(8240)
    const [, deleted, large] = keysOfOnePartition('sim', 'copied', 3) as [string, string, string]
    t.network.faults.bytesPerSecond = 10_000
    await t.until(cache.set(large, 'x'.repeat(200_000), { ttl: '2s' }))
    await t.run(50)
    await expect(t.until(cache.delete(deleted))).rejects.toMatchObject({ code: 'ERR_MESH_BACKUPS' })
    await t.run('8s')
    await expect(t.until(cache.waitForBackups({ timeout: '1s' }))).rejects.toMatchObject({ code: 'ERR_MESH_BACKUPS' })
    expect(mesh(t, primary).stats().partitionsWithoutBackup).toBe(1)
    expect(await t.until(cache.waitForBackups({ timeout: '20s' }))).toEqual({ acked: 1 })
  })

  it('does not wait for the evictions of a cache without backups', async () => {
    const { t, cache, primary } = await withCopiedKeys(8241)
    const single = mesh(t, primary).cache('single')
    t.pause(1 - primary)
    for (const key of keysOfOnePartition('sim', 'single', 9)) await t.until(single.set(key, 'x'.repeat(2_000)))
    expect(await t.until(cache.waitForBackups({ timeout: '1s' }))).toEqual({ acked: 1 })
  })

  it('waits for the second backup, although an earlier call has confirmed the first', async () => {
    const { t, cache, primary } = await withSilentSecondBackup(8238)
    await t.until(cache.waitForBackups({ backupAcks: 1 }))
    expect(await errorOf(t, cache.waitForBackups({ timeout: '300ms' }))).toMatchObject({ acked: 1, wanted: 2 })
    t.crash(primary)
    expect(await t.until(cache.waitForBackups({ backupAcks: 1 }))).toEqual({ acked: 1 })
  })

  it('reports an unknown outcome after a crash, although a later call has confirmed fewer backups', async () => {
    const { t, cache, primary } = await withSilentSecondBackup(8237)
    const confirmation = cache.waitForBackups({ backupAcks: 2 })
    await t.until(cache.waitForBackups({ backupAcks: 1 }), '100ms')
    t.crash(primary)
    expect(await errorOf(t, confirmation)).toMatchObject({ code: 'ERR_MESH_BACKUPS', outcome: 'unknown' })
  })

  it('reports an unknown outcome after a primary has left before its records had moved', async () => {
    const t = await startCluster(8236, 3)
    await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, i])))
    await t.until(mesh(t, 1).leave({ timeout: 1 }))
    expect(await errorOf(t, products(t, 0).waitForBackups())).toMatchObject({
      outcome: 'unknown',
      acked: 0,
      missing: ['member-1']
    })
  })

  it('reports an unknown outcome once after a primary has crashed', async () => {
    const t = await startCluster(8237, 3)
    await t.until(products(t, 0).setMany(KEYS.map((key, i) => [key, i])))
    t.crash(1)
    await t.run('8s')
    const error = await errorOf(t, products(t, 0).waitForBackups())
    expect(error).toMatchObject({ written: false, outcome: 'unknown', missing: ['member-1'], retryable: false })
    await t.until(products(t, 0).set('k', 1))
    expect(await t.until(products(t, 0).waitForBackups())).toEqual({ acked: 1 })
  })

  it('waits for new copies if a backup crashes after it has confirmed its part', async () => {
    const t = await startCluster(8239, 3)
    const confirmed = keysHeldBy(t, 8, 0, 1)
    const late = keysHeldBy(t, 1, 0, 2)
    await t.until(
      products(t, 0).setMany(
        confirmed.map(key => [key, 1]),
        { backupAcks: 1 }
      )
    )
    t.pause(2)
    await t.until(products(t, 0).setMany(late.map(key => [key, 1])))
    const confirmation = watch(t, products(t, 0).waitForBackups())
    await t.run('50ms')
    t.crash(1)
    await t.run('1s')
    t.resume(2)
    expect(await t.until(confirmation.promise)).toEqual({ acked: 1 })
    t.crash(0)
    await t.run('8s')
    expect(await t.until(products(t, 2).getMany(confirmed))).toEqual(confirmed.map(() => 1))
  })

  it('does not look at all partitions for each of many callers, or each time that it checks', async () => {
    const t = await startCluster(8240, 2)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 1])))
    t.pause(1)
    await t.until(products(t, 0).set(keysHeldBy(t, 1, 0, 1)[0] as string, 1))
    const looks = vi.spyOn(ProgressTracker.prototype, 'copiesOf')
    const confirmation = watch(t, Promise.all(times(50, () => products(t, 0).waitForBackups())))
    await t.run('50ms')
    t.resume(1)
    await t.until(confirmation.promise)
    expect(looks.mock.calls.length).toBeLessThan(10 * KEYS.length)
  })

  it('waits while a backup is paused, and fails at its timeout', async () => {
    const t = await startCluster(8238, 2)
    t.pause(1)
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    await t.until(products(t, 0).set(key, 1))
    const confirmation = watch(t, products(t, 0).waitForBackups())
    await t.run('200ms')
    expect(confirmation.state).toBe('pending')
    expect(await errorOf(t, products(t, 0).waitForBackups({ timeout: '300ms' }))).toMatchObject({ acked: 0, wanted: 1 })
    t.resume(1)
    expect(await t.until(confirmation.promise)).toEqual({ acked: 1 })
  })
})

it("a write with backupAcks: 'all' waits for its only backup, also while that is suspected", async () => {
  const t = await startCluster(8290, 3)
  const key = times(50, i => `key-${i}`).find(each => rankedMembers(t)(each)[0] === 0) as string
  const backup = rankedMembers(t)(key)[1] as number
  const reader = memberExcept(t, 0, backup)
  for (const value of [1, 2]) {
    const write = watch(t, products(t, 0).set(key, value, { backupAcks: 'all' }))
    if (value === 2) {
      t.pause(backup)
      await t.run('2800ms')
      expect(mesh(t, 0).members.some(({ status }) => status === 'suspect')).toBe(true)
      expect(write.state).toBe('pending')
      t.resume(backup)
    }
    await t.until(write.promise)
  }
  t.crash(0)
  await t.run('1s')
  expect(await t.until(products(t, reader).get(key))).toBe(2)
})

describe('in a deploy that changes backups', () => {
  const KEYS = times(30, i => `key-${i}`)
  const OLD = 0
  const NEW = 1

  /** The old process has written all keys. */
  async function deploying(seed: number, from: number, to: number): Promise<Cluster> {
    const start = (member: Mesh, index: number): unknown =>
      member.cache('products', { ttl: '1h', staleIfError: '1h', backups: index === OLD ? from : to })
    const t = await formed(3, { seed, start })
    await t.until(products(t, OLD).setMany(KEYS.map(key => [key, 1] as const)))
    await t.run('1s')
    return t
  }

  it('a backup that is no longer needed brings no replaced or deleted value back', async () => {
    const t = await deploying(5191, 1, 0)
    await t.until(products(t, NEW).setMany(KEYS.slice(0, 15).map(key => [key, 2] as const)))
    await t.until(products(t, NEW).deleteMany(KEYS.slice(15)))
    await t.run('1s')
    t.crash(OLD)
    await t.run('5s')
    const values = await t.until(products(t, NEW).getMany(KEYS))
    expect(new Set(values)).toEqual(new Set([2, undefined]))
  })

  it('a backup that has missed a delete drops the value, although the next write does not need it', async () => {
    const t = await deploying(5193, 2, 1)
    const [key, neighbour] = keysOfOnePartition('sim', 'products', 2) as [string, string]
    const [primary, first, second] = rankedMembers(t)(key) as [number, number, number]
    expect(second).not.toBe(OLD)
    await t.until(products(t, OLD).setMany([key, neighbour].map(each => [each, 1] as const)))
    await t.run('1s')
    t.cut([primary, first], [second])
    await t.run('8s')
    await t.until(products(t, OLD).delete(key))
    await t.until(products(t, primary === OLD ? first : primary).set(key, 2))
    t.heal()
    await t.run('10s')
    for (const index of [primary, first]) t.crash(index)
    await t.run('5s')
    expect(await t.until(products(t, second).getMany([key, neighbour]))).toEqual([undefined, 1])
  })

  it('a touch with fewer backups leaves each value with a backup', async () => {
    const t = await deploying(5192, 2, 1)
    const keys = keysOfOnePartition('sim', 'products', 10)
    // The backups get such large values in several parts.
    const large = keys.map(key => [key, 'x'.repeat(100_000)] as const)
    await t.until(mesh(t, OLD).cache('products').setMany(large))
    await t.run('1s')
    await t.until(Promise.all(keys.map(key => products(t, NEW).touch(key, '2h'))))
    await t.run('1s')
    const [primary] = rankedMembers(t)(keys[0] as string)
    t.crash(primary as number)
    await t.run('5s')
    expect(await t.until(products(t, primary === NEW ? OLD : NEW).hasMany(keys))).toEqual(keys.map(() => true))
  })
})

it('a backup confirms writes while two large keys of their partition change in each round trip', async () => {
  const t = await startCluster(8290, 2)
  const [first, second, other] = keysOfOnePartition('sim', 'products', 3) as [string, string, string]
  const cache = mesh(t, primaryOfKey(t, first)).cache('products')
  const large = new Uint8Array(150_000)
  const writes: Watched<unknown>[] = []
  for (let round = 0; round < 150; round++) {
    for (const key of [first, second]) void cache.set(key, large)
    if (round === 10)
      writes.push(
        ...[cache.delete(other), cache.set(second, large, { backupAcks: 1 })].map(call => watch<unknown>(t, call))
      )
    await t.run(0.3)
  }
  expect(writes.map(({ state }) => state)).toEqual(['fulfilled', 'fulfilled'])
})

it('a backup gets a large batch that takes longer than the timeout to arrive', async () => {
  // The simulated link needs 40 ms for it.
  const t = await withProducts(2, 8291, { maxValueBytes: '9mb' }, { options: { requestTimeout: '30ms' } })
  const cache = mesh(t, 0).cache('products')
  await t.until(cache.set(keyOf(t, 0), new Uint8Array(8_000_000)))
  await t.until(cache.waitForBackups({ timeout: '500ms' }))
})

it('an update that would write nothing does not trust a backup that lags behind', async () => {
  const t = await startCluster(8290, 3)
  const [key] = keysHeldBy(t, 1, 1, 2) as [string]
  await t.until(products(t, 1).set(key, 0))
  for (let i = 0; i < 50; i++) await t.until(products(t, 0).get(key))
  await t.until(
    products(t, 1)
      .set(key, 1)
      .then(() => t.pause(1))
  )
  const reset = products(t, 0).update(key, now => (now === 0 ? undefined : 0))
  await t.run('1s')
  t.resume(1)
  await t.until(reset)
  expect(await t.until(products(t, 1).get(key))).toBe(0)
})
