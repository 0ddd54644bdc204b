/**
 * Applies changes to the keys that this member is primary of. Each change takes a single turn of the event loop, so it
 * is atomic. It returns the reply and the record that was written, which `Primary` passes on to the backups and the
 * near caches.
 */
import { NO_BYTES } from '../../base/bytes.ts'
import { decodeCount, encodeCount, isExact } from '../../base/codec/numbers.ts'
import { NO_TAGS } from '../../base/codec/tags.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { BACKUPS_MAX } from '../../cluster/rpc/fields.ts'
import type {
  Change,
  ChangeAnswer,
  ChangeOf,
  ChangeResult,
  ChangeWithId,
  MessageOf
} from '../../cluster/rpc/messages.ts'
import { lifetimeTermsOf } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import {
  ELAPSED_MS,
  type Expiry,
  expiryFrom,
  expiryWithTags,
  expiryWithTtl,
  freshUntil,
  type LifetimeTerms,
  softened,
  withSupersedesUntil
} from '../../store/lifetime.ts'
import { ASIDE, entryBytes, type StoredRecord, tombstoneFor } from '../../store/record.ts'
import { sendsValues } from '../../store/region-mode.ts'
import type { Store } from '../../store/store.ts'
import type { LoadCoordinator } from '../loading/load-coordinator.ts'
import { knownValue } from '../loading/load-result-handler.ts'
import { RowVersions } from './row-versions.ts'

/**
 * Concurrent touches can overtake each other, so that one shortens the TTL slightly. That is not worth a new version,
 * and is ignored up to this share of the TTL.
 */
const TOUCH_SLACK_SHARE = 0.001
const TOUCH_SLACK_MS_MAX = 1_000
/**
 * Maximum share of the tombstone capacity for records that supersede older ones during a split (deletes.md T1). The
 * rest is left for copies, deletes and new values.
 */
const SPLIT_TOMBSTONE_SHARE_MAX = 1 / 4
/**
 * A record gets `supersedesUntilMs` only if that is at least this long after its expiry. One whose TTL equals
 * `tombstoneTtl` thus gets none, although the clock has advanced since its expiry was computed.
 */
const SUPERSEDES_MS_MIN = 100

/** A key, and the number of its backups if the request names one. */
export interface Target {
  readonly namespace: string
  readonly key: string
  readonly backups?: number
}

/** Additional attributes for the record that a change writes. */
export interface Mark {
  /** Stored as the bytes of the tombstone, if the change is a delete. */
  readonly note?: string
  readonly isForRegions: boolean
  /** The region mode to use if no member has declared the cache. By default, the record is sent to no region. */
  readonly regions?: StoredRecord['regions'] | undefined
  readonly negative?: boolean
  /** The stamp of the record. By default, it gets a new one. */
  readonly stamp?: number | undefined
}

export const OWN_CHANGE: Mark = { isForRegions: true }

export interface Applied<Reply = ChangeResult> {
  readonly reply: Reply
  /** Undefined if nothing was written. */
  readonly record: StoredRecord | undefined
}

/**
 * An extension point: the hooks through which a feature takes part in changes (`member/feature.ts`). A feature writes
 * records with the public methods of `ChangeApplier`.
 */
export interface ChangeRules {
  /**
   * Applies a change that the core does not implement, or that also goes to the origin. Undefined if the change belongs
   * to another feature.
   */
  apply?(change: Change): Applied | undefined
  /** Refuses a change that depends on the old value, if that value may still be in flight. */
  refusal?(namespace: string): ChangeAnswer | undefined
  /** Called for the retry of a change that this or another member has applied. A refusal replaces the saved reply. */
  repeated?(change: Change, reply: ChangeResult): ChangeAnswer | undefined
  /** Called before a key is deleted or made stale. */
  removing?(request: ChangeOf<'remove'>): void
  /** True for a read-only change that may run again on a retry. The deduplication table does not keep its reply. */
  isRepeatable?(change: Change, reply: ChangeResult): boolean
  readonly queue?: ChangeQueue
}

/** Defers changes from other members to a later turn (`features/structures/command-queue.ts`). */
export interface ChangeQueue {
  mustWait(peer: PeerId, change: Change): boolean
  /** False if the queue is full. */
  add(peer: PeerId, signed: ChangeWithId, make: () => void): boolean
}

