/** `t.run` skips idle time. That time must pass for everything that a user can configure. */
import { expect, it } from 'vitest'
import { errorOf, formed, mesh, products, withProducts } from '../../support/scenario.ts'

it('a long errorBackoff ends in time', async () => {
  let isDown = true
  const load = async (): Promise<string> => (isDown ? Promise.reject(new Error('down')) : 'row')
  const t = await withProducts(1, 16_716, { errorBackoff: '5m', load })
  await errorOf(t, products(t, 0).get('lamp'))
  isDown = false
  await t.run('4m')
  expect(await errorOf(t, products(t, 0).get('lamp'))).toHaveProperty('code', 'ERR_MESH_BACKOFF')
  await t.run('2m')
  expect(await t.until(products(t, 0).get('lamp'))).toBe('row')
})

it('an open breaker closes in time', async () => {
  let isDown = true
  const load = async (): Promise<string> => (isDown ? Promise.reject(new Error('down')) : 'row')
  const t = await withProducts(1, 16_717, { breaker: { failures: 2, openFor: '5m' }, load })
  for (const key of ['a', 'b']) await errorOf(t, products(t, 0).get(key))
  isDown = false
  await t.run('4m')
  expect(await errorOf(t, products(t, 0).get('lamp'))).toHaveProperty('code', 'ERR_MESH_BACKOFF')
  await t.run('2m')
  expect(await t.until(products(t, 0).get('lamp'))).toBe('row')
})

it('a warning that is logged once a minute appears again after an hour', async () => {
  const t = await formed(1, { seed: 16_718 })
  for (const _ of [1, 2]) {
    mesh(t, 0).warn('LATE', 'It is late.')
    await t.run('1h')
  }
  expect(mesh(t, 0).memberStats().warnings).toHaveLength(2)
})

it('an idle hour takes less than twice the steps of an idle minute', async () => {
  const t = await formed(1, { seed: 16_719 })
  const before = t.world.steps
  await t.run('1m')
  const minute = t.world.steps - before
  await t.run('1h')
  expect(t.world.steps - before).toBeLessThan(3 * minute)
})
