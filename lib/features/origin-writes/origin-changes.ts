/**
 * The primary's side of write-behind and write-through (loads.md F7, F8). A write-behind is applied as usual, and
 * queued for the origin. A write-through has already reached the origin, and is cached only if its fencing token is
 * uncontested.
 */
import type { StorableWrite } from '../../api/feature-calls.ts'
import {
  type Applied,
  type ChangeApplier,
  type ChangeRules,
  type Mark,
  replyOnly,
  type Target
} from '../../cache/primary/change-applier.ts'
import type { ClearHandler } from '../../cache/primary/clear-handler.ts'
import type { Primary } from '../../cache/primary/primary.ts'
import type { Change, ChangeAnswer, ChangeOf, ChangeResult, MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { expiryFrom, expiryWithTags } from '../../store/lifetime.ts'
import { RangeTombstones, type TombstoneTarget } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { Store } from '../../store/store.ts'
import type { FencingTokens } from './fencing-tokens.ts'
import type { MovedWrites } from './moved-writes.ts'
import { bytesOf } from './origin-writes.ts'
import type { WriteBehind } from './write-behind.ts'

const ROW_DELETED: Mark = { isForRegions: true, negative: true }

export interface OriginChangesDeps
  extends Pick<Context, 'meshClock' | 'stats' | 'topology' | 'versions' | 'tombstoneTtlMs'> {
  readonly clearHandler: Pick<ClearHandler, 'softened'>
  readonly primary: Primary
  readonly store: Pick<Store, 'record' | 'put' | 'stampOf' | 'tombstoneOver'>
  readonly behind: WriteBehind
  readonly tokens: FencingTokens
  readonly moved: Pick<MovedWrites, 'stampsOf'>
}

export class OriginChanges implements ChangeRules {
  readonly #deps: OriginChangesDeps
  readonly #changeApplier: ChangeApplier
  readonly #tokens: FencingTokens
  /** The replies in the deduplication table whose writes this member has queued. */
  readonly #queued = new WeakSet<ChangeResult>()
  /** The soft clears that arrived while a token was open. The store has no tombstone for them. */
  readonly #softClears: RangeTombstones

  constructor(deps: OriginChangesDeps) {
    this.#deps = deps
    this.#changeApplier = deps.primary.changeApplier
    this.#tokens = deps.tokens
    // Widening these removes no stored value, so it does not count in the metrics of the member.
    this.#softClears = new RangeTombstones(deps.tombstoneTtlMs, { rangeTombstonesFoldedTotal: 0 })
    deps.clearHandler.softened.on(tombstone => {
      this.#softClears.expire(tombstone.atMs)
      if (!deps.tokens.isEmpty) this.#softClears.add(tombstone, tombstone.atMs)
    })
  }

  apply(change: Change): Applied | undefined {
    if (change.type === 'issueToken') return replyOnly(this.#issueToken(change))
    if (change.type === 'originWritten') return this.#originWritten(change)
    if (!('origin' in change)) return undefined
    return change.origin === 'behind' ? this.#behind(change) : this.#through(change)
  }

  /** A cache-only delete contests the open tokens, because their values may have reached the origin before it. */
  removing({ namespace, key, origin }: ChangeOf<'remove'>): void {
    if (origin === 'none') this.#tokens.contest(namespace, key)
  }

  #behind(write: StorableWrite): Applied {
    const { behind } = this.#deps
    const { namespace, key } = write
    if (!behind.hasQueueFor(namespace)) return replyOnly({ type: 'noQueue' })
    if (this.#tokens.refuses(namespace, key, write.type === 'compareAndSet')) return replyOnly({ type: 'keyBusy' })
    if (write.type === 'compareAndSet' && this.#mayBeOldRow(write)) return replyOnly({ type: 'keyBusy' })
    if (!behind.hasCapacity(namespace, key, bytesOf(write)?.length ?? 0)) return replyOnly({ type: 'overloaded' })
    const made = this.#inCache(write)
    if (made.record !== undefined) this.#queue(write, made.reply, made.record.stamp)
    return made
  }

  /** A slow previous primary reports its queued write late, and the old row may have been loaded here before that. */
  #mayBeOldRow({ namespace, key }: Target): boolean {
    const { moved, behind, store } = this.#deps
    if (moved.stampsOf(namespace, key).length === 0) return false
    return !behind.pendingStamps(namespace, key).includes(store.stampOf(namespace, key))
  }

  /** Queues a retried write-behind again, because the primary that applied it may have crashed with its queue. */
  repeated(change: Change, reply: ChangeResult): ChangeAnswer | undefined {
    if (!('origin' in change) || change.origin !== 'behind' || !('stamp' in reply) || this.#queued.has(reply))
      return undefined
    const { behind, store, topology } = this.#deps
    const { namespace, key } = change
    // A backup recognizes the id too, but must not queue the write: it could overwrite later ones of the primary.
    if (!topology.isPrimaryOf(topology.partitionOf(namespace, key))) return { type: 'moved' }
    const isFailedComparison = reply.stamp === 0
    // A later write may be in the origin already, even if its record was cleared or evicted.
    const isReplaced = store.stampOf(namespace, key) !== reply.stamp || behind.isPending(namespace, key)
    if (isFailedComparison || isReplaced) return undefined
    if (!behind.hasCapacity(namespace, key, bytesOf(change)?.length ?? 0)) return { type: 'overloaded' }
    this.#queue(change, reply, reply.stamp)
    return undefined
  }

  #queue(write: StorableWrite, reply: ChangeResult, stamp: number): void {
    const { behind, topology } = this.#deps
    const { namespace, key } = write
    behind.take({ namespace, key, partition: topology.partitionOf(namespace, key), bytes: bytesOf(write), stamp })
    this.#queued.add(reply)
    this.#tokens.contest(namespace, key)
  }

  #inCache(write: StorableWrite): Applied<MessageOf<'written' | 'removed' | 'compared' | 'tooLarge'>> {
    if (write.type === 'write') return this.#changeApplier.write(write)
    return write.type === 'remove'
      ? this.#changeApplier.remove(write, ROW_DELETED)
      : this.#changeApplier.compareAndSet(write)
  }

  /** The versions of a comparison were compared when its token was issued. */
  #through(write: StorableWrite): Applied {
    const { namespace, key } = write
    const issuedStamp = this.#tokens.stampOf(namespace, key)
    const isGood = this.#tokens.close(namespace, key, write.fencingToken)
    // A caller that has not written to the origin returns its token in this way too. So the row may still be there.
    if (write.type === 'remove') return this.#changeApplier.remove(write)
    const { bytes, ttlMs, keep } = write
    // The value may have been touched while `writer` ran. If it has expired, the new one expires at once: `ttlMs` is 0.
    const kept = write.type === 'compareAndSet' && write.keepTtl ? this.#changeApplier.valueAt(write) : undefined
    const expiry = kept === undefined ? expiryFrom(this.#deps.meshClock.now(), ttlMs, keep) : expiryWithTags(kept, keep)
    const isCleared = this.#isClearedSince(issuedStamp, { namespace, key, lifetime: expiry.lifetime })
    // The origin has the value already. So even one that is too large is not refused.
    const canStay = isGood && !isCleared && this.#changeApplier.excess(namespace, key, bytes, expiry) === undefined
    const record = canStay ? this.#changeApplier.put(write, 'value', bytes, expiry) : this.#leaveEmpty(write)
    const made = { stamp: record.stamp }
    return {
      reply: write.type === 'write' ? { type: 'written', ...made } : { type: 'compared', done: true, ...made },
      record
    }
  }

  /** Whether a clear or an invalidated tag indicates that the row has changed again since the token was issued. */
  #isClearedSince(stamp: number, target: TombstoneTarget): boolean {
    return [this.#deps.store, this.#softClears].some(clears => clears.tombstoneOver(target, stamp) !== undefined)
  }

  /** The version is assigned before the caller writes to the origin, so that a later call has a higher one. */
  #issueToken(request: ChangeOf<'issueToken'>): MessageOf<'tokenIssued'> {
    const { namespace, key, exclusive, lifeMs } = request
    const { behind, versions, topology, meshClock } = this.#deps
    const reply = { type: 'tokenIssued', issuer: topology.self } as const
    const refused = (state: 'busy' | 'differs' | 'full') => ({ ...reply, state, fencingToken: 0, stamp: 0 })
    if (this.#tokens.isFull) return refused('full')
    if (this.#tokens.refuses(namespace, key, exclusive)) return refused('busy')
    // A queued write of the row is older, and must reach the origin first.
    if ([namespace, ...versions.othersOf(namespace)].some(version => behind.hurry(version, key))) return refused('busy')
    const found = this.#changeApplier.valueAt(request)
    if (exclusive && (found?.stamp ?? 0) !== request.expectedStamp) return refused('differs')
    const partition = topology.partitionOf(namespace, key)
    const stamp = meshClock.stamp()
    const write = { namespace, key, partition, stamp, kind: exclusive ? 'exclusive' : 'shared' } as const
    const fencingToken = this.#tokens.open(write, lifeMs)
    return { state: 'open', fencingToken, stamp, ...reply }
  }

  /**
   * Handles the notice that a write reached the origin late or from a previous primary, or that its token was
   * abandoned. The value here may have been loaded before that, so it stays only if it is this write or a pending one.
   * The write is also sent to other regions again, because they may have loaded the old row too.
   */
  #originWritten({ namespace, key, stamp }: ChangeOf<'originWritten'>): Applied {
    const { primary, store, behind } = this.#deps
    const found = store.record(namespace, key)
    const reply = { type: 'originWrittenNoted' } as const
    if (found?.stamp !== stamp) {
      if (found !== undefined && behind.pendingStamps(namespace, key).includes(found.stamp)) return replyOnly(reply)
      const hasValue = primary.stored(namespace, key) !== undefined
      return {
        reply,
        record: hasValue ? this.#leaveEmpty({ namespace, key }) : this.#changeApplier.delete({ namespace, key })
      }
    }
    primary.loadCoordinator.changed(namespace, key)
    const record = { ...found, isForRegions: true }
    store.put(record)
    return { reply, record }
  }

  /** This member does not know what the origin has. So the key is left empty, and the next read loads it. */
  #leaveEmpty(target: Target): StoredRecord {
    this.#deps.stats.originWritesContestedTotal++
    return this.#changeApplier.delete(target)
  }
}