export interface ChangeApplierDeps
  extends Pick<Context, 'meshClock' | 'topology' | 'catalog' | 'versions' | 'cacheEvents'> {
  readonly tombstoneTtlMs: number
  readonly store: Store
  readonly loadCoordinator: Pick<LoadCoordinator, 'changed'>
  readonly replicator: Pick<Replicator, 'changed'>
  readonly changeRules: readonly ChangeRules[]
}

export class ChangeApplier {
  readonly rowVersions: RowVersions
  readonly #deps: ChangeApplierDeps
  /** Total size of the tombstones that the superseding records of the current split will leave. */
  #splitTombstoneBytes = 0

  constructor(deps: ChangeApplierDeps) {
    this.#deps = deps
    this.rowVersions = new RowVersions(deps)
  }

  apply(change: Change, mark: Mark): Applied {
    if ('origin' in change && change.origin !== 'none') return this.#applyByFeature(change)
    switch (change.type) {
      case 'write':
        return this.write(change, mark)
      case 'remove':
        return this.remove(change, mark)
      case 'compareAndSet':
        return this.compareAndSet(change)
      case 'touch':
        return this.#touch(change)
      case 'add':
        return this.#add(change)
      default:
        return this.#applyByFeature(change)
    }
  }

  #applyByFeature(change: Change): Applied {
    for (const rules of this.#deps.changeRules) {
      const made = rules.apply?.(change)
      if (made !== undefined) return made
    }
    throw new Error(`This member was built without the feature for this ${change.type}.`)
  }

  write(request: ChangeOf<'write'>, mark = OWN_CHANGE): Applied<MessageOf<'written' | 'tooLarge'>> {
    const { namespace, key, bytes, ttlMs, keep } = request
    const expiry = this.#expiryIn(ttlMs, keep)
    const excess = this.excess(namespace, key, bytes, expiry)
    if (excess !== undefined) return replyOnly(excess)
    const record = isExpiredWrite(request)
      ? this.delete(request, mark)
      : this.put(request, 'value', bytes, expiry, mark)
    return { reply: { type: 'written', stamp: record.stamp }, record }
  }

  /** Writes a tombstone even if the key has no value here, because a load in flight may be about to store one. */
  remove(request: ChangeOf<'remove'>, mark = OWN_CHANGE): Applied<MessageOf<'removed'>> {
    const stamp = this.rowVersions.stampOf(request)
    if (stamp !== undefined) return replyOnly({ type: 'removed', existed: false, stamp })
    const made = this.#remove(request, mark)
    this.rowVersions.remember(request, made.reply.stamp)
    return made
  }

  #remove(request: ChangeOf<'remove'>, mark: Mark): Applied<MessageOf<'removed'>> {
    const found = this.valueAt(request)
    for (const rules of this.#deps.changeRules) rules.removing?.(request)
    // After a stall, a value that may be outdated is deleted outright. A soft delete would give it a new version, which
    // would win over what other members wrote during the stall (requests.md Q8).
    if (request.soft && found !== undefined && !this.#deps.topology.losses.mayBeReplaced(found))
      return this.#soften(request, found, mark)
    const record = this.delete(request, mark)
    return { reply: { type: 'removed', existed: found !== undefined, stamp: record.stamp }, record }
  }

  /**
   * Makes the value stale. It gets a new version, so that near caches, loads in flight and comparisons detect the
   * change (deletes.md T6).
   */
  #soften(request: ChangeOf<'remove'>, found: StoredRecord, mark: Mark): Applied<MessageOf<'removed'>> {
    const nowMs = this.#deps.meshClock.now()
    const existed = freshUntil(found) > nowMs
    const expiry = softened(found, nowMs, this.#deps.versions.declared(request.namespace))
    const record =
      expiry === undefined ? this.delete(request, mark) : this.put(request, 'value', found.bytes, expiry, mark)
    return { reply: { type: 'removed', existed, stamp: record.stamp }, record }
  }

  compareAndSet(request: ChangeOf<'compareAndSet'>): Applied<MessageOf<'compared' | 'tooLarge'>> {
    const { namespace, key, bytes, ttlMs, keepTtl, keep } = request
    const found = this.valueAt(request)
    if ((found?.stamp ?? 0) !== request.expectedStamp) return replyOnly({ type: 'compared', done: false, stamp: 0 })
    const expiry = keepTtl && found !== undefined ? expiryWithTags(found, keep) : this.#expiryIn(ttlMs, keep)
    const excess = this.excess(namespace, key, bytes, expiry)
    if (excess !== undefined) return replyOnly(excess)
    const record = isExpiredWrite(request) ? this.delete(request) : this.put(request, 'value', bytes, expiry)
    return { reply: { type: 'compared', done: true, stamp: record.stamp }, record }
  }

  /**
   * Changes the expiry of a value, normally without changing its version. But of two records with the same version the
   * later expiry wins, so an earlier expiry needs a new version (clock.md C3). `supersedesUntilMs` needs none, because
   * it derives from older versions.
   */
  #touch(request: ChangeOf<'touch'>): Applied {
    const { store, versions } = this.#deps
    const touched = this.#planTouch(request)
    if (touched === undefined) return replyOnly({ type: 'touched', existed: false })
    const { found, expiry } = touched
    const reply = { type: 'touched', existed: true } as const
    const regions = versions.regionsOf(request.namespace) ?? found.regions
    // The value is unchanged, so the new expiry is sent only to regions that hold a copy of it.
    const isCopied = sendsValues(regions)
    if (expiry.expiresAtMs < found.expiresAtMs)
      return { reply, record: this.put(request, 'value', found.bytes, expiry, { isForRegions: isCopied, regions }) }
    const isForRegions = isCopied || store.isUnacknowledged(request.namespace, request.key)
    // Never reduce the number of backups: this version would count as evicted, and the remaining backups might drop it
    // too (replication.md P7).
    const backups = Math.max(found.backups, request.backups)
    const record = store.superseding({ ...found, ...expiry, isForRegions, regions, backups }, found)
    return { reply, record: store.put(record) ? record : undefined }
  }

  /** True if this `touch` would give the value a new version. */
  shortens(request: ChangeOf<'touch'>): boolean {
    const touched = this.#planTouch(request)
    return touched !== undefined && touched.expiry.expiresAtMs < touched.found.expiresAtMs
  }

  /** The fresh value, and its expiry after this `touch`. */
  #planTouch(request: ChangeOf<'touch'>): { readonly found: StoredRecord; readonly expiry: Expiry } | undefined {
    const { meshClock, versions } = this.#deps
    const found = this.valueAt(request)
    // A stale value may come from a soft delete, and must not become fresh again.
    if (found === undefined || freshUntil(found) <= meshClock.now()) return undefined
    const ofCache = lifetimeTermsOf(versions.declared(request.namespace), NO_TAGS)
    const requested = expiryWithTtl(found, meshClock.now(), request.ttlMs, ofCache)
    const cutMs = found.expiresAtMs - requested.expiresAtMs
    const isSlight = cutMs > 0 && cutMs <= Math.min(request.ttlMs * TOUCH_SLACK_SHARE, TOUCH_SLACK_MS_MAX)
    return { found, expiry: isSlight ? expiryWithTags(found) : requested }
  }

  /** Only the first `add` sets the TTL. If later ones extended it, the window of a rate limiter would never end. */
  #add(request: ChangeOf<'add'>): Applied {
    const { namespace, key, by, ttlMs } = request
    const found = this.valueAt(request)
    const before = found === undefined ? 0 : decodeCount(found.bytes)
    const expiry = found === undefined ? this.#expiryIn(ttlMs) : expiryWithTags(found)
    const { expiresAtMs } = expiry
    if (!isExact(before + by)) return replyOnly({ type: 'added', done: false, value: before, expiresAtMs, stamp: 0 })
    const bytes = encodeCount(before + by)
    const excess = this.excess(namespace, key, bytes, expiry)
    if (excess !== undefined) return replyOnly(excess)
    const record = this.put(request, 'value', bytes, expiry)
    return { reply: { type: 'added', done: true, value: before + by, expiresAtMs, stamp: record.stamp }, record }
  }

  /** The stored value of a key. A negative entry, which caches a missing row, counts as no value. */
  valueAt({ namespace, key }: Target): StoredRecord | undefined {
    const found = knownValue(this.#deps, namespace, key)
    return found?.negative === true ? undefined : found
  }

  #expiryIn(ttlMs: number, keep?: LifetimeTerms | undefined): Expiry {
    return expiryFrom(this.#deps.meshClock.now(), ttlMs, keep)
  }

  /** The refusal for a value that is too large. Call it before writing, so that a refused change has no effect. */
  excess(namespace: string, key: string, bytes: Uint8Array, { lifetime }: Expiry): MessageOf<'tooLarge'> | undefined {
    const excess = this.#deps.store.excess(namespace, { key, bytes, lifetime })
    return excess && { type: 'tooLarge', ...excess }
  }

  /** Writes a tombstone. */
  delete(target: Target, mark = OWN_CHANGE): StoredRecord {
    const { cacheEvents, tombstoneTtlMs } = this.#deps
    if (cacheEvents.hasSubscribers.invalidate) cacheEvents.emit('invalidate', target.namespace, { key: target.key })
    const bytes = mark.note === undefined ? NO_BYTES : new TextEncoder().encode(mark.note)
    return this.put(target, 'tombstone', bytes, this.#expiryIn(tombstoneTtlMs), mark)
  }

  /** Writes a record with a new version, and closes the load of its key. */
  put(
    { namespace, key, backups }: Target,
    kind: StoredRecord['kind'],
    bytes: Uint8Array,
    expiry: Expiry,
    { isForRegions, regions = 'none', negative = false, stamp }: Mark = OWN_CHANGE
  ): StoredRecord {
    const { catalog, meshClock, topology, versions, loadCoordinator, store } = this.#deps
    loadCoordinator.changed(namespace, key)
    if (!isForRegions) this.setAside(namespace, key)
    const { expiresAtMs, lifetime } = this.#supersedingInSplit(namespace, key, expiry)
    const record = store.superseding({
      namespace,
      key,
      partition: topology.partitionOf(namespace, key),
      stamp: stamp ?? meshClock.stamp(),
      kind,
      bytes,
      expiresAtMs,
      negative,
      isForRegions,
      regions: versions.regionsOf(namespace) ?? regions,
      backups: backups ?? catalog.definition(namespace)?.backups ?? BACKUPS_MAX,
      lifetime
    })
    store.put(record)
    return record
  }

  /**
   * During a split, the other side may have an older value that this side has never seen, so a new record supersedes
   * older ones for `tombstoneTtl` (deletes.md T1). The tombstones that such records leave are capped, because evicting
   * one would cost the other side its earlier writes (replication.md P7).
   */
  #supersedingInSplit(namespace: string, key: string, expiry: Expiry): Expiry {
    const { topology, meshClock, store, tombstoneTtlMs } = this.#deps
    if (!topology.losses.isAnyCutOff()) {
      this.#splitTombstoneBytes = 0
      return expiry
    }
    const untilMs = meshClock.now() + tombstoneTtlMs
    if (expiry.expiresAtMs + SUPERSEDES_MS_MIN > untilMs) return expiry
    // A record that still supersedes older ones leaves a tombstone anyway.
    if (store.supersedesUntilFor(namespace, key, expiry.expiresAtMs) === 0) {
      if (this.#splitTombstoneBytes >= store.tombstoneCapacity(namespace) * SPLIT_TOMBSTONE_SHARE_MAX) return expiry
      this.#splitTombstoneBytes += entryBytes({ key, bytes: NO_BYTES })
    }
    return withSupersedesUntil(expiry, untilMs)
  }

  /**
   * Call it before writing a record that is not sent to other regions. If that record replaces a change that they have
   * not acknowledged, the change is kept as a tombstone under another key (regions.md R3).
   */
  setAside(namespace: string, key: string): void {
    const { store } = this.#deps
    const change = store.isUnacknowledged(namespace, key) ? store.record(namespace, key) : undefined
    if (change !== undefined) this.keepAside(change)
  }

  keepAside(change: StoredRecord): void {
    const { store, meshClock, replicator, tombstoneTtlMs } = this.#deps
    const record = { ...tombstoneFor(change, meshClock.now() + tombstoneTtlMs), key: ASIDE + change.key }
    // This bypasses `put`, which would refuse a record that a range tombstone covers.
    store.follow({ position: store.lastPosition(record.partition) + 1, record }, meshClock.now())
    replicator.changed(record)
  }
}

/**
 * Whether the change writes an already expired value, which deletes the previous one (deletes.md T1). This is how a
 * transaction deletes. A comparison that expects no value has nothing to delete.
 */
export function isExpiredWrite(change: Change): boolean {
  const mayReplace = change.type === 'write' || (change.type === 'compareAndSet' && change.expectedStamp !== 0)
  return mayReplace && change.ttlMs === ELAPSED_MS && change.origin === 'none'
}

/** Whether a command or a write has deleted the value. For a command, only the primary's reply shows that. */
export function isDeleteInEffect(change: Change, reply: ChangeAnswer): boolean {
  if (reply.type === 'applied') return reply.effect === 'deleted'
  return isExpiredWrite(change) && (reply.type !== 'compared' || reply.done)
}

/** The result of a change that wrote nothing. */
export function replyOnly<Reply>(reply: Reply): Applied<Reply> {
  return { reply, record: undefined }
}
