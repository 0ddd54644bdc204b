/**
 * Range tombstones and tag tombstones (deletes.md T4, T5). Each one *covers* the records in its range that have a lower
 * stamp. Covered records count as deleted.
 *
 * A `clear` leaves one, and so does each invalidated tag. A member behind a split still has the deleted records, and
 * must not bring them back. For one cache and prefix, only the highest stamp counts. So two members can merge their
 * tombstones in any order and get the same result.
 *
 * An application may invalidate as many tags as its database has rows, so tombstones are limited in number and bytes.
 * When a limit is exceeded, the oldest tombstone of the cache that uses most of it is *folded*: it is widened to the
 * whole cache, or to all of its tagged records. That deletes more than was requested, but only older records. If the
 * cache has only such a wide tombstone, that one is dropped. Both cases are counted in `rangeTombstonesFoldedTotal`.
 * Each tombstone expires after `tombstoneTtl`.
 *
 * Covered records are removed lazily, because each tombstone would otherwise need a scan of all records. They stay in
 * memory until a read or the sweep finds them (`sweeper.ts`).
 *
 * These tombstones do not protect against a member that was away for longer. Purge marks do (replication.md P7).
 */
import { prefixWithLength } from '../base/codec/keys.ts'
import { decodeTags } from '../base/codec/tags.ts'
import type { Stats } from '../base/observe/stats.ts'
import { stampMs } from './version.ts'

/** Maximum number of prefix tombstones. The same limit applies separately to tag tombstones. */
export const TOMBSTONES_MAX = 32_768
/** All tombstones must fit into one message. With long prefixes or names, these limits come first. */
const BYTES_MAX = { prefix: 2 * 1024 ** 2, tag: 8 * 1024 ** 2 } as const
/** The bytes of a tombstone in a message, besides its strings. */
const OVERHEAD_BYTES = 32
type Scope = keyof typeof BYTES_MAX
type Measure = 'size' | 'bytes'
type Sums = Record<Measure, number>
/** The latest tombstones are remembered in the order of their arrival. A peer that lacks more of them gets all. */
const LATEST_BYTES_MAX = 2 * 1024 ** 2
/**
 * Missed tombstones may be outdated. If they outnumber the table by more than this, the peer gets the table instead.
 */
const OUTDATED_MAX = 1_024
/** The tombstones of a cache are sorted again when more than this part of them has arrived since. */
const UNSORTED_SHARE_MAX = 1 / 4

/** The `text` of a tombstone for a whole cache, or for all of its tagged records. */
const ALL = ''

/** Stands for all caches, for example in the tombstone of a tag. */
export const ALL_CACHES = ''

/** It covers the records in its range that have a lower stamp. */
export interface RangeTombstone {
  /** The range is all keys with this prefix, all records with this tag, or all records with any tag. */
  readonly kind: 'prefix' | 'tag' | 'tagged'
  /** May be `ALL_CACHES`, except for a prefix. */
  readonly namespace: string
  /** An encoded prefix, which is empty for a whole cache, or a tag. */
  readonly text: string
  readonly stamp: number
  /** The mesh clock when it was created. */
  readonly atMs: number
  /** A member with files was down meanwhile, so `tombstoneTtl` counts from this later time. */
  readonly renewedMs?: number | undefined
  /** Its version in the region that it came from. */
  readonly foreignStamp?: number | undefined
  /** It was widened to replace narrower tombstones, because the table was full. */
  readonly isFolded?: boolean | undefined
}

/** The fields of a record that decide whether a tombstone covers it. */
export interface TombstoneTarget {
  readonly namespace: string
  readonly key: string
  readonly lifetime?: { readonly tags: Uint8Array } | undefined
}

/** Tombstones by their `text`, and the sum of their bytes. Delete an entry before you set it again. */
class TombstonesByText extends Map<string, RangeTombstone> {
  bytes = 0
  #unsorted = 0
  readonly #ofAllCaches: Sums

  constructor(ofAllCaches: Sums) {
    super()
    this.#ofAllCaches = ofAllCaches
  }

  override set(text: string, tombstone: RangeTombstone): this {
    this.#count(tombstone, 1)
    this.#unsorted++
    return super.set(text, tombstone)
  }

  override delete(text: string): boolean {
    const known = this.get(text)
    if (known !== undefined) this.#count(known, -1)
    return super.delete(text)
  }

  /** Brings old ones to the front. A member that joins may get a new tombstone before all older ones. */
  sortIfDue(): void {
    if (this.#unsorted <= this.size * UNSORTED_SHARE_MAX) return
    this.#unsorted = 0
    const sorted = [...this.values()].sort((a, b) => agesFromMs(a) - agesFromMs(b))
    super.clear()
    for (const tombstone of sorted) super.set(tombstone.text, tombstone)
  }

  #count(tombstone: RangeTombstone, by: 1 | -1): void {
    const bytes = bytesOf(tombstone) * by
    this.bytes += bytes
    this.#ofAllCaches.bytes += bytes
    this.#ofAllCaches.size += by
  }
}

