/** When members join or depart, only the necessary partitions move (placement.md S1). */
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import type { Salt } from '../../lib/cluster/placement/hash.ts'
import { PARTITIONS } from '../../lib/cluster/placement/hash.ts'
import { buildTable, type PartitionTable, type Placed } from '../../lib/cluster/placement/partition-table.ts'
import { endless } from '../support/endless.ts'
import {
  anySalt,
  compareRows,
  isSameRow,
  manyMembers,
  member,
  scoreboard,
  sitesOf,
  someMembers
} from './placement-rule.ts'

const RUNS = { numRuns: 15 }
/** The partitions that change their primary between two tables. */
function moves(before: PartitionTable, after: PartitionTable): object[] {
  const all: object[] = []
  after.eachMoved(before, (partition, from, to) => all.push({ partition, from, to }))
  return all
}

const copiesKept = fc.integer({ min: 1, max: 4 })

it('gives a new member exactly the partitions for which it has the highest score', { tags: ['long'] }, async () => {
  await fc.assert(
    fc.property(someMembers(1), anySalt, copiesKept, (members, salt, copies) => {
      const [joiner, ...others] = members as [Placed, ...Placed[]]
      fc.pre(hasSameSites(members, others))
      const before = buildTable(others, salt, copies)
      const after = buildTable(members, salt, copies)
      const byScore = scoreboard(members, salt)
      const expected = [...Array(PARTITIONS).keys()]
        .filter(partition => byScore(partition)[0] === joiner)
        .map(partition => ({ partition, from: before.primary(partition), to: joiner.id }))
      expect(moves(before, after)).toEqual(expected)
      expectChangedRows(before, after, partition => after.replicas(partition).includes(joiner.id))
    }),
    RUNS
  )
})

it('gives each partition of a leaving member to the highest score of the others, and moves nothing else', {
  tags: ['long']
}, async () => {
  await fc.assert(
    fc.property(someMembers(1), anySalt, copiesKept, (members, salt, copies) => {
      const [leaver, ...others] = members as [Placed, ...Placed[]]
      fc.pre(hasSameSites(members, others))
      const before = buildTable(members, salt, copies)
      const after = buildTable(others, salt, copies)
      const byScore = scoreboard(members, salt)
      const byScoreAfter = scoreboard(others, salt)
      const expected = [...Array(PARTITIONS).keys()]
        .filter(partition => byScore(partition)[0] === leaver)
        .map(partition => ({ partition, from: leaver.id, to: byScoreAfter(partition)[0]?.id }))
      expect(moves(before, after)).toEqual(expected)
      expectChangedRows(before, after, partition => before.replicas(partition).includes(leaver.id))
    }),
    RUNS
  )
})

it('plans a move for each partition whose primary differs between two tables', { tags: ['long'] }, async () => {
  await fc.assert(
    fc.property(someMembers(0), someMembers(0), anySalt, (membersBefore, membersAfter, salt) => {
      const before = buildTable(membersBefore, salt, 1)
      const after = buildTable(membersAfter, salt, 1)
      const expected = [...Array(PARTITIONS).keys()]
        .map(partition => ({ partition, from: before.primary(partition), to: after.primary(partition) }))
        .filter(({ from, to }) => from !== to)
      expect(moves(before, after)).toEqual(expected)
    }),
    RUNS
  )
})

it('makes the same table from the one before as from nothing', { tags: ['long'] }, async () => {
  const change = fc.record({ by: member, departed: fc.nat(47), isJoin: fc.boolean() })
  const changes = fc.array(change, { minLength: 4, maxLength: 8 })
  await fc.assert(
    fc.property(
      fc.oneof(manyMembers, someMembers(12)),
      changes,
      anySalt,
      copiesKept,
      (members, changes, salt, copies) => {
        let now = members
        let table = buildTable(members, salt, copies)
        for (const { by, departed, isJoin } of changes) {
          now = isJoin ? [...now.filter(({ id }) => id !== by.id), by] : now.filter((_, index) => index !== departed)
          const anew = buildTable(now, salt, copies)
          table = buildTable(now, salt, copies, table)
          compareRows(table, partition => anew.replicas(partition))
        }
      }
    ),
    { numRuns: 60 }
  )
})

it('makes the first backup primary, unless a remaining member at the site of the primary outscores it', async () => {
  await fc.assert(
    fc.property(someMembers(2), endless(fc.boolean()), anySalt, (members, coins, salt) => {
      const remaining = members.slice(1).filter(() => coins.next().value)
      const byScore = scoreboard(members, salt)
      fc.pre(hasSameSites(members, remaining))
      const siteOf = sitesOf(members)
      for (const { partition, primary, backup, newPrimary } of takeovers(members, remaining, salt)) {
        const ranking = byScore(partition)
        const better = ranking.slice(0, ranking.indexOf(backup)).filter(member => remaining.includes(member))
        const isOutscored = better.some(member => siteOf(member) === siteOf(primary))
        if ((newPrimary === backup.id) === isOutscored)
          throw new Error(`partition ${partition}: the new primary is ${newPrimary}`)
      }
    }),
    RUNS
  )
})

it('makes the first backup primary if the whole site of the primary departs, or no two members share a site', {
  tags: ['long']
}, async () => {
  await fc.assert(
    fc.property(someMembers(2), endless(fc.boolean()), anySalt, (members, coins, salt) => {
      const siteOf = sitesOf(members)
      const site = siteOf(members[0] as Placed)
      const atOtherSites = members.filter(member => siteOf(member) !== site)
      fc.pre(hasSameSites(members, atOtherSites))
      const atOwnSites = members.map(({ id, weight }) => ({ id, weight, host: id }))
      const remaining = atOwnSites.slice(1).filter(() => coins.next().value)
      for (const { partition, backup, newPrimary } of [
        ...takeovers(members, atOtherSites, salt),
        ...takeovers(atOwnSites, remaining, salt)
      ])
        if (newPrimary !== backup.id) throw new Error(`partition ${partition}: the new primary is ${newPrimary}`)
    }),
    RUNS
  )
})

/** False if the copies were spread over zones before, and over hosts now. Then most rows change. */
function hasSameSites(before: readonly Placed[], after: readonly Placed[]): boolean {
  const was = sitesOf(before)
  const is = sitesOf(after)
  return after.every(member => was(member) === is(member))
}

function expectChangedRows(
  before: PartitionTable,
  after: PartitionTable,
  isChanged: (partition: number) => boolean
): void {
  for (let partition = 0; partition < PARTITIONS; partition++) {
    const old = before.replicas(partition)
    const now = after.replicas(partition)
    if (isSameRow(old, now) === isChanged(partition)) throw new Error(`row ${partition} was ${old} and is ${now}`)
  }
}

interface Takeover {
  readonly partition: number
  readonly primary: Placed
  readonly backup: Placed
  readonly newPrimary: string | undefined
}

/** The new primaries of the partitions whose primary departs while the first backup remains. */
function takeovers(members: readonly Placed[], remaining: readonly Placed[], salt: Salt): Takeover[] {
  const before = buildTable(members, salt, 2)
  const after = buildTable(remaining, salt, 2)
  const memberOf = new Map(members.map(member => [member.id, member]))
  const takeovers: Takeover[] = []
  for (let partition = 0; partition < PARTITIONS; partition++) {
    const [primary, backup] = before.replicas(partition).map(id => memberOf.get(id) as Placed)
    if (primary === undefined || backup === undefined) continue
    if (remaining.includes(primary) || !remaining.includes(backup)) continue
    takeovers.push({ partition, primary, backup, newPrimary: after.primary(partition) })
  }
  return takeovers
}
