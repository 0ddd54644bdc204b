/**
 * Notes in the random histories of regions: copies that are written once and never deleted, so each region must have all
 * of them after the faults.
 *
 * A region that has forgotten deletes sends the others a list of its copies, and they drop the rest (regions.md R3). That
 * has two known limitations. With three regions, they drop each other's new copies that had not reached it yet. And a
 * writer drops its own new copy if a retransmission delays the list until after that copy was confirmed.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh } from '../../support/scenario.ts'
import type { Excuses } from '../excuses.ts'

/** The other regions have heard of all changes this long after a flood or a cut. */
const TOLD_MS = 5_000

interface Note {
  readonly key: string
  readonly writer: number
  /** The regions that may not have told the others of forgotten deletes when it was written. */
  readonly forgetful: readonly number[]
}

export class RegionNotes {
  readonly #t: Cluster
  readonly #regions: readonly number[]
  readonly #excuses: Excuses
  readonly #cutOff = new Set<number>()
  /** By region, when the others have heard of its last flood. Infinity while a cut prevents that. */
  readonly #toldMs = new Map<number, number>()
  #notes: Note[] = []
  #count = 0

  constructor(t: Cluster, regionCount: number, excuses: Excuses) {
    this.#t = t
    this.#regions = Array.from({ length: regionCount }, (_, region) => region)
    this.#excuses = excuses
  }

  #at(index: number): Cache<string> {
    return mesh(this.#t, index).cache<string>('notes')
  }

  async add(region: number, index: number): Promise<void> {
    const key = `${this.#count++}`
    this.#notes.push({ key, writer: region, forgetful: this.#regions.filter(each => this.#hasUntoldFlood(each)) })
    await this.#t.until(this.#at(index).set(key, 'here'))
  }

  /** The region has deleted more keys of this cache than it has room for tombstones. */
  flooded(region: number): void {
    this.#toldMs.set(region, this.#cutOff.has(region) ? Number.POSITIVE_INFINITY : this.#t.now + TOLD_MS)
  }

  cut(...regions: number[]): void {
    for (const region of regions) {
      this.#cutOff.add(region)
      if (this.#hasUntoldFlood(region)) this.#toldMs.set(region, Number.POSITIVE_INFINITY)
    }
  }

  healed(): void {
    this.#cutOff.clear()
    for (const [region, toldMs] of this.#toldMs) this.#toldMs.set(region, Math.min(toldMs, this.#t.now + TOLD_MS))
  }

  /** A note that was lost with an excuse is not judged again, because the next flood or restart can spread its loss. */
  async judge(members: readonly { readonly region: number; readonly index: number }[]): Promise<void> {
    const lost = new Set<Note>()
    for (const { region, index } of members)
      for (const note of this.#notes) {
        if ((await this.#t.until(this.#at(index).get(note.key))) !== undefined) continue
        if (!this.#isExcused(region, note))
          throw new Error(`a region has all copies again: member ${index} lacks note ${note.key}`)
        lost.add(note)
      }
    this.#notes = this.#notes.filter(note => !lost.has(note))
  }

  #hasUntoldFlood(region: number): boolean {
    return (this.#toldMs.get(region) ?? 0) > this.#t.now
  }

  #isExcused(reader: number, note: Note): boolean {
    const mayHaveCrossed = reader === note.writer && note.forgetful.some(region => region !== note.writer)
    return (
      this.#excuses.accept('a third region forgot deletes', this.#mayLack(reader, note)) ||
      this.#excuses.accept('a list of copies is retransmitted', mayHaveCrossed && this.#t.network.faults.loss > 0)
    )
  }

  /** The writer itself loses a note if both other regions have made each other drop it. */
  #mayLack(reader: number, { writer, forgetful }: Note): boolean {
    const others = this.#regions.filter(region => region !== reader && region !== writer)
    return this.#regions.length > 2 && others.every(region => forgetful.includes(region))
  }
}
