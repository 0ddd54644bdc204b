/**
 * Tracks the records of one log that were purged: evicted, expired or cleared without a tombstone (replication.md P7).
 *
 * A purged record leaves no tombstone, so its key is forgotten. Each cache keeps a mark instead: the log position of
 * its last purge (`purgedSince`), and the highest version purged (`mayBePurged`). If a replica diverged before that
 * position and offers an unknown record at or below that version, the record may be a deleted one, and is dropped.
 * With one mark for all caches, the evictions of a full cache would remove the values of the others after each split.
 *
 * Followers are sent the most recent evictions by name. One that lags further is sent the digests of all records, and
 * drops those that are not among them.
 */
import type { Purge } from '../../store/memory-limit.ts'
import { type EvictedRecord, type LogState, NOTHING_PURGED, type PurgeMark } from './entries.ts'
import { knownUpTo } from './history.ts'

const LISTED_MAX = 64
/** Maximum number of caches with a mark of their own. Those with the lowest purged versions share one. */
const CACHES_MAX = 8
const NONE: readonly never[] = []

interface Evicted extends EvictedRecord {
  readonly position: number
}

export class PurgeMarks {
  last = NOTHING_PURGED
  /**
   * The records that this follower has cleared ahead of its primary. They have no position yet, because the log may
   * grow or get another primary before the primary sweeps them.
   */
  #cleared = NOTHING_PURGED
  /**
   * The records that expired at positions after this follower's last complete part. They count from the next one on.
   */
  #purgedAhead = NOTHING_PURGED
  /** The last merged log whose purges were recorded here, and what `last` would be without them. */
  #merged: { readonly log: LogState; without: PurgeMark } | undefined
  #listed: readonly Evicted[] = NONE
  /** All purges after this position are listed by name. */
  #listedFrom = 0

  /** The listed evictions after this position. */
  listedSince(position: number): readonly Evicted[] {
    return this.#listed.length === 0 ? NONE : this.#listed.filter(evicted => evicted.position > position)
  }

  /** Whether the list names every record that was purged after this position. */
  isListedSince(position: number): boolean {
    return this.#listedFrom <= position
  }

