/**
 * Makes changes to the keys that this member is primary of. Each one takes a single turn, so nothing else happens to the
 * record between read and write. The result has the reply and the record that was written. `Primary` tells others of it.
 */
import { decodeCount, encodeCount, isExact } from '../codec/numbers.ts'
import { FencingTokens, type FencingTokensDeps } from '../features/origin-writes/fencing-tokens.ts'
import type { WriteBehind } from '../features/origin-writes/write-behind.ts'
import { LiveValues } from '../features/structures/live-values.ts'
import { run, type Written } from '../features/structures/run.ts'
import type { Loads } from '../loading/loads.ts'
import { BACKUPS_MAX } from '../rpc/fields.ts'
import type { Change, ChangeOf, ChangeResult, MessageOf } from '../rpc/messages.ts'
import {
  type Expiry,
  expiryFrom,
  expiryWithTags,
  expiryWithTtl,
  freshUntil,
  type LifetimeTerms,
  softened
} from '../store/lifetime.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Store } from '../store/store.ts'
import type { Context } from '../topology/context.ts'
import { RowVersions } from './row-versions.ts'

const NO_BYTES = new Uint8Array(0)

/** A change that may also be for the origin. */
type OriginWrite = ChangeOf<'write' | 'remove' | 'compareAndSet'>

/** A key, and the number of its backups if the request names one. */
interface Target {
  readonly namespace: string
  readonly key: string
  readonly backups?: number
}

/** How the record of a change is marked, for other regions. */
export interface Mark {
  /** The tombstone names the region that has the latest row (PROTOCOL R6). */
  readonly region?: string
  readonly news: StoredRecord['news']
  /** Undefined for a new one. */
  readonly stamp?: number | undefined
}

export const OWN_CHANGE: Mark = { news: 'change' }

export interface Made<Reply = ChangeResult> {
  readonly reply: Reply
  /** Undefined if nothing was written. */
  readonly record: StoredRecord | undefined
}

export interface ChangesDeps
  extends Pick<
      Context,
      'clock' | 'meshClock' | 'random' | 'stats' | 'topology' | 'catalog' | 'versions' | 'cacheEvents'
    >,
    Pick<FencingTokensDeps, 'onOverdue'> {
  readonly tombstoneTtlMs: number
  readonly store: Store
  readonly loads: Pick<Loads, 'changed'>
  readonly behind: WriteBehind
}

export class Changes {
  readonly rowVersions: RowVersions
  readonly #deps: ChangesDeps
  readonly #fencingTokens: FencingTokens
  readonly #liveValues = new LiveValues()

  constructor(deps: ChangesDeps) {
    this.#deps = deps
    this.rowVersions = new RowVersions(deps)
    this.#fencingTokens = new FencingTokens(deps)
  }

  make(change: Change, mark = OWN_CHANGE): Made {
    if ('origin' in change && change.origin === 'behind' && !this.#hasQueueRoom(change))
      return only({ type: 'overloaded' })
    switch (change.type) {
      case 'write':
        return this.#write(change, mark)
      case 'remove':
        return this.remove(change, mark)
      case 'compareAndSet':
        return this.#compareAndSet(change)
      case 'touch':
        return this.#touch(change)
      case 'add':
        return this.#add(change)
      case 'apply':
        return this.#apply(change)
      case 'issueToken':
        return only(this.#issueToken(change))
      case 'originStored':
        return this.#originStored(change)
    }
  }

  /** The partitions have other primaries now. */
  lose(isLost: (partition: number) => boolean): void {
    this.#fencingTokens.lose(isLost)
    this.rowVersions.lose(isLost)
  }

  #write(request: ChangeOf<'write'>, mark: Mark): Made {
    const { namespace, key, bytes, ttlMs, keep } = request
    const expiry = this.#expiryIn(ttlMs, keep)
    const excess = this.#excess(namespace, key, bytes, expiry)
    // The origin has the value of a write-through already, so the key is left empty instead.
    if (excess !== undefined && request.origin !== 'through') return only(excess)
    const record =
      this.#closeToken(request) && excess === undefined
        ? this.#put(request, 'value', bytes, expiry, mark)
        : this.leaveEmpty(request)
    const taken = this.#queueForOrigin(request, bytes, record)
    return { reply: { type: 'written', stamp: record.stamp, taken }, record }
  }

  /** Deletes the key, even if it has no value here. A running load may be about to bring one. */
  remove(request: ChangeOf<'remove'>, mark = OWN_CHANGE): Made<MessageOf<'removed'>> {
    const stamp = this.rowVersions.stampOf(request)
    if (stamp !== undefined) return only({ type: 'removed', existed: false, stamp, taken: false })
    const made = this.#remove(request, mark)
    this.rowVersions.remember(request, made.reply.stamp)
    return made
  }

  #remove(request: ChangeOf<'remove'>, mark: Mark): Made<MessageOf<'removed'>> {
    const found = this.#valueOf(request)
    this.#closeToken(request)
    // A write-through may have reached the origin before this delete. So its value must not be cached.
    if (request.origin === 'none') this.#fencingTokens.contest(request.namespace, request.key)
    if (request.soft && found !== undefined) return this.#soften(request, found)
    const record = this.#delete(request, mark)
    const taken = this.#queueForOrigin(request, undefined, record)
    return { reply: { type: 'removed', existed: found !== undefined, stamp: record.stamp, taken }, record }
  }

