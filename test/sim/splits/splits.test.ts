import { expect, it } from 'vitest'
import { LogFetcher } from '../../../lib/replication/log-fetcher.ts'
import { ProgressTracker } from '../../../lib/replication/state/progress-tracker.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { Excuses } from '../excuses.ts'
import { expectFoundIn } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import { type Exposure, isExcused, runSplits } from './splits.ts'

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

const EARLY_WRITE = { splitAgeMs: 59_000, isAtNewcomer: false, hasReplaced: false }
const EVERY_FAULT = { hasLostHolder: true, hasMetNewSides: true, hasMetForgottenRemoval: true }

function excuses(value: number | undefined, cache: string, exposure: Exposure): boolean {
  return isExcused(value, { cache, exposure }, new Excuses())
}

it.each([
  ['early in the split', {}, false],
  ['over a minute into the split', { splitAgeMs: 61_000 }, true],
  ['at a newcomer', { isAtNewcomer: true }, true],
  ['at a newcomer that had the old value', { isAtNewcomer: true, hasReplaced: true }, false]
])('an old value is judged by how its expired successor was written: %s', (_, write, expected) => {
  expect(excuses(7, 'two', { ...EVERY_FAULT, shortLived: { ...EARLY_WRITE, ...write } })).toBe(expected)
})

it('any other old value is excused only if it has no backup, and members have changed sides since its change', () => {
  expect(excuses(7, 'none', { hasMetNewSides: true })).toBe(true)
  expect(excuses(7, 'none', { ...EVERY_FAULT, hasMetNewSides: false })).toBe(false)
  expect(excuses(7, 'one', EVERY_FAULT)).toBe(false)
})

it('a lost value is excused only if it has lost its only holder, or a later removal was forgotten', () => {
  expect(excuses(undefined, 'none', { hasLostHolder: true })).toBe(true)
  expect(excuses(undefined, 'one', { hasMetForgottenRemoval: true })).toBe(true)
  expect(excuses(undefined, 'none', { hasMetNewSides: true })).toBe(false)
  expect(excuses(undefined, 'one', { ...EVERY_FAULT, hasMetForgottenRemoval: false })).toBe(false)
})
