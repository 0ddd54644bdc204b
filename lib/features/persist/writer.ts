/**
 * The write loop: appends the changes that `DiskFollower` finds, and compacts the files when they grow too large.
 *
 *   begin a file ─▶ append changes, 2 to 3 times a second ─▶ copy what only older files have ─▶ remove those
 *        ▲                                                                                          │
 *        └───────────────── the file is much larger than the records ───────────────────────────────┘
 *
 * No caller waits for the disk. If it is slow, the files lag behind. If it is full or broken, the files are removed,
 * with one warning. They are rewritten only once they fit, or each attempt would fill the disk and make other programs
 * fail.
 */

import { pause } from '../../base/async.ts'
import { type Disk, FilesTaken } from '../../base/ports/disk.ts'
import { errorText } from '../../base/thrown.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { countWithKeys } from '../../cluster/topology/recent-losses.ts'
import type { Store } from '../../store/store.ts'
import type { DiskFollower } from './disk-follower.ts'
import { type DiskChanges, type DiskFrame, writeDiskFrame } from './frame.ts'
import type { OrphanedFiles } from './orphaned-files.ts'

const MB = 1024 * 1024
/** The flush interval. A key that changes more often is written once per interval. */
const WRITE_EVERY_MS = 400
/** An idle member appends an empty frame at this interval, to show that it is still alive. */
const MARK_EVERY_MS = 1_000
/** The pause before the next frame if there is much to write. */
const SOON_MS = 1
/** The pause between compaction frames, which only repeat what older files have. */
const COMPACT_EVERY_MS = 5
/** Compaction is delayed this long after the start, unless the files are too large. */
const COMPACT_DELAY_MS = 30_000
/** The size of the reused buffer, into which nearly all frames fit. */
const FRAME_BYTES = 128 * 1024
/** A frame of this length is probably not the last one. */
const FULL_BYTES = 24 * 1024
/** Maximum number of frames without a pause. Each is written in another thread, so the event loop runs meanwhile. */
const FRAMES_MAX = 16
/** A broken disk is tried again after this time. */
const RETRY_MS = 60_000
/** Compaction begins a new file when the files exceed twice the size of the records by this much. */
const WASTE_BYTES_MAX = 16 * MB
/** The fixed cost of replaying a frame, in bytes. It makes many small frames count as waste too. */
const FRAME_COST_BYTES = 4 * 1024
/** How long the peak number of members is retained. */
const MEMBERS_MS = 60_000
/**
 * How long a leaving member waits for the final flush before it hands its records over. The flush continues after that.
 */
const CLOSE_MS_MAX = 1_000
const NO_CHANGES = { checkpoints: [], tombstones: [], parts: [] } as const

export interface WriterDeps extends Pick<Context, 'self' | 'clock' | 'meshClock' | 'topology' | 'log'> {
  readonly store: Pick<Store, 'bytes'>
  readonly disk: Disk
  readonly follower: DiskFollower
  readonly orphanedFiles: OrphanedFiles
  readonly placement: number
}

export class DiskWriter {
  readonly #deps: WriterDeps
  readonly #startedMs: number
  /** The id under which this member is ranked. */
  #placementId: string
  /** The number of members in the mesh. */
  #members = { count: 0, atMs: 0 }
  #fileBytes = 0
  #olderBytes = 0
  /** The frames since files were last removed. */
  #frames = 0
  /** When the files were last up to date. */
  #completeMs = 0
  #writtenMs = 0
  /** One frame is written at a time. */
  readonly #memory = new Uint8Array(FRAME_BYTES)
  #mustBeginFile = false
  /**
   * Files that are not `kept` must be rewritten: at once if another process has taken them over, otherwise after a
   * pause.
   */
  #state: 'kept' | 'taken' | 'broken' = 'kept'
  /** Disk calls that timed out during the start, but are still running. */
  readonly #lateCalls: Promise<unknown>[] = []
  #discarding: Promise<void> = Promise.resolve()
  #isClosing = false
  #isWriting = false
  #writing: Promise<void> = Promise.resolve()
  #endPause = (): void => {}

  constructor(deps: WriterDeps) {
    this.#deps = deps
    this.#startedMs = deps.clock.monotonic()
    this.#placementId = deps.self
  }

