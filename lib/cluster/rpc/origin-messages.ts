/**
 * Messages about the origin: permits to call it, and writes on their way to it. They are a part of the
 * table in `messages.ts`.
 */
import { count, listOf, name, namespaceText, oneOf, peerText, real } from './fields.ts'

/** Lost members that a newcomer hears of. */
export const LOST_MAX = 1_024

export const ORIGIN_LAYOUTS = {
  /** Asks the coordinator of a cache for the permit to call the origin once (loads.md F9). */
  askPermit: {
    namespace: namespaceText,
    /** Options of the cache, because the coordinator may not have declared it. */
    loadConcurrency: count,
    breakerFailures: count,
    breakerOpenMs: real,
    /** The permit expires after this time. */
    lifeMs: real
  },
  /** 0 is no permit. The circuit breaker is open for `retryAfterMs`. If that is 0, the question has waited too long. */
  permit: { permit: count, retryAfterMs: real },
  /** The call has completed, and its permit is free again. */
  permitOver: { namespace: namespaceText, permit: count, outcome: oneOf('ok', 'failed', 'aborted') },
  /** Tells a newcomer which members were lost, and may go on behind a split (loads.md F10). */
  lost: { members: listOf(peerText, LOST_MAX, 'lost members') },
  /** The sender was primary of the key, and has queued this version or issued its token. 0: not any more (loads.md F11). */
  originWritePending: { ...name, kind: oneOf('queued', 'shared', 'exclusive'), stamp: real },
  /** A call waits for the queued write of the receiver. If `laterStamp` is not 0, a later queued write does so. */
  originWriteAwaited: { ...name, laterStamp: real },
  /** Tells the issuer of a fencing token that its write has completed, perhaps at another primary. */
  tokenOver: { ...name, fencingToken: real }
} as const
