/**
 * The key filter with the real number of partitions. That number decides the size of each record, and how long the
 * records take to move.
 *
 * @module-tag long
 */
import { describe, expect, it } from 'vitest'
import { cluster } from '../../../lib/testing.ts'
import { errorOf, mesh, orOurError, times, watch } from '../../support/scenario.ts'
import { expectNoWrongDenial } from './history.ts'
import {
  countLoaded,
  declare,
  existingKey,
  KEY_COUNT,
  missingKey,
  products,
  startMesh,
  withoutValue
} from './origin-mesh.ts'

describe('a key filter', () => {
  it('lets at most 1.5 % of the missing keys through to the origin, and all existing keys', async () => {
    const setup = await startMesh(4)
    await setup.t.until(products(setup.t, 1).keyFilter.fill(times(KEY_COUNT, existingKey)))
    let reached = 0
    for (const index of [0, 1, 2, 3]) {
      const missing = times(1_250, i => missingKey(i * 4 + index))
      reached += await countLoaded(setup, index, missing)
    }
    const stats = setup.t.meshes.map(member => member.stats())
    expect(reached).toBeLessThanOrEqual(75)
    expect(stats.reduce((sum, { loadsDeniedTotal }) => sum + loadsDeniedTotal, 0)).toBe(5_000 - reached)
    expect(await countLoaded(setup, 2, times(KEY_COUNT, existingKey))).toBe(KEY_COUNT)
  })

  it('is copied to a member that joins, with the keys that are added meanwhile', async () => {
    const setup = await startMesh(4, { cache: { keyFilter: { keys: 400_000 } } })
    const { t } = setup
    await t.until(products(t, 0).keyFilter.fill(times(2_000, existingKey)))
    t.crash(3)
    await t.run('20s')
    t.restart(3)
    const added: string[] = []
    for (let i = 0; i < 200; i++) {
      added.push(`fresh:${i}`)
      const add = watch(t, products(t, i % 3).keyFilter.add(`fresh:${i}`))
      await t.run('5ms')
      if (i % 20 === 0) await t.until(add.promise)
    }
    await t.run('3s')
    for (const index of [0, 3])
      expect(await withoutValue(t, index, [...added, ...times(2_000, existingKey)])).toEqual([])
    expect((await withoutValue(t, 3, times(500, missingKey))).length).toBeGreaterThan(480)
    expect(mesh(t, 3).stats().loadsDeniedTotal).toBeGreaterThan(0)
  })

  it('reaches all members although links are lost again and again', async () => {
    const { t } = await startMesh(3, { cache: { keyFilter: { keys: 1_000_000 } }, seed: 77 })
    const rebuild = watch(t, products(t, 0).keyFilter.fill(times(3_000, existingKey)))
    for (let i = 0; rebuild.state === 'pending' && i < 2_000; i++) {
      if (i < 40) t.disconnect(0, 1 + (i % 2))
      await t.run('7ms')
    }
    expect(rebuild.state).toBe('fulfilled')
    for (const index of [0, 1, 2]) expect(await withoutValue(t, index, times(3_000, existingKey))).toEqual([])
    await t.run('5s')
    expect((await withoutValue(t, 1, times(500, missingKey))).length).toBeGreaterThan(480)
  })

  it('denies no key that is confirmed to exist in a random history', () => expectNoWrongDenial(5_000))
})