  /** Bytes of the files. */
  get bytes(): number {
    return this.#fileBytes + this.#olderBytes
  }

  /** The age of the oldest change that the files may lack. */
  get lagMs(): number {
    return this.#deps.clock.monotonic() - this.#completeMs
  }

  /** The files are not up to date, and a write is due. */
  get hasPendingWork(): boolean {
    return this.#isWriting && (this.#isClosing || (this.#state !== 'broken' && this.#deps.follower.hasChanges))
  }

  /** The first file has begun. `last` is the last frame of the older ones, if the member has come back with them. */
  start(last?: DiskFrame, olderBytes = 0, olderFrames = 0): void {
    if (last !== undefined) {
      this.#placementId = last.placementId
      this.#members = { count: last.members, atMs: this.#startedMs }
    }
    this.#olderBytes = olderBytes
    this.#frames = olderFrames
    this.#isWriting = true
    this.#writing = this.#write()
  }

  /**
   * Removes a cache that is no longer persisted from the files. They receive none of its changes, so a restart would
   * bring old values back. New copies of all partitions supersede these values now, and a new file removes their bytes
   * later.
   */
  purge(): void {
    this.#deps.follower.writeAllAgain()
    this.#mustBeginFile = true
  }

  /** Writes what is missing, and stops. The files keep the records that this member hands over to others. */
  async close(): Promise<void> {
    this.#isClosing = true
    this.#endPause()
    await Promise.race([this.#writing, pause(this.#deps.clock, CLOSE_MS_MAX)])
  }

  /** The member is stopping. It warns if the files still lack something. */
  stop(): void {
    const { log, disk } = this.#deps
    if (!this.#isClosing || !this.#isWriting) return
    log.warn(
      { code: 'CACHEMESH_DISK' },
      `this member leaves before its files in ${disk.folder} are complete: they may lack the changes of the last ${Math.ceil(this.lagMs / 1_000)} s; give leave() a longer timeout`
    )
  }

  /** Handles a disk failure. Incomplete files would bring old values back, so all of them are removed. */
  broke(error: unknown): void {
    const { disk, log } = this.#deps
    const retry = `; it tries again each minute, if ${Math.ceil(this.#bytesMax / MB)} MB are free there`
    if (this.#state !== 'broken')
      log.warn(
        { code: 'CACHEMESH_DISK', err: error },
        `this member cannot write its files in ${disk.folder}: ${errorText(error)}${this.#isClosing ? '' : retry}. It removes the files if it can. On a read-only disk they stay, and may bring old values back: delete them before the next start.`
      )
    this.#state = 'broken'
    this.#discarding = disk.discard().catch(err => log.debug({ err }, 'the files stay until the next try'))
    this.#fileBytes = 0
    this.#olderBytes = 0
  }

  /**
   * Rewrites the files as soon as this call completes, because a late `open` takes over files that are outdated by
   * then.
   */
  retryAfter(lateCall: Promise<unknown>): void {
    this.#lateCalls.push(lateCall)
  }

  async #write(): Promise<void> {
    const { clock, disk, orphanedFiles } = this.#deps
    for (let pauseMs = 0, isLast = false; !isLast;) {
      // This runs on a full disk too, because it may make room there.
      void orphanedFiles.sweepIfDue()
      const ms = this.#state === 'broken' && this.#lateCalls.length === 0 ? RETRY_MS : pauseMs
      await new Promise<void>(resolve => {
        this.#endPause = resolve
        clock.after(this.#isClosing ? 0 : ms, resolve)
      })
      isLast = this.#isClosing
      try {
        if (this.#state !== 'kept') await this.#beginAgain()
        pauseMs = await this.#writeNext(isLast)
        if (isLast) await disk.close()
      } catch (error) {
        // In the last round, `broke` must close the file. Node throws if it collects an open file as garbage.
        if (error instanceof FilesTaken && !isLast) this.#state = 'taken'
        else this.broke(error)
      }
    }
    this.#isWriting = false
  }

  async #beginAgain(): Promise<void> {
    const { disk, follower } = this.#deps
    // These calls could otherwise remove the new file, or put old ones before it.
    await Promise.allSettled([this.#discarding, ...this.#lateCalls.splice(0)])
    await disk.discard()
    if ((await disk.freeBytes()) < this.#bytesMax) throw new Error('the disk is too small')
    await disk.begin()
    follower.writeAllAgain()
    this.#fileBytes = 0
    this.#olderBytes = 0
    this.#frames = 0
    this.#state = 'kept'
  }

  /** The files grow up to this size. They reach it while everything is written to a new one. */
  get #bytesMax(): number {
    return 3 * this.#deps.store.bytes + WASTE_BYTES_MAX
  }

  /** Returns the time until the next call. */
  async #writeNext(isLast: boolean): Promise<number> {
    const { clock, disk } = this.#deps
    const nowMs = clock.monotonic()
    const frames = await this.#writeChanges(isLast ? Number.POSITIVE_INFINITY : FRAMES_MAX)
    const hasAll = isLast || frames < FRAMES_MAX
    if (isLast || nowMs - this.#writtenMs >= MARK_EVERY_MS) await this.#append(NO_CHANGES)
    if (this.#writtenMs >= nowMs) await disk.sync()
    if (hasAll) this.#completeMs = nowMs
    // Compaction waits while the member is starting or lagging. That may last forever, so oversized files override it.
    const isYoung = nowMs - this.#startedMs <= COMPACT_DELAY_MS
    const mayCompact = this.#isTooLarge || (hasAll && !isYoung)
    const hasCompacted = mayCompact && (await this.#compact(isYoung ? FRAMES_MAX : Math.max(1, frames)))
    if (!hasAll) return SOON_MS
    return hasCompacted ? COMPACT_EVERY_MS : WRITE_EVERY_MS
  }

  get #isTooLarge(): boolean {
    return this.bytes + this.#frames * FRAME_COST_BYTES > 2 * this.#deps.store.bytes + WASTE_BYTES_MAX
  }

  /** Returns the number of frames before the last one, or `framesMax` if there is more. */
  async #writeChanges(framesMax: number): Promise<number> {
    for (let frames = 0; frames < framesMax; frames++) {
      const changes = this.#deps.follower.changes()
      if (changes === undefined) return frames
      // A frame is also short if the next record is too large for it.
      if ((await this.#append(changes)) < FULL_BYTES && changes.parts.every(part => part.isComplete)) return frames
    }
    return framesMax
  }

  /**
   * One step of compaction: copies into the latest file what only older ones have, then removes those, and begins a new
   * file when one is due. Returns false if there is nothing to do.
   */
  async #compact(framesMax: number): Promise<boolean> {
    const { disk, follower, topology } = this.#deps
    let frames = 0
    for (; frames < framesMax; frames++) {
      // The older files may be the only ones with the checkpoints of a joining member, or with the partitions that a
      // leaving one has handed over.
      if (topology.state !== 'ready' || this.#isClosing) return false
      const parts = follower.rest()
      if (parts === undefined) break
      await this.#append({ ...NO_CHANGES, parts })
    }
    if (frames > 0) return true
    if (this.#olderBytes > 0) {
      await disk.sync()
      await disk.dropOlder()
      this.#olderBytes = 0
      this.#frames = 0
    } else if (this.#mustBeginFile || this.#isTooLarge) {
      this.#mustBeginFile = false
      await disk.begin()
      this.#olderBytes = this.#fileBytes
      this.#fileBytes = 0
      follower.fileBegan()
    } else return false
    return true
  }

  async #append(changes: DiskChanges): Promise<number> {
    const { placement, meshClock, clock, disk, topology } = this.#deps
    const times = { atMs: meshClock.now(), servesSinceMs: topology.servesSinceMs() }
    const facts = { placement, ...times, placementId: this.#placementId, members: this.#countMembers() }
    const frame = writeDiskFrame({ ...facts, ...changes }, this.#memory)
    await disk.append(frame)
    this.#fileBytes += frame.length
    this.#frames++
    this.#writtenMs = clock.monotonic()
    return frame.length
  }

  /**
   * The recent peak number of members. In a full shutdown they leave one after the other, but all of them will be back.
   */
  #countMembers(): number {
    const { clock, topology } = this.#deps
    const count = countWithKeys(topology.members())
    const nowMs = clock.monotonic()
    if (count >= this.#members.count || nowMs - this.#members.atMs > MEMBERS_MS) this.#members = { count, atMs: nowMs }
    return this.#members.count
  }
}
