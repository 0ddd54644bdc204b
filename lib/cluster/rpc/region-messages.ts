/**
 * Messages between regions. They are a part of the table in `messages.ts`.
 *
 * Two regions are never deployed at the same time. So these layouts stay, and later releases only add fields at the end
 * (`frame.ts`).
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
  /** By the mesh clock. A TTL would grow on each way, while two regions change the key in turn. */
  freshUntilMs: real,
  tags: value.tags,
  /** A region that starts may not have declared the cache yet. */
  backups
}

/** Since when another region serves without a break, as far as the sender knows. 0 if it does not know. */
const start = { region: regionName, sinceMs: real }

/** The application has changed this key in the region of the sender. If the regions keep copies, its value comes along. */
const change = object({ ...name, stamp: real, value: optional(object(copy)) })

/** Caches of which the sender has forgotten changes, or `ALL_CACHES`. Their values in the partition may be old. */
const forgotten = listOf(namespaceText, CHANGES_MAX, 'caches')
/** With forgotten caches: the copied records that the sender has in the partition. Only versions below `stamp` are old. */
const copies = listOf(object({ digest: real, stamp: real }), DIGESTS_MAX, 'records')

export const REGION_LAYOUTS = {
  /** The receiver passes each part on to the primary in its own region. */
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
  /** Whether a primary and its backup have each part. The others must be sent again. */
  regionChanged: { held: listOf(flag, PARTS_MAX, 'parts') },
  /** Asks another region for a value. `mayLoad`: it may call its origin. */
  regionRead: { ...name, mayLoad: flag },
  /** Undefined if there is none. */
  regionValue: {
    value: optional(object({ ...value, stamp: real, negative: flag }))
  },
  /**
   * A member has started. Has its region all that the other one can tell? `sinceMs`: the region serves since then, by the
   * mesh clock. If the receiver did not know that time yet, the region has lost what it was told before.
   */
  regionStarted: { sinceMs: real },
  /** `sinceMs`: the same of the region that answers. */
  regionTold: { isTold: flag, sinceMs: real },
  /** Goes to the members of the same region: which of these other regions have not heard of all changes so far? */
  waitForRegions: { viewHash: real, untilMs: real, regions: listOf(object(start), REGIONS_MAX, 'regions') },
  /** The member names itself if it cannot tell. */
  regionsConfirmed: { missing: listOf(regionName, REGIONS_MAX, 'regions') },
  /**
   * Goes to the members of the same region: how much of each log another region has. The next primary goes on from there.
   * `epoch` and `member` name the epoch of the position.
   */
  regionPositions: {
    ...start,
    positions: listOf(
      object({ partition: count, epoch: real, member: peerText, position: real, forgotten }),
      PARTS_MAX,
      'positions'
    ),
    /** For a new link: the clears that the region has not confirmed. The store may not have them any more. */
    tombstones: listOf(tombstone, CHANGES_MAX, 'tombstones')
  }
} as const
