import { expect, it } from 'vitest'
import { RecentLosses } from '../../../lib/cluster/topology/recent-losses.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { expectFoundIn } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import { runStalls } from './stalls.ts'

withSeeds('members that wake in a split replace nothing that they have missed', { from: 1, count: 4 }, async seed => {
  expect((await runStalls(seed)).violation, replayCommand(seed, 'stalls')).toBeUndefined()
})

withSeeds('the same holds while members are starved', { from: 4, count: 2 }, async seed => {
  const { violation } = await runStalls(seed, { knobs: { starved: true } })
  expect(violation, replayCommand(seed, 'stalls', { starved: true })).toBeUndefined()
})

it('random stalls find a member that trusts its old records', { tags: ['long'] }, async () => {
  plant(RecentLosses.prototype, 'stallEnded', () => {})
  const knobs = { members: 2, splitAfterMs: 0 }
  await expectFoundIn(seed => runStalls(seed, { knobs }), /nothing unseen is replaced/)
})

it('random stalls find a member that trusts the copies of one that has stalled', { tags: ['long'] }, async () => {
  const { tableChanged } = RecentLosses.prototype
  plant(RecentLosses.prototype, 'tableChanged', function (this: RecentLosses, before, after, viewHash) {
    tableChanged.call(this, before, after, viewHash)
  })
  const knobs = { members: 5, backups: 1, stalled: 1, splitAfterMs: 0, next: 'leave' } as const
  await expectFoundIn(seed => runStalls(seed, { knobs }), /nothing unseen is replaced/)
})
