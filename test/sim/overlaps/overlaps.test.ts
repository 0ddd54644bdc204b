import { expect, it } from 'vitest'
import { TakeoverScheduler } from '../../../lib/replication/takeover-scheduler.ts'
import { plant } from '../../support/plant.ts'
import { expectFoundIn } from '../planted.ts'
import { runOverlaps } from './overlaps.ts'

it('deploys in a shared folder lose no value, and bring no old one back', { tags: ['long'] }, async () => {
  expect((await runOverlaps(1, { knobs: { generations: 4 } })).violation).toBeUndefined()
})

it('overlapping deploys find a successor that trusts its orphaned files', { tags: ['long'] }, async () => {
  plant(TakeoverScheduler.prototype, 'mayHaveBeenPrimary', () => false)
  const knobs = { generations: 2, sizes: [1, 2], ends: ['during', 'after'], blockMsMax: 1_500, oldFiles: true } as const
  await expectFoundIn(seed => runOverlaps(seed, { knobs }), /no old value comes back/)
})
