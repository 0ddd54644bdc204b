/**
 * Spreads a large takeover over several turns (replication.md P3).
 *
 * A new primary requests the log state of each partition from every other member, and processes the partition when the
 * last reply arrives. For the 1,365 partitions of a third member, that would be one long turn, which blocks the reads
 * of all of them. Partitions are therefore taken in slices. One on which a call is blocked skips the queue.
 *
 * The pause after a slice grows with its number of queries. That helps when many members start at once:
 *
 *   1. 300 members are about to take their weight. This one is the first, so it gets all partitions.
 *   2. Taking them would need 1.2 million queries.
 *   3. A moment later the others have their weight too, and this member keeps 14 partitions.
 *
 * With the pauses, most partitions are reassigned while they are still queued, and cause no queries.
 */

import type { Cancel, Clock } from '../base/ports/runtime.ts'
import { PARTITIONS } from '../cluster/placement/hash.ts'

/** The limits keep a slice to a few milliseconds, even in a new process. A query is one partition at one member. */
const PARTITIONS_PER_SLICE_MAX = 128
const QUERIES_PER_SLICE_MAX = 16_384
const QUERIES_PER_MS = 80
const PAUSE_MS_MIN = 10

type Take = (partitions: readonly number[]) => void

export interface TakeoverQueueDeps {
  readonly clock: Pick<Clock, 'after' | 'defer'>
  /** The number of members that a new primary has to query. */
  readonly countOthers: () => number
  /** Whether replies about this partition are pending, and expected soon. */
  readonly isAwaitingReplies: (partition: number) => boolean
}

export class TakeoverQueue {
  readonly #deps: TakeoverQueueDeps
  readonly #waiting = new Map<number, Take>()
  readonly #urgent = new Set<number>()
  #cancelSlice: Cancel = () => {}

  constructor(deps: TakeoverQueueDeps) {
    this.#deps = deps
  }

  /**
   * Takes the first slice now, and queues the rest. `kept` are the partitions that this member will still have after
   * all pending joins. The `passing` ones are all queued, unless both lists fit into one slice.
   */
  add(kept: readonly number[], passing: readonly number[], take: Take): void {
    const all = kept.concat(passing)
    const size = this.#sliceSize()
    const count = all.length <= size ? size : Math.min(kept.length, size)
    for (const partition of all.slice(count)) this.#waiting.set(partition, take)
    const first = all.slice(0, count)
    take(first)
    this.#scheduleSliceAfter(first)
  }

  has(partition: number): boolean {
    return this.#waiting.has(partition)
  }

  /** Dequeues a partition that has been taken, or has another primary now. */
  remove(partition: number): void {
    this.#waiting.delete(partition)
  }

  /** Takes a queued partition at the end of this turn, because a call is blocked on it. */
  prioritize(partition: number): void {
    if (!this.#waiting.has(partition)) return
    if (this.#urgent.size === 0) this.#deps.clock.defer(() => this.#takeUrgent())
    this.#urgent.add(partition)
  }

  stop(): void {
    this.#cancelSlice()
    this.#waiting.clear()
  }

  #takeUrgent(): void {
    const urgent = [...this.#urgent]
    this.#urgent.clear()
    this.#takeNow(urgent)
  }

  /**
   * Schedules the next slice, for when the replies to the `last` one have arrived. Requests are cheap to send, but
   * replies are costly to process, and would otherwise pile up ahead of reads.
   */
  #scheduleSliceAfter(last: readonly number[]): void {
    const { clock, countOthers, isAwaitingReplies } = this.#deps
    this.#cancelSlice()
    if (this.#waiting.size === 0) return
    const pauseMs = Math.max(PAUSE_MS_MIN, (this.#sliceSize() * countOthers()) / QUERIES_PER_MS)
    this.#cancelSlice = clock.after(pauseMs, () => {
      if (last.some(isAwaitingReplies)) return this.#scheduleSliceAfter(last)
      const next = [...this.#waiting.keys()].slice(0, this.#sliceSize())
      this.#takeNow(next)
      this.#scheduleSliceAfter(next)
    })
  }

  /** Partitions that were won together share an epoch, and so a message to each member. */
  #takeNow(partitions: readonly number[]): void {
    for (const take of new Set(partitions.map(partition => this.#waiting.get(partition)))) {
      if (take === undefined) continue
      const together = partitions.filter(partition => this.#waiting.get(partition) === take)
      for (const partition of together) this.remove(partition)
      take(together)
    }
  }

  /** A member that is alone has nobody to query and no logs to compare, so it takes all partitions at once. */
  #sliceSize(): number {
    const others = this.#deps.countOthers()
    return others < 1 ? PARTITIONS : Math.min(PARTITIONS_PER_SLICE_MAX, Math.ceil(QUERIES_PER_SLICE_MAX / others))
  }
}
