import { Violation } from './checker.ts'
import type { Moment, Read } from './fresh-reads.ts'

interface EndedRead {
  readonly read: Read
  readonly value: number | undefined
  readonly ended: Moment
}

/**
 * Reads with `from: 'primary'` and no loader are linearizable: if one has found a value replaced or removed, no later
 * one returns that value, even while the change is still in flight. `fresh-reads.ts` checks the order against changes
 * that have resolved.
 *
 * Each value is written only once. So if it was stored before a read began, and that read returned something else, it
 * is gone for good.
 */
export class LinearizableReads {
  /** The `order` since which each value is known to have been stored. */
  readonly #storedSince = new Map<number, number>()
  /** By the name of the key. */
  readonly #reads = new Map<string, EndedRead[]>()

  /** The write of this value has resolved, or a read from the primary has returned it. */
  stored(value: number, now: Moment): void {
    if (!this.#storedSince.has(value)) this.#storedSince.set(value, now.order)
  }

  read(read: Read, value: number | undefined, now: Moment): void {
    const earlier = this.#reads.get(read.name) ?? []
    if (value !== undefined) this.#check(read, value, earlier)
    earlier.push({ read, value, ended: now })
    this.#reads.set(read.name, earlier)
  }

  #check({ name, what, began }: Read, value: number, earlier: readonly EndedRead[]): void {
    const storedSince = this.#storedSince.get(value) ?? Number.POSITIVE_INFINITY
    const newer = earlier.find(
      other => other.value !== value && storedSince < other.read.began.order && other.ended.order < began.order
    )
    if (newer === undefined) return
    throw new Violation(
      'reads from the primary are linearizable',
      `${what}, begun at ${began.ms}, returned ${value} of ${name}, but ${newer.read.what} had returned ${newer.value ?? 'no value'} in its place at ${newer.ended.ms}`
    )
  }
}
