/**
 * The view of a member: an immutable map of the members that it knows, with their state.
 *
 * Views merge in any order. Members that received the same records hold the same view, however often each record came.
 * The merge is commutative, associative and idempotent (membership.md M1).
 *
 * Two records of one member are ordered by incarnation, then alive < leaving < dead < left, then their other fields.
 * Only the member itself raises its incarnation, so it has the last word about itself.
 *
 * A view has two hashes. Each is the XOR of one digest per record, so a change costs one digest only.
 *
 *     hash       all that placement reads of the data members: equal hashes mean equal placement
 *     stateHash  all that is known of present members: equal hashes mean that there is nothing to sync
 */
import { getOrMake } from '../../base/get-or-make.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { hash52 } from '../placement/hash.ts'
import { MEMBERS_MAX } from '../rpc/fields.ts'
import type { MemberFields } from '../rpc/messages.ts'

export type MemberRecord = Omit<MemberFields, 'firstHand'>

const STATUS_RANK = { alive: 0, leaving: 1, dead: 2, left: 3 } as const

/**
 * A record of a departed member stays, so that an outdated "alive" does not bring the member back. The oldest go first.
 */
const DEPARTED_RECORDS_MAX = 1024
/** A view must fit into one view sync. */
const RECORDS_MAX = MEMBERS_MAX - DEPARTED_RECORDS_MAX
const ID_LETTERS = 6

export class View {
  readonly records: ReadonlyMap<PeerId, MemberRecord>
  readonly hash: number
  readonly stateHash: number
  #present: readonly MemberRecord[] | undefined
  #dataMembers: readonly MemberRecord[] | undefined
  #listening: readonly MemberRecord[] | undefined

  constructor(records: ReadonlyMap<PeerId, MemberRecord>, hash: number, stateHash: number) {
    this.records = records
    this.hash = hash
    this.stateHash = stateHash
  }

  get(id: PeerId): MemberRecord | undefined {
    return this.records.get(id)
  }

  present(): readonly MemberRecord[] {
    this.#present ??= [...this.records.values()].filter(isPresent)
    return this.#present
  }

  dataMembers(): readonly MemberRecord[] {
    this.#dataMembers ??= this.present().filter(isDataMember)
    return this.#dataMembers
  }

  /** Only these count for `minMembers`. A client, like the command `cachemesh`, must not complete a majority. */
  listening(): readonly MemberRecord[] {
    this.#listening ??= this.present().filter(({ status, addresses }) => status === 'alive' && addresses.length > 0)
    return this.#listening
  }

  /**
   * The one name of a member in logs, tables and metrics. Containers in the network of their machine may share host name
   * and process id, so the end of the id tells namesakes apart.
   */
  nameOf({ id, name }: MemberRecord): string {
    const hasNamesake = this.present().some(other => other.name === name && other.id !== id)
    return hasNamesake ? `${name}/${id.slice(-ID_LETTERS)}` : name
  }

  /** True if the other view lacks a data member of this one, or places it differently. */
  hasDataMemberBeyond(other: View): boolean {
    return this.dataMembers().some(member => placementDigest(member) !== placementDigest(other.get(member.id)))
  }

  /** Merges records into this view. Returns this very view if they change nothing. */
  with(...records: readonly MemberRecord[]): View {
    let merged: Map<PeerId, MemberRecord> | undefined
    let { hash, stateHash } = this
    for (const record of records) {
      const known = (merged ?? this.records).get(record.id)
      if (known === undefined ? (merged ?? this.records).size >= RECORDS_MAX : !supersedes(record, known)) continue
      merged ??= new Map(this.records)
      // Deleting first keeps the map in the order of the last change. So the oldest departed members can be dropped.
      merged.delete(record.id)
      merged.set(record.id, record)
      hash = xor(hash, xor(placementDigest(known), placementDigest(record)))
      stateHash = xor(stateHash, xor(presentDigest(known), presentDigest(record)))
    }
    return merged === undefined ? this : new View(withoutOldestDeparted(merged), hash, stateHash)
  }

  /** Forgets members that have departed. Both hashes stay, because they cover present members only. */
  without(departed: ReadonlySet<PeerId>): View {
    const records = new Map([...this.records].filter(([id, record]) => isPresent(record) || !departed.has(id)))
    return new View(records, this.hash, this.stateHash)
  }
}

