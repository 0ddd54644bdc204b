import { LEASE_MS, Violation } from './checker.ts'

/** A moment of a history. Many things happen in the same virtual millisecond, so `order` decides which was first. */
export interface Moment {
  readonly order: number
  readonly ms: number
}

/** A write or an invalidation that has resolved. It outdates each value that existed before `order`. */
interface Change {
  readonly what: string
  readonly order: number
  readonly resolved: Moment
}

/**
 * No read returns a value older than a change that resolved before the read began (N3). It does not matter who answers:
 * a near copy, the primary, a backup or a load.
 *
 * Each value is a number that is written or loaded only once. It is older than a change if it existed before the change
 * began: its write had resolved, a read had returned it, or its loader had been called.
 *
 * The only excuse is a fault that the history announces. A read may then lag by one lease.
 */
export class FreshReads {
  readonly #nowMs: () => number
  readonly #existsSince = new Map<number, number>()
  /** By the name of the key, in the order in which they resolved. */
  readonly #changes = new Map<string, Change[]>()
  #order = 0
  #lagEndsMs = 0
  #isAffected: (name: string) => boolean = () => true

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs
  }

  now(): Moment {
    return { order: ++this.#order, ms: this.#nowMs() }
  }

  /** Only the reads of the keys that the fault affects may lag. */
  faultBegan(isAffected: (name: string) => boolean = () => true): void {
    this.#isAffected = isAffected
    this.#lagEndsMs = Number.POSITIVE_INFINITY
  }

  faultEnded(): void {
    this.#lagEndsMs = this.#nowMs() + LEASE_MS
  }

  /** Returns the `order` since which the value is known to exist. */
  exists(value: number): number {
    const order = this.#existsSince.get(value) ?? this.now().order
    this.#existsSince.set(value, order)
    return order
  }

  /** A change of these keys has resolved now. It outdates the values from before `order`. */
  changed(names: readonly string[], what: string, order: number): void {
    const change = { what, order, resolved: this.now() }
    for (const name of names) this.#changes.set(name, [...(this.#changes.get(name) ?? []), change])
  }

  /** A read has returned this value now. */
  read(name: string, what: string, began: Moment, value: number): void {
    const since = this.exists(value)
    const change = this.#changes.get(name)?.find(({ order }) => since < order)
    if (change === undefined || began.order < change.resolved.order) return
    const isExcused = began.ms < this.#lagEndsMs && this.#isAffected(name)
    if (isExcused && began.ms <= change.resolved.ms + LEASE_MS) return
    throw new Violation(
      isExcused ? 'a copy lags by one lease at most' : 'reads are fresh',
      `${what}, begun at ${began.ms}, returned ${value} of ${name}, but ${change.what} had resolved at ${change.resolved.ms}`
    )
  }
}
