/**
 * A leaving member waits until the primaries have dealt with all its logs, including those without records. So it keeps
 * reporting such a log if a primary does not know of it (replication.md P6). Otherwise `leave` would wait for 25 s.
 */
import { expect, it, vi } from 'vitest'
import { PARTITIONS } from '../../../lib/cluster/placement/hash.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh, products, times, withProducts } from '../../support/scenario.ts'

const ROWS = times(100, i => [`key-${i}`, i] as const)
/** Far below the deadline of a `leave`, and above the longest block in this file. */
const LEAVE_LIMIT = '4s'

/** With a quorum, a member that rejoins doubts its logs a tick after its links are back, and rejects their release. */
function withQuorum(seed: number): Promise<Cluster> {
  return withProducts(4, seed, {}, { newIds: true, options: { minMembers: 3 } })
}

/** All logs that had one of the rows keep only a purge mark. */
async function withClearedRows(seed: number): Promise<Cluster> {
  const t = await withQuorum(seed)
  await t.until(products(t, 1).setMany(ROWS))
  await t.until(products(t, 1).clear())
  return t
}

/** Another process is replaced while member 0 is cut off, so the placement differs when it is back. */
async function cutWithRestart(t: Cluster): Promise<void> {
  t.cut([0], [1, 2, 3])
  await t.run('4s')
  t.restart(3)
  await t.run('6s')
  t.heal()
}

async function expectQuickLeave(t: Cluster, left = mesh(t, 0).leave()): Promise<void> {
  expect(await t.until(left, LEAVE_LIMIT)).toMatchObject({ remaining: { records: 0 } })
}

it('a leave is quick after a cut in which a second backup has taken over', { tags: ['long'] }, async () => {
  const t = await withQuorum(1)
  await t.until(products(t, 1).setMany(ROWS))
  // A second backup that takes over counts the records with one backup as purged.
  await t.until(mesh(t, 1).cache('orders', { ttl: '5s', backups: 2 }).setMany(ROWS))
  t.cut([0], [1, 2, 3])
  await t.run('8s')
  t.heal()
  await t.run('5s')
  await expectQuickLeave(t)
})

it('a leave is quick after a clear, and a cut with a restart', { tags: ['long'] }, async () => {
  const t = await withClearedRows(2)
  await cutWithRestart(t)
  await t.run('2s')
  await expectQuickLeave(t)
})

it('a member that stays drops the purge marks of the partitions that it has lost', { tags: ['long'] }, async () => {
  const t = await withClearedRows(2)
  await cutWithRestart(t)
  await t.run('10s')
  const { replicator, topology } = t.partsOf(0)
  const marked = times(PARTITIONS, i => i).filter(number => replicator.logOf(number).purged.position > 0)
  expect(marked).not.toEqual([])
  expect(marked.filter(number => !topology.replicasOf(number, 1).includes(topology.self))).toEqual([])
})

it('a leave after a clear is quick although the process blocks long enough to lose its quorum', async () => {
  const t = await withClearedRows(3)
  const left = mesh(t, 0).leave()
  await t.run('100ms')
  t.pause(0)
  await t.run('2400ms')
  t.resume(0)
  await expectQuickLeave(t, left)
})

it('a leave is quick after a takeover that the other members have rejected', async () => {
  const t = await withProducts(3, 4)
  const { replicator, topology } = t.partsOf(0)
  const table = topology.table()
  const partitions = table.partitionsOf(mesh(t, 1).id).slice(0, 1)
  // As a split heals, a death record and its refutation may arrive a millisecond apart. Few seeds hit that moment.
  const unchanged = { before: table, after: table, joined: [], departed: [], moved: [], won: [], lost: [] }
  vi.spyOn(topology, 'viewHash').mockReturnValue(0)
  replicator.tableChanged({ ...unchanged, won: partitions })
  replicator.tableChanged({ ...unchanged, lost: partitions })
  await t.run('1ms')
  vi.mocked(topology.viewHash).mockRestore()
  await t.run('5s')
  await expectQuickLeave(t)
})
