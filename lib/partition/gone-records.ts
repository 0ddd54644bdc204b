/**
 * The records of one log that are gone without a tombstone: evicted, ended or cleared (PROTOCOL P7).
 *
 * It keeps the position of the last loss and the highest version of all. The last evictions are also listed by name, for
 * followers that lag a little. Another log that lacks more gets the prints of all records, and drops the others.
 */
import { type EvictedRecord, type Gone, NOTHING_GONE } from './entries.ts'

const LISTED_MAX = 64
const NONE: readonly never[] = []

interface Evicted extends EvictedRecord {
  readonly position: number
}

export class GoneRecords {
  last = NOTHING_GONE
  /** The highest version that a follower has cleared, until its primary tells that it is gone there too. */
  #clearedStamp = 0
  #listed: readonly Evicted[] = NONE
  /** All evictions behind this position are listed. */
  #listedFrom = 0

  /** The highest version of the records that are gone, if one has gone behind this position. Otherwise 0. */
  stampSince(position: number): number {
    return this.last.position > position ? this.last.stamp : 0
  }

  /** The evictions behind this position, as far as they are listed. */
  listedSince(position: number): readonly EvictedRecord[] {
    return this.#listed.length === 0 ? NONE : this.#listed.filter(evicted => evicted.position > position)
  }

  /** The list names all records that have gone behind this position. */
  isListedSince(position: number): boolean {
    return this.last.position <= position || this.#listedFrom <= position
  }

  note({ position, stamp }: Gone): void {
    this.last = { position, stamp: Math.max(stamp, this.last.stamp) }
  }

  /** Lists an eviction, and forgets those that were sent to all followers. */
  list(evicted: Evicted, sentToAll: number): void {
    this.#listedFrom = Math.max(sentToAll, this.#listedFrom)
    const listed = [...this.#listed, evicted]
    if (listed.length > LISTED_MAX) this.#listedFrom = (listed[0] as Evicted).position
    this.#listed = listed.filter(({ position }) => position > this.#listedFrom)
  }

  /** Nothing is listed up to this position. For example, a new primary lists the evictions of its own epoch only. */
  listFrom(position: number): void {
    this.#listed = NONE
    this.#listedFrom = position
  }

  /** The record at this position is gone, and is not listed. */
  ended(position: number, stamp: number): void {
    this.note({ position: Math.max(position, this.last.position), stamp })
    this.#listedFrom = Math.max(position, this.#listedFrom)
  }

  /** A follower has cleared a record. Its primary may never hear of the range tombstone. */
  clearedAhead(stamp: number): void {
    this.#clearedStamp = Math.max(stamp, this.#clearedStamp)
  }

  /** The version that was cleared ahead of the primary, or 0. A follower that becomes primary has to note it. */
  takeCleared(): number {
    const stamp = this.#clearedStamp
    this.#clearedStamp = 0
    return stamp
  }

  /** The primary has told what is gone. This log had followed it up to `upTo`. */
  followed(gone: Gone, upTo: number): void {
    if (gone.position > upTo && gone.stamp >= this.#clearedStamp) this.#clearedStamp = 0
    if (gone.position > this.last.position) this.note(gone)
  }

  forget(): void {
    this.last = NOTHING_GONE
    this.#clearedStamp = 0
  }
}
