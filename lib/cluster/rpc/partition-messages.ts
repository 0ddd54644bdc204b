/**
 * Messages about partitions: who is primary, what each member has, and the changes for followers. They are a part of the
 * table in `messages.ts`.
 */
import { TAGS_BYTES_MAX } from '../../base/codec/tags.ts'
import type { RangeTombstone } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import { REGION_MODES } from '../../store/region-mode.ts'
import { MADE_LAYOUTS } from './change-messages.ts'
import {
  anyOf,
  BACKUPS_MAX,
  backups,
  bytes,
  count,
  type Field,
  type Fields,
  flag,
  keyText,
  listOf,
  MEMBERS_MAX,
  name,
  namespaceText,
  object,
  oneOf,
  optional,
  peerText,
  real,
  valueBytes,
  weight,
  writeId
} from './fields.ts'

/** Records in one batch or page. The sender ends it earlier if they have many bytes. */
const RECORDS_MAX = 4_096
/** The writes in the deduplication table of a member, with those that it has as a backup. All may belong to one record. */
export const WRITES_MAX = 131_072
/** The records of one partition. So many digests have 8 MB. */
export const DIGESTS_MAX = 2 ** 20
/** Partitions in one message. */
const PARTITIONS_MAX = 4_096
/** Callers that a member remembers: two for each process. */
const WRITERS_MAX = 8_192
/** Range and tag tombstones in one message. A member keeps about half as many (deletes.md T5). */
const TOMBSTONES_MAX = 65_536

/** The `Lifetime` of `store/lifetime.ts`. All times are of the mesh clock. */
const lifetime = optional(
  object({
    freshUntilMs: real,
    revalidateUntilMs: real,
    aheadFromMs: real,
    supersedesUntilMs: real,
    tags: bytes(TAGS_BYTES_MAX, 'tags')
  })
)

/** A record as it lies in the store. Its partition is not sent, and the receiver fills it in. */
const record: Field<StoredRecord> = object(
  {
    ...name,
    stamp: real,
    kind: oneOf('value', 'tombstone'),
    negative: flag,
    isForRegions: flag,
    regions: oneOf(...REGION_MODES),
    backups,
    expiresAtMs: real,
    bytes: valueBytes,
    lifetime
  },
  { partition: 0 }
)

/** A write and the reply to its caller. So the next primary does not make the write again (requests.md Q1). */
const loggedWrite = object({ id: writeId, reply: anyOf(MADE_LAYOUTS) })

/** The last change of a key, and the writes in it that may still be sent again. */
export const entry = object({ position: real, record, writes: listOf(loggedWrite, WRITES_MAX, 'writes') })
const entries = listOf(entry, RECORDS_MAX, 'entries')
/** The follower has the first bytes of the record already, in this version (`replication/grown-records.ts`). */
const base = optional(object({ stamp: real, bytes: count }))
const grownEntry = object({ position: real, record, writes: listOf(loggedWrite, WRITES_MAX, 'writes'), base })
/** Writes below these numbers are closed, so they must not be made again. */
const writers = listOf(object({ instanceId: real, openFrom: real, untilMs: real }), WRITERS_MAX, 'writers')
/** A digest stands for the name of a record (`replication/log.ts`). */
const digests = optional(listOf(real, DIGESTS_MAX, 'digests'))
/** The epochs of a log (`replication/state/history.ts`). */
const history = listOf(
  object({ stamp: real, member: peerText, apartFrom: real, from: real, lacksBelow: backups }),
  16,
  'history'
)

/** The records that were purged without a tombstone (`PurgeMark` in `replication/state/entries.ts`). */
const purged = object({
  position: real,
  caches: listOf(object({ namespace: namespaceText, stamp: real, position: real }), 16, 'caches'),
  stamp: real,
  backups
})

/** The state of a log (`LogState` in `replication/state/entries.ts`). */
export const logState = {
  history,
  upTo: real,
  last: real,
  depth: backups,
  purged,
  stamp: real
} as const
const state = object({ partition: count, ...logState })

/** The members that held the records of a partition with so many `backups`. All were lost, the last one at `atMs`. */
const lostHolders = { partition: count, backups, holders: listOf(peerText, BACKUPS_MAX + 1, 'holders'), atMs: real }
export type LostHolders = Fields<typeof lostHolders>

/** A member stalled until `wokeMs`. If it was the sender, `lost` has the members that it has lost since. */
const stall = { wokeMs: real, lost: listOf(peerText, MEMBERS_MAX, 'lost') }
export type Stall = Fields<typeof stall>

/**
 * A range or tag tombstone, made at `atMs`. It kills older records of a cache:
 * - `prefix`: those whose key begins with `text`
 * - `tag`: those with the tag `text`
 * - `tagged`: those with any tag
 */
