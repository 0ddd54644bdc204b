/** The debug lines of replication show who led a partition in which epoch, and whose logs it merged. */
import { expect, it, vi } from 'vitest'
import { type Logger, noLog } from '../../../lib/base/ports/runtime.ts'
import { PARTITIONS } from '../../../lib/cluster/placement/hash.ts'
import { Partition, type Transition } from '../../../lib/replication/state/partition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { plant } from '../../support/plant.ts'
import { keyOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

interface Line {
  readonly member: string
  readonly transition: Transition
  readonly epoch: string
  readonly partitions: readonly number[]
  readonly message: string
}

/** All members write to `lines`, which is empty once the mesh has formed. */
async function withLog(size: number, seed: number) {
  const lines: Line[] = []
  const debug = (fields: object, message: string): void => {
    if ('transition' in fields) lines.push({ ...fields, message } as Line)
  }
  const log: Logger = { ...noLog, debug, isLevelEnabled: () => true }
  const t = await withProducts(size, seed, { backups: 1 }, { options: { log } })
  lines.length = 0
  return { t, lines }
}

/** The lines of one member about the partition of a key. */
async function linesAbout(t: Cluster, lines: readonly Line[], index: number, key: string): Promise<Line[]> {
  const { partition } = await t.until(products(t, 1).explain(key))
  return lines.filter(
    ({ member, partitions }) => member.startsWith(`member-${index}`) && partitions.includes(partition)
  )
}

function sentencesOf(lines: readonly Line[]): string[] {
  return lines.map(({ message }) => message.replace(/: \d+ partitions?$/, ''))
}

it('shows a handover at both members, with an epoch that sorts between the versions of the writes', async () => {
  const { t, lines } = await withLog(2, 13_600)
  const key = keyOf(t, 0)
  const versionOf = async (value: string): Promise<string> => {
    await t.until(products(t, 1).set(key, value))
    return (await t.until(products(t, 1).getEntry(key)))?.version as string
  }
  const before = await versionOf('before')
  await t.until(mesh(t, 0).leave())
  await t.run('1s')
  const after = await versionOf('after')

  expect(sentencesOf(await linesAbout(t, lines, 0, key))).toEqual([
    'member member-0[1] resigned',
    'member member-0[1] accepted the epoch of member-1[2]'
  ])
  const ofSuccessor = await linesAbout(t, lines, 1, key)
  expect(sentencesOf(ofSuccessor)).toEqual([
    'member member-1[2] began a takeover from member-0[1]',
    'member member-1[2] began its epoch',
    'member member-1[2] finished syncing'
  ])
  const epochs = [...new Set(ofSuccessor.map(({ epoch }) => epoch))]
  expect([after, ...epochs, before].sort()).toEqual([before, epochs[0], after])
})

it('names a member that did not reply to a takeover', async () => {
  const { t, lines } = await withLog(3, 13_601)
  const [key] = keysHeldBy(t, 1, 0, 1) as [string]
  t.pause(2)
  t.crash(0)
  // A call lets its partition skip the queue of takeovers.
  watch(t, products(t, 1).set(key, 'v'))
  await t.run('2s')
  expect(sentencesOf(await linesAbout(t, lines, 1, key))).toContain(
    'member member-1[2] began its epoch without a reply from member-2[3]'
  )
})

it('shows which log a primary merges after a split', async () => {
  const { t, lines } = await withLog(2, 13_602)
  const key = keyOf(t, 0)
  await t.until(products(t, 0).set(key, 'before'))
  t.cut([0], [1])
  await t.run('10s')
  for (const value of times(3, i => i)) await t.until(products(t, 0).set(key, value))
  await t.until(products(t, 1).set(key, 'apart'))
  t.heal()
  await t.run('10s')
  expect(sentencesOf(await linesAbout(t, lines, 0, key))).toContain('member member-0[1] merged the log of member-1[2]')
})

it('shows which log a primary adopts after it has hung', async () => {
  const { t, lines } = await withLog(2, 13_602)
  const key = keyOf(t, 0)
  await t.until(products(t, 0).set(key, 'before'))
  t.pause(0)
  await t.run('10s')
  await t.until(products(t, 1).set(key, 'meanwhile'))
  t.resume(0)
  await t.run('10s')
  expect(sentencesOf(await linesAbout(t, lines, 0, key))).toContain('member member-0[1] adopted the log of member-1[2]')
})

it('shows that a backup refuses the write of a deposed primary', async () => {
  const { t, lines } = await withLog(2, 13_603)
  const key = keyOf(t, 0)
  // A third member has begun a later epoch, and only the backup knows of it.
  const later = { stamp: t.partsOf(1).meshClock.stamp(), member: 'member-2' }
  const { followed } = Partition.prototype
  plant(Partition.prototype, 'followed', function (this: Partition, part) {
    this.promise(later)
    return followed.call(this, part)
  })
  watch(t, products(t, 0).set(key, 'v'))
  await t.run('1s')
  expect(sentencesOf(await linesAbout(t, lines, 1, key))).toContain(
    'member member-1[2] refused an older epoch of member-0[1]'
  )
})

it('lists each moved partition in a few lines, and has none for a write', async () => {
  const { t, lines } = await withLog(2, 13_604)
  await t.until(products(t, 0).setMany(times(500, i => [`key-${i}`, i])))
  await t.run('1s')
  expect(lines).toEqual([])
  const moved = t.partsOf(0).topology.table().partitionsOf('member-0')
  await t.until(mesh(t, 0).leave())
  await t.run('1s')
  const synced = lines.filter(({ transition }) => transition === 'synced').flatMap(({ partitions }) => partitions)
  expect(synced.sort((a, b) => a - b)).toEqual([...moved])
  expect(lines.length).toBeLessThan(10 + PARTITIONS / 128)
})

it('is written only while the logger accepts debug lines', async () => {
  let isEnabled = false
  const log = { ...noLog, debug: vi.fn(), isLevelEnabled: () => isEnabled }
  const t = await withProducts(2, 13_605, {}, { options: { log } })
  const aTransition = [expect.objectContaining({ transition: expect.any(String) }), expect.any(String)]
  expect(log.debug).not.toHaveBeenCalledWith(...aTransition)
  isEnabled = true
  t.crash(0)
  await t.run('1s')
  expect(log.debug).toHaveBeenCalledWith(...aTransition)
})
