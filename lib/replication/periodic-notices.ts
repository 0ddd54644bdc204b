/**
 * The things that a member tells others each second, because no change may come that would tell them:
 *
 * - its primaries hear of surplus records (replication.md P6), and of capacity for a copy that was given up (P7)
 * - all data members hear of range tombstones (T5)
 */
import { waitUntil } from '../base/async.ts'
import { getOrMake } from '../base/get-or-make.ts'
import type { PeerId } from '../base/ports/transport.ts'
import type { MemberRecord } from '../cluster/membership/view.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'
import type { FollowerStreams } from './follower-streams.ts'
import type { SentTombstones } from './sent-tombstones.ts'
import type { Partition } from './state/partition.ts'

/** So many members hear of new range tombstones in one tick. */
const TOLD_PER_TICK_MAX = 16
/** In a deploy, a full member may lack capacity for about a minute (`backup-pressure.ts`). */
const FULL_WARN_MS = 120_000
const FULL_QUIET_MS = 3_600_000

export interface PeriodicNoticesDeps extends Pick<Context, 'self' | 'clock' | 'outbox' | 'topology' | 'throttledLog'> {
  readonly store: Store
  readonly streams: FollowerStreams
  readonly sentTombstones: SentTombstones
  readonly partitionAt: (number: number) => Partition
}

export class PeriodicNotices {
  readonly #deps: PeriodicNoticesDeps
  /** The bytes of each partition that was given up, until there is capacity for them again. */
  readonly #bytesGivenUp = new Map<number, number>()
  #ticks = 0
  /** The last time at which this member had capacity for all of its copies. */
  #hadCapacityMs = 0

  constructor(deps: PeriodicNoticesDeps) {
    this.#deps = deps
  }

  givenUp(partition: number, bytes: number): void {
    this.#bytesGivenUp.set(partition, bytes)
  }

  tick(): void {
    this.#tellOfSurplus()
    this.#reportFreedCapacity()
    this.#warnIfFull()
    this.#tellOfTombstones(this.#nextInTurn())
  }

  /** Tells all data members of the range tombstones now. False if one of them has not answered in time. */
  async spreadTombstones(timeoutMs: number): Promise<boolean> {
    const { clock, topology, self } = this.#deps
    const lacksOne = this.#deps.sentTombstones.watch()
    const tellTheRest = (): boolean => {
      const rest = topology.dataMembers().filter(({ id }) => id !== self && !topology.isSuspect(id) && lacksOne(id))
      this.#tellOfTombstones(rest)
      return rest.length === 0
    }
    await waitUntil(clock, clock.monotonic() + timeoutMs, tellTheRest)
    return tellTheRest()
  }

  /** Each member hears of them with the next change, or now. */
  #tellOfTombstones(members: readonly MemberRecord[]): void {
    for (const { id } of members) this.#deps.streams.to(id)?.tellOfTombstones()
  }

  /** All data members, or the next ones of many. Otherwise each `clear` would make each two members talk within a second. */
  #nextInTurn(): readonly MemberRecord[] {
    const members = this.#deps.topology.dataMembers()
    if (members.length <= TOLD_PER_TICK_MAX) return members
    const first =
      (this.#ticks++ * TOLD_PER_TICK_MAX + members.findIndex(({ id }) => id === this.#deps.self)) % members.length
    return [...members, ...members].slice(first + 1, first + 1 + TOLD_PER_TICK_MAX)
  }

  /** Tells the primaries of records that this member need not keep. They may lack them. */
  #tellOfSurplus(): void {
    const { store, topology, self } = this.#deps
    const isFollowed = (partition: number): boolean => {
      const { isInSync, promised } = this.#deps.partitionAt(partition)
      const rank = topology.table().rankOf(self, partition)
      const needsAll = rank > 0 && store.countOf(partition, rank) === store.countOf(partition, 0)
      return needsAll && isInSync && promised.member === topology.primaryOf(partition)
    }
    const surplus = store.heldPartitions().filter(number => topology.primaryOf(number) !== self && !isFollowed(number))
    this.#tellPrimaries('surplus', surplus)
  }

  /**
   * A primary hears only with its next change that a copy was given up. Without a change, the copy would be missing for
   * good. Only partitions that fit are named. Others would push out further copies, without end.
   */
  #reportFreedCapacity(): void {
    let { backupCapacity } = this.#deps.store
    const fitting: number[] = []
    for (const [number, bytes] of this.#bytesGivenUp) {
      if (bytes > backupCapacity) continue
      this.#bytesGivenUp.delete(number)
      if (!this.#deps.partitionAt(number).log.isFull) continue
      backupCapacity -= bytes
      fitting.push(number)
    }
    this.#tellPrimaries('capacityFreed', fitting)
  }

  #warnIfFull(): void {
    const { clock, throttledLog } = this.#deps
    const { size } = this.#bytesGivenUp
    if (size === 0) this.#hadCapacityMs = clock.monotonic()
    else if (clock.monotonic() - this.#hadCapacityMs > FULL_WARN_MS)
      throttledLog.warn(
        { err: 'memory full', type: 'copies', code: 'CACHEMESH_BACKUP_MEMORY_FULL', quietMs: FULL_QUIET_MS },
        `this member has no capacity for the copies of ${size} partitions, so their values lack a backup: raise its memory, or give each host the same number of processes`
      )
  }

  #tellPrimaries(type: 'surplus' | 'capacityFreed', numbers: readonly number[]): void {
    const { topology, outbox, self } = this.#deps
    const byPrimary = new Map<PeerId, number[]>()
    for (const partition of numbers) {
      const primary = topology.primaryOf(partition)
      if (primary === undefined || primary === self) continue
      getOrMake(byPrimary, primary, () => []).push(partition)
    }
    for (const [primary, partitions] of byPrimary) outbox.post(primary, 0, { type, partitions })
  }
}