export const NOBODY = new View(new Map(), 0, 0)

export function isPresent({ status }: Pick<MemberRecord, 'status'>): boolean {
  return status === 'alive' || status === 'leaving'
}

export function isPresentIn(view: View, id: string): boolean {
  const record = view.get(id)
  return record !== undefined && isPresent(record)
}

/** Two members without addresses cannot dial each other, and never get a link. */
export function canMeet(a: Pick<MemberRecord, 'addresses'>, b: Pick<MemberRecord, 'addresses'>): boolean {
  return a.addresses.length > 0 || b.addresses.length > 0
}

export function supersedes(a: MemberRecord, b: MemberRecord): boolean {
  if (a === b) return false
  if (a.incarnation !== b.incarnation) return a.incarnation > b.incarnation
  if (a.status !== b.status) return STATUS_RANK[a.status] > STATUS_RANK[b.status]
  return detailsText(a) > detailsText(b)
}

/** The difference between two views. A restarted member counts as one that left and one that joined. */
export interface ViewChanges {
  readonly departed: readonly MemberRecord[]
  /** Those of the departed that have said no goodbye. */
  readonly lost: readonly MemberRecord[]
  /** Those of the departed that have said goodbye without a weight: other members have all their records (replication.md P6). */
  readonly handedOver: readonly MemberRecord[]
  readonly joined: readonly MemberRecord[]
  /** Those of the joined that were lost, and whose process has gone on all the time. */
  readonly returned: readonly MemberRecord[]
}

export function changesBetween(before: View, after: View): ViewChanges {
  const lacks = (view: View, { id, instanceId }: MemberRecord): boolean =>
    !isPresentIn(view, id) || view.get(id)?.instanceId !== instanceId
  const departed = before.present().filter(record => lacks(after, record))
  const joined = after.present().filter(record => lacks(before, record))
  const hasHandedOver = ({ id, instanceId }: MemberRecord): boolean => {
    const last = after.get(id)
    return last?.status === 'left' && last.instanceId === instanceId && last.weight === 0
  }
  return {
    departed,
    lost: departed.filter(({ id }) => after.get(id)?.status !== 'left'),
    handedOver: departed.filter(hasHandedOver),
    joined,
    returned: joined.filter(({ id, instanceId }) => before.get(id)?.instanceId === instanceId)
  }
}

/** Records with equal digests are equal. The fields that it leaves out change only with the incarnation or the process. */
export function recordHashOf(record: MemberRecord): number {
  return getOrMake(digests, record, () =>
    hash52(JSON.stringify([record.id, record.incarnation, record.status, detailsText(record)]))
  )
}

const digests = new WeakMap<MemberRecord, number>()
const placementDigests = new WeakMap<MemberRecord, number>()

function presentDigest(record: MemberRecord | undefined): number {
  return record !== undefined && isPresent(record) ? recordHashOf(record) : 0
}

function placementDigest(record: MemberRecord | undefined): number {
  if (record === undefined || !isDataMember(record)) return 0
  return getOrMake(placementDigests, record, ({ id, instanceId, weight, placementId, zone, host }) =>
    hash52(JSON.stringify([id, instanceId, weight, placementId, zone, host]))
  )
}

function isDataMember(record: MemberRecord): boolean {
  return record.status === 'alive' && record.weight > 0
}

function detailsText(record: MemberRecord): string {
  const { instanceId, weight, nextWeight, placementId, zone, host, pid, name, addresses } = record
  return JSON.stringify([instanceId, weight, nextWeight, placementId, zone, host, pid, name, addresses])
}

/** XOR of two 52-bit numbers. The `^` operator cuts its operands to 32 bits. */
function xor(a: number, b: number): number {
  const high = Math.floor(a / 2 ** 32) ^ Math.floor(b / 2 ** 32)
  return high * 2 ** 32 + ((a ^ b) >>> 0)
}

function withoutOldestDeparted(records: Map<PeerId, MemberRecord>): Map<PeerId, MemberRecord> {
  if (records.size <= DEPARTED_RECORDS_MAX) return records
  const departed = [...records.values()].filter(record => !isPresent(record))
  for (const record of departed.slice(0, Math.max(0, departed.length - DEPARTED_RECORDS_MAX))) records.delete(record.id)
  return records
}
