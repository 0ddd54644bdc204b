import { describe, expect, it } from 'vitest'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { DiskFollower } from '../../../lib/features/persist/disk-follower.ts'
import { PurgeMarks } from '../../../lib/replication/state/purge-marks.ts'
import { Store } from '../../../lib/store/store.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { expectFoundIn } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import type { Run } from '../run.ts'
import { type DiskKnobs, runRestarts } from './restarts.ts'

withSeeds(
  'processes that exit come back with all that was on the disks, and nothing older',
  { from: 4, count: 12, isLong: true },
  async seed => {
    expect((await runRestarts(seed)).violation, replayCommand(seed, 'restarts')).toBeUndefined()
  }
)

it('random restarts find tombstones that are not written', { tags: ['long'] }, async () => {
  const { changes } = DiskFollower.prototype
  plant(DiskFollower.prototype, 'changes', function (this: DiskFollower) {
    const all = changes.call(this)
    const parts = all?.parts.map(part => ({
      ...part,
      entries: part.entries.filter(({ record }) => record.kind === 'value')
    }))
    return all && { ...all, parts: parts ?? [] }
  })
  await expectFoundIn(seed => runRestarts(seed, { knobs: { disks: 'usual' } }), /members read/)
})

it('random restarts find followers that ignore the losses of their primary', { tags: ['long'] }, async () => {
  plant(PurgeMarks.prototype, 'followed', () => {})
  const knobs = { rounds: 0, filled: false, emptiedBy: 'deleteMany' } as const
  await expectFoundIn(seed => runRestarts(seed, { knobs }), /old files/)
})

describe('values that are lost after one member has started first', { tags: ['long'] }, () => {
  const LOST = /although the mesh has capacity/
  const isFilling = (namespace: string): boolean => namespace === namespaceOf('filling', 1)
  const evictAll = (store: Store): void => store.evictOwn(store.bytes, namespace => Number(isFilling(namespace)))
  const dropAll = (store: Store): void => {
    const names = store.heldPartitions().flatMap(partition => store.namesIn(partition, 0))
    for (const { namespace, key } of names) if (isFilling(namespace)) store.drop(namespace, key)
  }

  /** Once a store has been restored from files, each sweep loses its values in this way. */
  function playWith(lose: (store: Store) => void, disks: DiskKnobs['disks']): Promise<Run> {
    const { expire, prolongRangeTombstones } = Store.prototype
    const restored = new WeakSet<Store>()
    plant(Store.prototype, 'prolongRangeTombstones', function (this: Store, ms) {
      restored.add(this)
      prolongRangeTombstones.call(this, ms)
    })
    plant(Store.prototype, 'expire', function (this: Store, nowMs) {
      if (restored.has(this)) lose(this)
      return expire.call(this, nowMs)
    })
    return runRestarts(1, { knobs: { filled: true, headStart: true, rounds: 1, disks } })
  }

  it('are excused if it had no files, and they were evicted', async () => {
    expect((await playWith(evictAll, 'one full')).excuses).toEqual(['evicted after a start without files'])
  })

  it('are not excused if it had files', async () => {
    expect((await playWith(evictAll, 'usual')).violation?.message).toMatch(LOST)
  })

  it('are not excused if they were not evicted', async () => {
    expect((await playWith(dropAll, 'one full')).violation?.message).toMatch(LOST)
  })
})
