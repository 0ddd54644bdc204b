/**
 * Ranks the members of each partition by the rule of `partition-table.ts`.
 *
 * A process builds a table when it joins and when another member does. The code is not compiled yet then, and all requests
 * wait. So this is one function over arrays for all rows. For 4 members it takes about 1 ms, for 32 members 6 ms, and for
 * 100 members 17 ms. The first call takes some 10 ms more.
 *
 * A member that joins, leaves or changes its weight touches few rows. `openRows` finds them, and only they are ranked
 * again. So the next table of 100 members takes some 2 ms.
 */
import { PARTITIONS } from './hash.ts'
import { throwDie, weigh } from './rendezvous.ts'

/** The data members as columns. A member is identified by its index in the order of ids. */
export interface RankedMembers {
  readonly idLows: Int32Array
  readonly idHighs: Int32Array
  readonly weights: Float64Array
  /** The number of each member's zone, or of its host if it names no zone. */
  readonly sites: Uint16Array
  readonly siteCount: number
}

/** The first rank of a row that has to be ranked. */
export const OPEN = 0xffff

/** Below all scores. The member has a rank already. */
const RANKED = -1

/** The members of each partition by rank, one row after the other. Ranks the open rows, and keeps the others. */
export function rowsOf(
  { idLows, idHighs, weights, sites, siteCount }: RankedMembers,
  ranks: number,
  rows: Uint16Array = new Uint16Array(PARTITIONS * ranks).fill(OPEN)
): Uint16Array {
  const count = weights.length
  // A single member holds every partition, and its index is 0.
  if (count <= 1) return rows.fill(0)
  const hasEqualWeights = weights.every(weight => weight === weights[0])
  const [scores, dice] = [new Float64Array(count), new Float64Array(count)]
  const lastPartitionOfSite = new Int32Array(siteCount).fill(-1)
  for (let partition = 0, at = 0; partition < PARTITIONS; partition++) {
    if (rows[at] !== OPEN) {
      at += ranks
      continue
    }
    for (let member = 0; member < count; member++) {
      const die = throwDie(idLows[member] as number, idHighs[member] as number, partition)
      dice[member] = die
      scores[member] = hasEqualWeights ? die : weigh(die, weights[member] as number)
    }
    for (let rank = 0; rank < ranks; rank++) {
      // Three declarations. Before V8 has compiled the loop, a list of three takes most of its time.
      let best = 0
      let bestScore = RANKED
      let isBestAtNewSite = false
      for (let member = 0; member < count; member++) {
        const score = scores[member] as number
        // Nearly all members end here. A lower score wins only at a new site, and after `siteCount` ranks there is none.
        if (score === RANKED || (score < bestScore && (isBestAtNewSite || rank >= siteCount))) continue
        const isAtNewSite = lastPartitionOfSite[sites[member] as number] !== partition
        if (isAtNewSite !== isBestAtNewSite) {
          if (isBestAtNewSite) continue
        } else if (score < bestScore) continue
        // Two throws can round to the same score. Then the throws decide, and after them the smaller id.
        else if (score === bestScore && (dice[member] as number) <= (dice[best] as number)) continue
        best = member
        bestScore = score
        isBestAtNewSite = isAtNewSite
      }
      rows[at++] = best
      scores[best] = RANKED
      lastPartitionOfSite[sites[best] as number] = partition
    }
  }
  return rows
}

/**
 * Opens the rows in which a new member may get a rank. It gets none if all replicas have higher scores, unless two of them
 * share a site and it brings a new one.
 */
export function openRows(
  rows: Uint16Array,
  ranks: number,
  { idLows, idHighs, weights, sites }: RankedMembers,
  member: number
): void {
  const dieIn = (partition: number, index: number): number =>
    throwDie(idLows[index] as number, idHighs[index] as number, partition)
  const weight = weights[member] as number
  // Among equal weights the dice decide, and they cost a tenth of a score.
  const isBelow = (die: number, otherDie: number, otherWeight: number): boolean =>
    otherWeight === weight ? die < otherDie : weigh(die, weight) < weigh(otherDie, otherWeight)
  for (let partition = 0, first = 0; partition < PARTITIONS; partition++, first += ranks) {
    if (rows[first] === OPEN) continue
    const die = dieIn(partition, member)
    let isLower = true
    let isAtNewSite = true
    let areSitesShared = false
    for (let at = first; at < first + ranks; at++) {
      const replica = rows[at] as number
      isLower &&= isBelow(die, dieIn(partition, replica), weights[replica] as number)
      if (sites[replica] === sites[member]) isAtNewSite = false
      for (let other = first; other < at; other++)
        if (sites[rows[other] as number] === sites[replica]) areSitesShared = true
    }
    if (!isLower || (isAtNewSite && areSitesShared)) rows[first] = OPEN
  }
}
