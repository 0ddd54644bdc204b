/**
 * The near cache of one cache: values whose primary is another member, kept in this process. A read of them asks no
 * other member. The entries for this member's own keys only save the decoding (`entryFor`).
 *
 * An entry answers reads for 2 s after its own read began (PROTOCOL N2). So it is never further behind, even if all
 * gossip is lost. Then the next read asks the primary again, and renews it. Gossip of a change invalidates it at once.
 *
 * A range or tag tombstone is noticed only by the next read of an entry. To search for its entries would cost more than
 * the reads.
 *
 * Not promised: that two members see a change at the same moment. `from: 'primary'` reads past the near cache.
 */

import { LRUCache } from 'lru-cache'
import type { Key } from '../../base/codec/keys.ts'
import { NO_TAGS } from '../../base/codec/tags.ts'
import type { CacheCounters } from '../../base/observe/cache-counters.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { interned } from '../../base/strings.ts'
import type { Changed } from '../../cluster/rpc/gossip-messages.ts'
import type { NearTerms } from '../../cluster/topology/cache-definition.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { MeshClock } from '../../store/version.ts'

/** A near entry may lag this far behind its primary. */
export const LAG_MS_MAX = 2_000
/** The memory of an entry besides its key, tags and value. */
const OVERHEAD_BYTES = 200
/** A decoded value may take so many times the bytes for which its entry counts. The entry keeps those bytes too. */
const DECODED_FACTOR_MAX = 4
/** One decoded value takes at most this share of the space. A few huge ones would push each other out with each read. */
const DECODED_SHARE_MAX = 1 / 8
/** About what V8 needs for a part of a value, without its characters and its own parts. */
const HEAP_BYTES = { scalar: 8, text: 24, object: 56 } as const
/** The `untilMs` of an entry that was dropped. */
const DROPPED = Number.NEGATIVE_INFINITY

/** The answer to a read, as far as a near entry needs it. */
export interface FetchedValue {
  readonly bytes: Uint8Array
  readonly negative: boolean
  readonly stamp: number
  readonly expiresAtMs: number
  readonly stale: boolean
  readonly tags: Uint8Array
  /** The primary that has answered; undefined if another member has. */
  readonly primary: PeerId | undefined
}

export interface NearEntry extends FetchedValue {
  /** The encoded key. */
  readonly key: string
  /** The key as the application writes it, if it is a string. */
  readonly text: string | undefined
  readonly from: 'near'
  readonly owner: Pick<NearCache, 'share'>
  untilMs: number
  /** None of the first so many tombstones covers it. */
  tombstonesChecked: number
  /** The value is decoded, and all callers share it. Otherwise each caller decodes its own. */
  isShared: boolean
  value: unknown
  /** Reads that it has answered. The next request tells the primary. */
  reads: number
}

export interface NearCacheDeps {
  readonly meshClock: MeshClock
  readonly counters: CacheCounters
  readonly refreshesAhead: boolean
  /** Counts the range and tag tombstones of this member. */
  readonly tombstones: { readonly added: number }
  /** A range or tag tombstone covers this value. */
  readonly isCovered: (key: string, value: FetchedValue) => boolean
}

export class NearCache {
  readonly #deps: NearCacheDeps
  readonly #meshClock: MeshClock
  readonly #counts: CacheCounters['reads']
  readonly #tombstones: NearCacheDeps['tombstones']
  /** Only hot keys are kept. */
  readonly isForHot: boolean
  readonly #entries: LRUCache<string, NearEntry>
  /** The option `max` of `LRUCache` is not used, because it allocates memory for all entries at once. */
  readonly #entriesMax: number
  /** Entries by their string key. To encode and hash a key takes longer than the rest of a near read. */
  readonly #byText = new Map<string, NearEntry>()
  /** Entries that are kept only for their count of reads. */
  #dropped = 0

