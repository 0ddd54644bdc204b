/**
 * Spreads a large takeover over several turns (PROTOCOL P3).
 *
 * A new primary asks each other member about each of its partitions. That makes about 4,096 questions in a mesh of any size,
 * because more members have fewer partitions each. The exception is a start of many members at once:
 *
 *   1. 300 members are about to take their weight. This one is the first, so it gets all partitions.
 *   2. It would ask 1.2 million questions in one turn.
 *   3. A moment later the others have their weight too, and this member keeps 14 partitions.
 *
 * So most partitions wait here, and are lost again before their turn comes. A partition for which a caller waits does not
 * wait itself.
 */
import type { Cancel, Clock } from '../ports/runtime.ts'

/** Partitions times members. So many questions take some milliseconds. */
const QUESTIONS_PER_SLICE_MAX = 16_384
const SLICE_EVERY_MS = 200

type Take = (partitions: readonly number[]) => void

export interface TakeoverQueueDeps {
  readonly clock: Pick<Clock, 'after' | 'defer'>
  /** The number of members that a new primary has to ask. */
  readonly countOthers: () => number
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
    const [all, size] = [kept.concat(passing), this.#sliceSize()]
    const count = all.length <= size ? size : Math.min(kept.length, size)
    for (const partition of all.slice(count)) this.#waiting.set(partition, take)
    take(all.slice(0, count))
    this.#sliceLater()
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

  #sliceLater(): void {
    this.#cancelSlice()
    if (this.#waiting.size === 0) return
    this.#cancelSlice = this.#deps.clock.after(SLICE_EVERY_MS, () => {
      this.#takeNow([...this.#waiting.keys()].slice(0, this.#sliceSize()))
      this.#sliceLater()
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

  #sliceSize(): number {
    return Math.ceil(QUESTIONS_PER_SLICE_MAX / Math.max(1, this.#deps.countOthers()))
  }
}
