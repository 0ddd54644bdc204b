/**
 * Layouts of the messages for replication between regions. They are part of the table in `messages.ts`.
 *
 * Two regions are never deployed at the same moment, so these layouts must stay compatible: later releases may only
 * append fields (`frame.ts`).
 */
import { TAGS_BYTES_MAX } from '../../base/codec/tags.ts'
import {
  backups,
  bytes,
  count,
  flag,
  listOf,
  name,
  namespaceText,
  object,
  optional,
  peerText,
  real,
  regionName,
  valueBytes
} from './fields.ts'
import { DIGESTS_MAX, tombstone } from './partition-messages.ts'

const REGIONS_MAX = 256
const PARTS_MAX = 4_096
export const CHANGES_MAX = 65_536

/** `ttlMs`: the time until it is stale. */
const value = { bytes: valueBytes, ttlMs: real, tags: bytes(TAGS_BYTES_MAX, 'tags') }
const copy = {
  bytes: value.bytes,
  /** An absolute time of the mesh clock. A TTL would grow with each hop while two regions change the key in turn. */
  freshUntilMs: real,
  tags: value.tags,
  /** Included because a region that is starting may not have declared the cache yet. */
  backups
}

/** Since when another region has been serving without interruption, as last seen by the sender. 0 if unknown. */
const start = { region: regionName, sinceMs: real }

/** A key that the application changed in the sender's region. The value is included if the regions keep copies. */
const change = object({ ...name, stamp: real, value: optional(object(copy)) })

/**
 * Caches of which the sender no longer has all changes, or `ALL_CACHES`. Their values in the partition may be outdated.
 */
const forgotten = listOf(namespaceText, CHANGES_MAX, 'caches')
/**
 * Sent with `forgotten`: the copied records that the sender has in the partition. Only versions below `stamp` are
 * outdated.
 */
const copies = listOf(object({ digest: real, stamp: real }), DIGESTS_MAX, 'records')

export const REGION_LAYOUTS = {
  /** Replicates changes to another region. The receiver forwards each part to the primary in its own region. */
  regionChanges: {
    /** The region in which the changes were made. */
    region: regionName,
    parts: listOf(
      object({
        partition: count,
        forgotten,
        copies,
        changes: listOf(change, CHANGES_MAX, 'changes')
      }),
      PARTS_MAX,
      'parts'
    ),
    tombstones: listOf(tombstone, CHANGES_MAX, 'tombstones'),
    /** The caches of these tombstones that have `regions: 'copy'`. The receiver may not have declared them yet. */
    copied: listOf(namespaceText, CHANGES_MAX, 'caches')
  },
  /** For each part, whether a primary and its backup have stored it. The other parts must be resent. */
  regionChanged: { held: listOf(flag, PARTS_MAX, 'parts') },
  /** Requests a value from another region. `mayLoad`: that region may call its origin. */
  regionRead: { ...name, mayLoad: flag },
  /** `value` is undefined if the region has none. */
  regionValue: {
    value: optional(object({ ...value, stamp: real, negative: flag }))
  },
  /**
   * Sent by a starting member, to check whether its region has received all changes of the other one (regions.md R8).
   * `sinceMs`: since when its region has been serving, by the mesh clock. If that time is new to the receiver, the
   * region has restarted, and lost what it was sent before.
   */
  regionStarted: { sinceMs: real },
  /** `isTold`: all changes have been delivered. `sinceMs`: since when the replying region has been serving. */
  regionTold: { isTold: flag, sinceMs: real },
  /** Sent within a region, to find out which of these other regions have not received all changes so far. */
  waitForRegions: { viewHash: real, untilMs: real, regions: listOf(object(start), REGIONS_MAX, 'regions') },
  /** A member that cannot determine the answer lists itself. */
  regionsConfirmed: { missing: listOf(regionName, REGIONS_MAX, 'regions') },
  /**
   * Sent within a region: the position in each log up to which another region has received the changes, so that the
   * next primary can resume from there. `epoch` and `member` identify the epoch of the position.
   */
  regionPositions: {
    ...start,
    positions: listOf(
      object({ partition: count, epoch: real, member: peerText, position: real, forgotten }),
      PARTS_MAX,
      'positions'
    ),
    /** Sent on a new link: the clears that the region has not acknowledged. The store may no longer have them. */
    tombstones: listOf(tombstone, CHANGES_MAX, 'tombstones')
  }
} as const