  constructor(terms: NearTerms, deps: NearCacheDeps) {
    this.#deps = deps
    this.#meshClock = deps.meshClock
    this.#counts = deps.counters.reads
    this.#tombstones = deps.tombstones
    this.isForHot = terms.isForHot
    this.#entriesMax = terms.maxEntries
    this.#entries = new LRUCache({
      maxSize: terms.maxBytes,
      dispose: entry => this.#removed(entry)
    })
  }

  get size(): number {
    return this.#entries.size - this.#dropped
  }

  get bytes(): number {
    return this.#entries.calculatedSize
  }

  /**
   * The primary is asked now. So the entry goes, because it may be older than the answer. Returns the number of reads that
   * the request reports: itself, and those that the entry has answered. 0 if the answer is kept only if the key is hot.
   */
  takeReads(key: string): number {
    const entry = this.#peek(key)
    if (entry === undefined) return this.isForHot ? 0 : 1
    this.#entries.delete(key)
    return 1 + entry.reads
  }

  /** An entry that may answer a read. */
  entryOf(key: string): NearEntry | undefined {
    const entry = this.#peek(key)
    return entry === undefined ? undefined : this.#usable(entry)
  }

  /** The same for a string key that is not encoded yet. */
  entryOfText(text: string): NearEntry | undefined {
    const entry = this.#byText.size === 0 ? undefined : this.#byText.get(text)
    return entry === undefined ? undefined : this.#usable(entry)
  }

  /** Most caches have no hot key. Even an empty map would hash each new string. */
  #peek(key: string): NearEntry | undefined {
    return this.#entries.size === 0 ? undefined : this.#entries.peek(key)
  }

  /** It is so short that V8 inlines it. Otherwise a near read takes half as long again. */
  #usable(entry: NearEntry): NearEntry | undefined {
    if (this.#meshClock.turnMs() >= entry.untilMs) return undefined
    if (entry.tombstonesChecked !== this.#tombstones.added && this.#dropIfCovered(entry)) return undefined
    entry.reads++
    this.#counts.near++
    return entry
  }

  /** Keeps the answer to a read that began `ageMs` ago. */
  keep(encodedKey: string, key: Key, fetched: FetchedValue, ageMs: number): void {
    const { stamp, negative, expiresAtMs, primary } = fetched
    if (this.#deps.isCovered(encodedKey, fetched) || (this.#peek(encodedKey)?.stamp ?? 0) > stamp) return
    const nowMs = this.#meshClock.now()
    // Only a read at the primary begins a refresh. So one must get there in the last part of the TTL, however short it is.
    const endMs = this.#deps.refreshesAhead ? (nowMs + expiresAtMs) / 2 : expiresAtMs
    const entry: NearEntry = {
      // Each read uses the first fields, so they are next to each other in memory.
      untilMs: Math.min(endMs, nowMs + LAG_MS_MAX - ageMs),
      tombstonesChecked: this.#tombstones.added,
      reads: 0,
      isShared: false,
      value: undefined,
      // Copies, because the frame is freed or used again.
      tags: fetched.tags.length === 0 ? NO_TAGS : new Uint8Array(fetched.tags),
      bytes: new Uint8Array(fetched.bytes),
      key: encodedKey,
      // A key that was cut from a long string would keep all of that string.
      text: typeof key === 'string' ? interned(key) : undefined,
      negative,
      stamp,
      expiresAtMs,
      stale: false,
      primary,
      from: 'near',
      owner: this
    }
    this.#add(entry, bytesOf(entry))
  }

  #add(entry: NearEntry, size: number): void {
    this.#entries.set(entry.key, entry, { size })
    if (this.#entries.size > this.#entriesMax) this.#entries.pop()
    if (entry.text !== undefined && this.#entries.has(entry.key)) this.#byText.set(entry.text, entry)
  }

  /** Later callers get this frozen value. Lists of small numbers take twenty times their bytes, so the entry may count for more. */
  share(entry: NearEntry, value: unknown): void {
    const size = Math.ceil(Math.min(heapBytesOf(value) / DECODED_FACTOR_MAX, this.#entries.maxSize * DECODED_SHARE_MAX))
    if (size > bytesOf(entry)) {
      if (entry.untilMs === DROPPED || this.#peek(entry.key) !== entry) return
      this.#entries.delete(entry.key)
      this.#add(entry, size)
    }
    entry.isShared = true
    entry.value = value
  }

  /**
   * An entry for a record of this member's store, so that callers share its decoded value. The entry is too old to answer
   * a read by itself. So the store still decides each read.
   */
  entryFor(key: Key, record: StoredRecord): NearEntry | undefined {
    const { key: encodedKey, bytes, negative, stamp, expiresAtMs } = record
    const known = this.#peek(encodedKey)
    if (known?.stamp === stamp) return known
    const own = { bytes, negative, stamp, expiresAtMs, stale: false, tags: NO_TAGS, primary: undefined }
    this.#entries.delete(encodedKey)
    this.keep(encodedKey, key, own, Number.MAX_VALUE)
    return this.#peek(encodedKey)
  }

  /**
   * Invalidates an entry, and returns true if there was one. If it has answered reads, it stays like one whose time is
   * over, until the next request tells them. Otherwise a key that is often written would seem to have few readers.
   */
  drop(key: string): boolean {
    const entry = this.#peek(key)
    if (entry === undefined || entry.untilMs === DROPPED) return false
    if (entry.reads === 0) return this.#entries.delete(key)
    entry.untilMs = DROPPED
    this.#dropped++
    return true
  }

  /** The primary has changed the key. An entry with the new version stays. Returns true if an older one was dropped. */
  changed({ key, stamp, expiresAtMs }: Changed): boolean {
    const entry = this.#peek(key)
    const isOld =
      entry !== undefined && (stamp > entry.stamp || (stamp === entry.stamp && expiresAtMs !== entry.expiresAtMs))
    return isOld && this.drop(key)
  }

  /** Invalidates the entries whose key has another primary now. */
  dropMoved(primaryOf: (key: string) => PeerId | undefined): void {
    for (const [key, entry] of this.#entries.entries()) if (entry.primary !== primaryOf(key)) this.drop(key)
  }

  clear(): void {
    this.#entries.clear()
  }

  #dropIfCovered(entry: NearEntry): boolean {
    entry.tombstonesChecked = this.#tombstones.added
    return this.#deps.isCovered(entry.key, entry) && this.drop(entry.key)
  }

  #removed(entry: NearEntry): void {
    if (entry.untilMs === DROPPED) this.#dropped--
    if (entry.text !== undefined && this.#byText.get(entry.text) === entry) this.#byText.delete(entry.text)
  }
}

function bytesOf({ key, bytes, tags }: NearEntry): number {
  return bytes.length + tags.length + 2 * key.length + OVERHEAD_BYTES
}

/** The value is frozen, so it has only plain objects and lists, and no cycle. */
function heapBytesOf(value: unknown): number {
  if (typeof value === 'string') return HEAP_BYTES.text + value.length
  if (typeof value !== 'object' || value === null) return HEAP_BYTES.scalar
  let bytes: number = HEAP_BYTES.object
  if (Array.isArray(value)) for (let i = 0; i < value.length; i++) bytes += heapBytesOf(value[i])
  else for (const name in value) bytes += heapBytesOf((value as Record<string, unknown>)[name])
  return bytes
}
