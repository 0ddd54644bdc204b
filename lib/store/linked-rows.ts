/**
 * Doubly linked lists of records. The links lie in the rows, so a list needs no objects.
 *
 * Each list is a ring that runs through a sentinel. Sentinels have negative ids and lie in an array of their own. So
 * the first and the last record are no special cases, and `unlink` does not need to know the list. The zeros of a new
 * array read as empty lists.
 */
import { NO_RECORD, type RowTable } from './rows.ts'

export class LinkedRows {
  readonly #rows: RowTable
  readonly #previousWord: number
  readonly #nextWord: number
  readonly #sentinels: Int32Array

  constructor(rows: RowTable, linksWord: number, listCount: number) {
    this.#rows = rows
    this.#previousWord = linksWord
    this.#nextWord = linksWord + 1
    this.#sentinels = new Int32Array(listCount * 2)
  }

  first(list: number): number {
    return recordOrNone(this.#next(sentinelOf(list)))
  }

  last(list: number): number {
    return recordOrNone(this.#previous(sentinelOf(list)))
  }

  /** Returns `NO_RECORD` after the last one. */
  after(id: number): number {
    return recordOrNone(this.#next(id))
  }

  /** Returns `NO_RECORD` before the first one. */
  before(id: number): number {
    return recordOrNone(this.#previous(id))
  }

  ids(list: number): number[] {
    const ids: number[] = []
    for (let id = this.first(list); id !== NO_RECORD; id = this.after(id)) ids.push(id)
    return ids
  }

  /** Reads only the sentinels. */
  nonEmpty(): number[] {
    const nonEmpty: number[] = []
    for (let list = 0; list * 2 < this.#sentinels.length; list++)
      if ((this.#sentinels[list * 2] as number) > 0) nonEmpty.push(list)
    return nonEmpty
  }

  linkFirst(list: number, id: number): void {
    const sentinel = sentinelOf(list)
    this.#linkBetween(sentinel, id, this.#next(sentinel))
  }

  /** Links the record behind `previous`, or as the first one if that is `NO_RECORD`. */
  linkAfter(list: number, previous: number, id: number): void {
    if (previous === NO_RECORD) this.linkFirst(list, id)
    else this.#linkBetween(previous, id, this.#next(previous))
  }

  linkLast(list: number, id: number): void {
    const sentinel = sentinelOf(list)
    this.#linkBetween(this.#previous(sentinel), id, sentinel)
  }

  /** Puts a row in the place of the row from which its links were copied. */
  relink(id: number): void {
    this.#linkBetween(this.#previous(id), id, this.#next(id))
  }

  unlink(id: number): void {
    const words = this.#rows.wordsOf(id)
    const start = this.#rows.startOf(id)
    const previous = words[start + this.#previousWord] as number
    const next = words[start + this.#nextWord] as number
    this.#setNext(previous, next)
    this.#setPrevious(next, previous)
  }

  #linkBetween(previous: number, id: number, next: number): void {
    const words = this.#rows.wordsOf(id)
    const start = this.#rows.startOf(id)
    words[start + this.#previousWord] = previous
    words[start + this.#nextWord] = next
    this.#setNext(previous, id)
    this.#setPrevious(next, id)
  }

  #next(id: number): number {
    if (id >= 0) return this.#rows.get(id, this.#nextWord)
    return (this.#sentinels[~id * 2] as number) || id
  }

  #previous(id: number): number {
    if (id >= 0) return this.#rows.get(id, this.#previousWord)
    return (this.#sentinels[~id * 2 + 1] as number) || id
  }

  #setNext(id: number, next: number): void {
    if (id >= 0) this.#rows.set(id, this.#nextWord, next)
    else this.#sentinels[~id * 2] = next
  }

  #setPrevious(id: number, previous: number): void {
    if (id >= 0) this.#rows.set(id, this.#previousWord, previous)
    else this.#sentinels[~id * 2 + 1] = previous
  }
}

function sentinelOf(list: number): number {
  return ~list
}

function recordOrNone(id: number): number {
  return id > 0 ? id : NO_RECORD
}
