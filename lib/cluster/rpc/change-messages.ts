/**
 * Layouts of the operations that change a key, and of the primary's replies. Many callers write in one turn, so the
 * changes for one primary are batched into a `change` message, and their replies into `changed`. A single change is a
 * batch of one.
 *
 * They are part of the table in `messages.ts`.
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

/** Maximum number of arguments of one command, such as the members of a set. */
const ARGUMENTS_MAX = 2 ** 20
const REFUSAL_BYTES_MAX = 1_024
/** Maximum number of changes in one message. */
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
   * origin, or an empty string. A row version that is not above all earlier ones makes the change a no-op
   * (`cache/primary/row-versions.ts`).
   */
  remove: { ...name, soft: flag, row: text(ROW_DIGITS_MAX, 'row version'), ...backupFields, ...origin },
  compareAndSet: {
    ...name,
    /** The version that the key must have. A stamp of 0 means that it must have no value. */
    expectedStamp: real,
    bytes: valueBytes,
    ttlMs: real,
    /** The new value inherits the expiry, the stale windows and the tags of the old one. */
    keepTtl: flag,
    keep,
    ...backupFields,
    ...origin
  },
  touch: { ...name, ttlMs: real, ...backupFields },
  add: { ...name, by: real, ttlMs: real, ...backupFields },
  /**
   * Runs a command of `features/structures/commands.ts` on the value. `compress`, `ttlMs` and `keep` apply to a new
   * value.
   */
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
   * Requests a fencing token before the caller writes this key to the origin (loads.md F7). `exclusive`: no other token
   * may be open, and the key must have the expected version.
   */
  issueToken: {
    ...name,
    exclusive: flag,
    expectedStamp: real,
    /** After this time, the caller will no longer return the token. */
    lifeMs: real
  },
  /**
   * This version of the key was, or may have been, written to the origin. A cached value with another version may be
   * older.
   */
  originWritten: { ...name, stamp: real }
} as const

/** The replies to a change that was applied. They are replicated with its record, to deduplicate retries. */
export const APPLIED_LAYOUTS = {
  written: { stamp: real },
  removed: { existed: flag, stamp: real },
  compared: { done: flag, stamp: real },
  touched: { existed: flag },
  /** `done` is false if the sum would no longer be exact. */
  added: { done: flag, value: real, expiresAtMs: real, stamp: real },
  /**
   * `reply` is an encoded value. A `refusal` is the error text that Redis would give, and means that nothing was
   * changed. `stamp` is the version that the command wrote or read, or 0.
   */
  applied: {
    effect: oneOf('none', 'written', 'deleted'),
    stamp: real,
    reply: valueBytes,
    refusal: text(REFUSAL_BYTES_MAX, 'refusal')
  }
} as const

export const CHANGE_REPLY_LAYOUTS = {
  ...APPLIED_LAYOUTS,
  /**
   * The fencing token (`fencingToken`), and a version that orders this write among other writes of the key to the
   * origin.
   */
  tokenIssued: { state: oneOf('open', 'busy', 'differs', 'full'), issuer: peerText, fencingToken: real, stamp: real },
  originWrittenNoted: {},
  /** The write was applied, but fewer backups than required have acknowledged it (replication.md P4). */
  underReplicated: { stamp: real, acked: count, wanted: count, missing: listOf(peerText, 16, 'missing') },
  /** The write was applied, but `holder` may still serve its near copy of the old value (near-cache.md N3). */
  holderLate: { holder: peerText },
  /**
   * The write was applied here, but the primary has changed since. The new one applies a retry only if the write was
   * lost.
   */
  moved: {},
  notPrimary: {},
  overloaded: {},
  /**
   * This attempt was not applied: its deadline has passed, or the deduplication table has dropped its id
   * (requests.md Q1).
   */
  writeExpired: {},
  /** Not applied: the record could never fit here. `recordBytes` includes the key and the overhead. */
  tooLarge: { recordBytes: real, recordBytesMax: real },
  /** Not applied: the write depends on the old value, all of whose replicas were lost recently (requests.md Q8). */
  replicasLost: { leftMs: real },
  /**
   * Not applied: the write depends on the old value, which may still have to arrive from another region
   * (regions.md R8).
   */
  regionNotSynced: { region: regionName, leftMs: real },
  /** Not applied: the write is a write-behind, but this member has no `writer` (loads.md F8). */
  noQueue: {},
  /** Not applied: the write is a write-behind, and a write-through of the key must complete first. */
  keyBusy: {}
} as const

export const CHANGES_LAYOUTS = {
  change: { changes: listOf(object({ id: writeId, change: anyOf(CHANGE_LAYOUTS) }), CHANGES_MAX, 'changes') },
  /** Replies to some or all changes of a `change`. `place` is the index of the change in that message. */
  changed: {
    last: flag,
    replies: listOf(object({ place: count, reply: anyOf(CHANGE_REPLY_LAYOUTS) }), CHANGES_MAX, 'replies')
  }
} as const
