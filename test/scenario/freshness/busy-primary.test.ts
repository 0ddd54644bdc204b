/**
 * A primary whose event loop blocks for some hundred milliseconds is no fault. Its backup or the reader's own loader
 * answers meanwhile, and neither may return a value that was replaced before the read began.
 */
import { describe, expect, it, vi } from 'vitest'
import type { Cache, LoadingCache } from '../../../lib/api/cache.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { errorOf, formed, mesh, primaryOfKey, products, watch, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

const PRIMARY = 0
const BACKUP = 1
const READER = 2

async function startMesh(seed: number, options: { hasLoader?: boolean; backupAcks?: 0 } = {}) {
  const { hasLoader = true, backupAcks } = options
  const origin = { row: 'old', loads: 0, onLoad: (): void => {} }
  const load = (): string => {
    origin.loads++
    origin.onLoad()
    return origin.row
  }
  const t = await withProducts(3, seed, { backupAcks, ...(hasLoader && { load, staleIfError: '1h' }) })
  // A member is more patient with the others in its first 5 s.
  await t.run('5s')
  const [key] = keysHeldBy(t, 1, PRIMARY, BACKUP) as [string]
  const cacheOf = (index: number) => products<string>(t, index) as LoadingCache<string>
  const block = (): void => {
    t.pause(PRIMARY)
    void t.sleep('300ms').then(() => t.resume(PRIMARY))
  }
  return { t, key, origin, load, block, cacheOf }
}

async function withOldValue(...args: Parameters<typeof startMesh>) {
  const scenario = await startMesh(...args)
  const { t, key, origin, cacheOf } = scenario
  await t.until(cacheOf(PRIMARY).set(key, 'old'))
  await t.run('1s')
  origin.row = 'new'
  return scenario
}

describe('a primary that blocks right after a change', () => {
  it.each<[string, boolean, (cache: LoadingCache<string>, key: string) => Promise<unknown>]>([
    ['set, without a loader', false, (cache, key) => cache.set(key, 'new')],
    ['set', true, (cache, key) => cache.set(key, 'new')],
    ['refresh', true, (cache, key) => cache.refresh(key)],
    ['delete', true, (cache, key) => cache.delete(key)],
    ['a soft clear', true, cache => cache.clear({ soft: true })]
  ])('causes no stale read after %s', async (_, hasLoader, change) => {
    const { t, key, block, cacheOf } = await withOldValue(12_901, { hasLoader })
    await t.until(change(cacheOf(PRIMARY), key))
    block()
    expect(await t.until(cacheOf(READER).get(key), '250ms')).toBe('new')
  })

  it('causes no stale getOrSet', async () => {
    const { t, key, load, block, cacheOf } = await withOldValue(12_902, { hasLoader: false })
    await t.until(cacheOf(PRIMARY).set(key, 'new'))
    block()
    expect(await t.until((cacheOf(READER) as Cache<string>).getOrSet(key, load), '250ms')).toBe('new')
  })

  it('causes no stale read if it blocks for 2 s while it leaves', async () => {
    const { t, key, cacheOf } = await withOldValue(12_911, { hasLoader: false })
    await t.until(cacheOf(PRIMARY).set(key, 'new'))
    void mesh(t, PRIMARY).leave()
    while (primaryOfKey(t, key, { by: BACKUP }) === PRIMARY) await t.world.step()
    t.pause(PRIMARY)
    expect(await t.until(cacheOf(READER).get(key), '2s')).toBe('new')
  })

  it('lets its backup answer with the old value if the cache has `backupAcks: 0`', async () => {
    const { t, key, block, cacheOf } = await withOldValue(12_903, { backupAcks: 0 })
    await t.until(cacheOf(PRIMARY).set(key, 'new'))
    block()
    expect(await t.until(cacheOf(READER).getEntry(key))).toMatchObject({ value: 'old', from: 'backup' })
  })
})

it('a soft clear waits for an overloaded backup, which confirms the clear before it has the changes', async () => {
  const { t, key, cacheOf } = await withOldValue(14_402)
  const [, other] = keysHeldBy(t, 2, PRIMARY, BACKUP) as [string, string]
  const stampAt = (index: number) =>
    t.partsOf(index).store.stampOf(namespaceOf('products', 1), encodeKey(key, 'products'))
  t.slow(BACKUP, '1s')
  const cleared = watch(t, cacheOf(READER).clear({ prefix: key, soft: true }))
  // With one batch always in flight, each change takes two turns to reach the backup.
  for (; cleared.state === 'pending'; await t.run('100ms')) void cacheOf(PRIMARY).set(other, 'busy', { backupAcks: 0 })
  expect([cleared.state, stampAt(BACKUP)]).toEqual(['fulfilled', stampAt(PRIMARY)])
})

