/** The metrics of a cache tell where answers came from, and each member can tell those of all. */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { READ_SOURCES } from '../../../lib/base/observe/cache-counters.ts'
import { errorOf, formed, keyOf, keysOf, mesh, products, times } from '../../support/scenario.ts'

const KEYS = times(40, i => `key-${i}`)
const start = (member: Mesh): unknown =>
  member.cache('products', { ttl: '1h', load: (key: string) => (key === 'none' ? undefined : `${key}!`) })

it('counts each read of a caller once, by the source of its answer', async () => {
  const t = await formed(3, { seed: 9601, start })
  const cache = products<string>(t, 0)
  for (let round = 0; round < 3; round++) await t.until(Promise.all(KEYS.map(key => cache.get(key))))
  await t.until(Promise.all(times(10, () => cache.get('shared'))))
  await t.until(cache.getMany(KEYS))
  await t.until(cache.has('absent'))
  const { reads, hitRatio } = cache.stats()
  expect(READ_SOURCES.reduce((sum, source) => sum + reads[source], 0)).toBe(3 * KEYS.length + 10 + KEYS.length + 1)
  expect(reads).toMatchObject({ load: KEYS.length + 10, miss: 1, failed: 0 })
  expect(reads.local).toBeGreaterThan(0)
  expect(reads.near).toBeGreaterThan(0)
  expect(hitRatio).toBeCloseTo(1 - (KEYS.length + 11) / (4 * KEYS.length + 11))
})

it('counts a read that times out as failed', async () => {
  const t = await formed(2, { seed: 9611, start })
  const cache = products<string>(t, 0)
  const [key, other] = keysOf(t, 1, 2) as [string, string]
  t.pause(1)
  await errorOf(t, cache.get(key, { timeout: 20 }))
  expect(cache.stats()).toMatchObject({ reads: { failed: 1 }, hitRatio: 0 })
  await errorOf(t, cache.getMany([key, other], { timeout: 20 }))
  await errorOf(t, cache.hasMany([key, other], { timeout: 20 }))
  await errorOf(t, cache.hasMany([key, other], { timeout: 500 }))
  expect(cache.stats().reads.failed).toBe(7)
})

it('counts loads where they ran, by reason and result', async () => {
  const t = await formed(3, { seed: 9602, start })
  const cache = products<string>(t, 0)
  await t.until(cache.getMany([...KEYS, 'none']))
  await t.until(cache.set('written', 'here'))
  await t.until(cache.delete('written'))
  const all = await t.until(mesh(t, 2).allMemberStats())
  const ofProducts = all.map(({ caches }) => caches.products)
  const loaded = ofProducts.reduce((sum, stats) => sum + (stats?.loads.miss.value ?? 0), 0)
  expect(loaded).toBe(KEYS.length)
  expect(ofProducts.reduce((sum, stats) => sum + (stats?.loads.miss.absent ?? 0), 0)).toBe(1)
  expect(cache.stats()).toMatchObject({ writes: 1, deletes: 1 })
  expect(ofProducts.reduce((sum, stats) => sum + (stats?.loadDurations.count ?? 0), 0)).toBe(KEYS.length + 1)
})

it('lets each member answer for all, and leaves out those that do not answer', async () => {
  const t = await formed(3, { seed: 9603, start })
  for (const key of KEYS) await t.until(products<string>(t, 0).set(key, 'value'))
  await t.run('5s')
  const all = await t.until(mesh(t, 1).allMemberStats())
  expect(all.map(({ member }) => member).sort()).toEqual(t.meshes.map(({ id }) => id).sort())
  expect(all.every(({ health, stats }) => health.safeToStop.ok && stats.members === 3)).toBe(true)
  const reader = all.find(({ member }) => member === mesh(t, 0).id)
  expect(reader?.calls.change?.count).toBeGreaterThan(0)
  t.crash(2)
  expect(await t.until(mesh(t, 1).allMemberStats())).toHaveLength(2)
})

it('stays safe to stop while partitions get their first values', async () => {
  const t = await formed(3, { seed: 9604, start })
  const answers = new Set<boolean>()
  for (const key of KEYS) {
    void products(t, 0).set(key, 'value')
    for (let ms = 0; ms < 5; ms++) {
      for (const member of t.meshes) answers.add(member.health().safeToStop.ok)
      await t.run(1)
    }
  }
  expect([...answers]).toEqual([true])
})