  /** Makes the value stale. The new version tells near caches, running loads and comparisons of it (PROTOCOL T6). */
  #soften(request: ChangeOf<'remove'>, found: StoredRecord): Made<MessageOf<'removed'>> {
    const nowMs = this.#deps.meshClock.now()
    const existed = freshUntil(found) > nowMs
    const expiry = softened(found, nowMs, this.#deps.catalog.definition(request.namespace))
    const record = expiry === undefined ? this.#delete(request) : this.#put(found, 'value', found.bytes, expiry)
    return { reply: { type: 'removed', existed, stamp: record.stamp, taken: false }, record }
  }

  #compareAndSet(request: ChangeOf<'compareAndSet'>): Made {
    // The versions were compared when the fencing token was issued. The origin has the value by now.
    if (request.origin === 'through') return this.#finishCompare(request)
    const { namespace, key, bytes, ttlMs, keepTtl, keep } = request
    const found = this.#valueOf(request)
    if ((found?.stamp ?? 0) !== request.expectedStamp)
      return only({ type: 'compared', done: false, stamp: 0, taken: false })
    const expiry = keepTtl && found !== undefined ? expiryWithTags(found, keep) : this.#expiryIn(ttlMs, keep)
    const excess = this.#excess(namespace, key, bytes, expiry)
    if (excess !== undefined) return only(excess)
    const record = this.#put(request, 'value', bytes, expiry)
    const taken = this.#queueForOrigin(request, bytes, record)
    return { reply: { type: 'compared', done: true, stamp: record.stamp, taken }, record }
  }

  #finishCompare(request: ChangeOf<'compareAndSet'>): Made {
    const { namespace, key, keepTtl, bytes, ttlMs, keep, fencingToken } = request
    const closed = this.#fencingTokens.close(namespace, key, fencingToken)
    const before = keepTtl ? closed?.kept : undefined
    const expiry = before === undefined ? this.#expiryIn(ttlMs, keep) : expiryWithTags(before, keep)
    const canStay = closed !== undefined && this.#excess(namespace, key, bytes, expiry) === undefined
    const record = canStay ? this.#put(request, 'value', bytes, expiry) : this.leaveEmpty(request)
    return { reply: { type: 'compared', done: true, stamp: record.stamp, taken: false }, record }
  }

  /** The version is made before the writer calls the origin, so that a later call has a higher one. */
  #issueToken(request: ChangeOf<'issueToken'>): MessageOf<'tokenIssued'> {
    const { namespace, key, exclusive, lifeMs } = request
    const refused = (state: 'busy' | 'differs' | 'full') =>
      ({ type: 'tokenIssued', state, fencingToken: 0, stamp: 0 }) as const
    if (this.#fencingTokens.isFull) return refused('full')
    if (this.#fencingTokens.isBusy(namespace, key, exclusive)) return refused('busy')
    const found = this.#valueOf(request)
    if (exclusive && (found?.stamp ?? 0) !== request.expectedStamp) return refused('differs')
    const partition = this.#deps.topology.partitionOf(namespace, key)
    const expiry = found && expiryWithTags(found)
    const { number } = this.#fencingTokens.open(namespace, key, { partition, exclusive, kept: expiry, lifeMs })
    const stamp = this.#deps.meshClock.stamp()
    return { type: 'tokenIssued', state: 'open', fencingToken: number, stamp }
  }

  /** Closes the token of a write-through. False if another write may have reached the origin at the same time. */
  #closeToken({ namespace, key, origin, fencingToken }: ChangeOf<'write' | 'remove'>): boolean {
    return origin !== 'through' || this.#fencingTokens.close(namespace, key, fencingToken) !== undefined
  }

  /** This member does not know what the origin has. So the key is left empty, and the next read loads it. */
  leaveEmpty(target: Target): StoredRecord {
    this.#deps.stats.storesContestedTotal++
    return this.#delete(target)
  }

  /**
   * The previous primary has stored a queued write (PROTOCOL F8). A value here may have been loaded before that, so
   * only this version may stay.
   */
  #originStored({ namespace, key, stamp }: ChangeOf<'originStored'>): Made {
    const { store, meshClock, loads } = this.#deps
    const found = store.value(namespace, key, meshClock.now())
    const reply = { type: 'originStoredNoted' } as const
    if (found === undefined) return { reply, record: this.#delete({ namespace, key }) }
    if (found.stamp !== stamp) return { reply, record: this.leaveEmpty({ namespace, key }) }
    loads.changed(namespace, key)
    return only(reply)
  }

  #hasQueueRoom(change: { namespace: string; key: string; bytes?: Uint8Array }): boolean {
    return this.#deps.behind.hasRoom(change.namespace, change.key, change.bytes?.length ?? 0)
  }

  #queueForOrigin({ origin }: OriginWrite, bytes: Uint8Array | undefined, record: StoredRecord): boolean {
    if (origin !== 'behind') return false
    const { namespace, key, partition, stamp } = record
    return this.#deps.behind.take({ namespace, key, partition, bytes, stamp })
  }

  /**
   * The value is the same, so its version stays. But of two records with one version, the later expiry wins. So an
   * earlier expiry needs a new version if another member may have the later one (PROTOCOL C3).
   */
  #touch(request: ChangeOf<'touch'>): Made {
    const { store, meshClock, versions } = this.#deps
    const found = this.#valueOf(request)
    if (found === undefined) return only({ type: 'touched', existed: false })
    const expiry = expiryWithTtl(found, meshClock.now(), request.ttlMs)
    const reply = { type: 'touched', existed: true } as const
    if (store.shadowOver(request.namespace, request.key, expiry.expiresAtMs) > 0)
      return { reply, record: this.#put(found, 'value', found.bytes, expiry) }
    // The value is the same, so only regions with a copy of it must hear of the new expiry.
    const isNews = versions.regionsOf(request.namespace) === 'copy' || store.isUntold(request.namespace, request.key)
    const news = isNews ? (found.news ?? 'change') : undefined
    const record = { ...found, ...expiry, news }
    return { reply, record: store.put(record) ? record : undefined }
  }

  /** The TTL begins with the first `add`, so that the window of a rate limiter ends. */
  #add(request: ChangeOf<'add'>): Made {
    const { namespace, key, by, ttlMs } = request
    const found = this.#valueOf(request)
    const before = found === undefined ? 0 : decodeCount(found.bytes)
    const expiry = found === undefined ? this.#expiryIn(ttlMs) : expiryWithTags(found)
    const { expiresAtMs } = expiry
    if (!isExact(before + by)) return only({ type: 'added', done: false, value: before, expiresAtMs })
    const bytes = encodeCount(before + by)
    const excess = this.#excess(namespace, key, bytes, expiry)
    if (excess !== undefined) return only(excess)
    const record = this.#put(request, 'value', bytes, expiry)
    return { reply: { type: 'added', done: true, value: before + by, expiresAtMs }, record }
  }

  #apply(request: ChangeOf<'apply'>): Made {
    const { namespace, key, command, arguments: given, bytesMax } = request
    const { meshClock, random } = this.#deps
    const found = this.#valueOf(request)
    // Clients compare times, and know only whole milliseconds.
    const wallOf = (ms: number): number => Math.round(meshClock.wallOf(ms))
    const live = found && this.#liveValues.take(found)
    const held = found && { bytes: found.bytes, expiresAt: wallOf(freshUntil(found)), live }
    const terms = { now: wallOf(meshClock.now()), bytesMax, random }
    const { reply, refusal, change, live: after } = run(command, given, held, terms)
    const replyFor = (effect: MessageOf<'applied'>['effect']) => ({ type: 'applied', effect, reply, refusal }) as const
    if (change === undefined) {
      if (found !== undefined) this.#liveValues.keep(found, found.stamp, after, found.bytes)
      return only(replyFor('none'))
    }
    if (change === 'delete') return { reply: replyFor('deleted'), record: this.#delete(request) }
    const expiry = this.#expiryAfter(request, change, found)
    const excess = this.#excess(namespace, key, change.bytes, expiry)
    if (excess !== undefined) return only(excess)
    const record = this.#put(request, 'value', change.bytes, expiry)
    this.#liveValues.keep(request, record.stamp, after, change.bytes)
    return { reply: replyFor('written'), record }
  }

  /** A command that changes only the lifetime keeps the tags. */
  #expiryAfter(
    { ttlMs, keep }: ChangeOf<'apply'>,
    { bytes, lifetime }: Written,
    found: StoredRecord | undefined
  ): Expiry {
    if (lifetime === 'kept' && found !== undefined) return expiryWithTags(found)
    const { meshClock } = this.#deps
    const nowMs = meshClock.now()
    const newTtlMs = typeof lifetime === 'number' ? lifetime - meshClock.wallOf(nowMs) : ttlMs
    return bytes === found?.bytes ? expiryWithTtl(found, nowMs, newTtlMs) : expiryFrom(nowMs, newTtlMs, keep)
  }

  /** The value of a key, unless it is only known to be missing. */
  #valueOf({ namespace, key }: Target): StoredRecord | undefined {
    const found = this.#deps.store.value(namespace, key, this.#deps.meshClock.now())
    return found?.negative === true ? undefined : found
  }

  #expiryIn(ttlMs: number, keep?: LifetimeTerms | undefined): Expiry {
    return expiryFrom(this.#deps.meshClock.now(), ttlMs, keep)
  }

  /** This is checked first, so a refused change has no effect. */
  #excess(namespace: string, key: string, bytes: Uint8Array, { lifetime }: Expiry): MessageOf<'tooLarge'> | undefined {
    const excess = this.#deps.store.excess(namespace, { key, bytes, lifetime })
    return excess && { type: 'tooLarge', ...excess }
  }

  #delete(target: Target, mark = OWN_CHANGE): StoredRecord {
    const { cacheEvents, tombstoneTtlMs } = this.#deps
    if (cacheEvents.isHeard.invalidate) cacheEvents.tell('invalidate', target.namespace, { key: target.key })
    const bytes = mark.region === undefined ? NO_BYTES : new TextEncoder().encode(mark.region)
    return this.#put(target, 'tombstone', bytes, this.#expiryIn(tombstoneTtlMs), mark)
  }

  #put(
    { namespace, key, backups }: Target,
    kind: StoredRecord['kind'],
    bytes: Uint8Array,
    { expiresAtMs, lifetime }: Expiry,
    { news, stamp }: Mark = OWN_CHANGE
  ): StoredRecord {
    const { catalog, meshClock, topology, loads, store } = this.#deps
    loads.changed(namespace, key)
    const record = store.shadowed({
      namespace,
      key,
      partition: topology.partitionOf(namespace, key),
      stamp: stamp ?? meshClock.stamp(),
      kind,
      bytes,
      expiresAtMs,
      negative: false,
      news,
      backups: backups ?? catalog.definition(namespace)?.backups ?? BACKUPS_MAX,
      lifetime
    })
    store.put(record)
    return record
  }
}

function only<Reply>(reply: Reply): Made<Reply> {
  return { reply, record: undefined }
}