/** The tombstones of one cache, for prefixes or for tags. */
interface Group {
  /** By age, and the latest ones in the order of their arrival. */
  readonly byText: TombstonesByText
  /** The lengths that its prefixes or tags have had. A key has at most one prefix of each length. */
  readonly lengths: Set<number>
  /** New records are above this stamp, and need no further comparison. */
  highestStamp: number
}

export class RangeTombstones {
  readonly ttlMs: number
  readonly #stats: Pick<Stats, 'rangeTombstonesFoldedTotal'>
  readonly #onAdded: (tombstone: RangeTombstone) => void
  /** By namespace. */
  readonly #groups = { prefix: new Map<string, Group>(), tag: new Map<string, Group>() }
  readonly #sums = { prefix: { size: 0, bytes: 0 }, tag: { size: 0, bytes: 0 } }
  readonly #latest: RangeTombstone[] = []
  #latestBytes = 0
  #addedTotal = 0
  /** No tombstone covers a record with this stamp or a higher one. */
  highestStamp = 0

  /** `onAdded` is called for each tombstone that covers something new. */
  constructor(
    ttlMs: number,
    stats: Pick<Stats, 'rangeTombstonesFoldedTotal'>,
    onAdded: (tombstone: RangeTombstone) => void = () => {}
  ) {
    this.ttlMs = ttlMs
    this.#stats = stats
    this.#onAdded = onAdded
  }

  /**
   * The tombstone that covers a record with this stamp. Among prefixes or tags, it is the one with the highest stamp.
   * Without `nowMs`, an expired tombstone counts until it is removed, so that the sweep can finish its work.
   */
  tombstoneOver(record: TombstoneTarget, stamp: number, nowMs = Number.NEGATIVE_INFINITY): RangeTombstone | undefined {
    if (stamp >= this.highestStamp) return undefined
    const sinceMs = nowMs - this.ttlMs
    const ofPrefix = this.#prefixOver(record, stamp, sinceMs)
    if (ofPrefix !== undefined) return ofPrefix
    const ofCache = this.#tagOver(record.namespace, record, stamp, sinceMs)
    return this.#tagOver(ALL_CACHES, record, ofCache?.stamp ?? stamp, sinceMs) ?? ofCache
  }

  /**
   * The expiry of the key tombstone that `range` leaves in place of a value with this stamp (deletes.md T1). Undefined
   * if it leaves none: a prefix covers the older values of the key too, and an old value counts as purged
   * (replication.md P7).
   */
  leftUntilMs(range: RangeTombstone, stamp: number, nowMs: number): number | undefined {
    const untilMs = stampMs(stamp) + this.ttlMs
    return range.kind !== 'prefix' && untilMs > nowMs ? untilMs : undefined
  }

