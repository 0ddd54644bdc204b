/**
 * The records of one log that were purged without a tombstone: evicted, expired or cleared (replication.md P7).
 *
 * A purged record leaves no tombstone, so its key is forgotten. Each cache keeps a mark instead: the log position of
 * its last purge (`purgedSince`), and the highest version purged (`mayBePurged`). If a replica diverged before that
 * position and offers an unknown record at or below that version, the record may be a deleted one, and is dropped.
 * With one mark for all caches, the evictions of a full cache would remove the values of the others after each split.
 *
 * Followers hear of the last evictions by name. One that lags further gets the digests of all records, and drops the
 * others.
 */
import type { Purge } from '../../store/memory-limit.ts'
import { type EvictedRecord, type LogState, NOTHING_PURGED, type PurgeMark } from './entries.ts'
import { knownUpTo } from './history.ts'

const LISTED_MAX = 64
/** Beyond that, the caches with the oldest purges share one version. */
const CACHES_MAX = 8
const NONE: readonly never[] = []

interface Evicted extends EvictedRecord {
  readonly position: number
}

export class PurgeMarks {
  last = NOTHING_PURGED
  /**
   * The records that a follower has cleared ahead of its primary. They have no position yet: the log may grow, and change
   * hands, before the primary sweeps.
   */
  #cleared = NOTHING_PURGED
  /** The records that have expired behind the last complete part of a follower. They count from the next one on. */
  #purgedAhead = NOTHING_PURGED
  /** The last log whose purges a merge has noted, and what `last` would be without them. */
  #merged: { readonly log: LogState; without: PurgeMark } | undefined
  #listed: readonly Evicted[] = NONE
  /** All purges behind this position are listed. */
  #listedFrom = 0

  /** The evictions behind this position, as far as they are listed. */
  listedSince(position: number): readonly Evicted[] {
    return this.#listed.length === 0 ? NONE : this.#listed.filter(evicted => evicted.position > position)
  }

  /** The list names all records that were purged behind this position. */
  isListedSince(position: number): boolean {
    return this.#listedFrom <= position
  }

  /**
   * The purges that may count against the records of this log. Those of a merged log do not, if it has them too. The merged
   * one may be its backup, which hears of all purges, and lacks the records with fewer backups.
   */
  against(other: LogState): PurgeMark {
    if (this.#merged === undefined) return this.last
    const { log, without } = this.#merged
    // A follower that has cleared a record ahead of its primary notes the purge at a position that both logs have.
    return log.purged.position <= knownUpTo(other, log) && covers(other.purged, log.purged) ? without : this.last
  }

  /** These purges happen at this position, even if the log that they come `from` has had them at an earlier one. */
  note({ caches, stamp, backups }: PurgeMark, position: number, from?: LogState): void {
    const moved = {
      position,
      caches: caches.map(({ namespace, stamp }) => ({ namespace, stamp, position })),
      stamp,
      backups
    }
    if (from === undefined) return this.#add(moved)
    // Only the noted purges matter. A backup may have cleared older records of another cache ahead of its primary.
    this.#merged = { log: { ...from, purged: { ...from.purged, caches } }, without: this.against(from) }
    this.last = joined(this.last, moved)
  }

  #add(purged: PurgeMark): void {
    this.last = joined(this.last, purged)
    if (this.#merged !== undefined) this.#merged.without = joined(this.#merged.without, purged)
  }

  /** This member goes on with another log, which has these purges. */
  adopt(purged: PurgeMark): void {
    this.last = purged
    this.#purgedAhead = NOTHING_PURGED
    this.#merged = undefined
  }

  /** Lists the last purged record by name. It forgets the names that all followers have got, as their positions tell. */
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

  /** Each follower that has not heard of the last purge gets the digests. */
  unlist(): void {
    this.#listed = NONE
    this.#listedFrom = this.last.position
  }

  /** The record at this position was purged, and is not listed. */
  ended(position: number, purge: Purge): void {
    this.#add(purgeMarkOf(purge, position))
    this.#listedFrom = Math.max(position, this.#listedFrom)
  }

  purgedAhead(position: number, purge: Purge): void {
    this.#purgedAhead = joined(this.#purgedAhead, purgeMarkOf(purge, position))
  }

  /** A follower has got a complete part. Its primary would tell of these purges only with the next change. */
  partCompleted(): void {
    if (this.#purgedAhead.position > 0) this.#add(this.#purgedAhead)
    this.#purgedAhead = NOTHING_PURGED
  }

  clearedAhead(purge: Purge): void {
    this.#cleared = joined(this.#cleared, purgeMarkOf(purge))
  }

  /** A follower that becomes primary notes these purges. */
  takeCleared(): PurgeMark {
    const cleared = this.#cleared
    this.forgetCleared()
    return cleared
  }

  forgetCleared(): void {
    this.#cleared = NOTHING_PURGED
  }

  /** The primary has told what was purged. This log had followed it up to `upTo`. */
  followed(purged: PurgeMark, upTo: number): void {
    if (purged.position > upTo && covers(purged, this.#cleared)) this.forgetCleared()
    if (purged.position > 0) this.#add(purged)
  }

  /** Another log goes on from this fork, and uses the later positions anew. Its primary has heard of these purges. */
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

/** The purges that a log with this fork has not heard of. It has dropped the records of all earlier ones. */
export function purgedSince(purged: PurgeMark, fork: number): PurgeMark {
  if (purged.position <= fork) return NOTHING_PURGED
  return { ...purged, caches: purged.caches.filter(({ position }) => position > fork) }
}

/** The purges in the part that a log with this fork shares. */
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

/** The purges of both, at the later position. */
export function joined(a: PurgeMark, b: PurgeMark): PurgeMark {
  const caches = a.caches.slice()
  for (const purge of b.caches) {
    const place = caches.findIndex(({ namespace }) => namespace === purge.namespace)
    const known = caches[place]
    if (known === undefined) caches.push(purge)
    else {
      const stamp = Math.max(known.stamp, purge.stamp)
      const position = Math.max(known.position, purge.position)
      caches[place] = { namespace: purge.namespace, stamp, position }
    }
  }
  const latestOther =
    caches.length > CACHES_MAX ? caches.sort((x, y) => y.stamp - x.stamp).splice(CACHES_MAX)[0] : undefined
  const stamp = Math.max(a.stamp, b.stamp, latestOther?.stamp ?? 0)
  return { position: Math.max(a.position, b.position), caches, stamp, backups: Math.max(a.backups, b.backups) }
}
