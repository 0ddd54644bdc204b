import { describe, expect, it } from 'vitest'
import { PARTITIONS, partitionOf, saltOf } from '../../../../lib/cluster/placement/hash.ts'
import { buildTable, type Placed } from '../../../../lib/cluster/placement/partition-table.ts'

const SALT = saltOf('shop')
const members = (count: number): Placed[] =>
  Array.from({ length: count }, (_, i) => ({ id: `member-${i}`, weight: 1, host: `host-${i}` }))

describe('buildTable', () => {
  it('is empty without members', () => {
    const table = buildTable([], SALT, 3)
    expect(table.primary(0)).toBeUndefined()
    expect(table.replicas(PARTITIONS - 1)).toEqual([])
    expect(table.rankOf('member-0', 5)).toBe(-1)
  })

  it('knows the rank of each replica, and -1 for other members', { tags: ['all-partitions'] }, () => {
    const table = buildTable(members(5), SALT, 3)
    for (const partition of [0, 1, 2_047, PARTITIONS - 1]) {
      const replicas = table.replicas(partition)
      expect(replicas.map(id => table.rankOf(id, partition))).toEqual([0, 1, 2])
      expect(table.primary(partition)).toBe(replicas[0])
      for (const { id } of members(5)) expect(table.rankOf(id, partition)).toBe(replicas.indexOf(id))
      expect(table.rankOf('outsider', partition)).toBe(-1)
    }
  })

  it('gives no partition to a member with weight 0', () => {
    const table = buildTable([...members(2), { id: 'client', weight: 0, host: 'host-9' }], SALT, 3)
    expect(table.ids).toEqual(['member-0', 'member-1'])
    for (let partition = 0; partition < PARTITIONS; partition++) expect(table.rankOf('client', partition)).toBe(-1)
  })

  it('gives a tie to the smaller id, in any order of the members', { tags: ['all-partitions'] }, () => {
    // These two members throw the same die for this partition. A search has found them.
    const tied = [1132, 1380].map(i => ({ id: `member-${i}`, weight: 1, host: `host-${i}` }))
    for (const placed of [tied, tied.toReversed()])
      expect(buildTable(placed, SALT, 2).replicas(1_343)).toEqual(['member-1132', 'member-1380'])
    for (const placed of [tied, tied.toReversed()].map(two => [...two, { id: 'x', weight: 1e-9, host: 'x' }]))
      expect(buildTable(placed, SALT, 2).replicas(1_343)).toEqual(['member-1132', 'member-1380'])
  })

  it('never changes, because members of different releases must agree', { tags: ['all-partitions'] }, () => {
    const table = buildTable(members(5), SALT, 2)
    const replicas = ['member-4,member-0', 'member-0,member-3', 'member-2,member-1', 'member-2,member-1']
    expect([0, 1, 2, 3].map(partition => table.replicas(partition).join())).toEqual(replicas)
    expect(partitionOf('s42', SALT)).toBe(1940)
  })

  it('has the copies on different hosts if all members are in one zone', () => {
    const placed = members(6).map((member, i) => ({ ...member, zone: 'a', host: `host-${i % 2}` }))
    const hostOf = new Map(placed.map(({ id, host }) => [id, host]))
    const table = buildTable(placed, SALT, 2)
    for (let partition = 0; partition < PARTITIONS; partition++)
      expect(new Set(table.replicas(partition).map(id => hostOf.get(id))).size).toBe(2)
  })
})

describe('partitionOf', () => {
  it('spreads keys over all partitions, differently for each cache', { tags: ['long', 'all-partitions'] }, () => {
    const a = saltOf('products', SALT)
    const b = saltOf('users', SALT)
    const filled = new Set<number>()
    let same = 0
    for (let i = 0; i < 200_000; i++) {
      const partition = partitionOf(`sproduct:${i}`, a)
      filled.add(partition)
      if (partition === partitionOf(`sproduct:${i}`, b)) same++
    }
    expect(filled.size).toBe(PARTITIONS)
    expect(same).toBeLessThan(100)
    expect(Math.max(...filled)).toBe(PARTITIONS - 1)
  })
})