  #prefixOver(record: TombstoneTarget, stamp: number, sinceMs: number): RangeTombstone | undefined {
    const group = this.#groups.prefix.get(record.namespace)
    if (group === undefined || stamp >= group.highestStamp) return undefined
    const { key } = record
    let highest: RangeTombstone | undefined
    for (const length of group.lengths) {
      const text = prefixWithLength(key, length)
      const tombstone = text === undefined ? undefined : group.byText.get(text)
      if (tombstone === undefined || agesFromMs(tombstone) <= sinceMs) continue
      if (tombstone.stamp > (highest?.stamp ?? stamp)) highest = tombstone
    }
    return highest
  }

  #tagOver(namespace: string, record: TombstoneTarget, stamp: number, sinceMs: number): RangeTombstone | undefined {
    const group = this.#groups.tag.get(namespace)
    if (group === undefined || stamp >= group.highestStamp) return undefined
    const tags = record.lifetime?.tags
    if (tags === undefined || tags.length === 0) return undefined
    let highest: RangeTombstone | undefined
    for (const text of [ALL, ...decodeTags(tags)]) {
      const tombstone = group.byText.get(text)
      if (tombstone === undefined || agesFromMs(tombstone) <= sinceMs) continue
      if (tombstone.stamp > (highest?.stamp ?? stamp)) highest = tombstone
    }
    return highest
  }

  /** If there are too many, others are widened. */
  add(tombstone: RangeTombstone, nowMs: number): void {
    if (agesFromMs(tombstone) + this.ttlMs <= nowMs) return
    const scope = scopeOf(tombstone)
    const added = this.#store(scope, tombstone)
    while (this.#sums[scope].bytes > BYTES_MAX[scope]) added.push(...this.#widenOldest(scope, 'bytes'))
    while (this.#sums[scope].size > TOMBSTONES_MAX) added.push(...this.#widenOldest(scope, 'size'))
    this.#remember(added)
    for (const one of added) this.#onAdded(one)
  }

  /**
   * All tombstones last this much longer. They count as added again, because peers may have refused them as expired.
   */
  prolong(ms: number): void {
    for (const tombstone of this.since()) {
      const prolonged = { ...tombstone, renewedMs: agesFromMs(tombstone) + ms }
      this.#store(scopeOf(prolonged), prolonged)
      this.#remember([prolonged])
    }
  }

  #remember(added: readonly RangeTombstone[]): void {
    this.#addedTotal += added.length
    this.#latest.push(...added)
    this.#latestBytes += bytesOfTombstones(added)
    while (this.#latestBytes > LATEST_BYTES_MAX)
      this.#latestBytes -= bytesOfTombstones(this.#latest.splice(0, Math.ceil(this.#latest.length / 2)))
  }

  /** The number of tombstones ever added. */
  get addedTotal(): number {
    return this.#addedTotal
  }

  /** The tombstones added after the first `addedTotal`. It returns all if too many were missed, or without a number. */
  since(addedTotal = Number.NEGATIVE_INFINITY): readonly RangeTombstone[] {
    const missed = this.#addedTotal - addedTotal
    if (missed === 0) return []
    const size = this.#sums.prefix.size + this.#sums.tag.size
    if (missed <= Math.min(this.#latest.length, size + OUTDATED_MAX)) return this.#latest.slice(-missed)
    const groups = [...this.#groups.prefix.values(), ...this.#groups.tag.values()]
    return groups.flatMap(({ byText }) => [...byText.values()])
  }

  expire(nowMs: number): void {
    const { prefix, tag } = this.#groups
    for (const groups of [prefix, tag])
      for (const [namespace, { byText }] of groups) {
        byText.sortIfDue()
        // A tombstone that a peer has sent late lasts a little longer than its time.
        removeWhile(byText, one => agesFromMs(one) + this.ttlMs <= nowMs)
        if (byText.size === 0) groups.delete(namespace)
      }
    if (prefix.size + tag.size === 0) this.highestStamp = 0
  }

  /** Returns the tombstone, unless it covers nothing new. It may still last longer than the one before. */
  #store(scope: Scope, tombstone: RangeTombstone): RangeTombstone[] {
    const { namespace, text, stamp, atMs } = tombstone
    const group = this.#groups[scope].get(namespace) ?? emptyGroup(this.#sums[scope])
    const { byText } = group
    const known = byText.get(text)
    const whole = byText.get(ALL)
    if ([known, whole].some(one => one !== undefined && covers(one, tombstone))) return []
    const later = known !== undefined && known.stamp > stamp ? known : tombstone
    const merged = { ...later, atMs: Math.max(atMs, known?.atMs ?? atMs) }
    const renewedMs = Math.max(agesFromMs(tombstone), agesFromMs(known ?? tombstone))
    if (renewedMs > merged.atMs) merged.renewedMs = renewedMs
    byText.delete(text)
    if (text === ALL) removeWhile(byText, one => covers(merged, one))
    byText.set(text, merged)
    group.lengths.add(text.length)
    group.highestStamp = Math.max(group.highestStamp, merged.stamp)
    this.highestStamp = Math.max(this.highestStamp, merged.stamp)
    this.#groups[scope].set(namespace, group)
    return stamp > Math.max(known?.stamp ?? 0, whole?.stamp ?? 0) ? [merged] : []
  }

  /** Finds the cache that is largest by this measure. Its oldest tombstone becomes one for all of its records. */
  #widenOldest(scope: Scope, measure: Measure): RangeTombstone[] {
    this.#stats.rangeTombstonesFoldedTotal++
    const groups = this.#groups[scope]
    const [namespace, { byText }] = [...groups].reduce((a, b) => (b[1].byText[measure] > a[1].byText[measure] ? b : a))
    byText.sortIfDue()
    const [first, second] = byText.values()
    const oldest = (first?.text === ALL ? (second ?? first) : first) as RangeTombstone
    byText.delete(oldest.text)
    if (byText.size === 0) groups.delete(namespace)
    if (oldest.text === ALL) return []
    return this.#store(scope, { ...oldest, kind: scope === 'tag' ? 'tagged' : 'prefix', text: ALL, isFolded: true })
  }
}

function agesFromMs({ atMs, renewedMs = atMs }: RangeTombstone): number {
  return Math.max(atMs, renewedMs)
}

function scopeOf({ kind }: RangeTombstone): Scope {
  return kind === 'prefix' ? 'prefix' : 'tag'
}

function bytesOf({ namespace, text }: RangeTombstone): number {
  return OVERHEAD_BYTES + Buffer.byteLength(namespace) + Buffer.byteLength(text)
}

export function bytesOfTombstones(tombstones: readonly RangeTombstone[]): number {
  return tombstones.reduce((bytes, tombstone) => bytes + bytesOf(tombstone), 0)
}

function emptyGroup(ofAllCaches: Sums): Group {
  return { byText: new TombstonesByText(ofAllCaches), lengths: new Set(), highestStamp: 0 }
}

/** Removes tombstones from the front until the predicate fails. */
function removeWhile(byText: Map<string, RangeTombstone>, isOver: (tombstone: RangeTombstone) => boolean): void {
  for (const [text, tombstone] of byText) {
    if (!isOver(tombstone)) return
    byText.delete(text)
  }
}

/** Whether `a` covers all that `b` covers, for as long. The range of `a` must contain the range of `b`. */
function covers(a: RangeTombstone, b: RangeTombstone): boolean {
  return a.stamp >= b.stamp && agesFromMs(a) >= agesFromMs(b)
}
