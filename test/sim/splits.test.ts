import { expect, it } from 'vitest'
import { LogFetcher } from '../../lib/replication/log-fetcher.ts'
import { ProgressTracker } from '../../lib/replication/state/progress-tracker.ts'
import { plant } from '../support/plant.ts'
import { withSeeds } from '../support/seeds.ts'
import { expectFoundIn } from './planted.ts'
import { replayCommand } from './replay.ts'
import { runSplits } from './splits.ts'

withSeeds('splits between replicas lose no value, and bring no old one back', { from: 1, count: 4 }, async seed => {
  expect((await runSplits(seed)).violation, replayCommand(seed, 'splits')).toBeUndefined()
})

it('random splits find a primary that does not fetch the older records that it lacks', { tags: ['long'] }, async () => {
  const { fetch } = LogFetcher.prototype
  plant(LogFetcher.prototype, 'fetch', function (this: LogFetcher, partition, peer, { after }) {
    fetch.call(this, partition, peer, { after, below: 0 })
  })
  await expectFoundIn(seed => runSplits(seed, { knobs: { longSplits: false } }), /values survive a split/)
})

it('random splits find a waitForBackups that waits for changes that a backup does not need', {
  tags: ['long']
}, async () => {
  plant(ProgressTracker.prototype, 'copiesOf', function (this: typeof ProgressTracker.prototype, position) {
    return { held: this.all.filter(({ held }) => held >= position).length, needed: this.all.length }
  })
  await expectFoundIn(runSplits, /a quiet mesh is healthy/)
})
