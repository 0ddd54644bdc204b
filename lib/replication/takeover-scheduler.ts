/**
 * When this member takes partitions over, and with which epoch. `state/partition.ts` has the steps of one takeover, and
 * `takeover-queue.ts` spreads many of them over time.
 */
import type { PeerId } from '../base/ports/transport.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'
import { stampOf } from '../store/version.ts'
import { isBefore, isSameEpoch, type NewEpoch } from './state/history.ts'
import type { Partition } from './state/partition.ts'
import { TakeoverQueue } from './takeover-queue.ts'

/**
 * A new primary begins without the members that have not answered by then, except for the previous primary. It waits in
 * parts, each in a turn of its own. So a process that was blocked has still most of the time to read the answers.
 */
const SILENT_MS = 250
const SILENT_PARTS = 5
const RETAKE_MS = 10

export interface TakeoverSchedulerDeps extends Pick<Context, 'self' | 'clock' | 'meshClock' | 'topology'> {
  readonly store: Pick<Store, 'setRole'>
  readonly partitionAt: (number: number) => Partition
  /** The partitions in which this member is first in rank, and that are not complete. */
  readonly syncing: ReadonlySet<Partition>
}

export class TakeoverScheduler {
  /** The highest stamp of an epoch that this member has heard of. */
  lastEpochStamp = 0
  readonly #deps: TakeoverSchedulerDeps
  readonly #queue: TakeoverQueue
  /** This member is back from its files or from a stall, and has not heard all others since. */
  #isBack = false
  #isRetakeDue = false
  #isStopped = false

