import { afterEach, expect, it, vi } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { Store } from '../../../lib/store/store.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'

const KEYS = Array.from({ length: 40 }, (_, i) => `key-${i}`)

afterEach(() => {
  vi.restoreAllMocks()
})

/** Keys move to a joining member, are deleted, and move back when it crashes. Returns their values after that. */
async function valuesAfterMoves(): Promise<readonly unknown[]> {
  const t = cluster(3, { seed: 5, start: mesh => void mesh.cache<number>('numbers', { ttl: '1h' }) })
  t.crash(2)
  await t.run('5s')
  await t.until(Promise.all(KEYS.map(key => numbers(t, 0).set(key, 1))))
  t.restart(2)
  await t.run('5s')
  await t.until(Promise.all(KEYS.map(key => numbers(t, 1).delete(key))))
  t.crash(2)
  await t.run('5s')
  return t.until(Promise.all(KEYS.map(key => numbers(t, 0).get(key))))
}

function numbers(t: Cluster, index: number) {
  return (t.meshes[index] as Mesh).cache<number>('numbers')
}

it('a deleted key does not come back when its partition moves', async () => {
  expect(await valuesAfterMoves()).toEqual(KEYS.map(() => undefined))
})

it('a deleted key would come back if members ignored the tombstones of others', async () => {
  const { follow } = Store.prototype
  vi.spyOn(Store.prototype, 'follow').mockImplementation(function (this: Store, entry, nowMs) {
    return entry.record.kind === 'tombstone' || follow.call(this, entry, nowMs)
  })
  expect((await valuesAfterMoves()).filter(value => value === 1).length).toBeGreaterThan(0)
})

it('a new primary finds all keys of a getMany before their records have moved', async () => {
  const t = cluster(3, { seed: 6, start: mesh => void mesh.cache<number>('numbers', { ttl: '1h', backups: 0 }) })
  t.crash(2)
  await t.run('5s')
  await t.until(Promise.all(KEYS.map((key, i) => numbers(t, 0).set(key, i))))
  t.restart(2)
  // The new member knows the others, but has no records yet.
  await t.run(150)
  expect((t.meshes[2] as Mesh).members).toHaveLength(3)
  expect(await t.until(numbers(t, 2).getMany(KEYS))).toEqual(KEYS.map((_, i) => i))
})

it('a looked-up record survives the crash of a stalled backup and of the new primary', async () => {
  const t = cluster(4, { seed: 7, start: mesh => void mesh.cache<number>('numbers', { ttl: '1h', backups: 1 }) })
  t.crash(3)
  await t.run('15s')
  const keys = Array.from({ length: 400 }, (_, i) => `key-${i}`)
  await t.until(Promise.all(keys.map((key, i) => numbers(t, 0).set(key, i))))
  await t.run('3s')
  // The stalled member still counts as a backup. So only a previous holder can answer for some keys.
  t.pause(2)
  t.restart(3)
  while ((t.meshes[3] as Mesh).members.length < 4) await t.run(5)
  // Reads of records that only the stalled member has may fail. The lookups of the others matter here.
  await t.until(Promise.allSettled(keys.map(key => numbers(t, 3).get(key))))
  t.crash(2)
  await t.run('15s')
  t.crash(3)
  await t.run('5s')
  expect(await t.until(Promise.all(keys.map(key => numbers(t, 0).get(key))))).toEqual(keys.map((_, i) => i))
})

it('the last member with records gives them to one that is still joining', { tags: ['long'] }, async () => {
  for (let leaveAfterMs = 5; leaveAfterMs < 100; leaveAfterMs += 10) {
    const t = cluster(2, { seed: 8, start: mesh => void mesh.cache<number>('numbers', { ttl: '1h' }) })
    t.crash(1)
    await t.run('5s')
    await t.until(Promise.all(KEYS.map((key, i) => numbers(t, 0).set(key, i))))
    t.restart(1)
    while ((t.meshes[0] as Mesh).members.length < 2) await t.run(1)
    await t.run(leaveAfterMs)
    await t.until((t.meshes[0] as Mesh).leave())
    t.crash(0)
    expect(await t.until(numbers(t, 1).getMany(KEYS)), `${leaveAfterMs} ms`).toEqual(KEYS.map((_, i) => i))
  }
})
