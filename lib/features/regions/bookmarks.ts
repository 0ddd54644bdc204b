/**
 * Keeps in the files of a member what other regions have heard (PROTOCOL R9). A *bookmark* has the same cursors and clears
 * that members tell each other. The disk writes it as bytes, and hands it back at the next start.
 *
 *     wire version u8 · region · since when it serves · cursors that have changed · new untold clears
 */
import { object } from '../../rpc/fields.ts'
import { readStored, writeStored } from '../../rpc/frame.ts'
import { CHANGES_MAX, REGION_LAYOUTS } from '../../rpc/region-messages.ts'
import type { Store } from '../../store/store.ts'
import type { Context } from '../../topology/context.ts'
import { type Cursor, isWorthTelling, type Progress } from './cursors.ts'
import type { RegionFollower } from './region-follower.ts'

/** So many cursors fit into a message or a bookmark, even with all their forgotten caches. */
export const CURSORS_MAX = 1_024

const BOOKMARK = object(REGION_LAYOUTS.regionPositions)

interface DroppedChange {
  readonly namespace: string
  readonly partition: number
  readonly position: number
}

interface BookmarksDeps extends Pick<Context, 'versions'> {
  readonly store: Pick<Store, 'lastPosition'>
  readonly followers: readonly RegionFollower[]
}

export class Bookmarks {
  readonly #deps: BookmarksDeps
  /** The last cursors in the files, by region. They wait here, because the files may prove to be void. */
  readonly #found = new Map<string, { readonly sinceMs: number; readonly cursors: Map<number, Cursor> }>()
  /** The last dropped change of each partition and cache. */
  readonly #dropped = new Map<string, DroppedChange>()

  constructor(deps: BookmarksDeps) {
    this.#deps = deps
  }

  next(): Uint8Array | undefined {
    const { followers, versions } = this.#deps
    for (const follower of followers) {
      const { region, sinceMs, cursors } = follower
      const positions = cursors.takeUnsaved(CURSORS_MAX).map(cursor => this.#forFiles(cursor))
      // Their names may be as private as the values.
      const clears = follower.takeUnsavedClears().filter(({ namespace }) => versions.isPersisted(namespace) !== false)
      if (positions.length + clears.length > 0)
        return writeBookmark({ region, sinceMs, positions, tombstones: clears.slice(0, CHANGES_MAX) })
    }
    return undefined
  }

  /** The files must have the copies of a forgotten cache, because the other region drops those that this one lacks. */
  #forFiles(cursor: Cursor): Cursor {
    const { versions } = this.#deps
    const isKept = (namespace: string): boolean =>
      versions.isPersisted(namespace) !== false || versions.regionsOf(namespace) !== 'copy'
    return { ...cursor, forgotten: cursor.forgotten.filter(isKept) }
  }

  writeAllAgain(): void {
    for (const follower of this.#deps.followers) follower.saveAllAgain()
  }

  read(bookmark: Uint8Array): void {
    const { region, sinceMs, positions, tombstones } = readBookmark(bookmark)
    const follower = this.#deps.followers.find(follower => follower.region === region)
    if (follower === undefined) return
    // A clear has happened, even if the files prove to be void.
    for (const tombstone of tombstones) follower.cleared(tombstone)
    const { cursors, sinceMs: knownMs } = this.#found.get(region) ?? { sinceMs, cursors: new Map<number, Cursor>() }
    // The region has started anew, so only the forgotten caches still count.
    if (sinceMs !== knownMs) for (const [partition, cursor] of cursors) cursors.set(partition, atStart(cursor))
    for (const cursor of positions) cursors.set(cursor.partition, cursor)
    this.#found.set(region, { sinceMs, cursors })
  }

  /** A change from the files has found no room. Only the last bookmark tells whether a region lacks it. */
  dropped(change: DroppedChange): void {
    const name = `${change.partition} ${change.namespace}`
    if (change.position > (this.#dropped.get(name)?.position ?? 0)) this.#dropped.set(name, change)
  }

  /** Ends the reading. A cursor counts only if its partition has come back too. */
  take(): { readonly regions: readonly Progress[]; readonly dropped: readonly DroppedChange[] } {
    const regions = [...this.#found].map(([region, { sinceMs, cursors }]) => {
      const held = [...cursors.values()].filter(({ partition }) => this.#deps.store.lastPosition(partition) > 0)
      return { region, sinceMs, positions: held.filter(isWorthTelling), tombstones: [] }
    })
    const dropped = [...this.#dropped.values()]
    this.#found.clear()
    this.#dropped.clear()
    return { regions, dropped }
  }
}

function atStart(cursor: Cursor): Cursor {
  return { ...cursor, epoch: 0, member: '', position: 0 }
}

export function writeBookmark(progress: Progress): Uint8Array {
  return writeStored(BOOKMARK, progress)
}

/** Throws `Malformed`. */
export function readBookmark(bytes: Uint8Array): Progress {
  return readStored(BOOKMARK, bytes)
}