it('a soft invalidateTag waits for the backups of a delete in flight, whose value it no longer finds', async () => {
  const { t, key, cacheOf } = await withOldValue(14_403)
  await t.until(cacheOf(PRIMARY).set(key, 'old', { tags: ['sale'] }))
  t.network.slowDown(mesh(t, PRIMARY).id, mesh(t, BACKUP).id, 100)
  void cacheOf(PRIMARY).delete(key)
  await t.until(cacheOf(READER).invalidateTag('sale', { soft: true }))
  const atBackup = t.partsOf(BACKUP).store.record(namespaceOf('products', 1), encodeKey(key, 'products'))
  expect(atBackup?.kind).toBe('tombstone')
})

describe('a soft clear that finds no value, because a plain clear is in flight', () => {
  /** The plain clear has reached the primary, and takes another 100 ms to reach `late`. */
  async function clearTwice({ t, cacheOf }: Awaited<ReturnType<typeof startMesh>>, late: number): Promise<void> {
    const [plainCaller, softCaller] = [late === BACKUP ? READER : BACKUP, PRIMARY]
    t.network.slowDown(mesh(t, plainCaller).id, mesh(t, late).id, 100)
    void cacheOf(plainCaller).clear()
    while (t.partsOf(PRIMARY).store.rangeTombstonesSince(0).laid === 0) await t.world.step()
    await t.until(cacheOf(softCaller).clear({ soft: true }))
  }

  it('waits until the backup has dropped the value', async () => {
    const scenario = await withOldValue(15_401)
    const { t, key } = scenario
    await clearTwice(scenario, BACKUP)
    expect(t.partsOf(BACKUP).store.record(namespaceOf('products', 1), encodeKey(key, 'products'))).toBeUndefined()
  })

  it('waits until a data member has dropped its near copy', async () => {
    const scenario = await withOldValue(15_402)
    const { t, key, cacheOf } = scenario
    await t.until(cacheOf(READER).get(key))
    expect(cacheOf(READER).peek(key)).toBe('old')
    await clearTwice(scenario, READER)
    expect(await t.until(cacheOf(READER).get(key))).toBe('new')
  })
})

it('a clear waits for the backup of a value that was updated between its rounds, and then deleted', async () => {
  const { t, key, cacheOf } = await withOldValue(14_405)
  const idOf = (index: number): string => mesh(t, index).id
  t.network.slowDown(idOf(READER), idOf(PRIMARY), 50)
  const cleared = cacheOf(READER).clear()
  await t.run('70ms')
  await t.until(cacheOf(PRIMARY).update(key, value => `${value} and more`))
  t.network.slowDown(idOf(PRIMARY), idOf(BACKUP), 140)
  void cacheOf(PRIMARY).delete(key)
  await t.until(cleared)
  const atBackup = t.partsOf(BACKUP).store.record(namespaceOf('products', 1), encodeKey(key, 'products'))
  expect(atBackup?.kind).toBe('tombstone')
})

describe('the result of a local load', () => {
  it('is reused during the same block', async () => {
    const { t, key, origin, block, cacheOf } = await startMesh(12_904)
    block()
    await t.until(cacheOf(READER).get(key))
    expect([await t.until(cacheOf(READER).get(key), '20ms'), origin.loads]).toEqual(['old', 1])
  })

  it('is not reused in the next block, because the key may have changed in between', async () => {
    const { t, key, origin, block, cacheOf } = await startMesh(12_905)
    block()
    await t.until(cacheOf(READER).get(key))
    await t.run('400ms')
    origin.row = 'new'
    await t.until(cacheOf(PRIMARY).delete(key))
    await t.run('700ms')
    block()
    expect(await t.until(cacheOf(READER).get(key))).toBe('new')
  })

  it('is not reused by a member that leaves, which closes its links and then notices no write', async () => {
    const { t, key, origin, cacheOf } = await startMesh(14_404)
    t.pause(PRIMARY)
    await t.until(cacheOf(READER).get(key))
    void mesh(t, READER).leave()
    origin.row = 'new'
    expect(await t.until(cacheOf(READER).get(key))).toBe('new')
  })

  it('is not reused beside the only data member, which needs no message to complete a write', async () => {
    let row = 'old'
    const t = await formed(2, { seed: 14_401, options: index => ({ weight: index === PRIMARY ? 1 : 0 }) })
    for (const member of t.meshes) member.cache('products', { ttl: '1h', load: () => row })
    const [writer, reader] = [products(t, PRIMARY), products(t, 1)]
    await t.run('6s')
    t.pause(PRIMARY)
    await t.until(reader.get('lamp'))
    row = 'new'
    // The primary runs the code of its application, which keeps it from reading its sockets.
    await t.until(writer.delete('lamp'))
    expect(await t.until(reader.get('lamp'))).toBe('new')
  })
})

