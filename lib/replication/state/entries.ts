/** Entries of a log, and what members tell each other about them. `partition.ts` explains how they are used. */

import { DIGEST_BYTES, namesBytes, writesBytes } from '../../cluster/rpc/frame.ts'
import type { LoggedWrite } from '../../cluster/rpc/partition-messages.ts'
import type { Purge } from '../../store/memory-limit.ts'
import { type Copy, entryBytes, type StoredRecord } from '../../store/record.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { Epoch, History, LogLineage } from './history.ts'

/** The last change of a key, with the ids of the writes in it. A value and its ids must never part (requests.md Q1). */
export interface Entry {
  readonly position: number
  readonly record: StoredRecord
  readonly writes: readonly LoggedWrite[]
}

export function bytesOfEntry({ record, writes }: Entry): number {
  return entryBytes(record) + writesBytes(writes)
}

export interface EvictedRecord extends RecordKey {
  readonly stamp: number
}

/** The state of a log, as its member tells it to a new primary. */
export interface LogState extends LogLineage {
  /** The highest position of an entry. It is above `upTo` while the member still catches up. */
  readonly last: number
  /** The log has the records with at least this many backups. */
  readonly depth: number
  readonly purged: PurgeMark
  /** The highest version that the log has had. */
  readonly stamp: number
}

export type LostRecord = EvictedRecord & Purge

/** The records that were evicted or cleared, or whose tombstones have expired (`purge-marks.ts`). */
export interface PurgeMark {
  /** The position of the last purge. */
  readonly position: number
  /** The highest version of them in each of a few caches, and the position of its last purge. */
  readonly caches: readonly (Omit<Purge, 'backups'> & { readonly position: number })[]
  /** The highest version in all other caches together. */
  readonly stamp: number
  /** The most backups that one of them had. So many followers must know of the purges, even without any record. */
  readonly backups: number
}

/** Entries that a member lacks: all behind `after`, and older ones with fewer backups than `below`. */
export interface LogGap {
  readonly after: number
  readonly below: number
}

export interface EntryPage {
  readonly entries: readonly Entry[]
  readonly isComplete: boolean
}

/** For a new primary. Since the member has told its state, more may be `purged`. With the last page come the `digests`. */
export interface LogPage extends EntryPage, Pick<Part, 'digests'>, Pick<LogState, 'purged'> {}

/** Changes on their way from the primary to one follower. */
export interface Part {
  readonly partition: number
  readonly epoch: Epoch
  /** The follower begins to follow: it drops what lies behind the fork, and takes over the history. */
  readonly start: Start | undefined
  /** The follower drops all records that have none of these digests. */
  readonly digests: readonly number[] | undefined
  readonly evicted: readonly EvictedRecord[]
  readonly entries: readonly Entry[]
  /** The position of the last entry, or of the whole log if the part is complete. */
  readonly position: number
  readonly isComplete: boolean
  readonly stamp: number
  /** Undefined if it has not changed. The follower must know it even for records that it has never had. */
  readonly purged: PurgeMark | undefined
}

export function bytesOfPart({ entries, digests, evicted }: Part): number {
  let bytes = DIGEST_BYTES * (digests?.length ?? 0) + namesBytes(evicted)
  for (const entry of entries) bytes += bytesOfEntry(entry)
  return bytes
}

export interface Start {
  readonly fork: number
  readonly depth: number
  readonly history: History
}

/** The part that makes a follower drop its copy. */
export function releaseOf(partition: number, epoch: Epoch): Part {
  const start = { fork: 0, depth: 0, history: [] }
  const nothing = { digests: undefined, evicted: [], entries: [], position: 0, isComplete: true, stamp: 0 }
  return { partition, epoch, start, ...nothing, purged: undefined }
}

export function isRelease({ start }: Pick<Part, 'start'>): boolean {
  return start?.history.length === 0
}

/** The answer of a follower. `behind`: it does not follow this epoch, so the primary must ask for its state again. */
export type Receipt = 'held' | 'refused' | 'behind' | 'full'

/** How a primary takes in the entries of another log. */
export interface MergeTerms {
  /** The last position that both logs share. */
  readonly since: number
  /** If they share nothing: the version from which on the other side has changed records. */
  readonly sinceStamp: number
  /** The same of this side. */
  readonly ownSinceStamp: number
  /** Since then, records up to these versions were evicted here, or have expired. */
  readonly purged: PurgeMark
  /** The digests of records that were certainly not purged. */
  readonly held?: ReadonlySet<number> | undefined
}

/** The records of another log. It may have replaced or deleted each record that it has no digest for. */
export interface OtherRecords {
  readonly digests: readonly number[]
  /** Its member gets only the changes behind this position. */
  readonly fork: number
  /** It should have only the records with at least this many backups. */
  readonly depth: number
  /** It has never had a record above these versions, so that one counts as changed. */
  readonly purged: PurgeMark
}

export interface PageOptions {
  readonly rank: number
  readonly from: number
  readonly bytesMax: number
  readonly copy?: Copy | undefined
}

/** Reads and changes the logs of this member. */
export interface Log {
  read(partition: number, gap: LogGap, options: PageOptions): EntryPage
  /** Stores an entry as its primary has it. False if it does not fit. */
  follow(partition: number, entry: Entry): boolean
  /** Stores an entry of the log that a new primary begins with. False if it has to be merged instead. */
  adopt(partition: number, entry: Entry): boolean
  /** Removes the entries behind this position, and the ids of their writes. */
  cut(partition: number, position: number): void
  /** Removes the records with fewer backups than this, or only the values among them. */
  dropBelow(partition: number, backups: number, only?: 'values'): void
  dropNamed(partition: number, evicted: readonly EvictedRecord[]): void
  /** The digests of the records with at least `rank` backups. A digest stands for the name of a record. */
  digestsIn(partition: number, rank: number): readonly number[]
  /** Removes the records that another log no longer has. */
  dropOthers(partition: number, other: OtherRecords): readonly LostRecord[]
  /** Takes in an entry as the primary. If it has an effect, the result is the next change. */
  merge(partition: number, entry: Entry, terms: MergeTerms): StoredRecord | undefined
}

export const NOTHING_PURGED: PurgeMark = { position: 0, caches: [], stamp: 0, backups: 0 }
/** The log of a member that has never had the partition. */
export const EMPTY_LOG: LogState = { history: [], upTo: 0, last: 0, depth: 0, purged: NOTHING_PURGED, stamp: 0 }

type Writable<T> = { -readonly [K in keyof T]: T[K] }

/** Fills in what a message leaves out. A copy of each record would cost as much as storing it. */
export function withPartition(entries: readonly Entry[], partition: number): readonly Entry[] {
  for (const { record } of entries) (record as Writable<typeof record>).partition = partition
  return entries
}
