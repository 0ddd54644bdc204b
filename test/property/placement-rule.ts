/** The placement rule in its simplest form, and random members to test it with. */
import * as fc from 'fast-check'
import { hash64, PARTITIONS, type Salt, saltOf } from '../../lib/cluster/placement/hash.ts'
import type { PartitionTable, Placed } from '../../lib/cluster/placement/partition-table.ts'
import { drawOf, weigh } from '../../lib/cluster/placement/rendezvous.ts'

/** Only a few ids, so that members return, change and share sites. */
export const ids = Array.from({ length: 22 }, (_, i) => `member-${i}`)

const byId = { selector: ({ id }: Placed) => id }
/** With the smallest weight, nearly all scores are equal. With the other one, scores lose most of their digits. */
const tiny = [Number.MIN_VALUE, 1e-314]
const weights = fc.constantFrom(1, 1, 1, 1, 0, 0.5, 2, 4, 1000, ...tiny)
const sites = {
  zone: fc.constantFrom(undefined, undefined, 'zone-1', 'zone-2', 'zone-3'),
  host: fc.constantFrom('host-1', 'host-2', 'host-3', 'zone-1')
}

export const member: fc.Arbitrary<Placed> = fc.record({ id: fc.constantFrom(...ids), weight: weights, ...sites })

/** Any members, or members of one weight, or members in two zones, which are fewer than the ranks. */
export function someMembers(minLength: number): fc.Arbitrary<Placed[]> {
  const any = fc.uniqueArray(member, { minLength, maxLength: ids.length, ...byId })
  const ofOneWeight = fc.constantFrom(1, 1, 1, 1000, ...tiny)
  return fc.oneof(
    any,
    fc.tuple(any, ofOneWeight).map(([members, weight]) => members.map(member => ({ ...member, weight }))),
    any.map(members => members.map(member => ({ ...member, zone: member.zone === undefined ? 'zone-1' : 'zone-2' })))
  )
}

/** So many members that each one is in few rows. */
export const manyMembers: fc.Arbitrary<Placed[]> = fc
  .record({
    size: fc.integer({ min: 24, max: 48 }),
    zoneOf: fc.constantFrom<(i: number) => string | undefined>(
      () => undefined,
      i => `zone-${i % 3}`,
      i => `zone-${i % 5}`,
      i => (i === 7 ? 'alone' : 'together'),
      i => (i < 12 ? `zone-${i % 2}` : undefined)
    ),
    weightOf: fc.constantFrom<(i: number) => number>(
      () => 1,
      i => 2 ** (i % 3),
      i => (i === 5 ? 100 : 1)
    )
  })
  .map(({ size, zoneOf, weightOf }) =>
    Array.from({ length: size }, (_, i) => ({
      id: `one of many ${i}`,
      weight: weightOf(i),
      zone: zoneOf(i),
      host: `host-${i}`
    }))
  )

export const anySalt: fc.Arbitrary<Salt> = fc.string().map(name => saltOf(name))

/** The sites between which the copies are spread: zones, or hosts if all members are in one zone. */
export function sitesOf(members: readonly Placed[]): (member: Placed) => string {
  const isOneZone = new Set(members.filter(({ weight }) => weight > 0).map(({ zone }) => zone)).size === 1
  return ({ zone, host }) => (isOneZone || zone === undefined ? `host ${host}` : `zone ${zone}`)
}

/** Returns the data members by their score for a partition, the highest first. */
export function scoreboard(members: readonly Placed[], salt: Salt): (partition: number) => Placed[] {
  const hashed = members.filter(({ weight }) => weight > 0).map(member => ({ member, hash: hash64(member.id, salt) }))
  return partition =>
    hashed
      .map(({ member, hash }) => {
        const die = drawOf(hash.low, hash.high, partition)
        return { member, die, score: weigh(die, member.weight) }
      })
      .sort((a, b) => b.score - a.score || b.die - a.die || (a.member.id < b.member.id ? -1 : 1))
      .map(({ member }) => member)
}

/** Each rank is the highest score at a site without a copy. If every site has one, the highest score left is next. */
export function rowByRule(byScore: readonly Placed[], copies: number): Placed[] {
  const left = [...byScore]
  const siteOf = sitesOf(byScore)
  const served = new Set<string>()
  const row: Placed[] = []
  while (row.length < copies && left.length > 0) {
    const next = left.find(member => !served.has(siteOf(member))) ?? (left[0] as Placed)
    left.splice(left.indexOf(next), 1)
    served.add(siteOf(next))
    row.push(next)
  }
  return row
}

export function isSameRow(a: readonly string[], b: readonly string[]): boolean {
  return a.length === b.length && a.every((id, rank) => id === b[rank])
}

/** Throws at the first difference. */
export function compareRows(actual: PartitionTable, expected: (partition: number) => readonly string[]): void {
  for (let partition = 0; partition < PARTITIONS; partition++) {
    const row = actual.replicas(partition)
    const expectedRow = expected(partition)
    if (!isSameRow(row, expectedRow)) throw new Error(`partition ${partition}: ${row} instead of ${expectedRow}`)
  }
}
