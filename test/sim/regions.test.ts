import { describe, expect, it } from 'vitest'
import { ForeignChanges } from '../../lib/features/regions/foreign-changes.ts'
import { RegionFollower } from '../../lib/features/regions/region-follower.ts'
import { Partitions } from '../../lib/partition/partitions.ts'
import { Primary } from '../../lib/primary/primary.ts'
import { Evictor } from '../../lib/store/memory-limit.ts'
import { plant } from '../plant.ts'
import { runRegions } from './regions.ts'

const SEEDS_MAX = 40

/** Tells of the first history that breaks a promise. Undefined if there is none. */
async function failureOf(from: number, count: number): Promise<string | undefined> {
  for (let seed = from; seed < from + count; seed++) {
    const { violation } = await runRegions(seed)
    if (violation !== undefined) return `seed ${seed}: ${violation.message}`
  }
  return undefined
}

describe('regions', () => {
  it('hear of all changes, whatever fails', async () => {
    expect(await failureOf(2, 1)).toBeUndefined()
  })

  it('do so in many more histories', { tags: ['long'] }, async () => {
    expect(await failureOf(6_001, 8)).toBeUndefined()
  })

  it('agree on a cart that all of them have changed at once, and then are silent', { tags: ['long'] }, async () => {
    expect(await failureOf(952_058, 1)).toBeUndefined()
  })
})

describe('random histories of regions find', { tags: ['long'] }, () => {
  it('a new primary that takes unsent changes for told', async () => {
    const { heard } = RegionFollower.prototype
    plant(RegionFollower.prototype, 'heard', function (this: RegionFollower, notice) {
      const positions = notice.positions.map(told => ({ ...told, position: told.position + 1_000 }))
      heard.call(this, { ...notice, positions })
    })
    expect(await failureOf(2, SEEDS_MAX)).toMatch(/regions converge|merged carts keep all items/)
  })

  it('a change that is told again by the region that hears of it', async () => {
    const { perform } = Primary.prototype
    plant(Primary.prototype, 'perform', function (this: Primary, change) {
      return perform.call(this, change)
    })
    expect(await failureOf(2, SEEDS_MAX)).toMatch(/no change goes in circles/)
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
    expect(await failureOf(4, 20)).toMatch(
      /regions converge|no change goes in circles|news arrive in time|merged carts keep all items/
    )
  })

  it('a value that another region has written in place of one that it did not know', async () => {
    plant(Partitions.prototype, 'mergeValues', () => false)
    expect(await failureOf(2, SEEDS_MAX)).toMatch(/merged carts keep all items/)
  })

  it('a flush that waits for nothing', async () => {
    plant(RegionFollower.prototype, 'hasHeard', () => true)
    expect(await failureOf(2, SEEDS_MAX)).toMatch(/flush waits for all regions/)
  })

  it('a region that starts anew and counts as told', async () => {
    plant(RegionFollower.prototype, 'servesSince', () => {})
    expect(await failureOf(6, SEEDS_MAX)).toMatch(/a region has all copies again|merged carts keep all items/)
  })

  it('a change that is forgotten when its value expires', async () => {
    plant(Evictor.prototype, 'isUntold', () => false)
    expect(await failureOf(10, SEEDS_MAX)).toMatch(/regions converge/)
  })
})
