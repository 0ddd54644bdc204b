/** With `backups: 'auto'`, a cache that lacks memory stores its loaded values without a backup (replication.md P10). */
import { describe, expect, it, vi } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { createLocks } from '../../../lib/integrations/lock.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { formed, keyOf, keysOf, mesh, products, times } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

const NAMESPACE = namespaceOf('products', 1)
const KEYS = times(600, i => `key-${i}`)
/** Three members hold about half of the values once. */
const CROWDED = { memory: 80_000 }

type Options = Partial<CacheOptions<Row, string>>

interface Row {
  readonly version: number
  readonly padding: string
}

async function startMesh(seed: number, options: Options = {}, ofCluster: Partial<ClusterOptions> = {}, size = 3) {
  const origin = { version: 1, loads: 0 }
  const load = (): Row => {
    origin.loads++
    return rowOf(origin.version)
  }
  const start = (member: Mesh): void => {
    member.cache('products', { ttl: '1h', load, ...options } as never)
    member.cache('sessions', { ttl: '1h', near: false })
  }
  const t = await formed(size, { seed, start, newIds: true, ...ofCluster })
  await t.run('3s')
  const rowsOf = (index: number) => products<Row>(t, index) as LoadingCache<Row>
  const readAll = async (rounds: number): Promise<void> => {
    for (let from = 0; from < rounds * KEYS.length; from += 50)
      await t.until(rowsOf(0).getMany(times(50, () => KEYS[t.random.integer(KEYS.length)] as string)))
    await t.run('1s')
  }
  return { t, origin, rowsOf, readAll }
}

function rowOf(version: number): Row {
  return { version, padding: 'x'.repeat(500) }
}

/** Makes each cache count as lacking memory, without the evictions that would remove the keys of a test. */
function assumeLackOfMemory() {
  return vi.spyOn(Store.prototype, 'lacksMemory').mockReturnValue(true)
}

function valuesOf(t: Cluster, key: string, members = times(t.meshes.length, i => i)): StoredRecord[] {
  const records = members.map(index => t.partsOf(index).store.record(NAMESPACE, encodeKey(key, 'products')))
  return records.filter(record => record?.kind === 'value') as StoredRecord[]
}

const countWithoutBackup = (t: Cluster): number => KEYS.filter(key => valuesOf(t, key).length === 1).length

describe('loaded values', () => {
  it('have no backup while their cache loads evicted values again', { tags: ['long'] }, async () => {
    const { t, readAll } = await startMesh(13_201, {}, { options: CROWDED })
    await readAll(3)
    expect(countWithoutBackup(t)).toBeGreaterThan(KEYS.length / 4)
  })

  it('have a backup while there is enough memory', async () => {
    const { t, readAll } = await startMesh(13_202)
    await readAll(2)
    expect(countWithoutBackup(t)).toBe(0)
  })

  it('have a backup although a crawler causes evictions, because more memory would not help', async () => {
    const { t, rowsOf } = await startMesh(13_203, {}, { options: CROWDED })
    for (let from = 0; from < KEYS.length; from += 50) await t.until(rowsOf(0).getMany(KEYS.slice(from, from + 50)))
    expect(rowsOf(0).stats().evictions).toBeGreaterThan(0)
    expect(KEYS.flatMap(key => valuesOf(t, key)).filter(({ backups }) => backups === 0)).toEqual([])
  })

  it.each<[Options, number]>([
    [{}, 1],
    [{ backups: 'auto' }, 1],
    [{ backupAcks: 1 }, 1],
    [{ backups: 1 }, 2],
    [{ staleIfError: '1h' }, 2]
  ])('with %o have %i copies in a cache that lacks memory', async (options, copies) => {
    assumeLackOfMemory()
    const { t, rowsOf } = await startMesh(13_204, options)
    await t.until(rowsOf(0).get('lamp'))
    await t.run('1s')
    expect(valuesOf(t, 'lamp')).toHaveLength(copies)
  })

  it('cost one load each after a crash, which loses no write', async () => {
    assumeLackOfMemory()
    const { t, origin, rowsOf } = await startMesh(13_205)
    const [loaded, written, updated] = keysOf(t, 1, 3) as [string, string, string]
    await t.until(rowsOf(0).getMany([loaded, written, updated]))
    await t.until(rowsOf(0).set(written, rowOf(7)))
    await t.until(rowsOf(0).update(updated, () => rowOf(8)))
    t.crash(1)
    await t.run('3s')
    const rows = await t.until(rowsOf(2).getMany([loaded, written, updated]))
    expect([rows.map(({ version }) => version), origin.loads]).toEqual([[1, 7, 8], 4])
  })

  it('are handed over in a rolling deploy', async () => {
    assumeLackOfMemory()
    const { t, origin, rowsOf } = await startMesh(13_206)
    const keys = KEYS.slice(0, 100)
    await t.until(rowsOf(0).getMany(keys))
    for (const index of [0, 1, 2]) {
      await t.until(mesh(t, index).leave())
      t.restart(index)
      await t.run('3s')
    }
    await t.until(rowsOf(0).getMany(keys))
    expect([origin.loads, countWithoutBackup(t)]).toEqual([100, 100])
  })
})

