/** The processes of one host share a folder, so a deploy leaves orphaned files there (persistence.md D3, D5). */
import { expect, it, vi } from 'vitest'
import type { Disk } from '../../../lib/base/ports/disk.ts'
import { SimDisk } from '../../../lib/sim/disk.ts'
import type { Cluster, MemberOptions } from '../../../lib/testing.ts'
import { mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const KEYS = times(20, i => `key-${i}`)
const ALL_OLD = KEYS.map(() => 'old')

/** Two members have old values in their files. */
async function sharingFolder(options: MemberOptions = {}): Promise<Cluster> {
  const t = await withProducts(2, 9601, { backups: 0 }, { options: { host: 'one', persist: 'cache', ...options } })
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'])))
  await t.run('2s')
  return t
}

/** Members would sleep in one long run, and their own clocks would pause. */
async function serve(t: Cluster, minutes: number): Promise<void> {
  await t.world.run(minutes * 60_000)
}

async function restartAll(t: Cluster, indices = [0, 1]): Promise<void> {
  for (const index of [0, 1]) t.crash(index)
  for (const index of indices) t.restart(index)
  await t.run('8s')
}

async function untilWeight(t: Cluster, index: number): Promise<void> {
  for (let steps = 0; steps < 80_000 && t.partsOf(index).membership.self.weight === 0; steps++) await t.run(0.1)
}

function read(t: Cluster, index = 0): Promise<unknown[]> {
  return t.until(products(t, index).getMany(KEYS))
}

it('a successor that misses the latest files brings no old values back', async () => {
  const t = await sharingFolder()
  await t.until(mesh(t, 1).leave())
  await t.until(products(t, 0).deleteMany(KEYS))
  await serve(t, 7)
  t.pause(0)
  t.restart(1)
  await t.run('20s')
  t.crash(0)
  await t.run('8s')
  expect(await read(t, 1)).not.toContain('old')
})

it('more members start than have exited, and the one with orphaned files waits while the other blocks', async () => {
  const t = await sharingFolder()
  await t.until(mesh(t, 1).leave())
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'new'])))
  await t.run('2s')
  t.crash(1)
  t.restart(0)
  await t.run(100)
  t.restart(1)
  await untilWeight(t, 1)
  t.pause(0)
  void t.sleep('1s').then(() => t.resume(0))
  expect(await read(t, 1)).not.toContain('old')
  await t.run('3s')
  expect(await read(t, 1)).toEqual(KEYS.map(() => 'new'))
})

it('a member with files does not wait for a client that blocks', async () => {
  const options = (index: number): MemberOptions => ({ persist: 'cache', weight: 1 - index })
  const t = await withProducts(2, 9602, {}, { options })
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'old'])))
  await t.run('2s')
  t.restart(0)
  await untilWeight(t, 0)
  t.pause(1)
  const write = watch(t, products(t, 0).set('key-0', 'new'))
  await t.run(600)
  expect(write.state).toBe('fulfilled')
})

it('the files of a member stay for five minutes, because the others may exit too', async () => {
  const t = await sharingFolder()
  t.crash(1)
  await serve(t, 5)
  expect(t.diskOf(0).orphanedCount).toBe(1)
})

it('a member that comes back late from a restart of all finds its files', async () => {
  const t = await sharingFolder()
  await restartAll(t, [0])
  await serve(t, 7)
  t.restart(1)
  await t.run('8s')
  expect(await read(t)).toEqual(ALL_OLD)
})

it('files from before a restart of all go after tombstoneTtl', async () => {
  const t = await sharingFolder({ tombstoneTtl: '6m' })
  await restartAll(t, [0])
  await serve(t, 7)
  expect(t.diskOf(0).orphanedCount).toBe(0)
})

it('newer files do not go before older ones, which the next process would take instead', async () => {
  const t = await withProducts(3, 9603, {}, { options: { host: 'one', persist: 'cache' } })
  t.crash(2)
  await restartAll(t)
  t.crash(1)
  await serve(t, 7)
  expect(t.diskOf(0).orphanedCount).toBe(2)
})

it('a mesh that waits for minMembers removes no files', async () => {
  const t = await sharingFolder({ minMembers: 2 })
  t.crash(1)
  await serve(t, 7)
  await restartAll(t)
  expect(await read(t)).toEqual(ALL_OLD)
})

it('a member whose disk is full removes orphaned files too', async () => {
  const t = await sharingFolder()
  t.crash(1)
  t.diskOf(0).bytesMax = 0
  await serve(t, 8)
  expect(t.diskOf(0).orphanedCount).toBe(0)
})

it.each([
  ['fails', () => Promise.reject(new Error('EIO')), 2],
  ['hangs', () => new Promise<void>(() => {}), 1]
])('a member goes on writing if the removal %s', async (_, removal, calls) => {
  const usedBy = vi.spyOn(SimDisk.prototype, 'usedBy')
  const t = await sharingFolder()
  const dropOrphaned = vi.spyOn(usedBy.mock.results.at(-1)?.value as Disk, 'dropOrphaned').mockImplementation(removal)
  await serve(t, 2.5)
  expect(dropOrphaned).toHaveBeenCalledTimes(calls)
  expect(mesh(t, 1).stats().diskLagMs).toBeLessThan(1_000)
})
