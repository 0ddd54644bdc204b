/**
 * Ranks the members of each partition by the rule of `partition-table.ts`.
 *
 * A process builds a table when it joins and when another member does. The code is not compiled yet then, and all requests
 * wait. So each row is ranked in a call of its own. V8 needs less time to compile that than one loop over all rows.
 *
 * A member that joins, leaves or changes its weight touches few rows. `keep` takes over all others, so only those few are
 * ranked again.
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

export class Ranking {
  /** The members of each partition by rank, one row after the other. All rows are open at first. */
  readonly rows: Uint16Array
  readonly ranks: number
  readonly #members: RankedMembers
  readonly #hasEqualWeights: boolean
  /** By member, in the row that is being ranked. */
  readonly #dice: Float64Array
  readonly #scores: Float64Array
  readonly #lastPartitionOfSite: Int32Array

  constructor(members: RankedMembers, ranks: number) {
    const { weights, siteCount } = members
    this.rows = new Uint16Array(PARTITIONS * ranks).fill(OPEN)
    this.ranks = ranks
    this.#members = members
    this.#hasEqualWeights = weights.every(weight => weight === weights[0])
    this.#dice = new Float64Array(weights.length)
    this.#scores = new Float64Array(weights.length)
    this.#lastPartitionOfSite = new Int32Array(siteCount).fill(-1)
  }

  /** Takes over the rows of another table, if all their members are still here. `newcomers` may open them again. */
  keep(rowsBefore: Uint16Array, indexNow: Uint16Array, newcomers: readonly number[]): void {
    for (let partition = 0; partition < PARTITIONS; partition++)
      this.#keepRow(partition, rowsBefore, indexNow, newcomers)
  }

  /** Ranks the open rows. */
  finish(): Uint16Array {
    const { rows, ranks } = this
    // A single member holds every partition, and its index is 0.
    if (this.#dice.length <= 1) return rows.fill(0)
    for (let partition = 0; partition < PARTITIONS; partition++)
      if (rows[partition * ranks] === OPEN) this.#rankRow(partition)
    return rows
  }

  #rankRow(partition: number): void {
    const { idLows, idHighs, weights, sites, siteCount } = this.#members
    const { rows, ranks } = this
    const dice = this.#dice
    const scores = this.#scores
    const lastPartitionOfSite = this.#lastPartitionOfSite
    const count = dice.length
    for (let member = 0; member < count; member++) {
      const die = throwDie(idLows[member] as number, idHighs[member] as number, partition)
      dice[member] = die
      scores[member] = this.#hasEqualWeights ? die : weigh(die, weights[member] as number)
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
      rows[partition * ranks + rank] = best
      scores[best] = RANKED
      lastPartitionOfSite[sites[best] as number] = partition
    }
  }

  /**
   * A newcomer gets no rank if all replicas have higher scores, unless two of them share a site and it brings a new one.
   */
  #keepRow(partition: number, rowsBefore: Uint16Array, indexNow: Uint16Array, newcomers: readonly number[]): void {
    const { idLows, idHighs, weights, sites } = this.#members
    const { rows, ranks } = this
    const first = partition * ranks
    const end = first + ranks
    let isOpen = false
    for (let at = first; at < end; at++) {
      rows[at] = indexNow[rowsBefore[at] as number] as number
      isOpen ||= rows[at] === OPEN
    }
    for (let i = 0; i < newcomers.length && !isOpen; i++) {
      const member = newcomers[i] as number
      const weight = weights[member] as number
      const die = throwDie(idLows[member] as number, idHighs[member] as number, partition)
      let isAtNewSite = true
      let areSitesShared = false
      for (let at = first; at < end; at++) {
        const replica = rows[at] as number
        const otherWeight = weights[replica] as number
        const otherDie = throwDie(idLows[replica] as number, idHighs[replica] as number, partition)
        // Among equal weights the dice decide, and they cost a tenth of a score.
        isOpen ||= otherWeight === weight ? die >= otherDie : weigh(die, weight) >= weigh(otherDie, otherWeight)
        if (sites[replica] === sites[member]) isAtNewSite = false
        for (let other = first; other < at; other++)
          if (sites[rows[other] as number] === sites[replica]) areSitesShared = true
      }
      isOpen ||= isAtNewSite && areSitesShared
    }
    if (isOpen) rows[first] = OPEN
  }
}
