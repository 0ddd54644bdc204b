/**
 * Caches decoded values, so that callers can share one frozen object in caches with `values: 'frozen'`.
 *
 * This only memoizes the decoder. A read first finds a near copy or a record in the local store, and then looks up that
 * version here. An entry never serves a read by itself, so it needs no lease.
 */
import { LRUCache } from 'lru-cache'
import { freeze } from '../../base/codec/values.ts'
import { Signal } from '../../base/signal.ts'
import type { MemoryBudget } from './memory-budget.ts'

/** Estimated heap size of an entry, excluding its value and the characters of its key. */
const ENTRY_BYTES = 200
/** Estimated heap size of one node of a value, excluding its characters and its children. */
const HEAP_BYTES = { scalar: 8, text: 24, object: 56 } as const
/** Measured in Node 26. It includes the state, which lies outside the heap. */
const TEMPORAL_BYTES = 330
/** The stamp of an outdated entry. It matches no real version. */
const OUTDATED = -1

/** One version of a key. */
export interface VersionedKey {
  readonly namespace: string
  readonly key: string
  /** The hash of the key. Each cache has its own seed. */
  readonly hash: number
  readonly stamp: number
}

interface FrozenValue {
  readonly namespace: string
  readonly key: string
  stamp: number
  readonly value: unknown
}

export class FrozenValues {
  /** Emitted after a value was added. */
  readonly grown = new Signal<void>()
  readonly #budget: MemoryBudget
  /** By the hash of the key. Two keys with the same hash replace each other. */
  readonly #values: LRUCache<number, FrozenValue>

  constructor(budget: MemoryBudget) {
    this.#budget = budget
    this.#values = new LRUCache({ maxSize: Math.max(1, Math.floor(budget.frozenBytesMax)) })
  }

  get bytes(): number {
    return this.#values.calculatedSize
  }

  /** Returns the shared value of this version. If it cannot be frozen entirely, each call decodes a new one. */
  getOrDecode({ namespace, key, hash, stamp }: VersionedKey, decode: () => unknown): unknown {
    const known = this.#values.get(hash)
    if (known?.stamp === stamp && known.key === key && known.namespace === namespace) return known.value
    const value = decode()
    if (!freeze(value)) return value
    const size = ENTRY_BYTES + 2 * key.length + heapBytesOf(value)
    if (size > this.#budget.oneCopyBytesMax) return value
    this.#values.set(hash, { namespace, key, stamp, value }, { size })
    this.grown.emit()
    return value
  }

  /**
   * Invalidates the entry of a key that has new bytes. Comparing stamps is not enough, because both sides of a split
   * can issue the same stamp. The entry is marked instead of deleted, because a large `Map` is slow if one key is
   * repeatedly deleted and added.
   */
  outdate(hash: number): void {
    const known = this.#values.size === 0 ? undefined : this.#values.peek(hash)
    if (known !== undefined) known.stamp = OUTDATED
  }

  /** Evicts the least recently used values that exceed the budget. */
  trim(): void {
    while (this.bytes > this.#budget.frozenBytesMax) this.#values.pop()
  }
}

/**
 * Estimates the heap size of a value. It was frozen successfully, so it has only plain objects, arrays and Temporal
 * values, and no cycle.
 */
function heapBytesOf(value: unknown): number {
  if (typeof value === 'string') return HEAP_BYTES.text + value.length
  if (typeof value !== 'object' || value === null) return HEAP_BYTES.scalar
  if (Symbol.toStringTag in value) return TEMPORAL_BYTES
  let bytes: number = HEAP_BYTES.object
  if (Array.isArray(value)) for (let i = 0; i < value.length; i++) bytes += heapBytesOf(value[i])
  else for (const name in value) bytes += heapBytesOf((value as Record<string, unknown>)[name])
  return bytes
}
