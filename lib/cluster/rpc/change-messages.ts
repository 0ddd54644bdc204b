/**
 * Changes of keys, and the replies of their primary. Many callers write in one turn, so changes for one primary share the
 * message `change`, and their replies the message `changed`. A single change is a list of one.
 *
 * They are a part of the table in `messages.ts`.
 */
import { ROW_DIGITS_MAX } from '../../base/codec/numbers.ts'
import { TAGS_BYTES_MAX } from '../../base/codec/tags.ts'
import {
  anyOf,
  backupFields,
  bytes,
  count,
  flag,
  listOf,
  name,
  object,
  oneOf,
  optional,
  peerText,
  real,
  regionName,
  text,
  valueBytes,
  writeId
} from './fields.ts'

/** Arguments of one command, such as the members of a set. */
const ARGUMENTS_MAX = 2 ** 20
const REFUSAL_BYTES_MAX = 1_024
/** Changes in one message. */
export const CHANGES_MAX = 1_024

/** The `LifetimeTerms` of `store/lifetime.ts`: stale windows, refresh ahead and tags. */
export const keep = optional(
  object({ revalidateMs: real, staleMs: real, ahead: real, tags: bytes(TAGS_BYTES_MAX, 'tags') })
)

/**
 * How a write reaches the origin. `none`: not at all. `through`: the caller has written it there already, under the
 * fencing token `fencingToken`. `behind`: the primary writes it there later.
 */
const origin = {
  origin: oneOf('none', 'through', 'behind'),
  fencingToken: real
}

export const CHANGE_LAYOUTS = {
  write: { ...name, bytes: valueBytes, ttlMs: real, keep, ...backupFields, ...origin },
  /**
   * `soft`: the value becomes stale, and is deleted only if it has no stale window. `row`: the row version at the
   * origin, or an empty string. Nothing is done unless it is higher than all before it (deletes.md T7).
   */
  remove: { ...name, soft: flag, row: text(ROW_DIGITS_MAX, 'row version'), ...backupFields, ...origin },
  compareAndSet: {
    ...name,
    /** The version that the key must have. A stamp of 0 means that it must have no value. */
    expectedStamp: real,
    bytes: valueBytes,
    ttlMs: real,
    /** The new value takes over the expiry, the stale windows and the tags of the old one. */
    keepTtl: flag,
    keep,
    ...backupFields,
    ...origin
  },
  touch: { ...name, ttlMs: real, ...backupFields },
  add: { ...name, by: real, ttlMs: real, ...backupFields },
  /** Runs a command of `structures/commands.ts` on the value. `compress`, `ttlMs` and `keep` are for a new value. */
  apply: {
    ...name,
    command: text(32, 'command'),
    arguments: listOf(valueBytes, ARGUMENTS_MAX, 'arguments'),
    bytesMax: count,
    compress: flag,
    ttlMs: real,
    keep,
    ...backupFields
  },
  /**
   * Asks for a fencing token, because the caller is about to write this key to the origin (loads.md F7). `exclusive`:
   * no other token may be open, and the key must have the expected version.
   */
  issueToken: {
    ...name,
    exclusive: flag,
    expectedStamp: real,
    /** After this time the caller does not return the token any more. */
    lifeMs: real
  },
  /** The origin has this version of the key now, or may have it. A cached value with another version may be older. */
  originWritten: { ...name, stamp: real }
} as const

/** The replies to a change that was made. They travel with its record to other members. */
export const MADE_LAYOUTS = {
  written: { stamp: real },
  removed: { existed: flag, stamp: real },
  compared: { done: flag, stamp: real },
  touched: { existed: flag },
  /** `done` is false if the sum could not be exact any more. */
  added: { done: flag, value: real, expiresAtMs: real, stamp: real },
  /**
   * `reply` is an encoded value. A `refusal` is in the words of Redis, and nothing was changed. `stamp` is the version that
   * the command has written or read, or 0.
   */
  applied: {
    effect: oneOf('none', 'written', 'deleted'),
    stamp: real,
    reply: valueBytes,
    refusal: text(REFUSAL_BYTES_MAX, 'refusal')
  }
} as const

export const CHANGE_REPLY_LAYOUTS = {
  ...MADE_LAYOUTS,
  /** The fencing token (`fencingToken`), and a version that orders this write among other writes of the key to the origin. */
  tokenIssued: { state: oneOf('open', 'busy', 'differs', 'full'), issuer: peerText, fencingToken: real, stamp: real },
  originWrittenNoted: {},
  /** The write was made, and fewer backups have it than wanted (replication.md P4). */
  underReplicated: { stamp: real, acked: count, wanted: count, missing: listOf(peerText, 16, 'missing') },
  /** The write was made, and this member may still return its near copy of the old value (near-cache.md N3). */
  holderLate: { holder: peerText },
  /** The write was made here, and another member is primary now. Sent again, it is made there only if it was lost. */
  moved: {},
  notPrimary: {},
  overloaded: {},
  /** Nothing was done now. The write is past its deadline, or the deduplication table has dropped its id (requests.md Q1). */
  writeExpired: {},
  /** Nothing was done, because the record could never fit here. Its bytes include the key and the overhead. */
  tooLarge: { recordBytes: real, recordBytesMax: real },
  /** Nothing was done. The write needs the old value, whose replicas were all lost a moment ago (requests.md Q8). */
  replicasLost: { leftMs: real },
  /** Nothing was done. The write needs the old value, which another region may still have to tell (regions.md R8). */
  regionNotSynced: { region: regionName, leftMs: real },
  /** Nothing was done. The write is for the queue of write-behind, and this member has no `writer` (loads.md F8). */
  noQueue: {},
  /** Nothing was done. The write is for that queue, and a write-through of the key must complete first. */
  keyBusy: {}
} as const

export const CHANGES_LAYOUTS = {
  change: { changes: listOf(object({ id: writeId, change: anyOf(CHANGE_LAYOUTS) }), CHANGES_MAX, 'changes') },
  /** Some of the replies. `place`: the place of the change in its message. */
  changed: {
    last: flag,
    replies: listOf(object({ place: count, reply: anyOf(CHANGE_REPLY_LAYOUTS) }), CHANGES_MAX, 'replies')
  }
} as const
