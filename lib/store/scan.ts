/**
 * Lists the records of one partition for other members: either the latest changes in pages, or the keys.
 *
 * The pages are not a snapshot. A record that changes between two pages appears in the later one.
 */
import type { TombstoneTarget } from './range-tombstones.ts'
import { type Copy, entryBytes, type StoredRecord } from './record.ts'
import type { RecordIndex } from './record-index.ts'
import { EXPIRES_AT, FLAG, NO_RECORD } from './rows.ts'

export interface RecordKey {
  readonly namespace: string
  readonly key: string
}

/** A record, and the position of its last change in the log of its partition. */
export interface PositionedRecord {
  readonly position: number
  readonly record: StoredRecord
}

export interface ChangesQuery {
  readonly partition: number
  /** Only records with at least this many backups. */
  readonly rank: number
  /** The requester has all records up to this position … */
  readonly after: number
  /** … except for those with fewer backups than this. */
  readonly below: number
  /** The last position of the page before. */
  readonly from: number
  /** Without it, the bytes of the records stay valid for ever. */
  readonly copy?: Copy | undefined
}

export interface ChangesPage {
  readonly changes: PositionedRecord[]
  readonly isComplete: boolean
}

/** Keeps the time to build a page to a few milliseconds, because it blocks reads. */
const PAGE_CHANGES_MAX = 1_024
const LAST_PAGE_BYTES_MAX = 8 * 1024 * 1024
/** The `end` of a reader that has received all pages so far. */
export const NO_END = Number.POSITIVE_INFINITY

/**
 * The size limit of the next page. `end` was the last position when the reader began, and all changes after it share
 * one page. Otherwise, if two large keys changed between all pages, the reader would never finish, and would only ever
 * receive the first key.
 */
export function pageBytesMax(from: number, end: number, bytesMax: number): number {
  return from < end ? bytesMax : LAST_PAGE_BYTES_MAX
}

/**
 * Returns at least one change if there is one. Records that a tombstone covers are changes too, because the receiver
 * may have an older record of the key that it does not cover.
 */
export function changesIn(index: RecordIndex, query: ChangesQuery, bytesMax: number): ChangesPage {
  const { partition, rank, after, below, from, copy } = query
  const { records } = index
  const changes: PositionedRecord[] = []
  let bytes = 0
  const first = index.firstAfter(partition, below > 0 ? from : Math.max(from, after))
  for (let id = first; id !== NO_RECORD; id = index.after(id)) {
    const backups = records.backupsOf(id)
    const position = records.rows.positionOf(id)
    if (backups < rank || (position <= after && backups >= below)) continue
    const record = records.read(id, index.usageOf(id).name, records.key(id), copy)
    bytes += entryBytes(record) + record.namespace.length
    const isFull = bytes > bytesMax || changes.length === PAGE_CHANGES_MAX
    if (isFull && changes.length > 0) return { changes, isComplete: false }
    changes.push({ position, record })
  }
  return { changes, isComplete: true }
}

/** A row as range tombstones see it. Most of them concern other caches, so its key and tags are read only on demand. */
export class RowTarget implements TombstoneTarget {
  readonly namespace: string
  readonly #records: RecordIndex['records']
  readonly #id: number

  constructor(index: RecordIndex, id: number) {
    this.namespace = index.usageOf(id).name
    this.#records = index.records
    this.#id = id
  }

  get key(): string {
    return this.#records.key(this.#id)
  }

  get lifetime(): { readonly tags: Uint8Array } {
    return { tags: this.#records.tagsOf(this.#id) }
  }
}

export type RecordFilter = (record: TombstoneTarget) => boolean

export function namesIn(index: RecordIndex, partition: number, rank: number, isWanted?: RecordFilter): RecordKey[] {
  const { records } = index
  const isListed = (id: number): boolean =>
    records.backupsOf(id) >= rank && isWanted?.(new RowTarget(index, id)) !== false && !index.willBePurged(id)
  const ids = index.idsIn(partition).filter(isListed)
  return ids.map(id => ({ namespace: index.usageOf(id).name, key: records.key(id) }))
}

/** The keys that begin with `keyPrefix` and have a value, in no order. */
export function keysIn(
  index: RecordIndex,
  { namespace, partition, nowMs }: { namespace: string; partition: number; nowMs: number },
  keyPrefix: string
): string[] {
  const { records, usages } = index
  const cache = usages.get(namespace)?.id
  const isValue = (id: number): boolean =>
    !records.rows.hasFlag(id, FLAG.tombstone) && !records.rows.hasFlag(id, FLAG.negative) && !index.isCovered(id)
  const ids = index.idsIn(partition).filter(id => records.cacheOf(id) === cache && isValue(id))
  const live = ids.filter(id => records.rows.getDouble(id, EXPIRES_AT) > nowMs)
  return live.map(id => records.key(id)).filter(key => key.startsWith(keyPrefix))
}
