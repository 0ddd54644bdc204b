/** The request and the answer of a read. All files of this folder that answer reads share them. */

import type { Key } from '../../base/codec/keys.ts'
import { NO_TAGS } from '../../base/codec/tags.ts'
import { isLarge } from '../../base/memory.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import type { OpenCall } from '../../cluster/rpc/client.ts'
import type { LoadOutcome, MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { MeshClock } from '../../store/version.ts'
import type { Loader } from '../loading/load-result.ts'

export interface ReadRequest {
  readonly definition: CacheDefinition
  /** The caller may change its array meanwhile. So a load decodes `encodedKey` instead. */
  readonly key: Key
  readonly encodedKey: string
  readonly mode: 'stored' | 'load' | 'lease'
  readonly freshness: MessageOf<'read'>['freshness']
  /**
   * With `load`, it is the registered one. With `lease`, it is the caller's own, which runs in this process and in the
   * async context of the caller. With `stored`, there is none.
   */
  readonly loader: Loader | undefined
  /** False if the caller only asks whether there is a value. */
  readonly needsBytes?: false | undefined
  /** A slow primary is no reason to ask a backup, because the backup may lag behind. */
  readonly isExact?: true | undefined
  /** The mesh is not asked. Either its value cannot be decoded here, or it has just given no answer. */
  readonly isLocal?: true
}

/** The part of a request that does not depend on the key. */
export type ReadOptions = Pick<ReadRequest, 'mode' | 'freshness' | 'loader' | 'needsBytes' | 'isExact'>

/** Answers with the stored value and loads nothing. */
export const STORED: ReadOptions = { mode: 'stored', freshness: 'usual', loader: undefined }
/** The same for `has`. */
export const PRESENCE: ReadOptions = { ...STORED, needsBytes: false }

/** The part of an answer that is needed to decode the value. */
export interface Stored {
  readonly bytes: Uint8Array
  readonly negative: boolean
}

export interface Answer extends Stored {
  /** The version of the value. */
  readonly stamp: number
  /** The end of its freshness, by the mesh clock. A value that was not stored has expired already. */
  readonly expiresAtMs: number
  readonly stale: boolean
  /** Encoded by `base/codec/tags.ts`. */
  readonly tags: Uint8Array
  readonly from: 'local' | 'primary' | 'backup' | 'load'
  /** The primary, if it answered from its store. Otherwise undefined. */
  readonly primary: PeerId | undefined
}

/** A large value in a frame of the primary. Each caller of the read is one user of its memory (`base/memory.ts`). */
export function isRetained(answer: Stored & { readonly from?: string }): boolean {
  return isLarge(answer.bytes) && answer.from === 'primary'
}

/**
 * A failed load, before it becomes an error. Each caller gets its own error, so that none shares a stack or a field.
 */
export interface FailedLoad {
  readonly failed: LoadOutcome
  /** The member whose loader has failed. Undefined if the load was refused for another reason. */
  readonly failedAt: PeerId | undefined
}

/** A read under way, as the ways to its answer see it: backups and a load in this process. */
export interface OpenRead {
  readonly request: ReadRequest
  readonly partition: number
  /** The read is answered, or nobody waits for it any more. */
  readonly isOver: boolean
  /** The time that a member has to answer one more request of this read. */
  readonly attemptMs: number
  /** The member that was asked, and has not answered yet. */
  readonly awaitedPeer: PeerId | undefined
  /** True if a load of the value runs here or at a healthy peer, or if that peer is busy with earlier reads. */
  isProgressing(): boolean
  /** Notes where the read is asked now. Without a call, that is this member. */
  askedAt(call: OpenCall | undefined): void
  /** That call has its reply, or has failed. */
  callEnded(): void
  withdraw(): void
  /**
   * For callbacks that may lead to a load here. The caller's own loader needs the async context of the caller, and so
   * does a trace. Timers and links have that of another request, or none.
   */
  inCallersContext<T>(work: (value: T) => void): (value: T) => void
  /** The answer in a reply of this member. */
  answerIn(reply: Reply, primary: PeerId): Answer | FailedLoad | undefined
  /** Runs the loader here for the member that has granted the lease. Only a primary stores the result. */
  loadUnderLease(grantor: PeerId, lease: MessageOf<'lease'>, role: 'primary' | 'backup'): Promise<Answer | FailedLoad>
  answered(answer: Answer | FailedLoad | undefined): void
  /** Completes the read with a stale value, if the primary or a backup has one. */
  answerIfStale(): Promise<void>
}

/** Whether backups may answer a read in place of the primary. */
export function mayAskBackups({ definition, freshness }: ReadRequest): boolean {
  return definition.backups > 0 && (freshness === 'usual' || freshness === 'fresh')
}

export function requestOf(request: ReadRequest, keepsCopy: boolean): MessageOf<'read'> {
  const { definition, encodedKey: key, mode, freshness, needsBytes = true } = request
  return { type: 'read', namespace: definition.namespace, key, mode, freshness, keepsCopy, needsBytes }
}

/** Nearly every read completes with this. It names each field, because a spread would take as long as all the rest. */
export function storedAnswer(
  { bytes, negative, stamp, expiresAtMs, details }: MessageOf<'hit'>,
  from: Answer['from'],
  primary: PeerId | undefined
): Answer {
  const [stale, tags] = details === undefined ? [false, NO_TAGS] : [details.stale, details.tags]
  return { bytes, negative, stamp, expiresAtMs, stale, tags, from, primary }
}

export function answerOf(
  outcome: LoadOutcome,
  details: Omit<Answer, 'bytes' | 'from' | 'primary' | 'stale'> & Pick<FailedLoad, 'failedAt'>
): Answer | FailedLoad {
  if (outcome.code !== 'value') return { failed: outcome, failedAt: details.failedAt }
  const { stamp, negative, expiresAtMs, tags } = details
  return {
    bytes: outcome.bytes,
    negative,
    stamp,
    expiresAtMs,
    tags,
    stale: false,
    from: 'load',
    primary: undefined
  }
}

/**
 * The highest stamp that this member has seen in each partition, in its reads and writes (requests.md Q6). Each read from
 * a backup carries it, and a backup that is not as new gives no answer. So a backup never returns an older value than
 * an earlier read or write of this member. The same holds for a shared load without the primary.
 *
 * There is one stamp for a partition, not for a key. That takes 64 KiB and one comparison, however many keys there
 * are. It is enough, because a backup gets the changes of a partition in order.
 *
 * A loaded value is not covered if its lease lies below the highest stamp, and the backup does not have it yet.
 *
 * An older answer of the primary counts, because the primary decides. After a split, the other side may give one.
 */
export class MonotonicReads {
  #stamps: Float64Array | undefined
  readonly #clock: Pick<MeshClock, 'knows'>

  constructor(clock: Pick<MeshClock, 'knows'>) {
    this.#clock = clock
  }

  seen(partition: number, backups: number, stamp: number): void {
    const place = placeOf(partition, backups)
    this.#stamps ??= new Float64Array(2 * PARTITIONS)
    if (stamp > (this.#stamps[place] as number)) this.#stamps[place] = stamp
  }

  seenStamp({ partition, request }: OpenRead): number {
    const stamp = this.#stamps?.[placeOf(partition, request.definition.backups)] ?? 0
    return this.#clock.knows(stamp) ? stamp : 0
  }
}

/** Values without backups have a stamp of their own. No backup gets them, so each one would seem to be behind. */
function placeOf(partition: number, backups: number): number {
  return backups > 0 ? partition : PARTITIONS + partition
}
