/**
 * Members get even shares of the partitions. Shares are random, so a few sets of members miss any limit. The sets of
 * this test are the same in every run. So the test fails because of a worse hash, and not because of bad luck.
 *
 * Of 32 members, each can expect 128 partitions, with a standard deviation of 9 %. So the fullest of them usually has a
 * fifth more than the mean, and in a few sets a third more.
 */
import { expect, it } from 'vitest'
import { hash32, PARTITIONS, saltOf } from '../../lib/cluster/placement/hash.ts'
import { buildTable, type Placed } from '../../lib/cluster/placement/partition-table.ts'

const SETS = 100

it('gives none of 2 to 32 equal members more than 1.35 of its share', { tags: ['long', 'all-partitions'] }, () => {
  const peaks = Array.from({ length: SETS }, (_, set) => {
    const random = (name: string) => hash32(`${set} ${name}`, saltOf('sets of members'))
    const members = Array.from({ length: 2 + (random('size') % 31) }, (_, i) => {
      const id = `${random(`member ${i}`)}`
      return { id, weight: 1, host: id }
    })
    return Math.max(...relativeShares(members, `mesh ${set}`))
  })
  expect(mean(peaks)).toBeLessThanOrEqual(1.15)
  expect(Math.max(...peaks)).toBeLessThanOrEqual(1.35)
})

it('gives members of weight 1, 2 and 4 shares that differ from their weights by at most 10 %', {
  tags: ['all-partitions']
}, () => {
  const weights = [1, 2, 4]
  const sets = Array.from({ length: SETS }, (_, set) =>
    relativeShares(
      weights.map(weight => ({ id: `set ${set} weight ${weight}`, weight, host: `${weight}` })),
      `mesh ${set}`
    )
  )
  for (const share of sets.flat()) expect(Math.abs(share - 1)).toBeLessThanOrEqual(0.1)
  for (const i of weights.keys()) {
    const shares = sets.map(set => set[i] as number)
    expect(Math.abs(mean(shares) - 1)).toBeLessThanOrEqual(0.01)
  }
})

/** The partitions that each member is primary of, divided by the number that its weight asks for. */
function relativeShares(members: readonly Placed[], mesh: string): number[] {
  const table = buildTable(members, saltOf(mesh), 1)
  const counts = new Map(members.map(({ id }) => [id, 0]))
  for (let partition = 0; partition < PARTITIONS; partition++) {
    const id = table.primary(partition) as string
    counts.set(id, (counts.get(id) as number) + 1)
  }
  const sum = members.reduce((total, { weight }) => total + weight, 0)
  return members.map(({ id, weight }) => ((counts.get(id) as number) / PARTITIONS / weight) * sum)
}

function mean(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0) / values.length
}
