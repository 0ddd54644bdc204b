/**
 * Ships this member's changes to one other region, which follows its logs (regions.md R2).
 *
 * There is no separate queue, and no write waits for the region. For each partition, a cursor marks how far the region
 * has the log. The records after it are all that the region lacks, so several changes of one key are sent once. A
 * region that is slow or cut off merely lags behind.
 *
 *   log has grown ─▶ noted ─▶ a few milliseconds ─▶ batch ─▶ held there by a primary and its backup ─▶ position
 *                      ▲                              └─ refused, late or lost ─┐
 *                      └────────────────────────────────────────────────────────┘
 *
 * Only the primary of a partition sends it, and `cursors.ts` keeps the positions. Records that were loaded, or that
 * came from another region, are skipped.
 */
import { LRUCache } from 'lru-cache'
import { recordName } from '../../base/bytes.ts'
import { NO_TAGS } from '../../base/codec/tags.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import { TRANSFER_MS_MAX } from '../../cluster/rpc/client.ts'
import { regionPartBytes } from '../../cluster/rpc/frame.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import { isCounter } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { digestOf } from '../../replication/log.ts'
import type { Replicator } from '../../replication/replicator.ts'
import type { History } from '../../replication/state/history.ts'
import { freshUntil } from '../../store/lifetime.ts'
import { type RangeTombstone, RangeTombstones, type TombstoneTarget } from '../../store/range-tombstones.ts'
import { ASIDE, IN_PLACE, type StoredRecord } from '../../store/record.ts'
import { type RegionMode, sendsValues, takesValues } from '../../store/region-mode.ts'
import { NO_END, type PositionedRecord, pageBytesMax } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import { CLOCKS_APART_STAMPS, stampOf } from '../../store/version.ts'
import type { Contacts } from './contacts.ts'
import { Cursors, type CursorsDeps, type Progress } from './cursors.ts'

/** A single change is sent at once. Further ones within this time are batched, to save system calls at both ends. */
const GATHER_MS = 20
/** Maximum number of batches in flight. With only one, a change would wait for the round trip of the previous one. */
const BATCHES_MAX = 32
const BATCH_PARTS_MAX = 256
const BATCH_BYTES_MAX = 64 * 1024
/** The timeout of a batch, per `ANSWER_BYTES` in flight. With a fixed one, a slow path would resend it forever. */
const ANSWER_MS_MAX = 3_000
const ANSWER_BYTES = 128 * 1024
const RETRY_MS = 200
/** Start times that differ by less than this belong to the same start of a region. */
const ONE_START_MS = 1_000
/** Maximum time until a member with `persist` has written a change to disk. */
const UNWRITTEN_MS_MAX = 2_000
/** Maximum number of received copies that are remembered until the next batch has skipped them. */
const RECEIVED_MAX = 4_096

type Part = MessageOf<'regionChanges'>['parts'][number]
type Version = Pick<StoredRecord, 'namespace' | 'key' | 'stamp'>

/** Range and tag tombstones that the region has not confirmed. They have the limits of the store, and do not expire. */
interface Clears {
  /** When the first of them was made. */
  sinceMs: number
  readonly tombstones: RangeTombstones
}

const NONE: readonly never[] = []

interface PartInFlight {
  readonly part: Part
  readonly bytes: number
  /** The region has the log up to here when it has the part. */
  readonly position: number
  readonly history: History
  readonly isComplete: boolean
  readonly takenMs: number
}

export interface RegionFollowerDeps
  extends CursorsDeps,
    Pick<Context, 'clock' | 'meshClock' | 'client' | 'stats' | 'log' | 'versions'> {
  readonly ownRegion: string
  readonly region: string
  readonly contacts: Contacts
  readonly store: Pick<
    Store,
    'changesIn' | 'lastPosition' | 'rangeTombstonesSince' | 'namesIn' | 'stampOf' | 'isUnacknowledged'
  >
  readonly replicator: CursorsDeps['replicator'] & Pick<Replicator, 'isCaughtUp'>
}

