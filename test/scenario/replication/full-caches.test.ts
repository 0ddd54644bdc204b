/**
 * Backups without free memory drop partitions. These must not count in `partitionsWithoutBackup`, because operators stop a
 * member only when that is 0.
 */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { MeshOptions } from '../../../lib/index.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keysOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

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

it('a backup gets the partitions that it has given up when it has free memory again, although nobody writes to them', async () => {
  const t = await formed(2, {
    seed: 1,
    options: index => ({ memory: index === 0 ? '73kb' : '292kb' }),
    start: member => {
      member.cache('carts', { ttl: '1d' })
      member.cache('pages', { ttl: '2s' })
    }
  })
  const carts = mesh(t, 0).cache('carts')
  const pages = mesh(t, 0).cache('pages')
  const value = 'x'.repeat(1_000)
  const keys = keysOf(t, 1, 55, { cache: 'carts' })
  await t.until(carts.setMany(keys.map(key => [key, value])))
  await t.run('1s')
  await t.until(pages.setMany(keysOf(t, 0, 30, { cache: 'pages' }).map(key => [key, value])))
  await t.run('1s')
  expect(mesh(t, 0).stats().backupPartitionsDroppedTotal).toBeGreaterThan(0)
  await t.run('6s')
  t.crash(1)
  await t.run('1s')
  expect(await t.until(carts.size())).toBe(keys.length)
})

it('a backup requests a copy again that it has dropped because a change of that partition did not fit', async () => {
  const t = await withProducts(2, 1, {}, { options: index => ({ memory: index === 0 ? '80kb' : '1mb' }) })
  const partitionOf = (key: string): number =>
    t.partsOf(1).topology.partitionOf(namespaceOf('products', 1), encodeKey(key, 'products'))
  const [oldest, ...others] = keysOf(t, 1, 20) as [string, ...string[]]
  const neighbour = times(50_000, i => `n${i}`).find(key => partitionOf(key) === partitionOf(oldest)) as string
  const fillers = others.filter(key => partitionOf(key) !== partitionOf(oldest)).slice(0, 6)
  const cache = products(t, 1)
  await t.until(cache.set(oldest, 'x'))
  for (const key of fillers) await t.until(cache.set(key, 'x'.repeat(10_000), { ttl: '2s' }))
  await t.until(cache.set(neighbour, 'x'.repeat(25_000), { backupAcks: 0 }))
  await t.run('100ms')
  expect(mesh(t, 0).stats().records).toBe(fillers.length)
  await t.run('8s')
  t.crash(1)
  await t.run('1s')
  expect(await t.until(products(t, 0).size())).toBe(2)
})

it.each([2, 4])(
  'no older value comes back if a member needs memory before its changes of a split are read (%i members)',
  async size => {
    const t = await formed(size, {
      seed: 1,
      options: index => ({ memory: index === 0 ? '256kb' : '4mb', transferRate: '100kb' }),
      start: member => {
        member.cache('products', { ttl: '1h', near: false })
        member.cache('pages', { ttl: '1h', near: false })
      }
    })
    const keys = keysOf(t, 1, 100)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'old'])))
    await t.run('1s')
    t.cut(
      [0],
      times(size - 1, i => i + 1)
    )
    await t.run('8s')
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'new'.repeat(750)])))
    t.heal()
    while (mesh(t, 0).members.length < size) await t.run(1)
    // The next primary fetches slowly, and these values need the memory first.
    const pages = keysOf(t, 0, 50, { cache: 'pages' })
    await t.until(
      mesh(t, 0)
        .cache('pages')
        .setMany(pages.map(key => [key, 'x'.repeat(2_000)]))
    )
    await t.run('10s')
    const values = await t.until(products(t, 1).getMany(keys))
    expect(values).not.toContain('old')
    expect(values).toContain(undefined)
  }
)

it('a backup that stays full gets these partitions too, in place of its own values', async () => {
  const t = await formed(2, {
    seed: 2,
    options: index => ({ memory: index === 0 ? '73kb' : '292kb' }),
    start: member => ['carts', 'pages'].map(name => member.cache(name, { ttl: '1d' }))
  })
  const write = async (cache: string, primary: number, count: number): Promise<string[]> => {
    const keys = keysOf(t, primary, count, { cache })
    await t.until(
      mesh(t, 0)
        .cache(cache)
        .setMany(keys.map(key => [key, 'x'.repeat(1_000)]))
    )
    await t.run('100ms')
    return keys
  }
  const carts = await write('carts', 1, 35)
  await write('pages', 1, 25)
  await write('pages', 0, 20)
  expect(mesh(t, 0).stats().backupPartitionsDroppedTotal).toBeGreaterThan(0)
  await t.until(
    mesh(t, 0)
      .cache('pages')
      .deleteMany(keysOf(t, 1, 25, { cache: 'pages' }))
  )
  await write('pages', 0, 60)
  await t.run('6s')
  t.crash(1)
  await t.run('1s')
  expect(await t.until(mesh(t, 0).cache('carts').hasMany(carts))).not.toContain(false)
})