it.each([
  { which: 'first', before: 0 },
  { which: 'second', before: 1 }
])('is not safe to stop if a backup pauses, and lacks the $which value of a partition', async ({ before }) => {
  const t = await formed(2, { seed: 9605, start })
  const key = keyOf(t, 0)
  if (before > 0) await t.until(products(t, 0).set(key, 'old'))
  await t.run('1s')
  t.pause(1)
  await t.until(products(t, 0).set(key, 'new'))
  await t.run('500ms')
  expect(mesh(t, 0).health().safeToStop.ok).toBe(false)
  t.resume(1)
  await t.run('500ms')
  expect(mesh(t, 0).health().safeToStop.ok).toBe(true)
})

it('is not safe to stop while a backup answers, but is far behind', async () => {
  const t = await formed(2, { seed: 9606, start, faults: { delayMsMin: 40, delayMsMax: 40 } })
  await t.run('5s')
  await t.until(
    products(t, 0).setMany(
      keysOf(t, 0, 60).map(key => [key, 'x'.repeat(100_000)]),
      { backupAcks: 0 }
    )
  )
  await t.run('500ms')
  expect(mesh(t, 1).stats().records).toBeLessThan(60)
  expect(mesh(t, 0).health().safeToStop.ok).toBe(false)
})

it('is not safe to stop while it leaves, and has the only copies', { tags: ['long'] }, async () => {
  const t = await formed(4, { seed: 9607, start, options: { transferRate: '64kb' } })
  await t.until(products(t, 0).setMany(times(200, i => [`key-${i}`, 'x'.repeat(20_000)])))
  await t.run('1s')
  t.crash(3)
  void mesh(t, 0).leave({ timeout: '5s' })
  await t.run('4s')
  expect(mesh(t, 0).stats().primaryPartitions).toBe(0)
  expect(mesh(t, 0).health().safeToStop.ok).toBe(false)
})

it('warns once of a listener that throws for each key, even if the listener for warnings throws too', async () => {
  const t = await formed(1, { seed: 9608, start })
  const broken = (): never => {
    throw new Error('no such field')
  }
  products(t, 0).on('load', broken)
  mesh(t, 0).on('warning', broken)
  await t.until(products(t, 0).getMany(KEYS))
  await t.run('1s')
  expect(mesh(t, 0).memberStats().warnings).toMatchObject([
    { message: "a listener for the event 'load' of cache 'products' threw: no such field" },
    { message: "a listener for the event 'warning' threw: no such field" }
  ])
})

it.each([
  ['a\tb', 1],
  ['a\u007fb', 1],
  ['products', '2\n']
])('the cache %j of version %j is refused, because the stats would not count its records', async (name, version) => {
  const t = await formed(1, { seed: 1 })
  expect(() => mesh(t, 0).cache(name, { ttl: '1h', version })).toThrow(/without control characters, got/)
})

it('a member is not safe to stop after a split until the next primaries have its writes', {
  tags: ['long']
}, async () => {
  const t = await formed(3, {
    seed: 9716,
    options: { transferRate: '1mb' },
    start: m => m.cache('products', { ttl: '1h' })
  })
  t.cut([1], [0, 2])
  await t.run('12s')
  await t.until(products(t, 1).setMany(times(1_000, i => [`p${i}`, 'x'.repeat(5_000)])))
  t.heal()
  for (let i = 0; i < 300 && !mesh(t, 1).health().safeToStop.ok; i++) await t.run('100ms')
  expect(mesh(t, 1).health().safeToStop.ok).toBe(true)
  t.crash(1)
  await t.run('15s')
  expect(await t.until(products(t, 0).size())).toBe(1_000)
})

it('a reply to a member that has crashed does not count as an overload', async () => {
  const t = await formed(2, { seed: 9717, start: m => m.cache('products', { ttl: '1h' }) })
  const key = keyOf(t, 0)
  for (let i = 0; i < 20; i++, await t.run(0.5)) void products(t, 1).set(key, i, { backupAcks: 1 })
  t.crash(1)
  await t.run('10s')
  expect(mesh(t, 0).stats().requestsOverloadedTotal).toBe(0)
})
