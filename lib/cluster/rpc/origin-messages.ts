/**
 * Layouts of the messages that coordinate access to the origin: permits to call it, and pending writes to it. They are
 * part of the table in `messages.ts`.
 */
import { count, listOf, name, namespaceText, oneOf, peerText, real } from './fields.ts'

/** Maximum number of members in a `lost` message. */
export const LOST_MAX = 1_024

export const ORIGIN_LAYOUTS = {
  /** Requests a permit to call the origin once, from the coordinator of the cache (`cache/origin-limit/permits.ts`). */
  askPermit: {
    namespace: namespaceText,
    /** Options of the cache, because the coordinator may not have declared it. */
    loadConcurrency: count,
    breakerFailures: count,
    breakerOpenMs: real,
    /** The permit expires after this time. */
    lifeMs: real
  },
  /**
   * A `permit` of 0 is a refusal: the circuit breaker is open for `retryAfterMs`, or, if that is 0, the request has
   * waited too long.
   */
  permit: { permit: count, retryAfterMs: real },
  /** Returns a permit after the call to the origin has completed. */
  permitOver: { namespace: namespaceText, permit: count, outcome: oneOf('ok', 'failed', 'aborted') },
  /** Notifies a newcomer of lost members, which may still be running on the other side of a split (loads.md F10). */
  lost: { members: listOf(peerText, LOST_MAX, 'lost members') },
  /**
   * The sender, a previous primary of the key, has queued this version or issued a token for it. A `stamp` of 0 means
   * that the write is no longer pending (loads.md F11).
   */
  originWritePending: { ...name, kind: oneOf('queued', 'shared', 'exclusive'), stamp: real },
  /**
   * A call is waiting for the receiver's queued write. If `laterStamp` is not 0, a later queued write is waiting for
   * it.
   */
  originWriteAwaited: { ...name, laterStamp: real },
  /** Notifies the issuer of a fencing token that its write has completed, possibly at another primary. */
  tokenOver: { ...name, fencingToken: real }
} as const
