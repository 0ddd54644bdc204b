import { READ_LEASE_MS, Violation } from './checker.ts'

/** A moment of a history. Many things happen in the same virtual millisecond, so `order` decides which was first. */
export interface Moment {
  readonly order: number
  readonly ms: number
}

/** Who has answered a read. `other` is the primary, a backup or a load. */
export type Source = 'near copy' | 'other'

export interface Read {
  /** The name of the key. */
  readonly name: string
  readonly what: string
  readonly began: Moment
  readonly source: Source
}

/** A write or an invalidation. It outdates each value that existed before `order`. */
export interface Change {
  readonly what: string
  readonly order: number
  /** The value that it has written. */
  readonly value?: number
  /** A soft invalidation or a `refresh` may come between an update and its base. */
  readonly sparesUpdates?: boolean
}

interface ResolvedChange extends Change {
  readonly resolved: Moment
}

/** A delete or an invalidation that has begun. If it fails, it may still be applied at any time. */
interface Removal {
  resolvedOrder: number
}

/**
 * No read returns a value older than a change that resolved before the read began (N3), and no read misses a value that
 * was written by then.
 *
 * Each value is a number that is written or loaded only once. It is older than a change if it existed before the change
 * began: its write had resolved, a read had returned it, or its loader had been called. The result of an update is as
 * old as its base, because no change comes between the two.
 *
 * The only excuse is a fault that the history announces. A near copy may then lag by one lease. The primary, a backup
 * and a load have no excuse, and a planned move of keys is no fault.
 */
export class FreshReads {
  readonly #nowMs: () => number
  readonly #existsSince = new Map<number, number>()
  readonly #bases = new Map<number, number>()
  /** By the name of the key, in the order in which they resolved. */
  readonly #changes = new Map<string, ResolvedChange[]>()
  readonly #removals = new Map<string, Removal[]>()
  #order = 0
  #lagEndsMs = 0

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs
  }

  now(): Moment {
    return { order: ++this.#order, ms: this.#nowMs() }
  }

  get hasHadFault(): boolean {
    return this.#lagEndsMs > 0
  }

  faultBegan(): void {
    this.#lagEndsMs = Number.POSITIVE_INFINITY
  }

  faultEnded(): void {
    this.#lagEndsMs = this.#nowMs() + READ_LEASE_MS
  }

  /** Returns the `order` since which the value is known to exist. */
  exists(value: number): number {
    const order = this.#existsSince.get(value) ?? this.now().order
    this.#existsSince.set(value, order)
    return order
  }

  /** An update has computed `value` from `base`. */
  derived(value: number, base: number): void {
    this.exists(base)
    this.#bases.set(value, base)
  }

  /** From now on, these keys may be missing. Call the returned function when the removal has resolved. */
  removalBegan(names: readonly string[]): () => void {
    const removal = { resolvedOrder: Number.POSITIVE_INFINITY }
    for (const name of names) append(this.#removals, name, removal)
    return () => {
      removal.resolvedOrder = this.now().order
    }
  }

  /** A change of these keys has resolved now. */
  changed(names: readonly string[], change: Change): void {
    const resolvedChange = { ...change, resolved: this.now() }
    for (const name of names) append(this.#changes, name, resolvedChange)
  }

  /** A read has returned this value now. */
  read(read: Read, value: number): void {
    this.exists(value)
    const outdating = this.#changes.get(read.name)?.find(change => this.#isOlder(value, change))
    if (outdating !== undefined) this.#judge(read, `${value}`, outdating)
  }

  /** A read has found no value now, in a cache that evicts none. A write must have left one, unless a removal followed. */
  missed(read: Read): void {
    const removals = this.#removals.get(read.name) ?? []
    const removedUntil = Math.max(0, ...removals.map(({ resolvedOrder }) => resolvedOrder))
    const write = this.#changes.get(read.name)?.find(({ value, order }) => value !== undefined && order > removedUntil)
    if (write !== undefined) this.#judge(read, 'no value', write)
  }

  #isOlder(value: number, change: Change): boolean {
    if (value === change.value) return false
    if (this.exists(value) < change.order) return true
    const base = this.#bases.get(value)
    return base !== undefined && change.sparesUpdates !== true && this.#isOlder(base, change)
  }

  /** The result of this read does not reflect the change. */
  #judge({ name, what, began, source }: Read, result: string, change: ResolvedChange): void {
    if (began.order < change.resolved.order) return
    const isExcused = source === 'near copy' && began.ms < this.#lagEndsMs
    if (isExcused && began.ms <= change.resolved.ms + READ_LEASE_MS) return
    const from = source === 'near copy' ? ' from a near copy' : ''
    throw new Violation(
      isExcused ? 'a copy lags by one lease at most' : 'reads are fresh',
      `${what}, begun at ${began.ms}, returned ${result} of ${name}${from}, but ${change.what} had resolved at ${change.resolved.ms}`
    )
  }
}

function append<T>(lists: Map<string, T[]>, name: string, item: T): void {
  lists.set(name, [...(lists.get(name) ?? []), item])
}
