/** A member leaves while its own calls are under way. */
import { describe, expect, it } from 'vitest'
import type { Cache, LoadingCache } from '../../../lib/api/cache.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, keyOf, mesh, products, times, watch, weighing, withProducts } from '../../support/scenario.ts'

type Call = (cache: Cache<unknown>, key: string) => Promise<unknown>

describe.each([1, 3])('a write of several steps that began before leave(), with %i members', members => {
  const KEYS = times(100, i => `key-${i}`)

  it.each<[string, boolean, Call]>([
    ['update', false, (cache, key) => cache.update(key, () => 'new')],
    ['transaction', false, (cache, key) => cache.transaction(key, run => run('INCR'))],
    ['clear', false, cache => cache.clear()],
    ['update with a writer', true, (cache, key) => cache.update(key, () => 'new')],
    ['setMany with a writer', true, cache => cache.setMany(KEYS.map(key => [key, 'new']))],
    ['deleteMany with a writer', true, cache => cache.deleteMany(KEYS)]
  ])('is finished: %s', async (_, hasWriter, call) => {
    const origin = { load: () => t.sleep('200ms').then(() => 'row'), writer: () => t.sleep('200ms') }
    const t: Cluster = await withProducts(members, 7010, hasWriter ? origin : {})
    await t.until(Promise.all([call(products(t, 0), keyOf(t, members - 1)), mesh(t, 0).leave()]))
  })

  it('does not keep the values from moving if it hangs', async () => {
    const t = await withProducts(members, 7011)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'])))
    watch(
      t,
      products(t, 0).update('key-0', () => new Promise(() => {}))
    )
    expect(await t.until(mesh(t, 0).leave(), '5s')).toMatchObject({ remaining: { records: 0 } })
  })
})

describe.each([
  ['the only member', [1]],
  ['a member without keys', [0, 1, 1]]
])('another call of several steps that began before %s leaves', (_, weights) => {
  it.each<[string, Call]>([
    ['size', cache => cache.size()],
    ['scan', cache => cache.scan(0)],
    ['waitForBackups', cache => cache.waitForBackups()],
    ['keyFilter.add', cache => (cache as LoadingCache<unknown>).keyFilter.add('new')]
  ])('is finished: %s', async (_, call) => {
    const filtered = { load: () => 'row', keyFilter: { keys: 100 } }
    const t = await withProducts(weights.length, 7012, filtered, { options: weighing(weights) })
    await t.until(products(t, 0).set('key', 'value'))
    await t.until(Promise.all([call(products(t, 0), 'key'), mesh(t, 0).leave()]))
  })

  it('is finished: waitForBackups of a counter', async () => {
    const t = await withProducts(weights.length, 7013, {}, { options: weighing(weights) })
    const hits = mesh(t, 0).counter('hits', { ttl: '1h' })
    await t.until(hits.add('key'))
    await t.until(Promise.all([hits.waitForBackups(), mesh(t, 0).leave()]))
  })
})

describe('a call that still waits when its member has left', () => {
  async function withoutLink(seed: number) {
    const t = await withProducts(2, seed)
    const key = keyOf(t, 0)
    await t.until(products(t, 1).set(key, 'old'))
    t.cut([0], [1])
    t.disconnect(1, 0)
    await t.run('10ms')
    return { t, key }
  }

  it.each<[string, Call]>([
    ['set', (cache, key) => cache.set(key, 'new')],
    ['update', (cache, key) => cache.update(key, () => 'new')],
    ['explain', (cache, key) => cache.explain(key)],
    ['size', cache => cache.size()],
    ['waitForBackups', cache => cache.waitForBackups()]
  ])('fails at once with ERR_MESH_LEFT: %s', async (_, call) => {
    const { t, key } = await withoutLink(7001)
    const waiting = watch(t, call(products(t, 1), key))
    await t.until(mesh(t, 1).leave({ timeout: 0 }))
    await t.run('1ms')
    expect(waiting.error).toMatchObject({ code: 'ERR_MESH_LEFT', outcome: undefined })
  })

  it('fails at once if it is a read without a loader, and loads otherwise', async () => {
    const t = await withProducts(2, 7002, { backups: 0 })
    const key = keyOf(t, 0)
    t.pause(0)
    const plain = watch(t, products(t, 1).get(key))
    const loading = products(t, 1).getOrSet(key, () => 'row')
    await t.until(mesh(t, 1).leave({ timeout: 0 }))
    await t.run('1ms')
    expect(plain.error).toMatchObject({ code: 'ERR_MESH_LEFT' })
    expect(await t.until(loading)).toBe('row')
  })

  it('has an unknown outcome if it is a write that was sent', async () => {
    const t = await withProducts(2, 7003)
    t.pause(0)
    const sent = watch(t, products(t, 1).set(keyOf(t, 0), 'new'))
    await t.run('10ms')
    await t.until(mesh(t, 1).leave({ timeout: 0 }))
    await t.run('1ms')
    expect(sent.error).toMatchObject({ outcome: 'unknown', message: expect.stringContaining('this member left') })
  })

  it('is not worth another try if it adds to the filter of existing keys', async () => {
    const t = await withProducts(2, 7004, { load: () => 'row', keyFilter: { keys: 100 } })
    t.pause(0)
    const { keyFilter } = mesh(t, 1).cache('products', { ttl: '1h', load: () => 'row', keyFilter: { keys: 100 } })
    const adding = errorOf(t, keyFilter.add(keyOf(t, 0)))
    void mesh(t, 1).leave({ timeout: 0 })
    expect(await adding).toMatchObject({ code: 'ERR_MESH_LEFT', retryable: false })
  })
})
