/**
 * The knob `overloads` of `leases.ts`: each turn of a member takes 0.15 to 1 s, for seconds at a time. So it becomes a
 * straggler, recovers, and often relapses. Its keys are read from backups meanwhile, its loads go to others, and its
 * read leases expire. None of that excuses a stale read or a missing value.
 */
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'

interface Range {
  readonly min: number
  readonly max: number
}

export const OVERLOADED_TURN_MS = { min: 150, max: 1_000 }
/** An overload has one to three phases, each with its own length of a turn. */
const PHASES_MAX = 3
const PHASE_MS = { min: 1_500, max: 5_000 }
/** A straggler recovers after 0.75 to 5 s, so some breaks are too short for that. */
const BREAK_MS = { min: 200, max: 6_000 }
/** The share of the overloads that hit the same members as the one before. */
const RELAPSE_SHARE = 0.6

export class Overloads {
  readonly #t: Cluster
  readonly #random: Random
  readonly #count: number
  #members: readonly number[] = []
  /** Infinity during an overload. */
  #endedMs = Number.NEGATIVE_INFINITY
  #isOver = false
  readonly #phases: { readonly turnMs: number; readonly endsMs: number }[] = []

  /** `count` members are overloaded at a time. */
  constructor(t: Cluster, count: number) {
    this.#t = t
    this.#random = t.random.fork('overloads')
    this.#count = count
  }

  /** One overload follows the other until `end`. */
  async repeat(): Promise<void> {
    while (!this.#isOver) {
      await this.#overload()
      await this.#t.sleep(this.#between(BREAK_MS))
    }
  }

  end(): void {
    this.#isOver = true
    this.#relieve()
  }

  /** The last moment at which a member was overloaded. */
  get lastMs(): number {
    return Math.min(this.#endedMs, this.#t.now)
  }

  /** The longest turn that a member has had since then. */
  longestTurnMsSince(sinceMs: number): number {
    const phases = this.#phases.filter(({ endsMs }) => Math.min(endsMs, this.lastMs) > sinceMs)
    return Math.max(0, ...phases.map(({ turnMs }) => turnMs))
  }

  async #overload(): Promise<void> {
    this.#members = this.#nextMembers()
    this.#endedMs = Number.POSITIVE_INFINITY
    for (let phases = 1 + this.#random.integer(PHASES_MAX); phases > 0 && !this.#isOver; phases--) {
      const turnsMs = this.#members.map(() => this.#between(OVERLOADED_TURN_MS))
      for (const [i, index] of this.#members.entries()) this.#t.slow(index, turnsMs[i] as number)
      const phaseMs = this.#between(PHASE_MS)
      this.#phases.push({ turnMs: Math.max(...turnsMs), endsMs: this.#t.now + phaseMs })
      await this.#t.sleep(phaseMs)
    }
    this.#relieve()
  }

  #relieve(): void {
    for (const index of this.#members) this.#t.slow(index, 0)
    this.#endedMs = this.lastMs
  }

  #nextMembers(): number[] {
    const live = [...this.#t.meshes.keys()].filter(index => this.#t.isAlive(index))
    const isRelapse = this.#random.float() < RELAPSE_SHARE
    const members = new Set(isRelapse ? this.#members.filter(index => live.includes(index)) : [])
    while (members.size < Math.min(this.#count, live.length))
      members.add(live[this.#random.integer(live.length)] as number)
    return [...members]
  }

  #between({ min, max }: Range): number {
    return Math.round(min + this.#random.float() * (max - min))
  }
}
