/**
 * Decides when this member takes partitions over, and with which epoch (replication.md P1, P3). The steps of a single
 * takeover are in `state/partition.ts`, and `takeover-queue.ts` spreads a large one over time.
 */
import type { PeerId } from '../base/ports/transport.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'
import { stampOf } from '../store/version.ts'
import { isBefore, isSameEpoch, type NewEpoch } from './state/history.ts'
import type { Partition } from './state/partition.ts'
import { TakeoverQueue } from './takeover-queue.ts'

/**
 * How long a new primary waits for replies before it begins without the silent members, except for the previous
 * primary. The wait is a chain of short timers, so a process whose event loop was blocked still has most of the time
 * left to read the replies.
 */
const SILENT_MS = 250
const SILENT_STEPS = 5
const RETAKE_MS = 10

export interface TakeoverSchedulerDeps extends Pick<Context, 'self' | 'clock' | 'meshClock' | 'topology'> {
  readonly store: Pick<Store, 'setRole'>
  readonly partitionAt: (number: number) => Partition
  /** The partitions in which this member is first in rank, and that are not complete. */
  readonly syncing: ReadonlySet<Partition>
}

export class TakeoverScheduler {
  /** The highest epoch stamp that this member has seen. */
  lastEpochStamp = 0
  readonly #deps: TakeoverSchedulerDeps
  readonly #queue: TakeoverQueue
  /** This member was restored from files or has stalled, and has not finished syncing since. */
  #isReturning = false
  #isRetakeDue = false
  #isStopped = false

