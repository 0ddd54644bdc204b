/**
 * Persists the replication progress of other regions in this member's files (regions.md R9). A *checkpoint* has the
 * same cursors and clears that members announce to each other. The disk stores it as opaque bytes, and returns it at
 * the next start.
 *
 *     wire version u8 · region · since when it serves · cursors that have changed · unacknowledged clears ·
 *     whether they replace all others
 */
import { flag, object } from '../../cluster/rpc/fields.ts'
import { readStored, writeStored } from '../../cluster/rpc/frame.ts'
import { CHANGES_MAX, REGION_LAYOUTS } from '../../cluster/rpc/region-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { RangeTombstones } from '../../store/range-tombstones.ts'
import { sendsValues } from '../../store/region-mode.ts'
import type { Store } from '../../store/store.ts'
import { type Cursor, isWorthAnnouncing, type Progress } from './cursors.ts'
import type { RegionFollower } from './region-follower.ts'

/** Maximum number of cursors in a message or a checkpoint. They fit even with all their forgotten caches. */
export const CURSORS_MAX = 1_024

const CHECKPOINT = object({ ...REGION_LAYOUTS.regionPositions, replacesClears: flag })

interface Checkpoint extends Progress {
  /**
   * Voids the clears of earlier checkpoints. If they were resent, the region would drop later values (regions.md R4).
   */
  readonly replacesClears: boolean
}

interface DroppedChange {
  readonly namespace: string
  readonly partition: number
  readonly position: number
}

interface CheckpointsDeps extends Pick<Context, 'versions' | 'stats'> {
  readonly store: Pick<Store, 'lastPosition'>
  readonly followers: readonly RegionFollower[]
}

export class Checkpoints {
  readonly #deps: CheckpointsDeps
  /** The last cursors in the files, by region. They wait here, because the files may prove to be void. */
  readonly #found = new Map<string, { readonly sinceMs: number; readonly cursors: Map<number, Cursor> }>()
  /** The clears in the files that each region has not confirmed. */
  readonly #clears = new Map<RegionFollower, RangeTombstones>()
  /** The last dropped change of each partition and cache. */
  readonly #dropped = new Map<string, DroppedChange>()

  constructor(deps: CheckpointsDeps) {
    this.#deps = deps
  }

  next(): Uint8Array | undefined {
    const { followers, versions } = this.#deps
    for (const follower of followers) {
      const { region, sinceMs, cursors } = follower
      const positions = cursors.takeUnsaved(CURSORS_MAX).map(cursor => this.#forFiles(cursor))
      const { clears, replacesClears } = follower.takeUnsavedClears()
      // Their names may be as private as the values.
      const tombstones = clears
        .filter(({ namespace }) => versions.isPersisted(namespace) !== false)
        .slice(0, CHANGES_MAX)
      if (positions.length + tombstones.length > 0 || replacesClears)
        return writeCheckpoint({ region, sinceMs, positions, tombstones, replacesClears })
    }
    return undefined
  }

  /** The files must have the copies of a forgotten cache, because the other region drops those that this one lacks. */
  #forFiles(cursor: Cursor): Cursor {
    const { versions } = this.#deps
    const isKept = (namespace: string): boolean =>
      versions.isPersisted(namespace) !== false || !sendsValues(versions.regionsOf(namespace))
    return { ...cursor, forgotten: cursor.forgotten.filter(isKept) }
  }

  writeAllAgain(): void {
    for (const follower of this.#deps.followers) follower.saveAllAgain()
  }

  read(checkpoint: Uint8Array): void {
    const { region, sinceMs, positions, tombstones, replacesClears } = readCheckpoint(checkpoint)
    const follower = this.#deps.followers.find(follower => follower.region === region)
    if (follower === undefined) return
    if (replacesClears) this.#clears.delete(follower)
    const clears = this.#clears.get(follower) ?? new RangeTombstones(Number.POSITIVE_INFINITY, this.#deps.stats)
    for (const tombstone of tombstones) clears.add(tombstone, 0)
    this.#clears.set(follower, clears)
    const { cursors, sinceMs: knownMs } = this.#found.get(region) ?? { sinceMs, cursors: new Map<number, Cursor>() }
    // The region has started anew, so only the forgotten caches still count.
    if (sinceMs !== knownMs) for (const [partition, cursor] of cursors) cursors.set(partition, atStart(cursor))
    for (const cursor of positions) cursors.set(cursor.partition, cursor)
    this.#found.set(region, { sinceMs, cursors })
  }

  /**
   * Records a change from the files that did not fit in memory. Only the last checkpoint shows if a region lacks it.
   */
  dropped(change: DroppedChange): void {
    const name = `${change.partition} ${change.namespace}`
    if (change.position > (this.#dropped.get(name)?.position ?? 0)) this.#dropped.set(name, change)
  }

  /** Finishes reading. A cursor counts only if its partition has come back too. */
  take(): { readonly regions: readonly Progress[]; readonly dropped: readonly DroppedChange[] } {
    const regions = [...this.#found].map(([region, { sinceMs, cursors }]) => {
      const held = [...cursors.values()].filter(({ partition }) => this.#deps.store.lastPosition(partition) > 0)
      return { region, sinceMs, positions: held.filter(isWorthAnnouncing), tombstones: [] }
    })
    const dropped = [...this.#dropped.values()]
    // A clear has happened, even if the files prove to be void.
    for (const [follower, clears] of this.#clears) for (const tombstone of clears.since()) follower.cleared(tombstone)
    this.#clears.clear()
    this.#found.clear()
    this.#dropped.clear()
    return { regions, dropped }
  }
}

function atStart(cursor: Cursor): Cursor {
  return { ...cursor, epoch: 0, member: '', position: 0 }
}

export function writeCheckpoint(checkpoint: Checkpoint): Uint8Array {
  return writeStored(CHECKPOINT, checkpoint)
}

/** Throws `Malformed`. */
export function readCheckpoint(bytes: Uint8Array): Checkpoint {
  return readStored(CHECKPOINT, bytes)
}