  /**
   * The purges that apply to the records of `other`. Those of the last merged log are excluded if `other` knows them
   * too. The merged log may be its backup, which knows all purges but never had the records with fewer backups.
   */
  against(other: LogState): PurgeMark {
    if (this.#merged === undefined) return this.last
    const { log, without } = this.#merged
    // A follower that cleared a record ahead of its primary records the purge at a position that both logs have.
    return log.purged.position <= knownUpTo(other, log) && covers(other.purged, log.purged) ? without : this.last
  }

  /** Records purges at this position, even if the merged log that they come `from` had them at an earlier one. */
  note({ caches, stamp, backups }: PurgeMark, position: number, from?: LogState): void {
    const moved = {
      position,
      caches: caches.map(({ namespace, stamp }) => ({ namespace, stamp, position })),
      stamp,
      backups
    }
    if (from === undefined) return this.#add(moved)
    // Only the recorded purges matter. A backup may have cleared older records of another cache ahead of its primary.
    this.#merged = { log: { ...from, purged: { ...from.purged, caches } }, without: this.against(from) }
    this.last = joined(this.last, moved)
  }

  #add(purged: PurgeMark): void {
    this.last = joined(this.last, purged)
    if (this.#merged !== undefined) this.#merged.without = joined(this.#merged.without, purged)
  }

  /** Replaces the marks with those of an adopted log. */
  adopt(purged: PurgeMark): void {
    this.last = purged
    this.#purgedAhead = NOTHING_PURGED
    this.#merged = undefined
  }

  /**
   * Lists the last purged record by name. Drops the names that all followers were sent, going by their `sent`
   * positions.
   */
  list({ namespace, key, stamp }: EvictedRecord, sent: readonly number[]): void {
    const { position } = this.last
    this.#listedFrom = Math.max(this.#listedFrom, Math.min(position, ...sent))
    if (this.#listed.length === LISTED_MAX)
      this.#listedFrom = Math.max(this.#listedFrom, (this.#listed[0] as Evicted).position)
    const listed = this.listedSince(this.#listedFrom)
    const last = { namespace, key, stamp, position }
    if (position <= this.#listedFrom) this.#listed = listed
    else this.#listed = listed.length === 0 ? [last] : [...listed, last]
  }

  /** Empties the list, so that each follower that has not been sent the last purge gets the digests. */
  unlist(): void {
    this.#listed = NONE
    this.#listedFrom = this.last.position
  }

  /** Records a purge at the record's own position, without listing its name. */
  ended(position: number, purge: Purge): void {
    this.#add(purgeMarkOf(purge, position))
    this.#listedFrom = Math.max(position, this.#listedFrom)
  }

  purgedAhead(position: number, purge: Purge): void {
    this.#purgedAhead = joined(this.#purgedAhead, purgeMarkOf(purge, position))
  }

  /** Applies the pending purges after a complete part. The primary would report them only with its next change. */
  partCompleted(): void {
    if (this.#purgedAhead.position > 0) this.#add(this.#purgedAhead)
    this.#purgedAhead = NOTHING_PURGED
  }

  clearedAhead(purge: Purge): void {
    this.#cleared = joined(this.#cleared, purgeMarkOf(purge))
  }

  /** Removes and returns the clears ahead of the primary, which a follower records as purges when it takes over. */
  takeCleared(): PurgeMark {
    const cleared = this.#cleared
    this.forgetCleared()
    return cleared
  }

  forgetCleared(): void {
    this.#cleared = NOTHING_PURGED
  }

  /** Adds the purge mark that the primary has sent. This log was complete up to `upTo` before that part. */
  followed(purged: PurgeMark, upTo: number): void {
    if (purged.position > upTo && covers(purged, this.#cleared)) this.forgetCleared()
    if (purged.position > 0) this.#add(purged)
  }

  /**
   * Moves all later purges back to the fork, because the primary's log reuses the positions after it. That primary
   * already knows these purges.
   */
  cut(fork: number): void {
    this.#purgedAhead = NOTHING_PURGED
    this.#merged = undefined
    if (this.last.position <= fork) return
    const caches = this.last.caches.map(purge => ({ ...purge, position: Math.min(purge.position, fork) }))
    this.last = { ...this.last, position: fork, caches }
  }

  forget(): void {
    this.adopt(NOTHING_PURGED)
    this.forgetCleared()
  }
}

export function purgeMarkOf({ namespace, stamp, backups }: Purge, position = 0): PurgeMark {
  return { position, caches: [{ namespace, stamp, position }], stamp: 0, backups }
}

/** The purges after the fork. The other log has already dropped the records of all earlier ones. */
export function purgedSince(purged: PurgeMark, fork: number): PurgeMark {
  if (purged.position <= fork) return NOTHING_PURGED
  return { ...purged, caches: purged.caches.filter(({ position }) => position > fork) }
}

/** The marks that have reached this version. The others stand only for records that were written before it. */
export function purgedFromVersion(purged: PurgeMark, version: number): PurgeMark {
  const caches = purged.caches.filter(({ stamp }) => stamp >= version)
  return { ...purged, caches, stamp: purged.stamp >= version ? purged.stamp : 0 }
}

/** The purges up to the fork, in the prefix that both logs share. */
export function purgedUpTo(purged: PurgeMark, fork: number): PurgeMark {
  if (fork === 0) return NOTHING_PURGED
  if (purged.position <= fork) return purged
  const caches = purged.caches.filter(({ position }) => position <= fork)
  return { ...purged, position: Math.max(0, ...caches.map(({ position }) => position)), caches, stamp: 0 }
}

/** False if the record is newer than all that were purged from its cache. */
export function mayBePurged(purged: PurgeMark, { namespace, stamp }: Omit<Purge, 'backups'>): boolean {
  return stamp <= purged.stamp || purged.caches.some(purge => purge.namespace === namespace && stamp <= purge.stamp)
}

function covers(purged: PurgeMark, { caches, stamp }: PurgeMark): boolean {
  return purged.stamp >= stamp && caches.every(purge => mayBePurged(purged, purge))
}

/** The union of two marks, with the higher version and the later position for each cache. */
export function joined(a: PurgeMark, b: PurgeMark): PurgeMark {
  const caches = a.caches.slice()
  for (const purge of b.caches) {
    const index = caches.findIndex(({ namespace }) => namespace === purge.namespace)
    const known = caches[index]
    if (known === undefined) caches.push(purge)
    else {
      const stamp = Math.max(known.stamp, purge.stamp)
      const position = Math.max(known.position, purge.position)
      caches[index] = { namespace: purge.namespace, stamp, position }
    }
  }
  const latestOther =
    caches.length > CACHES_MAX ? caches.sort((x, y) => y.stamp - x.stamp).splice(CACHES_MAX)[0] : undefined
  const stamp = Math.max(a.stamp, b.stamp, latestOther?.stamp ?? 0)
  return { position: Math.max(a.position, b.position), caches, stamp, backups: Math.max(a.backups, b.backups) }
}
