/**
 * The keys of this primary that other members hold near copies of: who holds each one, and how often it is read.
 * `read-lease-manager.ts` uses the first to send invalidations, and the second tells a refill which keys are popular.
 *
 * A key leaves the table when the memory budget has no room for it, or when nobody has read it for as long as a copy can
 * last. So a copy that was fetched and never read costs its primary nothing after that time.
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

/** The heap that a key takes in the table, without its characters. */
const HELD_KEY_BYTES = 320
/** A key that was read only once may be part of a scan. */
const POPULAR_READS_MIN = 2
/** A search for popular keys looks only at so many of the most recently read ones. That bounds its turn. */
const SEARCHED_KEYS_MAX = 65_536
const EXPIRED_KEYS_PER_TURN = 512
const EXPIRY_PAUSE_MS = 50
/** The count fits into a field of a message, and needs no heap number. */
const READS_MAX = 2 ** 30

export type PlacedRecordKey = Pick<StoredRecord, 'namespace' | 'key' | 'partition'>

export interface HeldKey extends PlacedRecordKey {
  leases: readonly ReadLease[]
  /** The number of the primary's last invalidation, of any key, when it last granted a copy of this one. */
  grantedAfter: number
  /** The last message to the holders has emptied their copies. */
  isEmpty: boolean
  /** The reads of other members that this primary knows of. Refills do not count. */
  reads: number
  /** Without a further read, the key leaves the table at this time of the mesh clock. */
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
   * A member had a copy of this key from the previous primary. Several members report the same inherited count, so the
   * highest one is taken and not the sum. Such a key evicts no other.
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

  /** The popular keys among the wanted ones, the most read first. */
  mostRead(isWanted: (held: HeldKey) => boolean): HeldKey[] {
    const nowMs = this.#deps.meshClock.now()
    const found: HeldKey[] = []
    let searched = 0
    for (const held of this.#keys.values()) {
      if (held.reads >= POPULAR_READS_MIN && held.untilMs > nowMs && isWanted(held)) found.push(held)
      if (++searched === SEARCHED_KEYS_MAX) break
    }
    return found.sort((a, b) => b.reads - a.reads)
  }

  #add(name: string, { namespace, key, partition }: PlacedRecordKey): HeldKey | undefined {
    const held = { namespace, key, partition, leases: NO_LEASES, grantedAfter: 0, isEmpty: false, reads: 0, untilMs: 0 }
    this.#keys.set(name, held)
    this.#trim()
    if (this.#cancelExpiry === undefined) this.#expireAfter(copyLifeMs(this.#deps))
    return this.#keys.peek(name)
  }

  #trim(): void {
    while (this.bytes > this.#deps.memoryBudget.holderTableBytesMax) this.#keys.pop()
  }

  #expireAfter(ms: number): void {
    this.#cancelExpiry = this.#deps.clock.after(ms, () => this.#expire())
  }

  /** Removes the least recently read keys until it meets one whose time is not over. */
  #expire(): void {
    const nowMs = this.#deps.meshClock.now()
    for (let left = EXPIRED_KEYS_PER_TURN; left > 0 && this.#oldestUntilMs() <= nowMs; left--) this.#keys.pop()
    this.#cancelExpiry = undefined
    if (this.#keys.size === 0) return
    const dueInMs = Math.min(this.#oldestUntilMs() - nowMs, copyLifeMs(this.#deps))
    this.#expireAfter(Math.max(dueInMs, EXPIRY_PAUSE_MS))
  }

  #oldestUntilMs(): number {
    const [oldest] = this.#keys.rvalues()
    return oldest?.untilMs ?? Number.POSITIVE_INFINITY
  }
}

function bytesOf(name: string): number {
  return HELD_KEY_BYTES + 2 * name.length
}
