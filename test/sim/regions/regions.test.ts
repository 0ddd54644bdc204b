import { describe, expect, it } from 'vitest'
import { Primary } from '../../../lib/cache/primary/primary.ts'
import { ForeignChanges } from '../../../lib/features/regions/foreign-changes.ts'
import { RegionFollower } from '../../../lib/features/regions/region-follower.ts'
import { Replicator } from '../../../lib/replication/replicator.ts'
import { Evictor } from '../../../lib/store/memory-limit.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { expectFoundIn } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import { type RegionKnobs, runRegions } from './regions.ts'

async function expectNoViolation(seed: number, knobs: Partial<RegionKnobs> = {}): Promise<void> {
  expect((await runRegions(seed, { knobs })).violation, replayCommand(seed, 'regions', knobs)).toBeUndefined()
}

describe('regions', () => {
  withSeeds('hear of all changes, whatever fails', { from: 2, count: 7, isLong: true }, expectNoViolation)

  it('agree on a cart that all of them have changed at once, and then are silent', { tags: ['long'] }, () =>
    expectNoViolation(952_058, { floods: false })
  )
})

/** The histories have two regions without files, and faults from the first round on. No region stops. */
function expectFound(promise: RegExp, aimed: Partial<RegionKnobs> = {}): Promise<void> {
  const knobs = { regions: 2, files: false, beginsCalm: false, ends: 0, floods: false, ...aimed }
  return expectFoundIn(seed => runRegions(seed, { knobs }), promise)
}

describe('random histories of regions find', { tags: ['long'] }, () => {
  it('a tombstone that does not fit, and of which no other region hears', async () => {
    plant(RegionFollower.prototype, 'forgotten', () => {})
    await expectFound(/regions converge/, { floods: true })
  })

  it('a new primary that takes unsent changes for told', async () => {
    const { handleProgress } = RegionFollower.prototype
    plant(RegionFollower.prototype, 'handleProgress', function (this: RegionFollower, peer, notice) {
      const positions = notice.positions.map(told => ({ ...told, position: told.position + 1_000 }))
      handleProgress.call(this, peer, { ...notice, positions })
    })
    await expectFound(/regions converge|merged carts keep all items/)
  })

  it('a change that is told again by the region that hears of it', async () => {
    const { apply } = Primary.prototype
    plant(Primary.prototype, 'apply', function (this: Primary, change) {
      return apply.call(this, change)
    })
    await expectFound(/no change goes in circles/)
  })

  it('an old change of another region that is made again', async () => {
    const { make } = ForeignChanges.prototype
    const before: ((stamp: number) => void)[] = []
    plant(ForeignChanges.prototype, 'make', function (this: ForeignChanges, change, region) {
      const result = make.call(this, change, region)
      const again = (stamp: number) => make.call(this, { ...change, stamp }, region)
      before.push(again)
      if (before.length % 20 === 0) before.at(-10)?.(change.stamp + 1)
      return result
    })
    await expectFound(/regions converge|no change goes in circles|changes arrive in time|merged carts keep all items/)
  })

  it('a value that another region has written in place of one that it did not know', async () => {
    plant(Replicator.prototype, 'mergeValues', () => false)
    await expectFound(/merged carts keep all items/)
  })

  it('a clear that comes back from another region, and counts as a new one', async () => {
    const { clear } = ForeignChanges.prototype
    plant(ForeignChanges.prototype, 'clear', function (this: ForeignChanges, tombstone, isCopiedThere) {
      clear.call(this, { ...tombstone, foreignStamp: undefined }, isCopiedThere)
    })
    await expectFound(/later values stay/, { files: true, ends: 1 })
  })

  it('a waitForBackups that waits for nothing', async () => {
    plant(RegionFollower.prototype, 'hasReceived', () => true)
    await expectFound(/waitForBackups waits for all regions/)
  })

  it('a region that starts anew and counts as told', async () => {
    plant(RegionFollower.prototype, 'servesSince', () => {})
    await expectFound(/a region has all copies again|merged carts keep all items/, { ends: 1 })
  })

  it('a change that is forgotten when its value expires', async () => {
    plant(Evictor.prototype, 'isUnacknowledged', () => false)
    await expectFound(/regions converge/)
  })
})
