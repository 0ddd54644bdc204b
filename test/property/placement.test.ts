/** The partition table follows the placement rule, and depends only on the members. */
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { buildTable } from '../../lib/cluster/placement/partition-table.ts'
import { endless } from '../support/endless.ts'
import { anySalt, compareRows, manyMembers, rowByRule, scoreboard, someMembers } from './placement-rule.ts'

const RUNS = { numRuns: 12 }

it('gives each rank to the highest score at a site without a copy, or else to the highest score', {
  tags: ['long']
}, async () => {
  await fc.assert(
    fc.property(
      fc.oneof({ weight: 2, arbitrary: someMembers(0) }, manyMembers),
      anySalt,
      fc.integer({ min: 1, max: 5 }),
      (members, salt, copies) => {
        const byScore = scoreboard(members, salt)
        compareRows(buildTable(members, salt, copies), partition =>
          rowByRule(byScore(partition), copies).map(({ id }) => id)
        )
      }
    ),
    { numRuns: 20 }
  )
})

it('makes the same table, whatever the order of the members', async () => {
  await fc.assert(
    fc.property(someMembers(0), anySalt, endless(fc.nat()), (members, salt, dice) => {
      const shuffled = members.map(member => ({ member: { ...member }, at: dice.next().value as number }))
      const reordered = shuffled.sort((a, b) => a.at - b.at).map(({ member }) => member)
      const table = buildTable(members, salt, 3)
      const otherTable = buildTable(reordered, salt, 3)
      expect(otherTable.ids).toEqual(table.ids)
      compareRows(otherTable, partition => table.replicas(partition))
    }),
    RUNS
  )
})

it('makes the same first ranks, whatever the number of copies', async () => {
  await fc.assert(
    fc.property(someMembers(1), anySalt, (members, salt) => {
      const shortTable = buildTable(members, salt, 2)
      const longTable = buildTable(members, salt, 4)
      compareRows(shortTable, partition => longTable.replicas(partition).slice(0, 2))
    }),
    RUNS
  )
})