it('a flood of loads removes no backup of a session or a lock', { tags: ['long', 'all-partitions'] }, async () => {
  const { t, readAll } = await startMesh(13_207, {}, { options: CROWDED })
  // In the first 30 s after a new table, primaries do not evict for a backup that is full (`BackupPressure`).
  await t.run('30s')
  const ids = times(60, i => `session-${i}`)
  const sessionsOf = (index: number) => mesh(t, index).cache<string>('sessions')
  await t.until(sessionsOf(0).setMany(ids.map(id => [id, id])))
  const [locks, , otherLocks] = t.meshes.map(member => createLocks(member))
  const names = times(6, i => `job-${i}`)
  const held = await t.until(Promise.all(names.map(name => locks?.tryAcquire(name, { ttl: '1m' }))))
  await readAll(5)
  expect(t.meshes.map(member => member.stats().backupPartitionsDroppedTotal)).toEqual([0, 0, 0])
  t.crash(1)
  await t.run('3s')
  expect(await t.until(sessionsOf(2).getMany(ids))).toEqual(ids)
  expect(await t.until(Promise.all(names.map(name => otherLocks?.tryAcquire(name))))).toEqual(
    names.map(() => undefined)
  )
  // A lock is renewed in real time, which would disturb later tests.
  await t.until(Promise.all(held.map(lock => lock?.release())))
})

describe('a backup does not keep the old value of a key', () => {
  it('that is loaded again', async () => {
    const { t, origin, rowsOf } = await startMesh(13_208)
    await t.until(rowsOf(0).get('lamp'))
    assumeLackOfMemory()
    origin.version = 2
    await t.until(rowsOf(0).refresh('lamp'))
    expect(new Set(valuesOf(t, 'lamp').map(({ stamp }) => stamp)).size).toBe(1)
    expect(valuesOf(t, 'lamp')).toHaveLength(2)
  })

  it('whose value from the other side of a split wins', async () => {
    assumeLackOfMemory()
    const { t, rowsOf } = await startMesh(13_209)
    const keys = keysHeldBy(t, 20, 1, 2)
    t.cut([0], [1, 2])
    await t.run('5s')
    await t.until(rowsOf(1).setMany(keys.map(key => [key, rowOf(0)])))
    await t.run('100ms')
    await t.until(rowsOf(0).getMany(keys))
    t.heal()
    await t.run('15s')
    t.crash(1)
    await t.run('3s')
    expect(await t.until(rowsOf(2).getMany(keys))).toEqual(keys.map(() => rowOf(1)))
  })

  it('whose eviction is still in flight when a refresh resolves', async () => {
    const { t, origin, rowsOf } = await startMesh(13_210, { near: false })
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    await t.until(rowsOf(0).get(key))
    await t.run('1s')
    assumeLackOfMemory()
    origin.version = 2
    t.pause(1)
    t.partsOf(0).store.evictOwn(1, () => 1)
    void t.sleep('50ms').then(() => t.resume(1))
    await t.until(rowsOf(0).refresh(key))
    expect(valuesOf(t, key, [1])).toEqual([])
  })
})

describe('while a member hangs', () => {
  it('the backup of a session answers a reader that has seen later rows in its partition', {
    tags: ['long']
  }, async () => {
    assumeLackOfMemory()
    assumeWorkingLoaders()
    const { t, rowsOf } = await startMesh(13_211)
    const ids = keysOf(t, 1, 100, { cache: 'sessions' })
    const sessions = mesh(t, 0).cache<string>('sessions')
    await t.until(sessions.setMany(ids.map(id => [id, id])))
    await t.until(rowsOf(0).getMany(times(2_000, i => `row-${i}`)))
    await t.run('1s')
    t.pause(1)
    expect(await t.until(Promise.all(ids.map(id => sessions.get(id))), '500ms')).toEqual(ids)
  })

  it.each<[string, Options, (t: Cluster) => Promise<void>]>([
    ['clear of a cache with a stale window', { staleIfError: '1h' }, t => products(t, 0).clear({ soft: true })],
    ['invalidateTag of the mesh', { tags: () => ['all'] }, t => mesh(t, 0).invalidateTag('all', { soft: true })]
  ])('a soft %s reaches the values of that member', async (_, options, invalidate) => {
    assumeLackOfMemory()
    const { t, rowsOf } = await startMesh(13_212, options)
    const keys = KEYS.slice(0, 60)
    await t.until(rowsOf(0).getMany(keys))
    await t.run('1s')
    t.pause(1)
    await t.run('6s')
    await t.until(invalidate(t))
    t.resume(1)
    await t.run('15s')
    const entries = await t.until(Promise.all(keys.map(key => rowsOf(2).getEntry(key, { load: false }))))
    expect(entries.map(entry => entry?.stale)).toEqual(keys.map(() => (options.staleIfError ? true : undefined)))
  })
})

