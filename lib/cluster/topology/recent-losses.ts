/**
 * Members that were lost at about the same time, and the keys that only they held (requests.md Q8).
 *
 * A crash and a split look the same from here. After a crash the records are gone. After a split they are still on the
 * other side:
 *
 *   1. A and B hold k, a list that has grown for a month. This member is cut off alone.
 *   2. An `update` of k finds nothing here, and writes a new list.
 *   3. The split heals. The new list is the later value, and replaces the old one.
 *
 * So a key whose replicas are all lost is unknown for a minute, and not absent. Writes that depend on the old value are
 * refused until one of the replicas is back. The crash of one member makes no key with a backup unknown. If the hosts of
 * all replicas refuse a connection, the processes have exited. Then nothing comes back, and the key is absent.
 *
 * A member that leaves counts as lost too, unless it says that others have all its records. A primary that hangs makes no
 * new copies, so the leaving backup may take the only other one with it.
 *
 * A stall counts as a loss too, because others have gone on without the member. If they are lost before it has caught up,
 * its records are no better than none, and neither are the copies that it makes. So a key with an older record is unknown:
 *
 *   - if the replicas are lost that the key had without this member
 *   - at this member, if nobody answers, or as many are lost as are here. Those that are here may have stalled too.
 *
 * After the end of all processes, some may come back from the disk sooner than others. Until as many are here as before,
 * a key that has no value here may have one on a disk that is still missing. So it is unknown too.
 *
 * A member that joins later has not seen the loss. The others tell it when it asks them for a partition.
 *
 * Not promised: a majority that stalled together trusts its old records, and so does a machine whose clocks were paused.
 * After a minute all of this expires, and only `minMembers` protects against it.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { stampOf } from '../../store/version.ts'
import type { MemberRecord } from '../membership/view.ts'
import { PARTITIONS } from '../placement/hash.ts'
import type { PartitionTable } from '../placement/partition-table.ts'
import { BACKUPS_MAX } from '../rpc/fields.ts'
import type { LostHolders, Stall } from '../rpc/partition-messages.ts'

/** Losses that are further apart do not count together. By then the remaining replicas have made new backups. */
const TOGETHER_MS = 10_000
/** A restarted switch or firewall is back by then. A member that is still missing has most likely crashed. */
const UNKNOWN_MS_MAX = 60_000
/** A member becomes a suspect without a new table. That takes 2.5 s, so an answer may lag behind by this much. */
const ANSWER_MS = 100
const NEVER = Number.NEGATIVE_INFINITY

export interface RecentLossesDeps {
  readonly self: PeerId
  readonly minMembers: number
  /** True if the peer is dead or unknown, or has left. */
  readonly hasDeparted: (peer: PeerId) => boolean
  /** A second lost member may not count as dead yet. */
  readonly isSuspect: (peer: PeerId) => boolean
  /** Its process has left, or has certainly exited. */
  readonly hasExited: (peer: PeerId) => boolean
  /** The members that have partitions. One that still reads its files has brought nothing back yet. */
  readonly countMembers: () => number
  readonly sinceStallMs: () => number
  /** This member may have declared a death so much later, because it was starved (membership.md M4). */
  readonly deathDelayMs: () => number
  readonly nowMs: () => number
}

/** A key whose old value somebody needs. */
export interface Wanted {
  readonly partition: number
  readonly backups: number
  /** The version in this member, or 0. */
  readonly stamp: number
  /** Any value that other members hold has expired by then. */
  readonly lifeMs: number
  readonly isPersisted: boolean
}

type Placement = Pick<PartitionTable, 'replicas'>

interface Departure {
  /**
   * Each table names holders of a key, and the loss of any such group counts:
   *   - the last table with the member. After a stall, this member is left out
   *   - the table of its earlier departure, if it was back only briefly
   *   - the table without the dead members that have just come back, because they may not have caught up
   */
  readonly tables: readonly Placement[]
  readonly atMs: number
  /** It counts together with a stall of this member. */
  readonly isAfterStall: boolean
  /** When the member got its place again. */
  backMs?: number
}

