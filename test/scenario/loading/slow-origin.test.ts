/** The origin takes longer than the mesh has for a read, or than the callers wait. It is protected all the same. */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { CacheOptions } from '../../../lib/index.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, orOurError, products, times } from '../../support/scenario.ts'

const FAULTS = {
  crashes: (t: Cluster) => t.crash(0),
  leaves: (t: Cluster) => void mesh(t, 0).leave({ timeout: '1s' })
}

/** The test can change how long a call takes. */
async function withOrigin(size: number, options: Omit<CacheOptions<string, string>, 'load'>) {
  const origin = { calls: 0, takesMs: 0 }
  const load = async (id: string): Promise<string> => {
    origin.calls++
    await t.sleep(origin.takesMs)
    return `row ${id}`
  }
  const t: Cluster = await formed(size, { seed: 9710, start: m => void m.cache('products', { ...options, load }) })
  return { t, origin }
}

it.each(Object.entries(FAULTS))(
  'one more load serves all if the primary %s late in a slow load',
  { tags: ['long'] },
  async (_, fault) => {
    const { t, origin } = await withOrigin(6, { ttl: '1h' })
    const key = keyOf(t, 0)
    origin.takesMs = 9_000
    const reads = Promise.all(times(5, i => products(t, i + 1).get(key)))
    await t.run('6s')
    fault(t)
    expect(await t.until(reads)).toEqual(times(5, () => `row ${key}`))
    expect(origin.calls).toBe(2)
  }
)

it.each(Object.entries(FAULTS))('staleIfError holds if the primary %s while the origin hangs', async (_, fault) => {
  const { t, origin } = await withOrigin(6, { ttl: '1s', staleIfError: '1h' })
  const key = keyOf(t, 0)
  await t.until(products(t, 1).get(key))
  await t.run('2s')
  origin.takesMs = 60_000
  const reads = Promise.all(times(5, i => products(t, i + 1).get(key)))
  await t.run('6s')
  fault(t)
  expect(await t.until(reads)).toEqual(times(5, () => `row ${key}`))
})

it('the breaker opens and closes, even if all callers give up before their loads complete', async () => {
  const { t, origin } = await withOrigin(1, { ttl: '1h', breaker: true })
  const impatient = (key: string) => errorOf(t, products(t, 0).get(key, { timeout: 10 }))
  origin.takesMs = 60_000
  for (let i = 0; i < 10; i++) await impatient(`cold ${i}`)
  await t.run('10s')
  expect((await impatient('refused')).code).toBe('ERR_MESH_BACKOFF')

  origin.takesMs = 50
  await t.run('2s')
  await impatient('probe')
  await t.run('1s')
  expect(await t.until(products(t, 0).getMany(['a', 'b']))).toEqual(['row a', 'row b'])
})

it('a third load serves all if the backup that loads crashes too', async () => {
  const { t, origin } = await withOrigin(7, { ttl: '1h' })
  const key = keyOf(t, 0)
  const { topology } = t.partsOf(0)
  const [, backupId] = topology.replicasOf(topology.partitionOf(namespaceOf('products', 1), encodeKey(key, 'products')))
  const backup = t.meshes.findIndex(({ id }) => id === backupId)
  const readers = times(7, i => i).filter(index => index !== 0 && index !== backup)
  origin.takesMs = 8_000
  const reads = Promise.all(readers.map(index => products(t, index).get(key)))
  for (const index of [0, backup]) {
    await t.run('6s')
    t.crash(index)
  }
  await t.until(reads)
  expect(origin.calls).toBe(3)
})

it('a cold cache fills, although its loads begin just before their callers give up', async () => {
  const { t, origin } = await withOrigin(1, { ttl: '1h', loadConcurrency: 2 })
  origin.takesMs = 200
  for (let i = 0; i < 200; i++) {
    void orOurError(products(t, 0).get(`cold ${i}`, { timeout: '1s' }))
    await t.run('25ms')
  }
  await t.run('2s')
  expect(origin.calls).toBeLessThan(70)
  expect(await t.until(products(t, 0).size())).toBe(origin.calls)
})

it('a popular key that always fails does not keep the breaker open after an outage', { tags: ['long'] }, async () => {
  let isDown = false
  const load = (id: string) => (isDown || id === 'bad' ? Promise.reject(new Error('no row')) : id)
  const t = await formed(1, { seed: 9711, start: m => m.cache('products', { ttl: '1h', breaker: true, load }) })
  const readFor = async (seconds: number): Promise<void> => {
    for (let i = 0; i < seconds * 50; i++) {
      void orOurError(products(t, 0).get(i % 17 === 0 ? `cold ${t.now}` : 'bad'))
      await t.run('20ms')
    }
  }
  await readFor(10)
  isDown = true
  await readFor(30)
  expect(mesh(t, 0).stats().breakersOpen).toBe(1)
  isDown = false
  await readFor(11)
  expect(await t.until(products(t, 0).get('lamp'))).toBe('lamp')
})

