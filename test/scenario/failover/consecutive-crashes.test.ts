/** Crashes one after the other lose no values, if all backups are in sync again before the next crash. */
import { expect, it } from 'vitest'
import { formed, mesh, products, times, withProducts } from '../../support/scenario.ts'

const KEYS = times(400, i => `key-${i}`)

it('members that crash one after the other lose no values, because new backups get their copies in time', {
  tags: ['long']
}, async () => {
  const t = await withProducts(5, 8200, { backups: 1 })
  const written = KEYS.map(key => [key, `value of ${key}`] as const)
  await t.until(products<string>(t, 4).setMany(written))
  await t.run('1s')
  for (const victim of [0, 1, 2]) {
    t.crash(victim)
    const alive = [0, 1, 2, 3, 4].filter(index => index > victim).map(index => mesh(t, index))
    // By then the crash is known, and all partitions have a backup again.
    await t.run('10s')
    expect(alive.map(member => member.stats().partitionsWithoutBackup)).toEqual(alive.map(() => 0))
    const found = await t.until(products<string>(t, 4).getMany(KEYS))
    expect(found.filter(value => value === undefined)).toHaveLength(0)
  }
})

it('a backup that needs 100 ms for each batch keeps up with 5 MB a second, so a crash loses only the last writes', {
  tags: ['long']
}, async () => {
  const t = await formed(2, {
    seed: 9720,
    options: { memory: '256mb' },
    start: m => m.cache('products', { ttl: '1h' })
  })
  Object.assign(t.network.faults, { delayMsMin: 50, delayMsMax: 50 })
  const value = 'x'.repeat(50_000)
  const keys = times(1_000, i => `k${i}`)
  for (const key of keys) {
    void products(t, 0).set(key, value)
    await t.run('5ms')
  }
  await t.run('700ms')
  t.crash(0)
  await t.run('10s')
  expect(await t.until(products(t, 1).size())).toBe(keys.length)
})

it('new backups get their copies while another process crashes again and again', { tags: ['long'] }, async () => {
  const t = await formed(4, { seed: 8201, newIds: true, start: m => m.cache('products', { ttl: '1h' }) })
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 1])))
  t.crash(3)
  await t.run('2s')
  t.crash(2)
  for (let round = 0; round < 7; round++) {
    t.restart(3)
    await t.run(150)
    t.crash(3)
    await t.run(150)
  }
  t.crash(1)
  await t.run('5s')
  expect(await t.until(products(t, 0).size())).toBe(KEYS.length)
})

it('a member hands all records over while another process crashes again and again', { tags: ['long'] }, async () => {
  const t = await formed(4, { seed: 8202, newIds: true, start: m => m.cache('products', { ttl: '1h' }) })
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 1])))
  t.crash(3)
  await t.run('4s')
  const leaving = t.meshes[2]?.leave({ timeout: '3s' })
  for (let round = 0; round < 11; round++) {
    t.restart(3)
    await t.run(150)
    t.crash(3)
    await t.run(150)
  }
  expect(await leaving).toMatchObject({ remaining: { records: 0 } })
})
