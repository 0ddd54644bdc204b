/**
 * The records of one log that are gone without a tombstone: evicted, ended or cleared (PROTOCOL P7).
 *
 * A loss has no key. Its position says which logs have not heard of it (`goneSince`). Its version says which of their
 * records it may be (`mayBeGone`). Each cache has both numbers. Otherwise the evictions of a full cache would end the values
 * of the others after each split.
 *
 * Followers hear of the last evictions by name. One that lags further gets the prints of all records, and drops the others.
 */
import type { Loss } from '../../store/memory-limit.ts'
import { type EvictedRecord, type Gone, type LogState, NOTHING_GONE } from './entries.ts'
import { knownUpTo } from './history.ts'

const LISTED_MAX = 64
/** Beyond that, the caches with the oldest losses share one version. */
const CACHES_MAX = 8
const NONE: readonly never[] = []

interface Evicted extends EvictedRecord {
  readonly position: number
}

export class GoneRecords {
  last = NOTHING_GONE
  /**
   * The records that a follower has cleared ahead of its primary. They have no position yet: the log may grow, and change
   * hands, before the primary sweeps.
   */
  #cleared = NOTHING_GONE
  /** The records that have ended behind the last complete part of a follower. They count from the next one on. */
  #endedAhead = NOTHING_GONE
  /** The last log whose losses a merge has noted, and what `last` would be without them. */
  #merged: { readonly log: LogState; without: Gone } | undefined
  #listed: readonly Evicted[] = NONE
  /** All losses behind this position are listed. */
  #listedFrom = 0

  /** The evictions behind this position, as far as they are listed. */
  listedSince(position: number): readonly Evicted[] {
    return this.#listed.length === 0 ? NONE : this.#listed.filter(evicted => evicted.position > position)
  }

  /** The list names all records that have gone behind this position. */
  isListedSince(position: number): boolean {
    return this.#listedFrom <= position
  }

  /**
   * The losses that may count against the records of this log. Those of a merged log do not, if it has them too. The merged
   * one may be its backup, which hears of all losses, and lacks the records with fewer backups.
   */
  against(other: LogState): Gone {
    if (this.#merged === undefined) return this.last
    const { log, without } = this.#merged
    // A follower that has cleared a record ahead of its primary notes the loss at a position that both logs have.
    return log.gone.position <= knownUpTo(other, log) && covers(other.gone, log.gone) ? without : this.last
  }

  /** These losses happen at this position, even if the log that they come `from` has had them at an earlier one. */
  note({ caches, stamp, backups }: Gone, position: number, from?: LogState): void {
    const moved = {
      position,
      caches: caches.map(({ namespace, stamp }) => ({ namespace, stamp, position })),
      stamp,
      backups
    }
    if (from === undefined) return this.#add(moved)
    // Only the noted losses matter. A backup may have cleared older records of another cache ahead of its primary.
    this.#merged = { log: { ...from, gone: { ...from.gone, caches } }, without: this.against(from) }
    this.last = joined(this.last, moved)
  }

  #add(gone: Gone): void {
    this.last = joined(this.last, gone)
    if (this.#merged !== undefined) this.#merged.without = joined(this.#merged.without, gone)
  }

  /** This member goes on with another log, which has these losses. */
  adopt(gone: Gone): void {
    this.last = gone
    this.#endedAhead = NOTHING_GONE
    this.#merged = undefined
  }

  /** Lists the last loss by its name. It forgets the names that all followers have got, as their positions tell. */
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

  /** Each follower that has not heard of the last loss gets the prints. */
  unlist(): void {
    this.#listed = NONE
    this.#listedFrom = this.last.position
  }

  /** The record at this position is gone, and is not listed. */
  ended(position: number, loss: Loss): void {
    this.#add(goneOf(loss, position))
    this.#listedFrom = Math.max(position, this.#listedFrom)
  }

  endedAhead(position: number, loss: Loss): void {
    this.#endedAhead = joined(this.#endedAhead, goneOf(loss, position))
  }

  /** A follower has got a complete part. Its primary would tell of these losses only with the next change. */
  partCompleted(): void {
    if (this.#endedAhead.position > 0) this.#add(this.#endedAhead)
    this.#endedAhead = NOTHING_GONE
  }

  clearedAhead(loss: Loss): void {
    this.#cleared = joined(this.#cleared, goneOf(loss))
  }

  /** A follower that becomes primary notes these losses. */
  takeCleared(): Gone {
    const cleared = this.#cleared
    this.forgetCleared()
    return cleared
  }

  forgetCleared(): void {
    this.#cleared = NOTHING_GONE
  }

  /** The primary has told what is gone. This log had followed it up to `upTo`. */
  followed(gone: Gone, upTo: number): void {
    if (gone.position > upTo && covers(gone, this.#cleared)) this.forgetCleared()
    if (gone.position > 0) this.#add(gone)
  }

  /** Another log goes on from this fork, and uses the later positions anew. Its primary has heard of these losses. */
  cut(fork: number): void {
    this.#endedAhead = NOTHING_GONE
    this.#merged = undefined
    if (this.last.position <= fork) return
    const caches = this.last.caches.map(loss => ({ ...loss, position: Math.min(loss.position, fork) }))
    this.last = { ...this.last, position: fork, caches }
  }

  forget(): void {
    this.adopt(NOTHING_GONE)
    this.forgetCleared()
  }
}

export function goneOf({ namespace, stamp, backups }: Loss, position = 0): Gone {
  return { position, caches: [{ namespace, stamp, position }], stamp: 0, backups }
}

/** The losses that a log with this fork has not heard of. It has dropped the records of all earlier ones. */
export function goneSince(gone: Gone, fork: number): Gone {
  if (gone.position <= fork) return NOTHING_GONE
  return { ...gone, caches: gone.caches.filter(({ position }) => position > fork) }
}

/** The losses in the part that a log with this fork shares. */
export function goneUpTo(gone: Gone, fork: number): Gone {
  if (fork === 0) return NOTHING_GONE
  if (gone.position <= fork) return gone
  const caches = gone.caches.filter(({ position }) => position <= fork)
  return { ...gone, position: Math.max(0, ...caches.map(({ position }) => position)), caches, stamp: 0 }
}

/** False if the record is newer than all that are gone from its cache. */
export function mayBeGone(gone: Gone, { namespace, stamp }: Omit<Loss, 'backups'>): boolean {
  return stamp <= gone.stamp || gone.caches.some(loss => loss.namespace === namespace && stamp <= loss.stamp)
}

function covers(gone: Gone, { caches, stamp }: Gone): boolean {
  return gone.stamp >= stamp && caches.every(loss => mayBeGone(gone, loss))
}

/** The losses of both, at the later position. */
export function joined(a: Gone, b: Gone): Gone {
  const caches = a.caches.slice()
  for (const loss of b.caches) {
    const place = caches.findIndex(({ namespace }) => namespace === loss.namespace)
    const known = caches[place]
    if (known === undefined) caches.push(loss)
    else {
      const [stamp, position] = [Math.max(known.stamp, loss.stamp), Math.max(known.position, loss.position)]
      caches[place] = { namespace: loss.namespace, stamp, position }
    }
  }
  const latestOther =
    caches.length > CACHES_MAX ? caches.sort((x, y) => y.stamp - x.stamp).splice(CACHES_MAX)[0] : undefined
  const stamp = Math.max(a.stamp, b.stamp, latestOther?.stamp ?? 0)
  return { position: Math.max(a.position, b.position), caches, stamp, backups: Math.max(a.backups, b.backups) }
}