describe('a soft invalidateTag of the mesh', () => {
  const tagged = { tags: (_: Row, key: string) => ['all', key] }

  it('reaches the values of a member that hangs, although the others hold none at the moment', async () => {
    assumeLackOfMemory()
    const { t, rowsOf } = await startMesh(13_214, tagged)
    const keys = keysOf(t, 1, 20)
    await t.until(rowsOf(0).getMany(keys))
    await t.run('1s')
    t.pause(1)
    await t.until(mesh(t, 0).invalidateTag('all', { soft: true, timeout: '10s' }))
    t.resume(1)
    await t.run('15s')
    expect(await t.until(rowsOf(2).hasMany(keys))).toEqual(keys.map(() => false))
  })

  it('reaches the values in the files of a member that starts later than the others', async () => {
    assumeLackOfMemory()
    const { t, rowsOf } = await startMesh(13_217, tagged, { options: { persist: 'cache' } })
    const keys = KEYS.slice(0, 60)
    await t.until(rowsOf(0).getMany(keys))
    await t.run('3s')
    for (const index of [0, 1, 2]) t.crash(index)
    for (const index of [0, 2]) t.restart(index)
    await t.run('15s')
    await t.until(mesh(t, 0).invalidateTag('all', { soft: true }))
    t.restart(1)
    await t.run('15s')
    expect(await t.until(rowsOf(2).hasMany(keys))).toEqual(keys.map(() => false))
  })

  it.each([
    { when: 'all caches lack memory', lacksMemory: true, fault: () => {} },
    { when: 'all caches lack memory, and a member has crashed', lacksMemory: true, fault: (t: Cluster) => t.crash(1) },
    { when: 'a member hangs', lacksMemory: false, fault: (t: Cluster) => t.pause(1) }
  ])('removes no value with other tags if $when', { tags: ['long'] }, async ({ lacksMemory, fault }) => {
    if (lacksMemory) assumeLackOfMemory()
    const names = times(20, i => `cache-${i}`)
    const start = (member: Mesh): void => {
      for (const name of names) member.cache(name, { ttl: '1h', load: () => rowOf(1), ...tagged })
    }
    const t = await formed(3, { seed: 13_215, start })
    fault(t)
    await t.run('10s')
    const keys = KEYS.slice(0, 10)
    const caches = names.map(name => mesh(t, 0).cache(name))
    await t.until(Promise.all(caches.map(cache => cache.getMany(keys))))
    const unrelated = times(2_000, i => `unrelated-${i}`)
    for (let from = 0; from < unrelated.length; from += 50)
      await t.until(mesh(t, 2).invalidateTag(unrelated.slice(from, from + 50), { soft: true }))
    const present = await t.until(Promise.all(caches.map(cache => cache.hasMany(keys))))
    expect(present.flat().filter(Boolean)).toHaveLength(names.length * keys.length)
  })
})

it('a leave evicts no sessions for the values without backups that it hands over', { tags: ['long'] }, async () => {
  const row = new Uint8Array(16_384)
  const start = (member: Mesh): void => {
    member.cache('sessions', { ttl: '1d', near: false })
    member.cache('rows', { ttl: '1h', near: false, load: () => row })
  }
  const t = await formed(2, { seed: 13_216, start, options: { memory: '8mb' } })
  await t.run('5s')
  const [sessions, rows] = [mesh(t, 1).cache('sessions'), mesh(t, 1).cache('rows')]
  // The sessions take 30 % of each store, and the rows need 150 % of both.
  const ids = times(2_000, i => `session-${i}`)
  await t.until(sessions.setMany(ids.map(id => [id, 'x'.repeat(1_000)])))
  for (let round = 0; round < 100; round++)
    await t.until(rows.getMany(times(50, () => `row-${t.random.integer(1_350)}`)))
  await t.until(mesh(t, 0).leave())
  await t.run('5s')
  expect((await t.until(sessions.hasMany(ids))).filter(Boolean)).toHaveLength(ids.length)
})

it('a write of another region has a backup, although it replaces a value without one', async () => {
  assumeLackOfMemory()
  const options = (index: number) => ({ region: index < 2 ? 'eu' : 'us' })
  const { t, rowsOf } = await startMesh(13_213, { regions: 'copy', load: undefined }, { options }, 4)
  const key = keyOf(t, 2, { by: 2 })
  await t.until(rowsOf(2).getOrSet(key, () => rowOf(1)))
  await t.run('1s')
  expect(valuesOf(t, key, [2, 3])).toHaveLength(1)
  await t.until(rowsOf(0).set(key, rowOf(7)))
  await t.run('1s')
  t.crash(2)
  expect(await t.until(rowsOf(3).get(key, { load: false }))).toEqual(rowOf(7))
})
