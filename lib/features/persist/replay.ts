/**
 * Replays the files of a member into its store.
 *
 * Each frame is applied as of the time at which it was written. A value that a tombstone had replaced thus stays
 * deleted, even if the tombstone has expired by now.
 */
import { pause } from '../../base/async.ts'
import { DamagedFile } from '../../base/ports/disk.ts'
import type { Modules } from '../../member/build-member.ts'
import { EMPTY_LOG, type Entry, type LogState, NOTHING_PURGED, withPartition } from '../../replication/state/entries.ts'
import { joined, purgeMarkOf } from '../../replication/state/purge-marks.ts'
import { VOID_STAMP } from '../../store/memory-limit.ts'
import { entryBytes } from '../../store/record.ts'
import { isFarAhead, stampMs } from '../../store/version.ts'
import { type DiskFrame, type DiskPart, readDiskFrame, writeDiskFrame } from './frame.ts'

/**
 * How far the clock is set ahead of the last frame. The files may lack the last second before the process exited, and
 * another member may have versions from that second.
 */
const CLOCK_AHEAD_MS = 2_000
/** A sweep costs far more than a small frame, so an idle store is swept only at this interval of replayed time. */
const SWEEP_EVERY_MS = 60_000
/**
 * The memory of records under a range tombstone is needed only for new records, so a sweep waits until the new ones
 * make up this share of the used memory.
 */
const SWEEP_AFTER_SHARE = 1 / 64
const SWEEP_AFTER_BYTES_MAX = 256 * 1024

export interface ReplayDeps extends Pick<Modules, 'clock' | 'meshClock' | 'store' | 'replicator' | 'dedupTable'> {
  /** Whether the records of this cache must not be restored. That may become true while the files are read. */
  readonly isVoid: (namespace: string) => boolean
}

export class Replay {
  readonly namespaces = new Set<string>()
  /** The parts of each partition's incomplete new copy. The older copy stays valid until the last part is read. */
  readonly unfinished = new Map<number, DiskPart[]>()
  hasVoidRecords = false
  readonly #deps: ReplayDeps
  /** The state of each log that is being restored. A part with `isWhole` replaces the entire log. */
  readonly #logs = new Map<number, LogState>()
  #sweptMs = 0
  #unsweptBytes = 0

