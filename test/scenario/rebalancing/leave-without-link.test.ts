/**
 * A member leaves while its link to one of the others is broken. The other hears of the leave from a third member. It
 * becomes primary of some counts, and continues them (replication.md P6).
 */
import { expect, it, vi } from 'vitest'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import { cluster } from '../../../lib/testing.ts'
import { keyOf, mesh, products, times, watch, weighing, withProducts } from '../../support/scenario.ts'

const KEYS = times(100, i => `key-${i}`)

it.each(times(10, i => 200 + i))('a count goes on if its only holder leaves without a link (seed %i)', async seed => {
  const t = cluster(3, { seed })
  await t.run('5s')
  const visits = (index: number) => mesh(t, index).counter('visits', { ttl: '1h', backups: 0 })
  const add = (index: number) => t.until(Promise.all(KEYS.map(key => visits(index).add(key))))
  await add(0)
  t.cut([0], [1])
  t.disconnect(0, 1)
  await t.run('10ms')
  const left = mesh(t, 0).leave()
  await t.run('300ms')
  t.heal()
  const counts = await add(1)
  expect(counts.filter(({ value }) => value !== 2)).toEqual([])
  expect(await t.until(left)).toMatchObject({ remaining: { records: 0 } })
})

it('a leave completes by its deadline if one link is broken and the other one is silent', async () => {
  const t = cluster(3, { seed: 1 })
  await t.run('5s')
  t.cut([0], [1, 2])
  t.disconnect(0, 1)
  await t.run('10ms')
  const beganMs = t.now
  await t.until(mesh(t, 0).leave({ timeout: '400ms' }))
  expect(t.now - beganMs).toBeLessThan(600)
})

it('a leave does not wait until its deadline for a batch to a member that hangs', async () => {
  const t = await withProducts(3, 1)
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'value'])))
  await t.run('2s')
  t.pause(1)
  expect(await t.until(mesh(t, 0).leave({ timeout: '6s' }), '5500ms')).toMatchObject({ remaining: { records: 0 } })
})

/** Member 0 has the only copy of its values, and has just given its partitions up. */
async function resigned(seed: number, timeout: '5s' | '20s') {
  const t = await withProducts(3, seed, { backups: 0 })
  await t.until(products(t, 1).setMany(KEYS.map(key => [key, key])))
  const left = watch(t, mesh(t, 0).leave({ timeout }))
  while (!t.partsOf(0).topology.isLeaving()) await t.run(1)
  return { t, left }
}

it('a member that leaves dials again, and others list it until it has handed everything over', async () => {
  const { t, left } = await resigned(2, '20s')
  t.cut([0], [1])
  t.disconnect(0, 1)
  await t.run('400ms')
  expect(mesh(t, 2).members.find(({ id }) => id === mesh(t, 0).id)).toMatchObject({ status: 'leaving', weight: 0 })
  t.heal()
  await t.run('2s')
  expect(left.value).toMatchObject({ remaining: { records: 0 } })
})

it('a member that has missed the goodbye does not declare the leaver dead', async () => {
  const t = await withProducts(3, 5, {}, { options: weighing([0, 1, 1]) })
  const statuses: string[] = []
  mesh(t, 1).on('leave', ({ status }) => statuses.push(status))
  t.cut([0], [1])
  t.disconnect(0, 1)
  await t.until(mesh(t, 0).leave())
  t.crash(0)
  t.heal()
  await t.run('5s')
  expect(statuses).toEqual(['left'])
})

it('a member that is cut off while it leaves does not take itself for the last one', async () => {
  const { t, left } = await resigned(3, '5s')
  t.cut([0], [1, 2])
  expect((await t.until(left.promise)).remaining.records).toBeGreaterThan(0)
})

it('a member that has stalled takes the word of a leaving one that nobody has declared it dead', async () => {
  const t = await withProducts(2, 4)
  void products(t, 0).getOrSet(keyOf(t, 1), () => t.sleep('9s').then(() => 1))
  await t.run('10ms')
  void mesh(t, 0).leave({ timeout: '20s' })
  await t.run('1s')
  const declaredDead = vi.fn()
  t.partsOf(1).membership.declaredDead.on(declaredDead)
  t.pause(1)
  await t.run('2600ms')
  t.resume(1)
  await t.run('1s')
  expect(mesh(t, 0).state).toBe('leaving')
  expect(declaredDead).not.toHaveBeenCalled()
})

it.each(times(8, i => i))('the mesh goes on if its last member leaves during a greeting (seed %i)', async seed => {
  const t = cluster(2, { seed, newIds: true })
  t.crash(1)
  await t.run('10s')
  const sinceMs = t.partsOf(0).topology.servesSinceMs()
  mesh(t, 0).on('join', () => void mesh(t, 0).leave())
  t.restart(1)
  await t.run('10s')
  expect(t.partsOf(1).topology.servesSinceMs()).toBe(sinceMs)
})

it('a member waits for the answer to its goodbye after a handover that has outlasted the default deadline', async () => {
  const t = await withProducts(2, 6, { backups: 0 })
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, key])))
  const { replicator, membership } = (mesh(t, 0) as LocalMember).modules
  const handOver = replicator.handOver.bind(replicator)
  vi.spyOn(replicator, 'handOver').mockImplementation((...given) => t.sleep('6s').then(() => handOver(...given)))
  const stop = vi.spyOn(membership, 'stop')
  const stopsAtGoodbye: number[] = []
  mesh(t, 1).on('leave', () => stopsAtGoodbye.push(stop.mock.calls.length))
  await t.until(mesh(t, 0).leave())
  expect(stopsAtGoodbye).toEqual([0])
})