it('a getOrSet does not wait behind loads whose callers have all given up', async () => {
  const t = await formed(2, { seed: 9712, start: m => m.cache('products', { ttl: '1h', loadConcurrency: 1 }) })
  const loaded: string[] = []
  const getOrSet = (index: number, key: string, timeout: number) => {
    const load = () => t.sleep(200).then(() => `row ${loaded.push(key)}`)
    return orOurError(products(t, index).getOrSet(key, load, { timeout }))
  }
  for (let i = 0; i < 20; i++) void getOrSet(0, `abandoned ${i}`, 100)
  await t.run('20ms')
  for (let i = 10; i < 20; i++) void getOrSet(1, `abandoned ${i}`, 60)
  const shared = keyOf(t, 0)
  for (const timeout of [80, 1_000]) void getOrSet(0, shared, timeout)
  await t.run('100ms')
  void getOrSet(0, 'later', 1_000)
  await t.run('6s')
  expect(loaded.slice(1, 3)).toEqual([shared, 'later'])
  expect(await t.until(products(t, 0).size())).toBe(22)
})

it('a getOrSet of a stale value keeps its place in the queue once a second caller has taken that value', async () => {
  const options = { ttl: '1s', staleIfError: '1h', softTimeout: '50ms', loadConcurrency: 1 } as const
  const t = await formed(2, { seed: 9719, start: m => m.cache('products', options) })
  await t.until(products(t, 0).set('stale', 'old'))
  await t.run('2s')
  const loaded: string[] = []
  const getOrSet = (key: string) =>
    products(t, 1).getOrSet(key, () => t.sleep('1s').then(() => `row ${loaded.push(key)}`))
  void getOrSet('first')
  await t.run('20ms')
  for (let i = 0; i < 2; i++) expect(await t.until(getOrSet('stale'))).toBe('old')
  void getOrSet('later')
  await t.run('4s')
  expect(loaded).toEqual(['first', 'stale', 'later'])
})

it('a lease that is granted again stays urgent for the callers that waited already', async () => {
  const t = await formed(3, { seed: 9718, start: m => m.cache('products', { ttl: '1h', loadConcurrency: 1 }) })
  const shared = keyOf(t, 0)
  const loaded = [] as string[]
  const getOrSet = (key: string, timeout: number) => {
    const load = () => t.sleep('2s').then(() => `row ${loaded.push(key)}`)
    void orOurError(products(t, 1).getOrSet(key, load, { timeout }))
    return t.run('20ms')
  }
  await getOrSet('first', 9_000)
  void products(t, 2).getOrSet(shared, () => 'never')
  await t.run('20ms')
  for (const timeout of [500, 9_000]) await getOrSet(shared, timeout)
  t.crash(2)
  await t.run('1s')
  await getOrSet('later', 9_000)
  await t.run('9s')
  expect(loaded).toEqual(['first', shared, 'later'])
})

it.each([
  ['writer', { writeBehind: true }, { loadMs: 0, writerMs: 8_000 }],
  ['loader', { loadTimeout: '60s' }, { loadMs: 25_000, writerMs: 0 }]
] as const)('an update that makes a row waits for a slow %s', async (_, options, { loadMs, writerMs }) => {
  const rows = new Map<string, unknown>()
  const load = (id: string) => t.sleep(loadMs).then(() => rows.get(id))
  const writer = (id: string, row: unknown) => t.sleep(writerMs).then(() => void rows.set(id, row))
  const t: Cluster = await formed(2, {
    seed: 9713,
    start: m => void m.cache('products', { ttl: '1h', ...options, load, writer })
  })
  await t.until(products(t, 1).update('lamp', () => 'new'))
  expect(rows.get('lamp')).toBe('new')
})

it.each([
  ['the loadTimeout of its holder', '60s', '30s'],
  ['the default loadTimeout if its holder has no options', undefined, '8s']
] as const)('a lease lasts for %s, not for that of the primary', async (_, ofHolder, loadTime) => {
  const t = await formed(2, {
    seed: 9714,
    start: (m, index) => {
      const loadTimeout = index === 0 ? '1s' : ofHolder
      if (loadTimeout !== undefined) m.cache('products', { ttl: '1h', loadTimeout })
    }
  })
  const key = keyOf(t, 0)
  await t.until(products(t, 1).getOrSet(key, () => t.sleep(loadTime).then(() => 'report'), { ttl: '1h' }))
  await t.run('100ms')
  expect(await t.until(products(t, 0).get(key))).toBe('report')
})

it.each([0, 9_000])('staleIfError holds for a reader that pauses, if loads fail after %d ms', async ms => {
  const load = (_: string) => t.sleep(ms).then(() => Promise.reject(new Error('down')))
  const t: Cluster = await formed(4, {
    seed: 9715,
    start: m => void m.cache('products', { ttl: '1s', staleIfError: '1h', load })
  })
  const keys = times(30, i => `p${i}`)
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'])))
  await t.run('2s')
  const reads = Promise.all(keys.map(key => products(t, 1).get(key)))
  t.pause(1)
  await t.run('8s')
  t.resume(1)
  expect(await t.until(reads)).toEqual(keys.map(() => 'old'))
})

it('leave counts the records that have moved while it waited for a load', async () => {
  const { t, origin } = await withOrigin(2, { ttl: '1h' })
  await t.until(products(t, 0).setMany(times(50, i => [`stored ${i}`, 'row'])))
  origin.takesMs = 3_000
  const read = products(t, 1).get(keyOf(t, 0))
  await t.run('100ms')
  expect(await t.until(mesh(t, 0).leave())).toMatchObject({ records: 50, remaining: { records: 0 } })
  await t.until(read)
})
