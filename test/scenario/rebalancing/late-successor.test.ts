/** All members leave, and their successor comes while one of them still waits for the origin. */
import { describe, expect, it } from 'vitest'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { keyOf, mesh, primaryOfKey, products, times, withProducts } from '../../support/scenario.ts'

/** The last member has left already. Member 0 has a write that reaches the origin only after `finishWriter`. */
async function withSlowWriter(size: number, options: Partial<ClusterOptions> = {}, backups = 1) {
  const t: Cluster = await withProducts(size, 7020, { maxBytes: '2mb', backups }, options)
  await t.until(mesh(t, size - 1).leave())
  let finishWriter = (): void => {}
  const writer = () => new Promise<void>(resolve => (finishWriter = resolve))
  const visits = mesh(t, 0).cache('visits', { ttl: '1h', writeBehind: true, writer })
  await t.until(visits.set(keyOf(t, 0, { cache: 'visits' }), 1))
  return { t, finishWriter: () => finishWriter() }
}

it('gets the values of the last member, even if its origin write completes just then', async () => {
  const { t, finishWriter } = await withSlowWriter(2)
  await t.until(products(t, 0).setMany(times(100, i => [`key-${i}`, i])))
  const leaving = mesh(t, 0).leave()
  await t.run('1s')
  mesh(t, 0).on('join', finishWriter)
  t.restart(1)
  await t.until(leaving)
  expect(await t.until(products(t, 1).size())).toBe(100)
})

it('gets the last write of a primary that has exited', async () => {
  const { t } = await withSlowWriter(3)
  const key = keyOf(t, 1)
  await t.until(products(t, 1).set(key, 'old'))
  void mesh(t, 0).leave()
  const leaving = mesh(t, 1).leave()
  let last = 'old'
  for (; t.partsOf(1).topology.table().has(mesh(t, 1).id); await t.run(0.1)) {
    last = `new at ${t.now}`
    await t.until(products(t, 1).set(key, last, { backupAcks: 0 }))
  }
  await t.until(leaving)
  t.restart(2)
  await t.run('2s')
  expect(await t.until(products(t, 2).get(key))).toBe(last)
})

it('a member of weight 0 has no last changes, and exits before the slow member', async () => {
  const { t } = await withSlowWriter(3, { options: index => ({ weight: index === 1 ? 0 : 1 }) })
  void mesh(t, 0).leave()
  await t.run('1s')
  await t.until(mesh(t, 1).leave({ timeout: '50s' }))
  expect(mesh(t, 0).state).toBe('leaving')
})

it('gets no old value from a slow member that has made room for the last changes of another one', {
  tags: ['long']
}, async () => {
  const { t } = await withSlowWriter(4, { options: index => (index === 0 ? { memory: '1mb' } : {}) }, 0)
  const keys = times(2_400, i => `key-${i}`).filter(key => primaryOfKey(t, key) === 0)
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'.padEnd(1_000)])))
  const changed = keys.filter((_, i) => i % 4 === 0)
  void mesh(t, 0).leave()
  while ([1, 2].some(index => t.partsOf(index).topology.table().has(mesh(t, 0).id))) await t.run(1)
  await t.until(products(t, 1).setMany(changed.map(key => [key, 'new'.padEnd(6_000)])))
  // The changes of member 1 arrive first.
  t.cut([0], [2])
  void t.sleep('100ms').then(() => t.heal())
  await t.until(Promise.all([1, 2].map(index => mesh(t, index).leave())))
  t.restart(3)
  await t.run('2s')
  const found = (await t.until(products(t, 3).getMany(changed))).map(value => String(value).trim())
  expect(new Set(found)).toEqual(new Set(['new', 'undefined']))
})

describe('after the last primary has changed keys of which the slow member still has copies', () => {
  const KEYS = times(1_000, i => `key-${i}`)

  /** Member 0 resigns, member 1 makes the change and exits, and member 2 gets the copies of member 0. */
  async function successorAfter(change: (t: Cluster) => Promise<unknown>, keys = KEYS): Promise<unknown[]> {
    const { t } = await withSlowWriter(3)
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'])))
    await t.run('1s')
    void mesh(t, 0).leave()
    while (t.partsOf(1).topology.table().has(mesh(t, 0).id)) await t.run(1)
    await t.until(change(t))
    await t.until(mesh(t, 1).leave())
    t.restart(2)
    await t.run('2s')
    return t.until(products(t, 2).getMany(keys))
  }

  it('gets all new values, also if they need several batches', { tags: ['long'] }, async () => {
    const value = 'new'.repeat(400)
    const found = await successorAfter(t => products(t, 1).setMany(KEYS.map(key => [key, value])))
    expect(new Set(found)).toEqual(new Set([value]))
  })

  it('gets the new value, also if the link breaks just then', async () => {
    const found = await successorAfter(
      async t => {
        await products(t, 1).set('key', 'new')
        t.cut([0], [1])
        t.disconnect(1, 0)
        void t.sleep(200).then(() => t.heal())
      },
      ['key']
    )
    expect(found).toEqual(['new'])
  })

  it('misses the deleted keys, and gets the others', async () => {
    const found = await successorAfter(t => products(t, 1).deleteMany(KEYS.slice(0, 10)))
    expect(found).toEqual(KEYS.map((_, i) => (i < 10 ? undefined : 'old')))
  })

  it('misses the cleared keys', async () => {
    expect(new Set(await successorAfter(t => products(t, 1).clear()))).toEqual(new Set([undefined]))
  })

  it('misses a key whose new value was evicted', async () => {
    const found = await successorAfter(
      async t => {
        await products(t, 1).set('key', 'new')
        await products(t, 1).setMany(KEYS.map(key => [key, 'x'.repeat(5_000)]))
        expect(await products(t, 1).has('key')).toBe(false)
      },
      ['key']
    )
    expect(found).toEqual([undefined])
  })

  it('misses the keys of a partition with more changes than one part carries', async () => {
    const keys = keysOfOnePartition('sim', 'products', 3)
    const large = 'x'.repeat(200_000)
    const found = await successorAfter(t => products(t, 1).setMany(keys.map(key => [key, large])), keys)
    expect(found.map(value => typeof value)).toEqual(['undefined', 'undefined', 'undefined'])
  })
})
