import { expect, it } from 'vitest'
import { DiskFollower } from '../../lib/features/persist/disk-follower.ts'
import { PurgeMarks } from '../../lib/replication/state/purge-marks.ts'
import { plant } from '../support/plant.ts'
import { withSeeds } from '../support/seeds.ts'
import { expectFoundIn } from './planted.ts'
import { replayCommand } from './replay.ts'
import { runRestarts } from './restarts.ts'

withSeeds(
  'processes that exit come back with all that was on the disks, and nothing older',
  { from: 4, count: 12 },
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
