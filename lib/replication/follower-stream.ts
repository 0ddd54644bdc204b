/**
 * The changes on their way from this primary to one follower.
 *
 * Nothing waits in a queue. The stream only notes which partitions have changes for the follower. When it is free, it
 * reads them from the log, so several changes of one key are sent once. One batch is under way at a time.
 *
 *   changed ─▶ noted ─▶ end of the turn ─▶ batch ─▶ reply ─▶ next batch
 *                  └─ nobody waits for backups: gathered for up to 2 ms after the last batch
 *
 * Partitions that lag behind take turns with new changes, and are not copied faster than `transferRate`.
 */
import { CopyArena } from '../base/memory.ts'
import type { Cancel } from '../base/ports/runtime.ts'
import type { PeerId } from '../base/ports/transport.ts'
import type { MessageOf } from '../cluster/rpc/messages.ts'
import type { Context } from '../cluster/topology/context.ts'
import { bytesOfTombstones } from '../store/range-tombstones.ts'
import type { Store } from '../store/store.ts'
import type { BackupPressure } from './backup-pressure.ts'
import { SentRecords } from './grown-records.ts'
import type { RateLimiter } from './rate-limiter.ts'
import type { SentTombstones, TombstonesToSend } from './sent-tombstones.ts'
import { bytesOfEntry, bytesOfPart, isRelease, type Part, type Receipt } from './state/entries.ts'
import type { Partition } from './state/partition.ts'

/** A batch takes some milliseconds on each side, and reads wait for that long. */
export const BATCH_BYTES_MAX = 256 * 1024
/** A busy follower takes a turn for each batch. With small ones, it would never catch up. */
const LATE_BATCH_BYTES_MAX = 1024 ** 2
/** A batch costs each side as much as ten changes in it. So changes for which no caller waits are gathered this long. */
const GATHER_MS = 2
/** So many changed partitions are worth a batch at once. */
const GATHERED_MAX = 40
export const BATCH_PARTS_MAX = 512
/** A follower takes about as long to drop a record as to take in so many bytes. */
const DROPPED_RECORD_BYTES = 64
const RETRY_MS = 50
/** With a healthy follower, a change waits much less for its batch, and a batch for its reply. */
const LATE_MS = 250

export interface FollowerStreamDeps extends Pick<Context, 'clock' | 'client' | 'stats'> {
  readonly store: Pick<Store, 'countOf'>
  readonly backupPressure: BackupPressure
  readonly pace: RateLimiter
  readonly sentTombstones: SentTombstones
  /** How long followers that lag behind still have to wait. */
  readonly restMs: () => number
  readonly isNextPrimary: (partition: number) => boolean
  /** A caller waits until followers have its write. */
  readonly isAwaited: () => boolean
  readonly onEpoch: (stamp: number) => void
  readonly onReceipt: (part: Part, receipt: Receipt) => void
}

interface Batch {
  readonly parts: readonly Part[]
  readonly message: MessageOf<'follow'>
  readonly tombstones: TombstonesToSend
  /** The changes that wait until these tombstones have arrived. */
  readonly next?: Batch
}

export class FollowerStream {
  readonly #peer: PeerId
  readonly #deps: FollowerStreamDeps
  /** Partitions with changes for a follower that has everything else. */
  readonly #changed = new Set<Partition>()
  /** Partitions whose follower lacks more. */
  readonly #lagging = new Set<Partition>()
  readonly #sentRecords = new SentRecords()
  /** The values of the batch under way, which may have to be sent again. */
  readonly #copies = new CopyArena()
  #underWay: Batch | undefined
  #isScheduled = false
  #isClosed = false
  #cancelWait: Cancel = () => {}
  #sentMs = Number.NEGATIVE_INFINITY
  #changedSinceMs = 0
  #wasLagging = true

  constructor(peer: PeerId, deps: FollowerStreamDeps) {
    this.#peer = peer
    this.#deps = deps
  }