  constructor(deps: TakeoverSchedulerDeps) {
    this.#deps = deps
    this.#queue = new TakeoverQueue({
      clock: deps.clock,
      countOthers: () => deps.topology.members().length - 1,
      isAwaitingReplies: number => this.#isAwaitingReplies(deps.partitionAt(number))
    })
  }

  stop(): void {
    this.#isStopped = true
    this.#queue.stop()
  }

  /** Lets a partition skip the queue, because a call is blocked on it. */
  prioritize(number: number): void {
    this.#queue.prioritize(number)
  }

  /** Cancels a queued takeover, because another member is first in rank now. */
  lose(number: number): void {
    this.#queue.remove(number)
  }

  /** Takes over the partitions that a new table assigns to this member. Some of them may be queued. */
  win(won: readonly number[], apartFromMs: number, isFirst: boolean): void {
    const { topology, self, partitionAt, store } = this.#deps
    // After a restart, all records of a member count as copies. If it is full, it would drop a queued partition, and so
    // would its full backup, so these partitions get their role at once. The others remain copies while they are
    // queued, because their previous primary may still send changes.
    for (const number of won) if (partitionAt(number).isDoubted) store.setRole(number, true)
    const next = topology.nextTable()
    const kept = won.filter(number => next.primary(number) === self)
    const passing = kept.length === won.length ? [] : won.filter(number => next.primary(number) !== self)
    // Requests share a message only if their partitions have the same epoch, so all slices use one.
    let epoch = this.nextEpoch(apartFromMs)
    this.#queue.add(kept, passing, numbers => {
      const isOutdated = numbers.some(number => !isBefore(partitionAt(number).promised, epoch))
      if (isOutdated) epoch = this.nextEpoch(apartFromMs)
      this.#begin(numbers, epoch, this.#othersWithRecords(isFirst))
    })
    const others = this.#othersWithRecords(isFirst)
    for (const number of won) if (this.#queue.has(number)) partitionAt(number).postpone(others)
  }

  /** Takes these partitions over in a new epoch now, bypassing the queue. */
  take(numbers: readonly number[]): void {
    this.#begin(numbers, this.nextEpoch(this.#deps.meshClock.now()), this.#othersWithRecords(false))
  }

  #begin(numbers: readonly number[], epoch: NewEpoch, others: readonly PeerId[]): void {
    const { store, partitionAt } = this.#deps
    for (const number of numbers) {
      this.#queue.remove(number)
      store.setRole(number, true)
      partitionAt(number).take(epoch, others)
    }
    if (others.length > 0) this.#proceedAfter(SILENT_STEPS, numbers.map(partitionAt), epoch)
  }

  /**
   * After `steps` timers, begins the epoch without the members that are still silent. Partitions that have to wait
   * longer are checked again at each further step.
   */
  #proceedAfter(steps: number, partitions: readonly Partition[], epoch: NewEpoch): void {
    this.#deps.clock.after(SILENT_MS / SILENT_STEPS, () => {
      if (steps > 1) return this.#proceedAfter(steps - 1, partitions, epoch)
      const waiting: Partition[] = []
      for (const partition of partitions) {
        if (!isSameEpoch(partition.promised, epoch)) continue
        if (!this.#awaitsPreviousPrimary(partition) && !this.#awaitsNewerLog(partition)) partition.logRecovery.choose()
        // Keep checking: the member whose log is being copied may lose its link, and then counts as silent again.
        if (partition.role === 'taking' && !this.#isStopped) waiting.push(partition)
      }
      if (waiting.length > 0) this.#proceedAfter(1, waiting, epoch)
    })
  }

  /**
   * A previous primary whose event loop is blocked may have acknowledged writes that no other member has yet. Beginning
   * without them would make reads go back in time.
   */
  #awaitsPreviousPrimary({ number, role, progressTracker, logRecovery }: Partition): boolean {
    const { topology } = this.#deps
    const previous = logRecovery.previousPrimary
    const isSilent = role === 'taking' && progressTracker.find(previous)?.phase === 'requested'
    return isSilent && !topology.isSuspect(previous) && topology.movingMs(number) > 0
  }

  /**
   * A log from files or from before a stall does not show who has led the partition since. Any member may then have
   * newer records, so each must reply or be declared dead (replication.md P3). A member without files may copy such a
   * log while the members of the previous mesh are leaving, so it waits for those (persistence.md D3).
   */
  #awaitsNewerLog({ isDoubted, progressTracker }: Partition): boolean {
    const { awaited } = progressTracker
    return (
      (isDoubted && this.#isReturning && awaited.some(id => this.mayHaveBeenPrimary(id))) ||
      awaited.some(id => this.#isOfPreviousMesh(id))
    )
  }

  /** When a mesh starts, members without partitions are queried too, but they have never been primary. */
  mayHaveBeenPrimary(peer: PeerId): boolean {
    return this.#deps.topology.membersWithRecords().includes(peer)
  }

  #isOfPreviousMesh(peer: PeerId): boolean {
    const { topology } = this.#deps
    const record = topology.recordOf(peer)
    return record?.status === 'leaving' && record.servesSinceMs < topology.servesSinceMs() && !topology.isCutOff(peer)
  }

  /**
   * Replies are pending, and all from responsive members. Waiting for a silent one would delay each slice by `SILENT_MS`.
   */
  #isAwaitingReplies({ role, progressTracker }: Partition): boolean {
    const { awaited } = progressTracker
    return role === 'taking' && awaited.length > 0 && awaited.every(id => this.#deps.topology.isResponsive(id))
  }

  /**
   * Returns an epoch above all that this member has seen. The clock alone is not enough, because a newcomer may have
   * begun an epoch with a clock that runs ahead.
   */
  nextEpoch(apartFromMs: number): NewEpoch {
    const { meshClock, self } = this.#deps
    this.lastEpochStamp = Math.max(this.lastEpochStamp + 1, Math.ceil(stampOf(meshClock.now())))
    return { stamp: this.lastEpochStamp, member: self, apartFrom: stampOf(apartFromMs) }
  }

  /** At the start of a mesh, any member may have files. */
  #othersWithRecords(isFirst: boolean): PeerId[] {
    const { topology, self } = this.#deps
    const ids = isFirst ? topology.members().map(({ id }) => id) : topology.membersWithRecords()
    return ids.filter(id => id !== self)
  }

  /** A log was restored from the files. `stamp` is that of its last epoch. */
  restored(stamp: number): void {
    this.#isReturning = true
    this.observeEpoch(stamp)
  }

  /** This member has stalled, and the others have continued without it. */
  stalled(): void {
    this.#isReturning = true
  }

  /** All partitions of this member have finished syncing, so later takeovers need not wait for its earlier absence. */
  completed(): void {
    this.#isReturning = false
  }

  observeEpoch(stamp: number): void {
    this.lastEpochStamp = Math.max(stamp, this.lastEpochStamp)
  }

  /**
   * The peer has refused this member's epoch. Resigns, syncs the view, and retries if this member is still first in
   * rank.
   */
  contested(partition: Partition, peer: PeerId): void {
    partition.resign()
    void this.#deps.topology.syncViewWith(peer).then(() => this.#retakeSoon())
  }

  #retakeSoon(): void {
    if (this.#isRetakeDue) return
    this.#isRetakeDue = true
    this.#deps.clock.after(RETAKE_MS, () => {
      this.#isRetakeDue = false
      this.retake()
    })
  }

  /** Takes over again the partitions in which this member is first in rank, but has resigned to a higher epoch. */
  retake(): void {
    if (this.#isStopped) return
    const resigned = [...this.#deps.syncing]
      .filter(({ number, role }) => role === 'follower' && !this.#queue.has(number))
      .map(({ number }) => number)
      .sort((a, b) => a - b)
    if (resigned.length > 0) this.take(resigned)
  }
}
