/**
 * Computes the rows of a placement table, by the rule described in `partition-table.ts`.
 *
 * A table is built when a member joins. That is too rare for V8 to have optimized this code, and all requests wait
 * meanwhile. Each row is therefore ranked in a separate call, which V8 compiles sooner than one loop over all rows.
 *
 * A member that joins, leaves or changes its weight affects few rows. `keep` copies the others from the previous table,
 * and `finish` ranks only the rest.
 */
import { PARTITIONS } from './hash.ts'
import { drawOf, weigh } from './rendezvous.ts'

/** The data members as columns. A member is identified by its index in the order of ids. */
export interface RankedMembers {
  readonly idLows: Int32Array
  readonly idHighs: Int32Array
  readonly weights: Float64Array
  /** The index of each member's site (`siteNamesOf`). */
  readonly sites: Uint16Array
  readonly siteCount: number
}

/**
 * In the first rank of a row, it marks the row as still to be ranked. In `indexNow`, it marks a member that is gone or
 * has changed.
 */
export const UNASSIGNED = 0xffff

/** Replaces the score of a member that already has a rank in this row. It is below all real scores. */
const RANKED = -1

export class Ranking {
  /** The members of each partition by rank, row after row. All rows start as `UNASSIGNED`. */
  readonly rows: Uint16Array
  readonly ranks: number
  readonly #members: RankedMembers
  readonly #hasEqualWeights: boolean
  /** Scratch space for the row that is being ranked, indexed by member. */
  readonly #draws: Float64Array
  readonly #scores: Float64Array
  readonly #lastPartitionOfSite: Int32Array

  constructor(members: RankedMembers, ranks: number) {
    const { weights, siteCount } = members
    this.rows = new Uint16Array(PARTITIONS * ranks).fill(UNASSIGNED)
    this.ranks = ranks
    this.#members = members
    this.#hasEqualWeights = weights.every(weight => weight === weights[0])
    this.#draws = new Float64Array(weights.length)
    this.#scores = new Float64Array(weights.length)
    this.#lastPartitionOfSite = new Int32Array(siteCount).fill(-1)
  }

  /**
   * Copies the rows of the previous table, except those that have lost a member or that one of the `newcomers` may
   * enter. `indexNow` maps the previous member indices to the current ones.
   */
  keep(rowsBefore: Uint16Array, indexNow: Uint16Array, newcomers: readonly number[]): void {
    for (let partition = 0; partition < PARTITIONS; partition++)
      this.#keepRow(partition, rowsBefore, indexNow, newcomers)
  }

  /** Ranks the rows that `keep` has not filled, and returns all rows. */
  finish(): Uint16Array {
    const { rows, ranks } = this
    // A single member holds every partition, and its index is 0.
    if (this.#draws.length <= 1) return rows.fill(0)
    for (let partition = 0; partition < PARTITIONS; partition++)
      if (rows[partition * ranks] === UNASSIGNED) this.#rankRow(partition)
    return rows
  }

  #rankRow(partition: number): void {
    const { idLows, idHighs, weights, sites, siteCount } = this.#members
    const { rows, ranks } = this
    const draws = this.#draws
    const scores = this.#scores
    const lastPartitionOfSite = this.#lastPartitionOfSite
    const count = draws.length
    for (let member = 0; member < count; member++) {
      const draw = drawOf(idLows[member] as number, idHighs[member] as number, partition)
      draws[member] = draw
      scores[member] = this.#hasEqualWeights ? draw : weigh(draw, weights[member] as number)
    }
    for (let rank = 0; rank < ranks; rank++) {
      // Not destructured from an array, which would take most of the loop's time until V8 has optimized it.
      let best = 0
      let bestScore = RANKED
      let isBestAtNewSite = false
      for (let member = 0; member < count; member++) {
        const score = scores[member] as number
        // The common case. A lower score wins only at a new site, and after `siteCount` ranks there is none left.
        if (score === RANKED || (score < bestScore && (isBestAtNewSite || rank >= siteCount))) continue
        const isAtNewSite = lastPartitionOfSite[sites[member] as number] !== partition
        if (isAtNewSite !== isBestAtNewSite) {
          if (isBestAtNewSite) continue
        } else if (score < bestScore) continue
        // Two draws can round to the same score. The higher draw then wins, and after that the smaller id.
        else if (score === bestScore && (draws[member] as number) <= (draws[best] as number)) continue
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
   * Copies one row, or marks it to be ranked again. A newcomer can enter a row only if it outscores a replica, or if it
   * adds a new site while two replicas share one.
   */
  #keepRow(partition: number, rowsBefore: Uint16Array, indexNow: Uint16Array, newcomers: readonly number[]): void {
    const { idLows, idHighs, weights, sites } = this.#members
    const { rows, ranks } = this
    const first = partition * ranks
    const end = first + ranks
    let needsRanking = false
    for (let at = first; at < end; at++) {
      rows[at] = indexNow[rowsBefore[at] as number] as number
      needsRanking ||= rows[at] === UNASSIGNED
    }
    for (let i = 0; i < newcomers.length && !needsRanking; i++) {
      const member = newcomers[i] as number
      const weight = weights[member] as number
      const draw = drawOf(idLows[member] as number, idHighs[member] as number, partition)
      let isAtNewSite = true
      let areSitesShared = false
      for (let at = first; at < end; at++) {
        const replica = rows[at] as number
        const otherWeight = weights[replica] as number
        const otherDraw = drawOf(idLows[replica] as number, idHighs[replica] as number, partition)
        // With equal weights, comparing the draws is enough, and costs a tenth of computing the scores.
        needsRanking ||=
          otherWeight === weight ? draw >= otherDraw : weigh(draw, weight) >= weigh(otherDraw, otherWeight)
        if (sites[replica] === sites[member]) isAtNewSite = false
        for (let other = first; other < at; other++)
          if (sites[rows[other] as number] === sites[replica]) areSitesShared = true
      }
      needsRanking ||= isAtNewSite && areSitesShared
    }
    if (needsRanking) rows[first] = UNASSIGNED
  }
}