  /** The follower is paused or far behind, so the changes under way are at risk. */
  get isLate(): boolean {
    const dueMs = this.#deps.clock.monotonic() - LATE_MS
    return (
      (this.#underWay !== undefined && this.#sentMs < dueMs) || (this.#changed.size > 0 && this.#changedSinceMs < dueMs)
    )
  }

  /** The partition has something for the follower. An urgent part does not wait behind copies. */
  note(partition: Partition, isUrgent = false): void {
    if (isUrgent || partition.progressTracker.isInSyncAt(this.#peer)) return this.#noteChanged(partition)
    this.#lagging.add(partition)
    this.schedule()
  }

  #noteChanged(partition: Partition): void {
    const isFirst = this.#changed.size === 0
    if (isFirst) this.#changedSinceMs = this.#deps.clock.monotonic()
    this.#changed.add(partition)
    if (this.#lagging.size > 0) this.#lagging.delete(partition)
    // Later changes share the timer of the first one.
    if (isFirst || this.#gatherMs() === 0) this.schedule()
  }

  /** Sends the range tombstones that the peer has not received. It may not be a follower. */
  tellOfTombstones(): void {
    const { sentTombstones } = this.#deps
    if (this.#underWay === undefined && !this.#isClosed && sentTombstones.unsentTo(this.#peer).tombstones.length > 0)
      this.#send([])
  }

  close(): void {
    this.#isClosed = true
    this.#cancelWait()
  }

  /** At the end of this turn, the next batch begins, or its wait. */
  schedule(): void {
    const isIdle = this.#changed.size + this.#lagging.size === 0
    if (isIdle || this.#isScheduled || this.#underWay !== undefined || this.#isClosed) return
    this.#isScheduled = true
    this.#deps.clock.defer(() => {
      this.#isScheduled = false
      if (this.#underWay === undefined && !this.#isClosed) this.#sendNext()
    })
  }

  #sendNext(): void {
    const { pace, clock, restMs } = this.#deps
    this.#cancelWait()
    const changedMs = this.#changed.size > 0 ? this.#gatherMs() : Number.POSITIVE_INFINITY
    const laggingMs = this.#lagging.size > 0 ? Math.max(pace.waitMs(), restMs()) : Number.POSITIVE_INFINITY
    const waitMs = Math.min(changedMs, laggingMs)
    if (waitMs > 0) {
      if (waitMs < Number.POSITIVE_INFINITY) this.#cancelWait = clock.after(waitMs, () => this.schedule())
      return
    }
    // If both are due, they take turns. Otherwise steady writes would keep a new backup from all older records.
    this.#wasLagging = changedMs > 0 || (laggingMs <= 0 && !this.#wasLagging)
    if (this.#wasLagging) this.#sendLagging()
    else this.#send(this.#takeParts(this.#changed, this.isLate ? LATE_BATCH_BYTES_MAX : BATCH_BYTES_MAX))
  }

  /** How long new changes can wait for more of them. */
  #gatherMs(): number {
    const { clock, isAwaited } = this.#deps
    const isDue = this.#changed.size >= GATHERED_MAX || isAwaited()
    return isDue ? 0 : Math.max(0, this.#sentMs + GATHER_MS - clock.monotonic())
  }

  #sendLagging(): void {
    const { pace, stats } = this.#deps
    const parts = this.#takeParts(this.#laggingInOrder(), pace.chunkBytes)
    const bytes = bytesOfAll(parts)
    pace.took(bytes)
    stats.transferBytesTotal += bytes
    stats.recordsPushedTotal += parts.reduce((sum, { entries }) => sum + entries.length, 0)
    this.#send(parts)
  }

  /** The next primary gets its records first, because the deadline of a leave may allow only one copy of each. */
  *#laggingInOrder(): Iterable<Partition> {
    const { isNextPrimary } = this.#deps
    for (const partition of this.#lagging) if (isNextPrimary(partition.number)) yield partition
    for (const partition of this.#lagging) if (!isNextPrimary(partition.number)) yield partition
  }

  #takeParts(from: Iterable<Partition>, bytesMax: number): Part[] {
    const parts: Part[] = []
    const taken: Partition[] = []
    let bytes = 0
    for (const partition of from) {
      if (bytes >= bytesMax || parts.length === BATCH_PARTS_MAX) break
      taken.push(partition)
      const part = partition.progressTracker.partFor(this.#peer, bytesMax - bytes, this.#copies.copy)
      if (part === undefined) continue
      parts.push(part)
      bytes += bytesOfPart(part) + this.#droppedBy(part) * DROPPED_RECORD_BYTES
    }
    // `partFor` notes no partition, so none is lost here.
    for (const noted of [this.#changed, this.#lagging]) {
      // A set that loses its entries one by one builds a smaller table again and again.
      if (noted === from && noted.size === taken.length) noted.clear()
      else if (noted.size > 0) for (const partition of taken) noted.delete(partition)
    }
    return parts
  }

  /** A follower that begins anew drops the records that its rank does not need. After a release, these are all. */
  #droppedBy(part: Part): number {
    const { partition, start } = part
    if (start === undefined) return 0
    const { store } = this.#deps
    return store.countOf(partition, 0) - (isRelease(part) ? 0 : store.countOf(partition, start.depth))
  }

  #send(parts: readonly Part[]): void {
    const { sentTombstones } = this.#deps
    const tombstones = sentTombstones.unsentTo(this.#peer)
    // The changes that were noted may have left with an earlier batch.
    if (parts.length + tombstones.tombstones.length === 0) return this.schedule()
    const shortened = parts.map(part => this.#sentRecords.shortened(part))
    const batch: Batch = {
      parts,
      message: { type: 'follow', parts: shortened, tombstones: tombstones.tombstones },
      tombstones
    }
    if (parts.length === 0 || bytesOfTombstones(tombstones.tombstones) <= BATCH_BYTES_MAX) return this.#begin(batch)
    // Together with a large value, so many tombstones might fit into no message.
    const next = { ...batch, message: { ...batch.message, tombstones: [] } }
    this.#begin({ parts: [], message: { ...batch.message, parts: [] }, tombstones, next })
  }

  #begin(batch: Batch): void {
    this.#underWay = batch
    this.#sentMs = this.#deps.clock.monotonic()
    this.#post(batch)
  }

  #post(batch: Batch): void {
    this.#deps.client.transfer(this.#peer, batch.message, reply => {
      if (this.#underWay !== batch || this.#isClosed) return
      if (reply.type === 'followed') this.#answered(batch, reply)
      // The stream closes with the link.
      else if (reply.type !== 'lost') this.#postAgain(batch)
    })
  }

  #postAgain(batch: Batch): void {
    this.#deps.clock.after(RETRY_MS, () => {
      if (this.#underWay === batch && !this.#isClosed) this.#post(batch)
    })
  }

  #answered({ parts, tombstones, next }: Batch, reply: MessageOf<'followed'>): void {
    const { sentTombstones, backupPressure, onEpoch, onReceipt } = this.#deps
    sentTombstones.sent(this.#peer, tombstones)
    sentTombstones.heard(reply.tombstones)
    if (next !== undefined) return this.#begin(next)
    this.#underWay = undefined
    this.#copies.release()
    onEpoch(reply.lastEpoch)
    let place = 0
    for (const part of parts) {
      const receipt = reply.receipts[place++] ?? 'behind'
      if (receipt !== 'held') this.#sentRecords.forget()
      onReceipt(part, receipt)
    }
    if (reply.memoryIfFull > 0) backupPressure.makeRoom(this.#peer, reply.memoryIfFull, bytesOfRecords(parts))
    this.schedule()
  }
}

function bytesOfAll(parts: readonly Part[]): number {
  return parts.reduce((sum, part) => sum + bytesOfPart(part), 0)
}

/** Names take no memory in a follower. If they counted, each eviction would cause further ones. */
function bytesOfRecords(parts: readonly Part[]): number {
  return parts.flatMap(({ entries }) => entries).reduce((sum, entry) => sum + bytesOfEntry(entry), 0)
}
