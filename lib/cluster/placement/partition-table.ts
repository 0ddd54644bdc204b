/**
 * The placement table: the primary and the backups of each partition. It is a pure function of the members, so members
 * with the same view compute the same table (placement.md S1).
 *
 * Each partition has a row of members, ordered by rank. Rank 0 is the primary, the member with the highest score
 * (`rendezvous.ts`). Each further rank goes to the highest score at a *site* that has no replica yet, or to the highest
 * remaining score once every site has one. A member's site is its zone, or its host if it has no zone or if all members
 * are in the same zone.
 *
 * When the primary departs, the first backup normally takes over, and already has the data. The exception is another
 * member at the primary's site that outscores this backup. It becomes primary without any records, and fetches them
 * from the others.
 *
 * The ranking is greedy, so the first k ranks do not depend on the length of the row, and caches with different numbers
 * of backups can share one table. Members with weight 0 get no partitions. Ties go to the smaller id.
 *
 * All rows are stored in one typed array, as indices into the members sorted by id.
 */
import { assert } from '../../base/assert.ts'
import { hash52, hash64, PARTITIONS, type Salt } from './hash.ts'
import { type RankedMembers, Ranking, UNASSIGNED } from './ranking.ts'

/** With fewer members, one change affects a third of the rows or more, so reusing rows does not pay. */
const MEMBERS_MIN_FOR_REUSE = 12

export interface Placed {
  readonly id: string
  /** The id by which the member is ranked. A successor that inherits it gets the same partitions. Defaults to `id`. */
  readonly placementId?: string | undefined
  /**
   * The share of the partitions, in proportion to other members. 0 means no partitions. It is finite and never
   * negative.
   */
  readonly weight: number
  readonly zone?: string | undefined
  readonly host: string
}

export class PartitionTable {
  /** The length of a row. It is shorter than the number of replicas if there are too few members. */
  readonly ranks: number
  /** The ids of the data members, sorted. */
  readonly ids: readonly string[]
  /** See `digestOf`. */
  readonly digest: number
  /** For each member, everything that affects its ranks, as a string to compare with the next table. */
  readonly #signatures: readonly string[]
  readonly #rows: Uint16Array
  readonly #indexOf: ReadonlyMap<string, number>
  readonly #replicaIds = new Array<readonly string[] | undefined>(PARTITIONS)
  /** The results of `countUpTo`, by member and rank. */
  readonly #counts = new Map<number, number>()

  /** Use `buildTable` instead. `rows` has `ranks` member indices for each partition. */
  constructor(members: readonly Placed[], ranks: number, rows: Uint16Array) {
    assert(rows.length === PARTITIONS * ranks, 'a table has a row for each partition')
    this.ids = members.map(({ id }) => id)
    this.ranks = ranks
    this.digest = digestOf(members)
    this.#signatures = signaturesOf(members)
    this.#rows = rows
    this.#indexOf = new Map(this.ids.map((id, index) => [id, index]))
  }

  /** True if the member is a data member in this table. */
  has(id: string): boolean {
    return this.#indexOf.has(id)
  }