const SESSIONS = times(300, i => [`session-${i}`, i] as const)

/** Each member has 1 MB by default, and the pages would need several times as much. */
async function overfilled(
  size: number,
  backups: number,
  options: (index: number) => Partial<MeshOptions>
): Promise<Cluster> {
  const t = await withProducts(size, 1, { backups }, { options: index => ({ memory: '1mb', ...options(index) }) })
  await t.run('30s')
  await t.until(mesh(t, 0).cache('sessions', { ttl: '1h' }).setMany(SESSIONS))
  for (let from = 0; from < 3_000; from += 10) {
    await t.until(products(t, 0).setMany(times(10, i => [`page-${from + i}`, 'x'.repeat(2_000)])))
    await t.run(20)
  }
  return t
}

it.each([
  { what: 'three members on two hosts', size: 3, backups: 1, options: (i: number) => ({ host: `host-${i % 2}` }) },
  {
    what: 'a member with a little less memory',
    size: 2,
    backups: 1,
    options: (i: number) => ({ memory: 9e5 + i * 1e5 })
  },
  { what: 'three backups', size: 4, backups: 3, options: () => ({}) }
])(
  'a full cache costs the sessions no backup, with $what',
  { tags: ['long', 'all-partitions'] },
  async ({ size, backups, options }) => {
    const t = await overfilled(size, backups, options)
    const records = t.meshes.reduce((sum, member) => sum + member.cache('sessions', { ttl: '1h' }).stats().records, 0)
    expect(records).toBe(2 * SESSIONS.length)
    expect(await t.until(products(t, 0).size())).toBeGreaterThan(350)
  }
)

it('a member with far too little memory warns, and does not empty the other one', { tags: ['long'] }, async () => {
  const t = await overfilled(2, 1, index => (index === 1 ? { memory: '256kb' } : {}))
  const { evictionsTotal } = mesh(t, 0).stats()
  await t.world.run(130_000)
  // The larger member loses only the few copies of what the smaller one evicts when it tries to be a backup again.
  const after = mesh(t, 0).stats()
  expect(after.evictionsTotal).toBe(evictionsTotal)
  expect(after.memoryBytes).toBeGreaterThan(0.9 * after.memoryLimitBytes)
  expect(mesh(t, 1).memberStats().warnings).toMatchObject([{ code: 'CACHEMESH_BACKUP_MEMORY_FULL' }])
})

it('primaries evict for the last member of a host only if its neighbour stays away', { tags: ['long'] }, async () => {
  const t = await overfilled(4, 1, index => ({ host: `host-${index % 2}` }))
  const sessionsIn = (index: number): number => mesh(t, index).cache('sessions', { ttl: '1h' }).stats().records
  const writeFor = async (seconds: number): Promise<void> => {
    for (let i = 0; i < seconds * 10; i++) {
      await t.until(products(t, 0).set(`hot-${i % 20}`, 'x'.repeat(2_000)))
      await t.run(100)
    }
  }
  await t.until(mesh(t, 3).leave())
  await writeFor(20)
  expect(mesh(t, 0).stats().memoryBytes).toBeGreaterThan(500_000)
  expect(sessionsIn(1)).toBeLessThan(SESSIONS.length)
  await writeFor(40)
  expect(sessionsIn(1)).toBe(SESSIONS.length)
})

it.each([1, 2, 3])(
  'a backup gets its copies at once if its report of free memory crosses a change (seed %i)',
  async seed => {
    const t = await formed(2, {
      seed,
      options: index => ({ memory: index === 0 ? '73kb' : '292kb' }),
      start: member => ['carts', 'pages'].map(name => member.cache(name, { ttl: '1d', backupAcks: 0 }))
    })
    const carts = mesh(t, 1).cache('carts')
    const pages = mesh(t, 0).cache('pages')
    const cartKeys = keysOf(t, 1, 55, { cache: 'carts' })
    const pageKeys = keysOf(t, 0, 30, { cache: 'pages' })
    await t.until(carts.setMany(cartKeys.map(key => [key, 'x'.repeat(1_000)])))
    await t.run('1s')
    await t.until(pages.setMany(pageKeys.map(key => [key, 'x'.repeat(1_000)])))
    expect(mesh(t, 0).stats().backupPartitionsDroppedTotal).toBeGreaterThan(0)
    await t.until(pages.deleteMany(pageKeys))
    // The backup wakes, reports its free memory, and then refuses the changes of the copies that it has given up.
    t.pause(0)
    await t.run('1s')
    await t.until(carts.setMany(cartKeys.map(key => [key, 'new'])))
    await t.run(100)
    t.resume(0)
    await t.run('5s')
    expect(mesh(t, 0).cache('carts').stats().records).toBe(cartKeys.length)
  }
)