export const tombstone: Field<RangeTombstone> = object({
  kind: oneOf('prefix', 'tag', 'tagged'),
  namespace: namespaceText,
  text: keyText,
  stamp: real,
  atMs: real,
  renewedMs: optional(real),
  foreignStamp: optional(real),
  isFolded: optional(flag)
})

export const REPLICA_LAYOUTS = {
  /**
   * Asks a backup for a value, because the primary is slow or cannot be reached. `seenStamp`: the highest version that
   * the reader has seen in the partition. A backup that is not as new gives no value (requests.md Q6). `mayLoad`: the
   * backup may call the origin.
   */
  readBackup: {
    ...name,
    mode: oneOf('stored', 'load', 'lease'),
    freshness: oneOf('usual', 'fresh', 'refresh', 'warm'),
    seenStamp: real,
    mayLoad: flag
  },
  /**
   * The sender begins an epoch as the primary of these partitions, and asks for the state of their logs. The receiver
   * serves no lower epoch from then on. Both members must agree that the sender is the primary (replication.md P1).
   */
  ask: {
    viewHash: real,
    processesHash: real,
    stamp: real,
    /** The sender may not have seen the latest losses of members (requests.md Q8). */
    isNew: flag,
    partitions: listOf(count, PARTITIONS_MAX, 'partitions'),
    tombstones: listOf(tombstone, TOMBSTONES_MAX, 'tombstones')
  },
  states: {
    /** The logs with records. All others are empty. */
    states: listOf(state, PARTITIONS_MAX, 'states'),
    /** Partitions for which the sender has heard of a higher epoch. */
    refused: listOf(count, PARTITIONS_MAX, 'refused'),
    /** Both are empty unless the question has `isNew`. */
    lost: listOf(object(lostHolders), BACKUPS_MAX * PARTITIONS_MAX, 'lost'),
    stall: optional(object(stall)),
    /** The highest stamp of an epoch that the sender has heard of. A new epoch must be higher. */
    lastEpoch: real,
    writers,
    tombstones: listOf(tombstone, TOMBSTONES_MAX, 'tombstones')
  },
  /**
   * Asks for the entries of a log that lie behind `after`, and for older ones with fewer backups than `below`. The page
   * begins behind `from`, and ends at about `bytesMax`.
   */
  fetch: { stamp: real, partition: count, after: real, below: backups, from: real, bytesMax: count },
  /**
   * With the last page come the digests of all records, if some were dropped behind `after`. `writers` comes with it too,
   * because a write may have been closed since `states`. Then it is no longer in the entries.
   */
  fetched: { entries, isComplete: flag, purged, digests, writers },
  /** Changes from a primary to a follower (`Part` in `replication/state/entries.ts`). */
  follow: {
    parts: listOf(
      object({
        partition: count,
        /** The receiver fills in the sender as `member`. */
        epoch: object({ stamp: real }, { member: '' }),
        start: optional(object({ fork: real, depth: backups, history })),
        digests,
        evicted: listOf(object({ ...name, stamp: real }), RECORDS_MAX, 'evicted'),
        entries: listOf(grownEntry, RECORDS_MAX, 'entries'),
        position: real,
        isComplete: flag,
        stamp: real,
        purged: optional(purged)
      }),
      PARTITIONS_MAX,
      'parts'
    ),
    tombstones: listOf(tombstone, TOMBSTONES_MAX, 'tombstones')
  },
  /** An answer for each part. */
  followed: {
    receipts: listOf(oneOf('held', 'refused', 'behind', 'full'), PARTITIONS_MAX, 'receipts'),
    /** If the follower is nearly full of copies: its memory limit (replication.md P7). Otherwise 0. */
    memoryIfFull: real,
    lastEpoch: real,
    tombstones: listOf(tombstone, TOMBSTONES_MAX, 'tombstones')
  },
  /** The sender has records of these partitions and no rank. Their primary may lack them. */
  surplus: { partitions: listOf(count, PARTITIONS_MAX, 'partitions') },
  /**
   * The sender will have this weight. The receiver copies its records to the replicas of the placement table that comes
   * next, and tells whether all copies are there.
   */
  prepare: { weight },
  prepared: { isReady: flag },
  /** Asks whether so many backups have all changes until now. The answer comes when they have, or at `untilMs`. */
  waitForBackups: { backupAcks: count, untilMs: real },
  backupsConfirmed: { acked: count, wanted: count },
  /** The sender has given its copies of these partitions up, and has capacity for them now. */
  capacityFreed: { partitions: listOf(count, PARTITIONS_MAX, 'partitions') }
} as const

export type LoggedWrite = Fields<typeof REPLICA_LAYOUTS.fetched>['entries'][number]['writes'][number]