it('a key filter in a split denies no key whose `add` is confirmed, during the split and after it', async () => {
  const setup = await startMesh(5, { seed: 1362 })
  const { t } = setup
  const inMinority = 0
  const inMajority = 2
  const allMembers = [0, 1, 2, 3, 4]
  await t.until(products(t, 0).keyFilter.fill(times(500, existingKey)))
  t.cut([0, 1], [2, 3, 4])
  // Both sides add keys from the first moment on, before any member knows of the split.
  const adds: { key: string; add: ReturnType<typeof watch<void>> }[] = []
  const wrong: string[] = []
  for (let i = 0; i < 60; i++) {
    for (const by of [inMajority, inMinority]) {
      const key = `fresh:${i}:${by}`
      adds.push({ key, add: watch(t, products(t, by).keyFilter.add(key)) })
    }
    await t.run('250ms')
    for (const { key, add } of adds.slice(-10)) {
      if (add.state !== 'fulfilled') continue
      const values = await t.until(Promise.all(allMembers.map(index => products(t, index).get(key))))
      for (const [index, value] of values.entries())
        if (value === undefined) wrong.push(`member ${index} denies ${key}`)
    }
  }
  expect(wrong).toEqual([])
  await t.run('15s')
  expect(adds.filter(({ add }) => add.state === 'pending')).toEqual([])
  // The filter of the majority works on. In the minority it denies nothing, and each `add` fails.
  expect(adds.slice(-2).map(({ add }) => add.state)).toEqual(['fulfilled', 'rejected'])
  // Some partitions had both copies of their filter in the minority. They deny nothing here.
  expect(await countLoaded(setup, inMajority, times(300, missingKey))).toBeLessThan(60)
  expect(await countLoaded(setup, inMinority, times(300, missingKey))).toBe(300)
  // A `fill` in the minority fails at its first key, so it replaces no filter.
  let taken = 0
  function* counted(): Generator<string> {
    while (taken < 10) yield existingKey(taken++)
  }
  const rebuild = products(t, inMinority).keyFilter.fill(counted(), { timeout: '2s' })
  expect(await errorOf(t, rebuild)).toMatchObject({
    code: 'ERR_MESH_UNAVAILABLE',
    retryable: true,
    message: expect.stringContaining('start processes')
  })
  expect(taken).toBe(1)
  t.heal()
  for (let i = 0; i < 40; i++) {
    await t.run('250ms')
    const done = adds.filter(({ add }) => add.state === 'fulfilled').map(({ key }) => key)
    for (const index of allMembers) {
      await t.until(orOurError(products(t, index).clear({ timeout: '10s' })))
      const rows = await t.until(products(t, index).getMany(done))
      expect(done.filter((_, k) => rows[k] === undefined)).toEqual([])
    }
  }
  const addedKeys = adds.filter(({ add }) => add.state === 'fulfilled').map(({ key }) => key)
  for (const index of allMembers) {
    expect(await withoutValue(t, index, addedKeys)).toEqual([])
    const unreadKeys = times(300, i => missingKey(1_000 + index * 300 + i))
    expect(await countLoaded(setup, index, unreadKeys)).toBeLessThan(15)
  }
})

it('two meshes that meet use the later `fill`, and deny no key that was added in either of them', async () => {
  const loaded: string[] = []
  const t = cluster(4, { seed: 1370, start: declare(loaded) })
  t.cut([0, 1], [2, 3])
  await t.run('10s')
  await t.until(products(t, 0).keyFilter.fill(times(500, existingKey)))
  await t.run('2s')
  await t.until(products(t, 3).keyFilter.fill(times(500, existingKey)))
  await t.until(products(t, 1).keyFilter.add('only:here'))
  await t.until(products(t, 2).keyFilter.add('only:there'))
  t.heal()
  while (t.meshes.some(({ members }) => members.length < 4)) await t.run('1ms')
  for (let i = 0; i < 60; i++) {
    for (const index of [0, 1, 2, 3])
      expect(await t.until(products(t, index).getMany(['only:here', 'only:there']))).not.toContain(undefined)
    await t.until(products(t, 0).clear({ timeout: '5s' }))
    await t.run('50ms')
  }
  await t.run('5s')
  for (const index of [0, 1, 2, 3]) {
    expect(await withoutValue(t, index, ['only:here', 'only:there', ...times(500, existingKey)])).toEqual([])
    expect((await withoutValue(t, index, times(200, missingKey))).length).toBeGreaterThan(190)
  }
})
