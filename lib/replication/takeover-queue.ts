/**
 * Spreads a large takeover over several turns (replication.md P3).
 *
 * A new primary asks each other member about each of its partitions, and decides when the last answer comes. For the 1,365
 * partitions of a third member, that would be one long turn, and the reads of all of them would wait for its end. So the
 * partitions are taken in slices. A partition for which a caller waits does not wait itself.
 *
 * A slice with many questions is followed by a longer pause. That serves a start of many members at once:
 *
 *   1. 300 members are about to take their weight. This one is the first, so it gets all partitions.
 *   2. It would ask 1.2 million questions.
 *   3. A moment later the others have their weight too, and this member keeps 14 partitions.
 *
 * So most partitions wait here, and are lost again before their turn comes.
 */

import type { Cancel, Clock } from '../base/ports/runtime.ts'
import { PARTITIONS } from '../cluster/placement/hash.ts'

/** A slice takes some milliseconds, even in a new process. A question is one partition at one member. */
const PARTITIONS_PER_SLICE_MAX = 128
const QUESTIONS_PER_SLICE_MAX = 16_384
const QUESTIONS_PER_MS = 80
const PAUSE_MS_MIN = 10

type Take = (partitions: readonly number[]) => void

export interface TakeoverQueueDeps {
  readonly clock: Pick<Clock, 'after' | 'defer'>
  /** The number of members that a new primary has to ask. */
  readonly countOthers: () => number
  /** Members are about to answer the questions about this partition. */
  readonly isAsking: (partition: number) => boolean
}

export class TakeoverQueue {
  readonly #deps: TakeoverQueueDeps
  readonly #waiting = new Map<number, Take>()
  readonly #wanted = new Set<number>()
  #cancelSlice: Cancel = () => {}

  constructor(deps: TakeoverQueueDeps) {
    this.#deps = deps
  }

  /** The partitions that this member will have after all joins are `kept`. The others wait, unless all fit into a slice. */
  add(kept: readonly number[], passing: readonly number[], take: Take): void {
    const all = kept.concat(passing)
    const size = this.#sliceSize()
    const count = all.length <= size ? size : Math.min(kept.length, size)
    for (const partition of all.slice(count)) this.#waiting.set(partition, take)
    const first = all.slice(0, count)
    take(first)
    this.#sliceAfter(first)
  }

  has(partition: number): boolean {
    return this.#waiting.has(partition)
  }

  /** The partition is taken, or has another primary. */
  remove(partition: number): void {
    this.#waiting.delete(partition)
  }

  /** A caller waits for this partition, so it is taken at the end of this turn. */
  want(partition: number): void {
    if (!this.#waiting.has(partition)) return
    if (this.#wanted.size === 0) this.#deps.clock.defer(() => this.#takeWanted())
    this.#wanted.add(partition)
  }

  stop(): void {
    this.#cancelSlice()
    this.#waiting.clear()
  }

  #takeWanted(): void {
    const wanted = [...this.#wanted]
    this.#wanted.clear()
    this.#takeNow(wanted)
  }

  /** Questions are cheap, and answers are not. If the next slice did not wait for them, they would pile up before reads. */
  #sliceAfter(last: readonly number[]): void {
    const { clock, countOthers, isAsking } = this.#deps
    this.#cancelSlice()
    if (this.#waiting.size === 0) return
    const pauseMs = Math.max(PAUSE_MS_MIN, (this.#sliceSize() * countOthers()) / QUESTIONS_PER_MS)
    this.#cancelSlice = clock.after(pauseMs, () => {
      if (last.some(isAsking)) return this.#sliceAfter(last)
      const next = [...this.#waiting.keys()].slice(0, this.#sliceSize())
      this.#takeNow(next)
      this.#sliceAfter(next)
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

  /** A member that is alone asks nobody, and has nothing to decide. */
  #sliceSize(): number {
    const others = this.#deps.countOthers()
    return others < 1 ? PARTITIONS : Math.min(PARTITIONS_PER_SLICE_MAX, Math.ceil(QUESTIONS_PER_SLICE_MAX / others))
  }
}