  /** Passes the rows of this table to the ranking of the next one, unless ranking from scratch is faster. */
  passRowsTo(ranking: Ranking, members: readonly Placed[]): void {
    if (ranking.ranks !== this.ranks || members.length < MEMBERS_MIN_FOR_REUSE) return
    const indexBefore = new Map(this.#signatures.map((signature, index) => [signature, index]))
    const indexNow = new Uint16Array(this.#signatures.length).fill(UNASSIGNED)
    const changed: number[] = []
    for (const [index, signature] of signaturesOf(members).entries()) {
      const was = indexBefore.get(signature)
      if (was === undefined) changed.push(index)
      else indexNow[was] = index
    }
    // Each new or changed member has to be checked against every row, which pays only if there are few.
    if (changed.length * (this.ranks + 1) <= members.length) ranking.keep(this.#rows, indexNow, changed)
  }

  /** The id of the primary. Undefined if there is no data member. */
  primary(partition: number): string | undefined {
    return this.ranks === 0 ? undefined : this.ids[this.#rows[partition * this.ranks] as number]
  }

  /** The id of the member with this rank, or undefined. It is faster than `replicas` for many partitions. */
  replicaAt(partition: number, rank: number): string | undefined {
    return rank < this.ranks ? this.ids[this.#rows[partition * this.ranks + rank] as number] : undefined
  }

  /** The ids of all replicas by rank: the primary, then the backups. Do not change the array. */
  replicas(partition: number): readonly string[] {
    const known = this.#replicaIds[partition]
    if (known !== undefined) return known
    const ids: string[] = []
    for (let rank = 0; rank < this.ranks; rank++) ids.push(this.replicaAt(partition, rank) as string)
    this.#replicaIds[partition] = ids
    return ids
  }

  /** The partitions whose primary is this member. */
  partitionsOf(id: string): number[] {
    const partitions: number[] = []
    const index = this.#indexOf.get(id)
    const rows = this.#rows
    const ranks = this.ranks
    if (index === undefined) return partitions
    for (let partition = 0, at = 0; at < rows.length; partition++, at += ranks)
      if (rows[at] === index) partitions.push(partition)
    return partitions
  }

  /** The number of partitions in which the member is the primary, or a backup up to this rank. */
  countUpTo(id: string, rankMax: number): number {
    const index = this.#indexOf.get(id)
    if (index === undefined) return 0
    const key = index * this.ranks + Math.min(rankMax, this.ranks - 1)
    const isCounted = (member: number, at: number): boolean => member === index && at % this.ranks <= rankMax
    const count = this.#counts.get(key) ?? this.#rows.filter(isCounted).length
    this.#counts.set(key, count)
    return count
  }

  /**
   * Calls `visit`, in order, for each partition whose primary differs from that in `before`. Changes of backups are
   * ignored, because only the primary has authority over a partition.
   */
  eachMoved(
    before: PartitionTable,
    visit: (partition: number, from: string | undefined, to: string | undefined) => void
  ): void {
    const rows = this.#rows
    const rowsBefore = before.#rows
    const ranks = this.ranks
    const ranksBefore = before.ranks
    // Compare indices, which is cheaper than comparing string ids.
    const indexNow = Int32Array.from(before.ids, id => this.#indexOf.get(id) ?? -1)
    for (let partition = 0; partition < PARTITIONS; partition++) {
      const was = rowsBefore[partition * ranksBefore]
      const is = rows[partition * ranks]
      const isSame = was === undefined ? is === undefined : indexNow[was] === is
      if (!isSame) visit(partition, before.primary(partition), this.primary(partition))
    }
  }

  /** 0 for the primary, 1 for the first backup, and so on; -1 for a member that is no replica. */
  rankOf(id: string, partition: number): number {
    const index = this.#indexOf.get(id)
    if (index === undefined) return -1
    const start = partition * this.ranks
    for (let rank = 0; rank < this.ranks; rank++) if (this.#rows[start + rank] === index) return rank
    return -1
  }
}

/**
 * A hash of the data members: equal digests mean equal tables. A large mesh goes through many views, and a digest is
 * much cheaper than a table.
 */
export function digestOf(members: readonly Placed[]): number {
  let sum = 0
  for (const member of members) if (member.weight > 0) sum = (sum + digestOfMember(member)) % 2 ** 52
  return sum
}

const digests = new WeakMap<Placed, number>()

function digestOfMember(member: Placed): number {
  const { id, placementId = id, weight, zone, host } = member
  const known = digests.get(member)
  if (known !== undefined) return known
  const digest = hash52(JSON.stringify([id, placementId, weight, zone, host]))
  digests.set(member, digest)
  return digest
}

/**
 * Builds the table for these members. `replicaCount` is the largest number of replicas of any cache. `before` is an
 * earlier table with the same salt, whose rows are reused where possible. It does not affect the result.
 */
export function buildTable(
  members: readonly Placed[],
  salt: Salt,
  replicaCount: number,
  before?: PartitionTable
): PartitionTable {
  const placed = dataMembersOf(members)
  assert(placed.length < UNASSIGNED, 'a mesh has fewer than 65,535 data members')
  const ranking = new Ranking(rankedMembersOf(placed, salt), Math.min(replicaCount, placed.length))
  before?.passRowsTo(ranking, placed)
  return new PartitionTable(placed, ranking.ranks, ranking.finish())
}

function dataMembersOf(members: readonly Placed[]): readonly Placed[] {
  return members.filter(({ weight }) => weight > 0).sort((a, b) => (a.id < b.id ? -1 : 1))
}

function signaturesOf(members: readonly Placed[]): string[] {
  const sites = siteNamesOf(members)
  return members.map(({ id, placementId = id, weight }, index) =>
    JSON.stringify([id, placementId, weight, sites[index]])
  )
}

function rankedMembersOf(placed: readonly Placed[], salt: Salt): RankedMembers {
  const hashes = placed.map(({ id, placementId = id }) => hash64(placementId, salt))
  const siteNames = siteNamesOf(placed)
  const numbers = new Map([...new Set(siteNames)].map((name, number) => [name, number]))
  return {
    idLows: Int32Array.from(hashes, ({ low }) => low),
    idHighs: Int32Array.from(hashes, ({ high }) => high),
    weights: Float64Array.from(placed, ({ weight }) => weight),
    sites: Uint16Array.from(siteNames, name => numbers.get(name) as number),
    siteCount: numbers.size
  }
}

/** The site of each member: its zone, or its host if it has no zone or if all members are in the same zone. */
export function siteNamesOf(placed: readonly Placed[]): string[] {
  const isOneZone = new Set(placed.map(({ zone }) => zone)).size === 1
  return placed.map(({ zone, host }) => (isOneZone || zone === undefined ? `host ${host}` : `zone ${zone}`))
}
