/**
 * Values without backups move to a new primary, which deletes them and then crashes. Their tombstones are lost with it.
 * The previous primary keeps its records for up to two seconds, and must not bring them back.
 */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'

const KEYS = Array.from({ length: 400 }, (_, i) => `key-${i}`)
const NO_VALUES = KEYS.map(() => undefined)

function meshOf(members: number, seed: number): Cluster {
  return cluster(members, { seed, start: mesh => void mesh.cache<number>('numbers', { ttl: '1h', backups: 0 }) })
}

function numbers(t: Cluster, index: number) {
  return (t.meshes[index] as Mesh).cache<number>('numbers')
}

async function setAll(t: Cluster): Promise<void> {
  await t.until(numbers(t, 0).setMany(KEYS.map((key, i) => [key, i] as const)))
}

function readAll(t: Cluster, index: number): Promise<readonly unknown[]> {
  return t.until(numbers(t, index).getMany(KEYS))
}

/** Starts a member, and waits until it sees this many members and has all records of its partitions. */
async function join(t: Cluster, index: number, memberCount: number): Promise<void> {
  t.restart(index)
  await waitForMembers(t, index, memberCount)
  await waitForSync(t, index)
}

async function waitForSync(t: Cluster, index: number): Promise<void> {
  while ((t.meshes[index] as Mesh).stats().partitionsSyncing > 0) await t.run(5)
}

async function waitForMembers(t: Cluster, index: number, memberCount: number): Promise<void> {
  while ((t.meshes[index] as Mesh).members.length < memberCount) await t.run(1)
}

/** Member 2 joins, and is primary of some keys when all are deleted. Then it crashes and restarts at once. */
async function restartAfterDelete(seed: number): Promise<Cluster> {
  const t = meshOf(3, seed)
  t.crash(2)
  await t.run('5s')
  await setAll(t)
  await join(t, 2, 3)
  await t.until(numbers(t, 0).deleteMany(KEYS))
  t.crash(2)
  t.restart(2)
  return t
}

it('a deleted value does not come back if its primary crashes and another member takes over', async () => {
  const t = meshOf(4, 21)
  t.crash(2)
  t.crash(3)
  await t.run('5s')
  await setAll(t)
  t.restart(3)
  await join(t, 2, 4)
  await t.until(numbers(t, 0).deleteMany(KEYS))
  t.crash(2)
  while ((t.meshes[3] as Mesh).members.length > 3) await t.run(1)
  expect(await readAll(t, 3)).toEqual(NO_VALUES)
  await t.run('5s')
  expect(await readAll(t, 0)).toEqual(NO_VALUES)
})

it('a deleted value does not come back if its primary restarts at once', async () => {
  const t = await restartAfterDelete(22)
  await waitForMembers(t, 2, 3)
  expect(await readAll(t, 2)).toEqual(NO_VALUES)
  await t.run('5s')
  expect(await readAll(t, 0)).toEqual(NO_VALUES)
})

it('a deleted value does not come back if the restarted primary has no link to another member yet', async () => {
  const t = await restartAfterDelete(23)
  t.cut([2], [1])
  await waitForMembers(t, 2, 3)
  await t.run(300)
  t.heal()
  await t.run('5s')
  expect(await readAll(t, 2)).toEqual(NO_VALUES)
})

it('no value is lost if two members join and the first of them leaves', async () => {
  const t = meshOf(4, 24)
  t.crash(2)
  t.crash(3)
  await t.run('5s')
  await setAll(t)
  await join(t, 2, 3)
  await join(t, 3, 4)
  await t.until((t.meshes[2] as Mesh).leave())
  t.crash(2)
  expect(await readAll(t, 0)).toEqual(KEYS.map((_, i) => i))
})