describe.each([
  ['under a lease', (): void => {}],
  ['at the primary', assumeWorkingLoaders]
])('a refresh that loads %s', (_, prepare) => {
  it('is stored although it begins during a block', async () => {
    prepare()
    const { t, key, block, cacheOf } = await withOldValue(12_906)
    block()
    expect(await t.until(cacheOf(READER).refresh(key))).toBe('new')
    expect(await t.until(cacheOf(BACKUP).get(key, { load: false }))).toBe('new')
  })

  it('waits for the backup', async () => {
    prepare()
    const { t, key, cacheOf } = await withOldValue(12_907)
    t.pause(BACKUP)
    const refreshed = watch(t, cacheOf(READER).refresh(key))
    await t.run('1s')
    expect(refreshed.state).toBe('pending')
    t.resume(BACKUP)
    expect(await t.until(refreshed.promise, '100ms')).toBe('new')
  })

  it('is repeated at the next primary if the first one crashes during the load', async () => {
    prepare()
    const { t, key, origin, cacheOf } = await withOldValue(12_908)
    origin.onLoad = () => t.crash(PRIMARY)
    expect(await t.until(cacheOf(READER).refresh(key))).toBe('new')
    expect(await t.until(cacheOf(BACKUP).get(key, { load: false }))).toBe('new')
  })

  it('is repeated at the next primary if the key moves during the load', async () => {
    prepare()
    const { t, key, cacheOf } = await withOldValue(12_909)
    const load = () => t.sleep('2s').then(() => 'new')
    for (const member of t.meshes) member.cache('products', { ttl: '1h', staleIfError: '1h', load })
    const refreshed = cacheOf(READER).refresh(key)
    await t.run('100ms')
    void mesh(t, PRIMARY).leave()
    expect(await t.until(refreshed)).toBe('new')
    expect(await t.until(cacheOf(BACKUP).get(key, { load: false }))).toBe('new')
  })
})

it('a refresh is repeated if its lease ends with a connection that is reset during the load', async () => {
  const { t, key, cacheOf } = await withOldValue(13_707)
  const load = () => t.sleep('600ms').then(() => 'new')
  for (const member of t.meshes) member.cache('products', { ttl: '1h', staleIfError: '1h', load })
  const refreshed = cacheOf(READER).refresh(key)
  await t.run('100ms')
  t.disconnect(READER, PRIMARY)
  expect(await t.until(refreshed)).toBe('new')
  expect(await t.until(cacheOf(BACKUP).get(key, { load: false }))).toBe('new')
})

it('a refresh is repeated if its primary is still merging a log, and so cannot store the result', async () => {
  const { t, key, origin, cacheOf } = await withOldValue(13_708)
  vi.spyOn(t.partsOf(PRIMARY).replicator, 'isCaughtUp').mockImplementation(() => origin.loads > 1)
  expect(await t.until(cacheOf(READER).refresh(key))).toBe('new')
  expect(await t.until(cacheOf(BACKUP).get(key, { load: false }))).toBe('new')
})

it('a refresh waits for the backup if it takes over the failed load of a miss', async () => {
  const { t, key, origin, cacheOf } = await startMesh(13_620)
  const fail = () => t.sleep('50ms').then(() => Promise.reject(new Error('The first loader fails.')))
  const miss = watch(t, cacheOf(BACKUP).getOrSet(key, fail))
  await t.run('10ms')
  origin.onLoad = () => t.pause(BACKUP)
  const refreshed = watch(t, cacheOf(READER).refresh(key))
  await t.run('1s')
  expect([origin.loads, refreshed.state]).toEqual([1, 'pending'])
  t.resume(BACKUP)
  expect(await t.until(refreshed.promise, '100ms')).toBe('old')
  expect(miss.state).toBe('rejected')
})

it('a refresh fails if its backup is reachable, but does not get the value in time', async () => {
  const { t, key, origin, cacheOf } = await withOldValue(12_910)
  origin.row = 'x'.repeat(200_000)
  t.network.faults.bytesPerSecond = 10_000
  expect(await errorOf(t, cacheOf(PRIMARY).refresh(key))).toMatchObject({ code: 'ERR_MESH_BACKUPS', written: true })
})
