/**
 * When this member takes partitions over, and with which epoch. `partition.ts` has the steps of one takeover, and
 * `takeover-queue.ts` spreads many of them over time.
 */
import type { PeerId } from '../ports/transport.ts'
import type { Store } from '../store/store.ts'
import { stampOf } from '../store/version.ts'
import type { Context } from '../topology/context.ts'
import { isSameEpoch } from './history.ts'
import type { Partition } from './partition.ts'
import { TakeoverQueue } from './takeover-queue.ts'

/**
 * A new primary begins without the members that have not answered by then. It waits in parts, each in a turn of its own.
 * So a process that was blocked has still most of the time to read the answers.
 */
const SILENT_MS = 250
const SILENT_PARTS = 5
const RETAKE_MS = 10

export interface TakeoversDeps extends Pick<Context, 'self' | 'clock' | 'meshClock' | 'topology'> {
  readonly store: Pick<Store, 'setRole'>
  readonly partitionAt: (number: number) => Partition
  /** The partitions in which this member is first in rank, and that are not complete. */
  readonly syncing: ReadonlySet<Partition>
}

export class Takeovers {
  /** The highest stamp of an epoch that this member has heard of. */
  lastEpochStamp = 0
  readonly #deps: TakeoversDeps
  readonly #queue: TakeoverQueue
  #isRetakeDue = false
  #isStopped = false

  constructor(deps: TakeoversDeps) {
    this.#deps = deps
    this.#queue = new TakeoverQueue({
      clock: deps.clock,
      countOthers: () => deps.topology.members().length - 1,
      isAsking: number => this.#isAsking(deps.partitionAt(number))
    })
  }

  /** A silent member does not count, because it would hold up each slice for `SILENT_MS`. */
  #isAsking({ role, awaited }: Partition): boolean {
    return role === 'taking' && awaited.length > 0 && awaited.every(id => this.#deps.topology.isHealthy(id))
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
    const { topology, self } = this.#deps
    const next = topology.nextTable()
    const kept = won.filter(number => next.primary(number) === self)
    const passing = kept.length === won.length ? [] : won.filter(number => next.primary(number) !== self)
    this.#queue.add(kept, passing, numbers => this.take(numbers, apartFromMs, isFirst))
    const others = this.#othersWithRecords(isFirst)
    for (const number of won) if (this.#queue.has(number)) this.#deps.partitionAt(number).postpone(others)
  }

  /** Begins an epoch in these partitions now. */
  take(won: readonly number[], apartFromMs = this.#deps.meshClock.now(), isFirst = false): void {
    const { self, store, clock } = this.#deps
    const epoch = { stamp: this.#nextEpoch(), member: self, apartFrom: stampOf(apartFromMs) }
    const others = this.#othersWithRecords(isFirst)
    for (const partition of won) {
      this.#queue.remove(partition)
      store.setRole(partition, true)
      this.#deps.partitionAt(partition).take(epoch, others)
    }
    if (others.length === 0) return
    const begin = (): void => {
      for (const partition of won)
        if (isSameEpoch(this.#deps.partitionAt(partition).promised, epoch)) this.#deps.partitionAt(partition).late()
    }
    const wait = (parts: number): void => {
      clock.after(SILENT_MS / SILENT_PARTS, () => (parts === 1 ? begin() : wait(parts - 1)))
    }
    wait(SILENT_PARTS)
  }

  /** It is above all epochs that this member has heard of. A newcomer may have begun one with a clock that runs ahead. */
  #nextEpoch(): number {
    this.lastEpochStamp = Math.max(this.lastEpochStamp + 1, Math.ceil(stampOf(this.#deps.meshClock.now())))
    return this.lastEpochStamp
  }

  /** All data members, and those that are joining or leaving. At the start of a mesh, any member may have files. */
  #othersWithRecords(isFirst: boolean): PeerId[] {
    const { topology, self } = this.#deps
    const members = isFirst ? topology.members() : topology.dataMembers()
    const ids = new Set([...members.map(({ id }) => id), ...topology.nextTable().ids, ...topology.leavers()])
    ids.delete(self)
    return [...ids]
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