export class RecentLosses {
  readonly #deps: RecentLossesDeps
  /** The data members that have departed with their records in the last 70 s. */
  readonly #departures = new Map<PeerId, Departure>()
  /** The losses that other members have told, by `groupOf`. */
  readonly #told = new Map<number, LostHolders>()
  /** When this member got its place in the table. */
  #joinedMs = NEVER
  /** When the last stall ended, of this member or of another one. */
  #wokeMs = NEVER
  /** No member has answered since the stall of this one. */
  #isLeftBehind = false
  /** The table without the dead members that have come back. It counts until 10 s after `#wokeMs`. */
  #beforeReturn: PartitionTable | undefined
  /** `mayBeReplaced` is false from this version on. */
  wokeStamp = 0
  /** The answers of `mayBeReplaced`, by `groupOf`. Each read of an older record asks, and each lost member costs time. */
  readonly #answers = new Map<number, boolean>()
  #answersUntilMs = NEVER
  /** The members before the end of all, and when this one came back from its disk. */
  #restart = { members: 0, backMs: NEVER }

  constructor(deps: RecentLossesDeps) {
    this.#deps = deps
  }

  get #togetherMs(): number {
    return TOGETHER_MS + this.#deps.deathDelayMs()
  }

  // ── losses and stalls that this member sees ──

  /** `hasReturned`: one of the new members counted as dead. */
  tableChanged(before: PartitionTable, after: PartitionTable, hasReturned = false): void {
    // All are back from their disks. A member that goes from now on hands its records over, or is a loss like any other.
    if (after.ids.length >= this.#restart.members) this.#restart.members = 0
    const atMs = this.#deps.nowMs()
    this.#answers.clear()
    if (!before.has(this.#deps.self)) this.#joinedMs = atMs
    if (hasReturned) {
      this.#wakeAt(atMs)
      this.#beforeReturn ??= before
    }
    for (const [id, departure] of this.#departures) if (after.has(id)) departure.backMs ??= atMs
    for (const id of before.ids) if (!after.has(id)) this.#departed(id, before, atMs)
    for (const [group, lost] of this.#told) if (!this.#isStillLost(lost, after)) this.#told.delete(group)
  }

  #departed(id: PeerId, table: PartitionTable, atMs: number): void {
    const { self, minMembers, sinceStallMs } = this.#deps
    const earlier = this.#recent().get(id)
    const isSoonAfter = (sinceMs = NEVER): boolean => atMs - sinceMs <= this.#togetherMs
    const first = isSoonAfter(earlier?.backMs) ? earlier?.tables[0] : undefined
    const beforeReturn = isSoonAfter(this.#wokeMs) ? this.#beforeReturn : undefined
    const isAfterStall = sinceStallMs() <= this.#togetherMs
    // Without this member, a table of two has one holder for all keys. That is true only if the mesh had no third member,
    // and if `minMembers` has let the other one serve alone.
    const mayBeAlone = minMembers <= 1 && this.#lostAfterStall().every(other => other === id)
    const last = isAfterStall && (table.ids.length > 2 || mayBeAlone) ? without(self, table) : table
    const tables = [first, last, beforeReturn].filter(each => each !== undefined)
    this.#departures.set(id, { tables, atMs, isAfterStall })
  }

  /** The peer has left, and other members have all its records. */
  handedOver(peer: PeerId): void {
    this.#departures.delete(peer)
    this.#answers.clear()
  }

  /** This member trusts its view again after a stall. `isLeftBehind`: it has given up waiting for an answer. */
  woke(isLeftBehind: boolean): void {
    this.#isLeftBehind = isLeftBehind
    this.#wakeAt(this.#deps.nowMs() - this.#deps.sinceStallMs())
  }

  #wakeAt(wokeMs: number): void {
    if (wokeMs - this.#wokeMs > TOGETHER_MS) this.#beforeReturn = undefined
    this.#wokeMs = Math.max(this.#wokeMs, wokeMs)
    this.wokeStamp = stampOf(this.#wokeMs)
    this.#answers.clear()
  }

  /** This member came back from its disk. Before the end of all, the mesh had so many members. */
  cameBack(members: number): void {
    this.#restart = { members, backMs: this.#deps.nowMs() }
  }

  /** The mesh clock has gone back (clock.md C1). A time in the future would refuse writes for longer than a minute. */
  rewind(): void {
    const nowMs = this.#deps.nowMs()
    this.#joinedMs = Math.min(this.#joinedMs, nowMs)
    this.#restart.backMs = Math.min(this.#restart.backMs, nowMs)
    this.#wokeMs = Math.min(this.#wokeMs, nowMs)
    this.wokeStamp = Math.min(this.wokeStamp, stampOf(nowMs))
  }

  // ── losses and stalls that a new member is told ──

  /** This member has joined so recently that losses from before may still count. */
  get isNew(): boolean {
    return this.#leftMs(UNKNOWN_MS_MAX, this.#joinedMs) > 0
  }

  /** The losses in these partitions, for a new member that takes them. */
  lostIn(partitions: readonly number[]): LostHolders[] {
    const all: LostHolders[] = []
    const tables = [...this.#recent().values()].flatMap(({ tables }) => tables)
    const isLost = (id: PeerId): boolean => Number.isFinite(this.#lostAtMs(id))
    // Each group of holders has the first two replicas, and mostly one of them is here.
    const mayBeLost = (partition: number): boolean =>
      this.#told.size > 0 || tables.some(table => table.replicas(partition).slice(0, 2).every(isLost))
    for (const partition of partitions.filter(mayBeLost))
      for (let backups = 1; backups <= BACKUPS_MAX; backups++) {
        const lost = this.#lostHolders(partition, backups)
        if (lost !== undefined) all.push(lost)
      }
    return all
  }

  /** A new member gets the old records, so it must doubt them too. */
  lastStall(): Stall | undefined {
    const isRecent = this.#leftMs(UNKNOWN_MS_MAX, this.#wokeMs) > 0
    return isRecent ? { wokeMs: this.#wokeMs, lost: this.#lostAfterStall() } : undefined
  }

  heardStall({ wokeMs, lost }: Stall): void {
    const atMs = Math.min(wokeMs, this.#deps.nowMs())
    this.#wakeAt(atMs)
    for (const id of lost)
      if (!this.#departures.has(id)) this.#departures.set(id, { tables: [], atMs, isAfterStall: true })
  }

  /** Keeps the losses that another member has named. `table` is the own one. */
  heard(all: readonly LostHolders[], table: PartitionTable): void {
    this.#answers.clear()
    // A time in the future would refuse writes for longer than a minute.
    const nowMs = this.#deps.nowMs()
    for (const lost of all)
      if (lost.partition < PARTITIONS && this.#isStillLost(lost, table))
        this.#told.set(groupOf(lost.partition, lost.backups), { ...lost, atMs: Math.min(lost.atMs, nowMs) })
  }

  #isStillLost({ holders, atMs }: LostHolders, table: PartitionTable): boolean {
    return this.#leftMs(UNKNOWN_MS_MAX, atMs) > 0 && !holders.some(id => table.has(id))
  }

  // ── which keys are unknown ──

  /** True if others may have replaced this version during the stall, and none of them can be asked. */
  mayBeReplaced({ partition, backups, stamp }: Pick<Wanted, 'partition' | 'backups' | 'stamp'>): boolean {
    if (stamp >= this.wokeStamp) return false
    const nowMs = this.#deps.nowMs()
    if (nowMs >= this.#wokeMs + UNKNOWN_MS_MAX) this.wokeStamp = 0
    if (this.wokeStamp === 0) return false
    if (nowMs >= this.#answersUntilMs) {
      this.#answers.clear()
      this.#answersUntilMs = nowMs + ANSWER_MS
    }
    const group = groupOf(partition, backups)
    if (!this.#answers.has(group)) this.#answers.set(group, this.#lacksLaterWrites(partition, backups))
    return this.#answers.get(group) === true
  }

  /** True if the members that went on during the stall are out of reach. */
  #lacksLaterWrites(partition: number, backups: number): boolean {
    const isOnSmallerSide = this.#lostAfterStall().length >= Math.max(1, this.#deps.countMembers())
    if (this.#isLeftBehind || isOnSmallerSide) return true
    return this.isAnyCutOff() && this.#lostHolders(partition, backups) !== undefined
  }

  /** True if a data member was lost in the last minute, and may still serve on the other side of a split. */
  isAnyCutOff(): boolean {
    // Each write asks this.
    if (this.#departures.size + this.#told.size === 0) return false
    const { hasDeparted, hasExited } = this.#deps
    for (const [id, { atMs }] of this.#recent())
      if (hasDeparted(id) && !hasExited(id) && this.#leftMs(UNKNOWN_MS_MAX, atMs) > 0) return true
    for (const [group, { holders, atMs }] of this.#told) {
      if (!holders.every(hasExited) && this.#leftMs(UNKNOWN_MS_MAX, atMs) > 0) return true
      this.#told.delete(group)
    }
    return false
  }

  /** How long the value of a key stays unknown, or 0 if it is known. */
  unknownMs(wanted: Wanted): number {
    const { partition, backups, stamp, lifeMs, isPersisted } = wanted
    const sinceMs = [this.mayBeReplaced(wanted) ? this.#wokeMs : NEVER]
    if (stamp === 0) sinceMs.push(this.#lostHolders(partition, backups)?.atMs ?? NEVER)
    if (stamp === 0 && isPersisted && this.#areHoldersAway(backups)) sinceMs.push(this.#restart.backMs)
    return this.#leftMs(Math.min(UNKNOWN_MS_MAX, lifeMs), Math.max(...sinceMs))
  }

  /** True if so many members are still missing after a restart that they may be all holders of a key. */
  #areHoldersAway(backups: number): boolean {
    return this.#restart.members - this.#deps.countMembers() > backups
  }

  /** The holders that were lost last, if all were lost together and one of them may come back. */
  #lostHolders(partition: number, backups: number): LostHolders | undefined {
    // A cache without backups loses values with each crash.
    if (backups === 0) return undefined
    const { hasExited } = this.#deps
    const told = this.#told.get(groupOf(partition, backups))
    let latest = told === undefined || told.holders.every(hasExited) ? undefined : told
    for (const { tables, atMs } of this.#recent().values())
      for (const table of tables) {
        const holders = table.replicas(partition).slice(0, backups + 1)
        const lastMs = Math.max(atMs, ...holders.map(id => this.#lostAtMs(id)))
        if (lastMs - atMs <= this.#togetherMs && !holders.every(hasExited) && lastMs > (latest?.atMs ?? NEVER))
          latest = { partition, backups, holders, atMs: lastMs }
      }
    return latest
  }

  /** Members that have exited count too. Their changes are gone, but the older records here are still outdated. */
  #lostAfterStall(): PeerId[] {
    const lost: PeerId[] = []
    for (const [id, { isAfterStall }] of this.#recent()) if (isAfterStall && this.#deps.hasDeparted(id)) lost.push(id)
    return lost
  }

  /** Drops the departures that are over. Each has a table, and would slow down every update of a new key. */
  #recent(): Map<PeerId, Departure> {
    const overMs = this.#deps.nowMs() - TOGETHER_MS - UNKNOWN_MS_MAX
    for (const [id, { atMs }] of this.#departures) if (atMs <= overMs) this.#departures.delete(id)
    return this.#departures
  }

  /** Infinity if the member is not lost. */
  #lostAtMs(id: PeerId): number {
    const { hasDeparted, isSuspect, nowMs } = this.#deps
    if (hasDeparted(id)) return this.#departures.get(id)?.atMs ?? Number.POSITIVE_INFINITY
    return isSuspect(id) ? nowMs() : Number.POSITIVE_INFINITY
  }

  #leftMs(ms: number, sinceMs: number): number {
    return Math.max(0, sinceMs + ms - this.#deps.nowMs())
  }
}

function without(id: PeerId, table: Placement): Placement {
  return { replicas: partition => table.replicas(partition).filter(other => other !== id) }
}

/** All keys of one partition with one number of backups have the same holders. */
function groupOf(partition: number, backups: number): number {
  return backups * PARTITIONS + partition
}

/** Counts the members that have keys, or will have some after their start. Only these have files. */
export function countWithKeys(members: readonly MemberRecord[]): number {
  return members.filter(({ nextWeight }) => nextWeight > 0).length
}
