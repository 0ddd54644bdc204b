/**
 * The primary's table of keys that other members hold near copies of. For each key it tracks the holders, to which
 * `read-lease-manager.ts` sends invalidations, and the number of reads, by which refills choose popular keys.
 *
 * A key is removed when the table exceeds its memory budget, or when it has not been read for the maximum life of a
 * copy. After that time, a copy that was fetched and never read costs its primary nothing.
 */
import { LRUCache } from 'lru-cache'
import { recordName } from '../../base/bytes.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PopularKey } from '../../cluster/rpc/near-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { MemoryBudget } from './memory-budget.ts'
import { copyLifeMs } from './near-cache.ts'
import type { ReadLease } from './read-lease.ts'

/** Estimated heap size of an entry, excluding the characters of its name. */
const HELD_KEY_BYTES = 320
/** A key counts as popular from this number of reads. A single read may be part of a scan. */
const POPULAR_READS_MIN = 2
/** A search for popular keys checks only this many of the most recently read keys, to bound the time that it blocks. */
const SEARCHED_KEYS_MAX = 65_536
const EXPIRED_KEYS_PER_TURN = 512
const EXPIRY_PAUSE_MS = 50
/** Caps the read count, so that it fits into a message field and stays a small integer in V8. */
const READS_MAX = 2 ** 30

export type PlacedRecordKey = Pick<StoredRecord, 'namespace' | 'key' | 'partition'>

export interface HeldKey extends PlacedRecordKey {
  leases: readonly ReadLease[]
  /** The sequence number of the primary's latest invalidation (of any key) when this key was last granted. */
  grantedAfter: number
  /** The last message to the holders has emptied their copies. */
  isEmpty: boolean
  /** Reads by other members, including the reported reads of their copies. Refills do not count. */
  reads: number
  /** When the entry expires unless the key is read again, by the mesh clock. */
  untilMs: number
}

export interface HolderTableDeps extends Pick<Context, 'clock' | 'meshClock' | 'tombstoneTtlMs'> {
  readonly memoryBudget: MemoryBudget
}

export const NO_LEASES: readonly never[] = []

export class HolderTable {
  readonly #deps: HolderTableDeps
  /** By `recordName`, in the order of their last reads. */
  readonly #keys: LRUCache<string, HeldKey>
  #cancelExpiry: Cancel | undefined

  constructor(deps: HolderTableDeps, onRemoved: (held: HeldKey) => void) {
    this.#deps = deps
    this.#keys = new LRUCache({
      maxSize: Math.max(1, Math.floor(deps.memoryBudget.holderTableBytesMax)),
      sizeCalculation: (_, name) => bytesOf(name),
      dispose: onRemoved
    })
    deps.memoryBudget.tightened.on(() => this.#trim())
  }

  get bytes(): number {
    return this.#keys.calculatedSize
  }

  stop(): void {
    this.#cancelExpiry?.()
  }

  peek(namespace: string, key: string): HeldKey | undefined {
    return this.#keys.size === 0 ? undefined : this.#keys.peek(recordName(namespace, key))
  }

  /** Counts reads of a key, and adds it if it is missing. Undefined if the table has no room for it. */
  countReads(placed: PlacedRecordKey, reads: number): HeldKey | undefined {
    const name = recordName(placed.namespace, placed.key)
    const held = this.#keys.get(name) ?? this.#add(name, placed)
    if (held === undefined) return undefined
    held.reads = Math.min(held.reads + reads, READS_MAX)
    held.untilMs = this.#deps.meshClock.now() + copyLifeMs(this.#deps)
    return held
  }

  /**
   * Adds a key that a holder had a copy of under the previous primary. Several holders may report the same inherited
   * count, so the counts are merged by maximum and not summed. The key is skipped if it would evict another.
   */
  inherit(placed: PlacedRecordKey, { reads, untilMs }: PopularKey): void {
    const { meshClock, memoryBudget } = this.#deps
    const name = recordName(placed.namespace, placed.key)
    const hasRoom = this.bytes + bytesOf(name) <= memoryBudget.holderTableBytesMax
    const held = this.#keys.peek(name) ?? (hasRoom ? this.#add(name, placed) : undefined)
    if (held === undefined) return
    held.reads = Math.max(held.reads, Math.min(reads, READS_MAX))
    held.untilMs = Math.max(held.untilMs, Math.min(untilMs, meshClock.now() + copyLifeMs(this.#deps)))
  }

  /** The popular keys that match the filter, the most read first. */
  mostRead(isWanted: (held: HeldKey) => boolean): HeldKey[] {
    const nowMs = this.#deps.meshClock.now()
    const found: HeldKey[] = []
    let searched = 0
    for (const held of this.#keys.values()) {
      if (held.reads >= POPULAR_READS_MIN && held.untilMs > nowMs && isWanted(held)) found.push(held)
      searched++
      if (searched === SEARCHED_KEYS_MAX) break
    }
    return found.sort((a, b) => b.reads - a.reads)
  }

  #add(name: string, { namespace, key, partition }: PlacedRecordKey): HeldKey | undefined {
    const held = { namespace, key, partition, leases: NO_LEASES, grantedAfter: 0, isEmpty: false, reads: 0, untilMs: 0 }
    this.#keys.set(name, held)
    this.#trim()
    if (this.#cancelExpiry === undefined) this.#scheduleExpiry(copyLifeMs(this.#deps))
    return this.#keys.peek(name)
  }

  #trim(): void {
    while (this.bytes > this.#deps.memoryBudget.holderTableBytesMax) this.#keys.pop()
  }

  #scheduleExpiry(ms: number): void {
    this.#cancelExpiry = this.#deps.clock.after(ms, () => this.#expire())
  }

  /** Removes expired keys, starting at the least recently read one, and schedules the next run. */
  #expire(): void {
    const nowMs = this.#deps.meshClock.now()
    for (let left = EXPIRED_KEYS_PER_TURN; left > 0 && this.#oldestUntilMs() <= nowMs; left--) this.#keys.pop()
    this.#cancelExpiry = undefined
    if (this.#keys.size === 0) return
    const dueInMs = Math.min(this.#oldestUntilMs() - nowMs, copyLifeMs(this.#deps))
    this.#scheduleExpiry(Math.max(dueInMs, EXPIRY_PAUSE_MS))
  }

  #oldestUntilMs(): number {
    const [oldest] = this.#keys.rvalues()
    return oldest?.untilMs ?? Number.POSITIVE_INFINITY
  }
}

function bytesOf(name: string): number {
  return HELD_KEY_BYTES + 2 * name.length
}