  constructor(deps: TakeoverSchedulerDeps) {
    this.#deps = deps
    this.#queue = new TakeoverQueue({
      clock: deps.clock,
      countOthers: () => deps.topology.members().length - 1,
      isAsking: number => this.#isAsking(deps.partitionAt(number))
    })
  }

  stop(): void {
    this.#isStopped = true
    this.#queue.stop()
  }

  /** A caller waits for this partition. */
  want(number: number): void {
    this.#queue.want(number)
  }

  /** Another member is first in rank now. */
  lose(number: number): void {
    this.#queue.remove(number)
  }

  /** The partitions are new here. Some of them may have to wait for their turn. */
  win(won: readonly number[], apartFromMs: number, isFirst: boolean): void {
    const { topology, self, partitionAt, store } = this.#deps
    // After a restart, a full member has only copies. It would drop a partition that waits, and so would its full backup.
    // Other partitions stay copies until their turn, because their previous primary may still send changes.
    for (const number of won) if (partitionAt(number).isDoubted) store.setRole(number, true)
    const next = topology.nextTable()
    const kept = won.filter(number => next.primary(number) === self)
    const passing = kept.length === won.length ? [] : won.filter(number => next.primary(number) !== self)
    // Questions share a message only if their partitions have one epoch. So all slices get the same.
    let epoch = this.nextEpoch(apartFromMs)
    this.#queue.add(kept, passing, numbers => {
      const isOutdated = numbers.some(number => !isBefore(partitionAt(number).promised, epoch))
      if (isOutdated) epoch = this.nextEpoch(apartFromMs)
      this.#begin(numbers, epoch, this.#othersWithRecords(isFirst))
    })
    const others = this.#othersWithRecords(isFirst)
    for (const number of won) if (this.#queue.has(number)) partitionAt(number).postpone(others)
  }

  /** Begins another epoch in these partitions now. */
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
    if (others.length > 0) this.#goOnAfter(SILENT_PARTS, numbers.map(partitionAt), epoch)
  }

  /** Begins the epoch without the members that are still silent after so many parts of the wait. */
  #goOnAfter(parts: number, partitions: readonly Partition[], epoch: NewEpoch): void {
    this.#deps.clock.after(SILENT_MS / SILENT_PARTS, () => {
      if (parts > 1) return this.#goOnAfter(parts - 1, partitions, epoch)
      const waiting: Partition[] = []
      for (const partition of partitions) {
        if (!isSameEpoch(partition.promised, epoch)) continue
        if (!this.#awaitsPreviousPrimary(partition) && !this.#awaitsNewerLog(partition)) partition.otherLogs.choose()
        // A member whose log is copied now may lose its link. Then it is silent again.
        if (partition.role === 'taking' && !this.#isStopped) waiting.push(partition)
      }
      if (waiting.length > 0) this.#goOnAfter(1, waiting, epoch)
    })
  }

  /** A blocked primary has confirmed writes that no other member has yet. Without them, reads would go back in time. */
  #awaitsPreviousPrimary({ number, role, progressTracker, otherLogs }: Partition): boolean {
    const { topology } = this.#deps
    const previous = otherLogs.previousPrimary
    const isSilent = role === 'taking' && progressTracker.find(previous)?.phase === 'asked'
    return isSilent && !topology.isSuspect(previous) && topology.movingMs(number) > 0
  }

  /**
   * A log from files or from before a stall does not name the member that has led the partition since. So any member may
   * have newer records, and each one must answer or be declared dead (replication.md P3). A member without files may copy such
   * a log while the members of the previous mesh leave, so it waits for those (persistence.md D3).
   */
  #awaitsNewerLog({ isDoubted, progressTracker }: Partition): boolean {
    const { awaited } = progressTracker
    return (
      (isDoubted && this.#isBack && awaited.some(id => this.mayHaveLed(id))) ||
      awaited.some(id => this.#isOfPreviousMesh(id))
    )
  }

  /** Members without keys are asked too when a mesh starts, but they have never been primary. */
  mayHaveLed(peer: PeerId): boolean {
    return this.#deps.topology.holders().includes(peer)
  }

  #isOfPreviousMesh(peer: PeerId): boolean {
    const { topology } = this.#deps
    const record = topology.recordOf(peer)
    return record?.status === 'leaving' && record.servesSinceMs < topology.servesSinceMs() && !topology.isCutOff(peer)
  }

  /** A silent member does not count, because it would hold up each slice for `SILENT_MS`. */
  #isAsking({ role, progressTracker }: Partition): boolean {
    const { awaited } = progressTracker
    return role === 'taking' && awaited.length > 0 && awaited.every(id => this.#deps.topology.isHealthy(id))
  }

  /** It is above all epochs that this member has heard of. A newcomer may have begun one with a clock that runs ahead. */
  nextEpoch(apartFromMs: number): NewEpoch {
    const { meshClock, self } = this.#deps
    this.lastEpochStamp = Math.max(this.lastEpochStamp + 1, Math.ceil(stampOf(meshClock.now())))
    return { stamp: this.lastEpochStamp, member: self, apartFrom: stampOf(apartFromMs) }
  }

  /** At the start of a mesh, any member may have files. */
  #othersWithRecords(isFirst: boolean): PeerId[] {
    const { topology, self } = this.#deps
    const ids = isFirst ? topology.members().map(({ id }) => id) : topology.holders()
    return ids.filter(id => id !== self)
  }

  /** A log with this last epoch has come back from the files. */
  restored(stamp: number): void {
    this.#isBack = true
    this.heardEpoch(stamp)
  }

  /** The others have gone on without this member while it was stalled. */
  woke(): void {
    this.#isBack = true
  }

  /** This member has partitions, and all of them are complete. Its absence makes no later takeover wait. */
  completed(): void {
    this.#isBack = false
  }

  heardEpoch(stamp: number): void {
    this.lastEpochStamp = Math.max(stamp, this.lastEpochStamp)
  }

  /** The peer has refused the epoch of this member. */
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

  /** This member is first in rank, and another one has had a higher epoch. */
  retake(): void {
    if (this.#isStopped) return
    const given = [...this.#deps.syncing]
      .filter(({ number, role }) => role === 'follower' && !this.#queue.has(number))
      .map(({ number }) => number)
      .sort((a, b) => a - b)
    if (given.length > 0) this.take(given)
  }
}
