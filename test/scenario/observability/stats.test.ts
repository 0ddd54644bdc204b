import { expect, it } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, products, times, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

it('each read is counted once, by the source of its answer', async () => {
  assumeWorkingLoaders()
  const t = await withProducts(3, 900, { load: (id: string) => id })
  const keys = [0, 1, 2].map(primary => keyOf(t, primary))
  const cache = mesh(t, 1).cache('products')
  for (let round = 0; round < 4; round++) for (const key of keys) await t.until(cache.get(key))
  await t.until(cache.get(keys[2] as string, { from: 'primary' }))
  await t.until(cache.get('absent', { load: false }))
  await t.until(Promise.all(times(5, () => cache.get(keys[0] as string))))
  expect(mesh(t, 1).stats()).toMatchObject({
    readsLocalTotal: 3,
    readsPrimaryTotal: 1,
    readsNearTotal: 11,
    readsMissTotal: 1,
    readsLoadTotal: 3
  })
})

it('loads, writes, deletes and records are counted at the member where they happen', async () => {
  assumeWorkingLoaders()
  const t = await withProducts(3, 901, { load: (id: string) => id })
  const firstKey = keyOf(t, 0)
  const secondKey = keyOf(t, 1)
  await t.until(products(t, 2).get(firstKey))
  await t.until(products(t, 2).get(secondKey))
  await t.until(products<string>(t, 2).set('k', 'v'))
  await t.until(products(t, 2).delete('k'))
  expect(t.meshes.map(member => member.stats().loadsTotal)).toEqual([1, 1, 0])
  expect(mesh(t, 2).stats()).toMatchObject({ writesTotal: 1, deletesTotal: 1, members: 3 })
  // Each record is at its primary and at a backup, and so is the tombstone.
  expect(t.meshes.reduce((sum, member) => sum + member.stats().records, 0)).toBe(6)
})

it('the metrics of all members add up, and no load is left running', { tags: ['long', 'all-partitions'] }, async () => {
  const t: Cluster = await withProducts(4, 902, { load: (id: string) => t.sleep('20ms').then(() => id) })
  await t.until(Promise.all(times(400, i => products(t, i % 4).get(`k${i % 97}`))))
  await t.run('100ms')
  const all = t.meshes.map(member => member.stats())
  const sum = (name: keyof (typeof all)[number]): number => all.reduce((total, stats) => total + stats[name], 0)
  expect(sum('primaryPartitions')).toBe(4_096)
  expect(sum('loadsTotal')).toBe(97)
  expect(sum('records')).toBe(2 * 97)
  expect(sum('loadsInProgress')).toBe(0)
  expect(sum('requestsOverloadedTotal') + sum('requestsTimedOutTotal') + sum('linksRefusedTotal')).toBe(0)
  expect(sum('readsLoadTotal') + sum('readsPrimaryTotal') + sum('readsLocalTotal')).toBe(400)
})

it('all metrics of a new member are finite', async () => {
  const t = await formed(1, { seed: 903 })
  for (const [name, value] of Object.entries(mesh(t, 0).stats())) expect(value, name).toSatisfy(Number.isFinite)
})

it('counters never fall', async () => {
  const t = await withProducts(3, 904, { load: (id: string) => id })
  let before = mesh(t, 0).stats()
  for (let i = 0; i < 20; i++) {
    await t.until(products(t, 0).get(`k${i}`))
    if (i === 10) t.crash(2)
    await t.run('300ms')
    const now = mesh(t, 0).stats()
    for (const name of Object.keys(new Stats()) as (keyof Stats)[])
      expect(now[name], name).toBeGreaterThanOrEqual(before[name])
    before = now
  }
})

it('update, compareAndSet and add count as writes if they have written a value', async () => {
  const t = await withProducts(2, 907)
  const cache = products<string>(t, 0)
  await t.until(cache.update('a', () => 'new'))
  await t.until(cache.compareAndSet('b', null, 'first'))
  await t.until(cache.compareAndSet('b', null, 'refused'))
  await t.until(mesh(t, 0).counter('hits', { ttl: '1m' }).add('ip'))
  expect([cache.stats().writes, mesh(t, 0).stats().writesTotal]).toEqual([2, 3])
})

it('an integration adds how far the mesh is behind its database, and its warnings', async () => {
  const t = await formed(2, { seed: 905 })
  const warnings: string[] = []
  mesh(t, 0).on('warning', ({ code, message }) => warnings.push(`${code}: ${message}`))
  const forget = mesh(t, 0).trackOrigin('orders', () => 1_200.4)
  mesh(t, 0).trackOrigin('stock', () => 30)
  mesh(t, 0).warn('ORDERS_LATE', 'The orders are late.')
  const [report] = (await t.until(mesh(t, 1).allMemberStats())).filter(({ member }) => member === mesh(t, 0).id)
  expect(report?.origins).toEqual({ orders: { lagMs: 1_200 }, stock: { lagMs: 30 } })
  expect(report?.stats.originLagMs).toBe(1_200)
  expect(report?.warnings.map(({ code }) => code)).toEqual(['ORDERS_LATE'])
  expect(warnings).toEqual(['ORDERS_LATE: The orders are late.'])
  forget()
  expect([mesh(t, 0), mesh(t, 1)].map(member => member.stats().originLagMs)).toEqual([30, 0])
})

it('a member with thousands of caches gives its report to the others', { tags: ['long'] }, async () => {
  const t = await formed(2, { seed: 906 })
  for (let i = 0; i < 4_000; i++) mesh(t, 1).cache(`tenant-${i}`, { ttl: '1h' })
  const reports = await t.until(mesh(t, 0).allMemberStats())
  expect(reports.map(({ caches }) => Object.keys(caches).length)).toEqual([0, 4_000])
})

it('the end of a tracker leaves a later one of the same origin', async () => {
  const t = await formed(1, { seed: 907 })
  const forget = mesh(t, 0).trackOrigin('orders', () => 10)
  mesh(t, 0).trackOrigin('orders', () => 20)
  forget()
  expect(mesh(t, 0).stats().originLagMs).toBe(20)
})

it('a warning of the application comes once a minute for each kind, so it does not push the others out', async () => {
  const t = await formed(1, { seed: 9701 })
  const messages = () =>
    mesh(t, 0)
      .memberStats()
      .warnings.map(({ message }) => message)
  mesh(t, 0).warn('LATE', 'The stock is late.')
  for (let order = 0; order < 20; order++) mesh(t, 0).warn('LATE', `Order ${order} is late.`, 'orders')
  mesh(t, 0).warn('LATE', 'The stock is late.')
  await t.run('31s')
  await t.run('31s')
  mesh(t, 0).warn('LATE', 'Order 20 is late.', 'orders')
  expect(messages()).toEqual(['The stock is late.', 'Order 0 is late.', 'Order 20 is late.'])
  expect(() => mesh(t, 0).warn('LATE', new Error('late') as never)).toThrow('message of warn')
})
