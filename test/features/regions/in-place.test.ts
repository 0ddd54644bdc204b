/** Changes of a value that another region has too. */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, mesh, products } from '../../scenario/story.ts'

async function twoRegions(options: { regions?: 'copy'; refreshAhead?: number }): Promise<Cluster> {
  const t = await formed(2, {
    seed: 1,
    faults: { betweenRegionsMs: 75 },
    options: index => ({ region: index === 0 ? 'eu' : 'us', persist: 'cache', tombstoneTtl: '1m' }),
    start: member => member.cache('products', { ttl: '1h', ...options })
  })
  await t.run('20s')
  return t
}

it.each([0, 1])('a copy ends the older value although region %i has invalidated its tag', async region => {
  const t = await twoRegions({ regions: 'copy' })
  await t.until(products(t, 0).set('lamp', 'old'))
  await t.run('1s')
  if (region === 1) t.cut([0], [1])
  await t.until(products(t, 0).set('lamp', 'new', { tags: ['sale'] }))
  if (region === 1) await t.run('1s')
  await t.until(products(t, region).invalidateTag('sale'))
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 1).get('lamp'))).toBeUndefined()
})

it('a region that restarts from its files tells only the clears that the other one lacks', async () => {
  const t = await twoRegions({ regions: 'copy' })
  await t.until(mesh(t, 0).invalidateTag('sale'))
  await t.run('2s')
  await t.until(products(t, 1).set('lamp', 'new', { tags: ['sale'] }))
  await t.until(products(t, 1).set('desk', 'old', { tags: ['wood'] }))
  await t.run('2s')
  t.cut([0], [1])
  await t.until(products(t, 0).invalidateTag('wood'))
  await t.run('3m')
  t.crash(0)
  t.restart(0)
  t.heal()
  await t.run('20s')
  expect(await t.until(products(t, 1).getMany(['lamp', 'desk']))).toEqual(['new', undefined])
})

it('a touch that shortens an untold value does not undo the delete of another region', async () => {
  const t = await twoRegions({})
  t.cut([0], [1])
  await t.until(products(t, 0).set('lamp', 'old'))
  await t.run('2s')
  await t.until(products(t, 1).delete('lamp'))
  await t.run('2s')
  await t.until(products(t, 0).touch('lamp', '30m'))
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 0).get('lamp'))).toBeUndefined()
})

it('an early refresh does not keep the row of a replica that lags behind', async () => {
  const t = await twoRegions({ refreshAhead: 0.5 })
  const read = (row: string) => t.until(products(t, 1).getOrSet('lamp', () => row))
  await t.until(products(t, 0).delete('lamp'))
  for (let second = 1; second < 8; second++) {
    await t.run('1s')
    await read('old')
  }
  await t.run('15s')
  expect(await read('new')).toBe('new')
})

it('a copy keeps its running TTL while two regions change it in turn', async () => {
  const t = await twoRegions({ regions: 'copy' })
  await t.until(products(t, 0).set('lamp', '', { ttl: '10s' }))
  for (let i = 0; i < 45; i++) {
    await t.until(products(t, i % 2).update('lamp', text => `${text}.`))
    await t.run('200ms')
  }
  await t.run('2s')
  expect(await t.until(products(t, 0).has('lamp'))).toBe(false)
})
