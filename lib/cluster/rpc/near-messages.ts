/**
 * The messages that keep near copies fresh (PROTOCOL N1 to N5). They are a part of the table in `messages.ts`, except for
 * the gossip at the end.
 */
import { TAGS_BYTES_MAX } from '../../base/codec/tags.ts'
import {
  anyOf,
  bytes,
  count,
  flag,
  listOf,
  MEMBERS_MAX,
  name,
  object,
  peerText,
  real,
  type ValueOf,
  valueBytes
} from './fields.ts'
import { tombstone } from './partition-messages.ts'

/** Keys in one `nearReads`, and in one broadcast. */
export const NEAR_KEYS_MAX = 1_024

/**
 * Comes with a value that the reader may keep. It lets the reader use all its copies from the sender for `ms`, counted
 * from its request. With a new `id`, the copies of the previous lease are void.
 */
export const readLease = object({ id: count, ms: real })
export type ReadLeaseGrant = ValueOf<typeof readLease>

/** `isDelete`: the key was deleted. Otherwise it has a value that is not sent, or was evicted. */
const dropped = { ...name, isDelete: flag }

const nearChange = anyOf({
  replace: {
    ...name,
    stamp: real,
    /** The end of its freshness. */
    expiresAtMs: real,
    negative: flag,
    bytes: valueBytes,
    tags: bytes(TAGS_BYTES_MAX, 'tags')
  },
  drop: dropped,
  /** A clear or an invalidated tag, for a holder without keys. The data members get those from the caller. */
  clear: { tombstone },
  dropAll: {}
})
export type NearChange = ValueOf<typeof nearChange>

export const NEAR_LAYOUTS = {
  /** Tells a holder that a copy is outdated. It answers with `invalidated`. */
  invalidate: { number: real, change: nearChange },
  /** `isKept`: the holder has taken the new value, and needs the next change too. */
  invalidated: { number: real, isKept: flag },
  /** Tells the primary how often near copies were read since the last such message. */
  nearReads: { keys: listOf(object({ ...name, reads: count }), NEAR_KEYS_MAX, 'keys') }
} as const

/** Deletes come from the primary of their keys, and tombstones from the member that has called `clear` or `invalidateTag`. */
export const invalidationsGossip = object({
  sender: peerText,
  /** The holders of these `leases` answer with `invalidated`, over their link to the sender. */
  keys: listOf(
    object({ number: real, ...dropped, leases: listOf(count, MEMBERS_MAX, 'leases') }),
    NEAR_KEYS_MAX,
    'keys'
  ),
  tombstones: listOf(tombstone, NEAR_KEYS_MAX, 'tombstones')
})
export type Invalidations = ValueOf<typeof invalidationsGossip>