export class RegionFollower {
  readonly cursors: Cursors
  readonly #deps: RegionFollowerDeps
  /** Partitions that may have changes for the region. */
  readonly #grown = new Set<number>()
  readonly #partsInFlight = new Map<number, PartInFlight>()
  /** For each of these partitions, the time of the oldest change that the region may lack. */
  readonly #unacknowledgedMs = new Float64Array(PARTITIONS)
  /** Partitions in which a value of the region was refused, and the end of the log at the first refusal. */
  readonly #refused = new Map<number, number>()
  /**
   * The latest copies from the region that must go on to a third one. If they were sent back, each would look like a
   * conflict.
   */
  readonly #received = new LRUCache<string, { readonly stamp: number; readonly position: number }>({
    max: RECEIVED_MAX
  })
  /** Since when the region serves without a break, by the mesh clock. 0 if that is unknown. */
  #sinceMs = 0
  /** When the region last confirmed anything, by the mesh clock. */
  #lastConfirmedAtMs: number
  /** The clears that it has confirmed just before that. After a cut, they may have been made long ago. */
  #lastConfirmed: { readonly atMs: number; readonly tombstones: readonly RangeTombstone[] }[] = []
  #clears: Clears
  readonly #clearsInFlight = new Set<Clears>()
  /** The files have the clears of this list up to this number. */
  #savedClears: { readonly of: Clears; readonly added: number } | undefined
  /** The region has confirmed clears that the files may have. */
  #hasConfirmedClears = false
  /** How often the positions have gone back to 0. */
  #resets = 0
  #batches = 0
  #bytesInFlight = 0
  /** When the last message left. */
  #sentMs = 0
  #isScheduled = false
  /** The region has all changes from before this time. */
  #inSyncAtMs: number

  constructor(deps: RegionFollowerDeps) {
    this.#deps = deps
    this.cursors = new Cursors(deps)
    this.#inSyncAtMs = deps.clock.monotonic()
    this.#lastConfirmedAtMs = deps.meshClock.now()
    this.#clears = this.#noClears()
  }

  get region(): string {
    return this.#deps.region
  }

  get sinceMs(): number {
    return this.#sinceMs
  }

  /**
   * Records since when the region has been serving. A later time than the known one means that it has restarted and
   * lost its data, so everything is resent. Its members may report slightly different times for one start, in which
   * case some changes are sent twice.
   */
  servesSince(sinceMs: number): void {
    if (sinceMs <= this.#sinceMs || !Number.isFinite(sinceMs)) return
    const { log, region } = this.#deps
    if (this.#sinceMs > 0 && sinceMs - this.#sinceMs > ONE_START_MS)
      log.info(
        { region },
        `the region '${region}' has started anew, so it gets all changes and copies again; there is nothing to do`
      )
    this.#sinceMs = sinceMs
    this.#resendRecentClears()
    this.#received.clear()
    this.cursors.reset()
    this.#resets++
    this.look()
  }

  /** A region that comes back with files may lack the clears of its last moments, also its own. */
  #resendRecentClears(): void {
    const sinceMs = this.#lastConfirmedAtMs - UNWRITTEN_MS_MAX
    const { tombstones } = this.#deps.store.rangeTombstonesSince()
    const lost = tombstones.filter(({ atMs, namespace }) => atMs > sinceMs && modeOf(this.#deps, namespace) !== 'none')
    this.#addClears(lost.filter(({ isFolded }) => !isFolded).map(withFirstStamp))
    // With a `foreignStamp`, the region does not raise the stamp. So values that it wrote after the clear stay.
    for (const { tombstones } of this.#lastConfirmed.splice(0))
      this.#addClears(tombstones.map(tombstone => ({ ...tombstone, foreignStamp: tombstone.stamp })))
  }

  /** Partitions with changes that the region has not confirmed. */
  get waiting(): number {
    return this.#grown.size + this.#partsInFlight.size + this.#clears.tombstones.addedTotal + this.#clearsInFlight.size
  }

  /** The age of the oldest change that the region may not have received. */
  get lagMs(): number {
    const nowMs = this.#deps.clock.monotonic()
    this.#noteInSync(nowMs)
    return nowMs - this.#inSyncAtMs
  }

  /** Under steady writes some change is always in flight, so the lag is measured from the oldest one. */
  #noteInSync(nowMs: number): void {
    if (this.#deps.contacts.in(this.region) === undefined) return
    const ofChanges = [...this.#grown, ...this.#partsInFlight.keys()].map(
      partition => this.#unacknowledgedMs[partition] as number
    )
    this.#inSyncAtMs = Math.min(nowMs, ...ofChanges, ...this.#allClears.map(({ sinceMs }) => sinceMs))
  }

  grown(partition: number): void {
    // If a part is in flight, its reply triggers the check for further changes.
    if (this.#partsInFlight.has(partition)) return
    if (!this.#grown.has(partition)) this.#unacknowledgedMs[partition] = this.#deps.clock.monotonic()
    this.#grown.add(partition)
    this.#schedule()
  }

  cleared(tombstone: RangeTombstone): void {
    this.#addClears([tombstone])
    this.#schedule()
  }

  #addClears(tombstones: readonly RangeTombstone[], sinceMs = this.#deps.clock.monotonic()): void {
    for (const tombstone of tombstones) this.#clears.tombstones.add(tombstone, 0)
    if (tombstones.length > 0) this.#clears.sinceMs = Math.min(sinceMs, this.#clears.sinceMs)
  }

  get #allClears(): readonly Clears[] {
    return [this.#clears, ...this.#clearsInFlight]
  }

  /** The clears that the region has not confirmed. */
  get clears(): readonly RangeTombstone[] {
    return this.#allClears.flatMap(({ tombstones }) => tombstones.since())
  }

  /** Those of them that the files may lack. After a confirmation, they replace the clears in the files. */
  takeUnsavedClears(): { readonly clears: readonly RangeTombstone[]; readonly replacesClears: boolean } {
    const saved = this.#savedClears
    const replacesClears = this.#hasConfirmedClears
    const { tombstones } = this.#clears
    this.#savedClears = { of: this.#clears, added: tombstones.addedTotal }
    this.#hasConfirmedClears = false
    const addsToSaved = saved?.of === this.#clears && !replacesClears
    return { clears: addsToSaved ? tombstones.since(saved.added) : this.clears, replacesClears }
  }

  saveAllAgain(): void {
    this.#savedClears = undefined
    this.cursors.saveAllAgain()
  }

  /** An unconfirmed clear covers the record. */
  isCleared(target: TombstoneTarget, stamp: number): boolean {
    return this.#allClears.some(({ tombstones }) => tombstones.tombstoneOver(target, stamp))
  }

  #noClears(): Clears {
    const tombstones = new RangeTombstones(Number.POSITIVE_INFINITY, this.#deps.stats)
    return { sinceMs: Number.POSITIVE_INFINITY, tombstones }
  }

  forgotten(partition: number, namespaces: readonly string[]): void {
    this.cursors.noteForgotten(partition, namespaces)
    this.grown(partition)
  }

  /** Notes that this record has come from the region. */
  received({ namespace, key, stamp }: Version, position: number): void {
    this.#received.set(recordName(namespace, key), { stamp, position })
  }

  isFromRegion({ namespace, key, stamp }: Version, position: number): boolean {
    const known = this.#received.size === 0 ? undefined : this.#received.peek(recordName(namespace, key))
    return known?.stamp === stamp && known.position === position
  }

  /**
   * Whether an incoming value must wait until the region has the log as it was at the first refusal. Later changes do
   * not count, because steady writes would keep the value out forever.
   */
  mustWait(partition: number): boolean {
    const position = this.#refused.get(partition) ?? this.#deps.store.lastPosition(partition)
    this.#refused.set(partition, position)
    return this.cursors.isUnacknowledged(partition, position)
  }

  /** No value of the region waits in this partition any more. */
  accepted(partition: number): void {
    this.#refused.delete(partition)
  }

  /** Whether the region has these positions of the logs, and all clears up to that time. */
  hasReceived(positions: ReadonlyMap<number, number>, atMs: number): boolean {
    for (const { sinceMs } of this.#allClears) if (sinceMs <= atMs) return false
    for (const [partition, position] of positions) if (position > this.cursors.completeUpTo(partition)) return false
    return true
  }

  /**
   * Polls for work that no signal announces: records that were merged or came with a partition, and the end of a cut.
   */
  look(): void {
    const { topology, store } = this.#deps
    for (const partition of topology.table().partitionsOf(topology.self))
      if (
        store.lastPosition(partition) > this.cursors.completeUpTo(partition) ||
        this.cursors.forgottenIn(partition).length > 0
      )
        this.grown(partition)
    if (this.waiting > 0) this.#schedule()
  }

  /** Applies cursors from another member or from the files. They are valid for the region's start at `sinceMs`. */
  handleProgress(peer: PeerId, { sinceMs, positions, tombstones }: Progress): void {
    this.#addClears(tombstones)
    this.servesSince(sinceMs)
    for (const cursor of positions) {
      const { partition, forgotten } = cursor
      if (partition >= PARTITIONS) continue
      if (sinceMs >= this.#sinceMs) this.cursors.handleProgress(peer, cursor)
      else if (forgotten.length > 0) this.cursors.noteForgotten(partition, forgotten)
      if (forgotten.length > 0 && this.#deps.replicator.isTaken(partition)) this.grown(partition)
    }
  }

  // ── batches ──

  #schedule(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    const { clock } = this.#deps
    clock.after(Math.max(0, this.#sentMs + GATHER_MS - clock.monotonic()), () => {
      this.#isScheduled = false
      while (this.#batches < BATCHES_MAX && this.#sendNext());
    })
  }

  /** False if there is nothing to send, or it cannot be sent now. */
  #sendNext(): boolean {
    const { contacts, region } = this.#deps
    const contact = contacts.in(region)
    if (contact === undefined) return false
    const parts = this.#takeParts()
    // A large part is the last one. It leaves alone, so that small changes and clears do not wait for it.
    const large = (parts.at(-1)?.bytes ?? 0) > BATCH_BYTES_MAX ? parts.splice(-1) : []
    const isSent = this.#send(contact, parts)
    return large.length > 0 ? this.#send(contact, large) : isSent
  }

  /** Sends the parts, and all clears that wait. */
  #send(contact: PeerId, parts: readonly PartInFlight[]): boolean {
    const clears = this.#clears
    const tombstones = clears.tombstones.since()
    if (parts.length + tombstones.length === 0) return false
    if (tombstones.length > 0) {
      this.#clears = this.#noClears()
      this.#clearsInFlight.add(clears)
    }
    const message = {
      type: 'regionChanges',
      region: this.#deps.ownRegion,
      parts: parts.map(({ part }) => part),
      tombstones,
      copied: this.#copiedCachesOf(tombstones)
    } as const
    const resets = this.#resets
    this.#batches++
    const batches = this.#batches
    this.#sentMs = this.#deps.clock.monotonic()
    const bytes = parts.reduce((sum, part) => sum + part.bytes, 0)
    this.#bytesInFlight += bytes
    const timeoutMs = ANSWER_MS_MAX * Math.max(1, Math.round(this.#bytesInFlight / ANSWER_BYTES))
    // The reply may wait behind the changes of the other region.
    this.#deps.client.begin(contact, message, { timeoutMs, untilMs: this.#sentMs + TRANSFER_MS_MAX }, reply => {
      this.#batches--
      this.#bytesInFlight -= bytes
      const isAnswer = reply.type === 'regionChanged'
      if (tombstones.length > 0) this.#clearsInFlight.delete(clears)
      if (isAnswer) this.#confirmed(tombstones)
      else this.#addClears(tombstones, clears.sinceMs)
      if (reply.type === 'timeout') this.#deps.contacts.drop(contact)
      // After a reset, the region gets these parts again, with those before them.
      this.#answered(parts, isAnswer && resets === this.#resets ? reply.held : [])
    })
    // A full link fails the call synchronously. Return false then, or the same clears would be resent in an endless
    // loop.
    return this.#batches === batches
  }

  #confirmed(tombstones: readonly RangeTombstone[]): void {
    this.#lastConfirmedAtMs = this.#deps.meshClock.now()
    this.#lastConfirmed = this.#lastConfirmed.filter(({ atMs }) => atMs > this.#lastConfirmedAtMs - UNWRITTEN_MS_MAX)
    if (tombstones.length === 0) return
    this.#lastConfirmed.push({ atMs: this.#lastConfirmedAtMs, tombstones })
    this.#hasConfirmedClears = true
  }

  #copiedCachesOf(tombstones: readonly RangeTombstone[]): readonly string[] {
    const namespaces = new Set(tombstones.map(({ namespace }) => namespace))
    return [...namespaces].filter(namespace => sendsValues(modeOf(this.#deps, namespace)))
  }

  #answered(parts: readonly PartInFlight[], held: readonly boolean[]): void {
    const refused = parts.filter((_, place) => held[place] !== true)
    for (const [place, { part, position, history, isComplete, takenMs }] of parts.entries()) {
      const { partition } = part
      if (held[place] !== true) continue
      if (isComplete) {
        this.cursors.paged.delete(partition)
        this.#unacknowledgedMs[partition] = takenMs
      }
      this.#partsInFlight.delete(partition)
      this.cursors.move(partition, position, history)
      this.cursors.forgottenSent(partition, part.forgotten)
      const hasMore = !isComplete || this.cursors.isUnacknowledged(partition, this.#deps.store.lastPosition(partition))
      if (hasMore || this.cursors.forgottenIn(partition).length > 0) this.#grown.add(partition)
    }
    if (refused.length > 0)
      this.#deps.clock.after(RETRY_MS, () => {
        for (const { part } of refused) {
          // A last part may be too large for a slow path.
          const paged = this.cursors.paged.get(part.partition)
          if (paged !== undefined) paged.end = NO_END
          this.#partsInFlight.delete(part.partition)
          this.#grown.add(part.partition)
        }
        this.#schedule()
      })
    if (this.#grown.size > 0) this.#schedule()
  }

  /** Each partition has at most one part in flight, so its position only moves forward. */
  #takeParts(): PartInFlight[] {
    const { replicator, stats } = this.#deps
    const parts: PartInFlight[] = []
    let bytes = 0
    for (const partition of this.#grown) {
      if (parts.length === BATCH_PARTS_MAX || bytes > BATCH_BYTES_MAX) break
      this.#grown.delete(partition)
      const next = replicator.isTaken(partition) ? this.#partOf(partition) : undefined
      if (next === undefined) continue
      this.#partsInFlight.set(partition, next)
      parts.push(next)
      stats.regionChangesSentTotal += next.part.changes.length
      bytes += next.bytes
    }
    return parts
  }

  /** Undefined if the partition has nothing to send to the region. */
  #partOf(partition: number): PartInFlight | undefined {
    const { store, replicator, clock } = this.#deps
    const forgotten = this.cursors.forgottenIn(partition)
    // The region would drop the copies that are still on their way here. `look` tries again.
    if (forgotten.length > 0 && !replicator.isCaughtUp(partition)) return undefined
    const history = replicator.historyOf(partition)
    const after = this.cursors.positionOf(partition)
    const query = { partition, rank: 0, after, below: 0, from: after, copy: IN_PLACE }
    const end = this.cursors.paged.get(partition)?.end ?? NO_END
    const { changes: all, isComplete } = store.changesIn(query, pageBytesMax(after, end, BATCH_BYTES_MAX))
    const last = store.lastPosition(partition)
    if (!isComplete)
      this.cursors.paged.set(partition, { position: this.cursors.completeUpTo(partition), end: Math.min(end, last) })
    const position = isComplete ? last : (all.at(-1)?.position ?? after)
    const changes = all.filter(entry => this.#mustSend(entry)).map(({ record }) => this.#changeOf(record))
    const part = { partition, forgotten, copies: forgotten.length > 0 ? this.#copiesIn(partition) : NONE, changes }
    if (changes.length + part.forgotten.length > 0)
      return { part, bytes: regionPartBytes(part), position, history, isComplete, takenMs: clock.monotonic() }
    this.cursors.move(partition, position)
    if (isComplete) this.cursors.paged.delete(partition)
    else this.#grown.add(partition)
    return undefined
  }

  /**
   * The copies that the region may keep, although changes were forgotten (regions.md R3). The key of an unacknowledged
   * change needs no version, because that change replaces the older value anyway.
   */
  #copiesIn(partition: number): Part['copies'] {
    const { store } = this.#deps
    const names = store.namesIn(partition, 0).filter(({ namespace }) => takesValues(modeOf(this.#deps, namespace)))
    return names.map(({ namespace, key }) => ({
      digest: digestOf({ namespace, key }),
      stamp: store.isUnacknowledged(namespace, key) ? 0 : store.stampOf(namespace, key)
    }))
  }

  #mustSend({ record, position }: PositionedRecord): boolean {
    const { stamp, isForRegions } = record
    if (this.isFromRegion(record, position)) return false
    const mode = this.#modeOf(record)
    // The region may have had this copy before it started anew, and may have written it itself.
    const isLost =
      sendsValues(mode) && changedIn(record) === undefined && stamp < stampOf(this.#sinceMs) + CLOCKS_APART_STAMPS
    return isLost || (isForRegions && mode !== 'none')
  }

  #modeOf({ namespace, regions }: StoredRecord): RegionMode {
    return modeOf(this.#deps, namespace) ?? regions
  }

  #changeOf(record: StoredRecord): Part['changes'][number] {
    const { namespace, key, stamp, kind, negative, bytes, lifetime, backups } = record
    const hasCopy = kind === 'value' && !negative && sendsValues(this.#modeOf(record))
    const freshUntilMs = freshUntil(record)
    const isFresh = hasCopy && freshUntilMs > this.#deps.meshClock.now()
    const value = isFresh ? { bytes, freshUntilMs, tags: lifetime?.tags ?? NO_TAGS, backups } : undefined
    return { namespace, key: key.startsWith(ASIDE) ? key.slice(ASIDE.length) : key, stamp, value }
  }
}

/** The region mode of a cache. Undefined if no member has declared it yet. */
export function modeOf({ versions }: Pick<Context, 'versions'>, namespace: string): RegionMode | undefined {
  return isCounter(namespace) ? 'none' : versions.regionsOf(namespace)
}

/** This region raises the stamp of a foreign tombstone. Other regions must get the original one (regions.md R4). */
export function withFirstStamp(tombstone: RangeTombstone): RangeTombstone {
  return { ...tombstone, stamp: tombstone.foreignStamp ?? tombstone.stamp }
}

/** The region that has changed the key, as noted in its tombstone. */
export function changedIn(record: StoredRecord | undefined): string | undefined {
  return record?.kind === 'tombstone' && record.bytes.length > 0 ? new TextDecoder().decode(record.bytes) : undefined
}