  constructor(deps: ReplayDeps) {
    this.#deps = deps
    // There may be less memory than before.
    deps.replicator.purgeTracker.emptied.on(partition => this.#logs.delete(partition))
    // The partition has no log yet, so it cannot remember the purge (replication.md P7).
    deps.replicator.purgeTracker.purged.on(({ partition, position, purge }) => {
      const log = this.#logs.get(partition)
      if (log !== undefined)
        this.#logs.set(partition, { ...log, purged: joined(log.purged, purgeMarkOf(purge, position)) })
    })
  }

  apply(frame: DiskFrame): void {
    const { store } = this.#deps
    const { atMs, checkpoints, tombstones, parts } = frame
    // `undo` cannot take a clear back, so the clock must stay above it. It would cover all new values otherwise.
    for (const { stamp } of tombstones) this.#raiseClock(stampMs(stamp))
    // The clock may have been set back between two frames (clock.md C1).
    store.rewind(atMs)
    for (const checkpoint of checkpoints) store.changeFeed?.checkpoints?.read(checkpoint)
    // The files are ordered by partition, so a write may be replayed before the eviction that made room for it.
    store.withHeadroom(() => {
      for (const part of parts) for (const due of this.#dueWith(part, frame)) this.#applyPart(due, atMs)
    })
    store.mergeRangeTombstones(tombstones, atMs)
    if (!this.#isSweepDue && Math.abs(atMs - this.#sweptMs) < SWEEP_EVERY_MS) return
    this.#sweptMs = atMs
    this.#unsweptBytes = 0
    store.expire(atMs)
  }

  /** Hours of changes are replayed in seconds, so covered records must be swept sooner than in a serving store. */
  get #isSweepDue(): boolean {
    const { store } = this.#deps
    const needsRoom = this.#unsweptBytes >= Math.min(store.bytes * SWEEP_AFTER_SHARE, SWEEP_AFTER_BYTES_MAX)
    return store.isBehind || (store.mayHaveCovered && needsRoom)
  }

  /** The parts to apply now. Those of a new copy are buffered until it is complete, if there is an older copy. */
  #dueWith(part: DiskPart, frame: DiskFrame): readonly DiskPart[] {
    const { partition, isWhole, isComplete } = part
    const before = isWhole ? [] : this.unfinished.get(partition)
    this.unfinished.delete(partition)
    if (before === undefined) return [part]
    if (isComplete || !this.#logs.has(partition)) return [...before, part]
    // Copy the part, because the disk reads the next frame into the same memory.
    const copy = readDiskFrame(
      writeDiskFrame({ ...frame, checkpoints: [], tombstones: [], parts: [part] }, new Uint8Array(0))
    )
    this.unfinished.set(partition, [...before, ...copy.parts])
    return []
  }

  #applyPart({ partition, isWhole, dropped, entries, isComplete, log }: DiskPart, atMs: number): void {
    const { store } = this.#deps
    if (isWhole) {
      this.#cut(partition)
      this.#logs.set(partition, EMPTY_LOG)
    }
    if (!this.#logs.has(partition)) return
    for (const { namespace, key } of dropped) store.drop(namespace, key)
    // If an entry does not fit, the partition is given up. Its remaining values would miss their later deletes.
    for (const entry of withPartition(entries, partition)) if (this.#logs.has(partition)) this.#follow(entry, atMs)
    const before = this.#logs.get(partition)
    // An entry did not fit.
    if (before === undefined) return
    const last = entries.at(-1)
    const upTo = isComplete ? (log?.upTo ?? last?.position ?? before.upTo) : before.upTo
    const stamp = Math.max(before.stamp, log?.stamp ?? 0, last?.record.stamp ?? 0)
    this.#logs.set(partition, {
      ...before,
      ...log,
      upTo,
      stamp,
      purged: joined(before.purged, log?.purged ?? NOTHING_PURGED)
    })
  }

  #follow({ position, record, writes }: Entry, atMs: number): void {
    const { store, replicator, dedupTable, isVoid } = this.#deps
    const { partition, namespace, backups } = record
    this.namespaces.add(namespace)
    if (isVoid(namespace)) {
      // Other members may have restored their copies of the record, which no delete would reach (persistence.md D2).
      replicator.purgeTracker.cleared(partition, position, { namespace, stamp: VOID_STAMP, backups }, false)
      store.drop(namespace, record.key)
      this.hasVoidRecords = true
      return
    }
    this.#unsweptBytes += entryBytes(record)
    for (const write of writes) dedupTable.rememberReplicated(write, atMs, record, position)
    if (!store.follow({ position, record }, atMs)) {
      this.#cut(partition)
      this.#logs.delete(partition)
    }
  }

  /** Hands the restored logs to the replicator, which treats them like those of a member that was paused. */
  async end(atMs: number): Promise<void> {
    const { store, clock, meshClock, replicator } = this.#deps
    // A crash loop would move the clock further ahead with each start (persistence.md D4).
    if (isFarAhead(atMs, clock.wall())) await pause(clock, CLOCK_AHEAD_MS)
    // New versions must be above those in the files, even if the clock of this machine was set back.
    this.#raiseClock(atMs, CLOCK_AHEAD_MS)
    meshClock.isFromFiles = true
    // Range tombstones must remove their records before they expire.
    while (store.mayHaveCovered || store.isBehind) {
      store.expire(atMs)
      await pause(clock, 0)
    }
    // Members that left earlier may not have received them (deletes.md T5).
    store.prolongRangeTombstones(meshClock.now() - atMs)
    for (const [partition, log] of this.#logs) replicator.restored(partition, log)
    this.#logs.clear()
  }

  undo(): void {
    const { store, meshClock } = this.#deps
    for (const partition of store.heldPartitions()) this.#cut(partition)
    store.rewind(meshClock.now())
    // An expired range tombstone stays until the sweep has ended. It would remove new copies that their primaries keep.
    while (store.mayHaveCovered) store.expire(meshClock.now())
    this.#logs.clear()
  }

  #raiseClock(untilMs: number, leadMs = 0): void {
    const { meshClock } = this.#deps
    if (meshClock.observeFiles(untilMs, leadMs)) return
    const minutes = Math.max(1, Math.round((untilMs - meshClock.now()) / 60_000))
    throw new DamagedFile(
      `they are about ${minutes} min ahead of the clock of the mesh (check the clock of this machine, and of the one that started first)`
    )
  }

  #cut(partition: number): void {
    this.#deps.store.truncate(partition, 0)
    this.#deps.dedupTable.cut(partition, 0)
  }
}
