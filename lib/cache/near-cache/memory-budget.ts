/**
 * Divides the option `memory` between the store and the near cache.
 *
 *     │◀──────────────────────────── memory ────────────────────────────▶│
 *     │ values and backups ─▶       ◀─ near copies │ table of holders    │
 *     │◀─────────── at most seven eighths ────────────▶│◀─── reserve ───▶│
 *
 * The store has priority, and never evicts to make room for the near cache. The near cache gets the *spare* memory,
 * which is whatever the store does not use, and shrinks as the store grows. The reserve ensures that a member with a
 * full store still has near copies.
 *
 * The reserve is fixed, even if all caches have `near: false`. If the store could borrow it, a burst of reads would
 * evict stored values, such as sessions and locks, that exist nowhere else.
 */
import { Signal } from '../../base/signal.ts'
import type { Store } from '../../store/store.ts'

const RESERVE_SHARE = 1 / 8
/** The holder table's share of the spare memory. An entry takes about a quarter as much as a copy of 1 KB. */
const HOLDER_TABLE_SHARE = 1 / 4
/** The frozen values' share of the memory for copies. */
const FROZEN_SHARE = 1 / 4
/**
 * Maximum share of the memory for copies that one copy may take. A few huge copies would otherwise evict all others,
 * and then each other.
 */
const ONE_COPY_SHARE = 1 / 8
/**
 * The holder table and the frozen values live on the V8 heap, so two more limits apply. V8 lets its heap grow to a
 * multiple of the live objects, and caps it at a few gigabytes, which it shares with the application.
 */
const HOLDER_TABLE_SHARE_OF_MEMORY = 1 / 8
const HEAP_PART_BYTES_MAX = 256 * 1024 ** 2

/** The limit of the store in a member with this `memory`. */
export function storeBytesMax(memoryBytes: number): number {
  return memoryBytes - Math.floor(memoryBytes * RESERVE_SHARE)
}

export class MemoryBudget {
  /** Emitted when the limits below may have decreased. A listener must not use the store. */
  readonly tightened = new Signal<void>()
  readonly #memoryBytes: number
  readonly #store: Pick<Store, 'bytes'>
  #threadStoreBytes = 0

  constructor(memoryBytes: number, store: Pick<Store, 'bytes' | 'recordPut'>) {
    this.#memoryBytes = memoryBytes
    this.#store = store
    store.recordPut.on(() => this.tightened.emit())
  }

  /** With `thread: true`, the store of the process is in another thread, which reports its size. */
  setThreadStoreBytes(bytes: number): void {
    this.#threadStoreBytes = bytes
    this.tightened.emit()
  }

  get holderTableBytesMax(): number {
    const heapBytes = Math.min(this.#memoryBytes * HOLDER_TABLE_SHARE_OF_MEMORY, HEAP_PART_BYTES_MAX)
    return Math.min(this.#spareBytes * HOLDER_TABLE_SHARE, heapBytes)
  }

  /** For the encoded copies and the frozen values together. */
  get copiesBytesMax(): number {
    return this.#spareBytes - this.holderTableBytesMax
  }

  get frozenBytesMax(): number {
    return Math.min(this.copiesBytesMax * FROZEN_SHARE, HEAP_PART_BYTES_MAX)
  }

  get oneCopyBytesMax(): number {
    return this.copiesBytesMax * ONE_COPY_SHARE
  }

  get #spareBytes(): number {
    return Math.max(0, this.#memoryBytes - this.#store.bytes - this.#threadStoreBytes)
  }
}
