/**
 * The faults of the witness, with the knob `witnessFaults`: it is down for all members, cut off from some, or slow. They
 * begin and end independently of all other faults, and last from a moment to longer than a row.
 */
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'
import type { Period } from '../default/losses.ts'

const PAUSE_MS_MAX = 8_000
const FAULT_MS_MAX = 16_000
/** A request and its answer then take 0.4 to 6 s together. One of over 5 s times out. */
const SLOW_DELAY_MS = { min: 200, max: 1_500 }

interface Fault extends Period {
  readonly members: readonly number[]
}

export class WitnessFaults {
  readonly #cluster: Cluster
  readonly #random: Random
  readonly #faults: Fault[] = []
  readonly #usualDelayMs: number
  #isOver = false

  constructor(cluster: Cluster, random: Random) {
    this.#cluster = cluster
    this.#random = random
    this.#usualDelayMs = cluster.witness?.delayMs ?? 0
  }

  /** Makes one fault after the other, until `end`. */
  async repeat(): Promise<void> {
    await this.#cluster.sleep(this.#random.float() * PAUSE_MS_MAX)
    while (!this.#isOver) {
      this.#begin()
      await this.#cluster.sleep(this.#random.float() * FAULT_MS_MAX)
      this.#heal()
      await this.#cluster.sleep(this.#random.float() * PAUSE_MS_MAX)
    }
  }

  end(): void {
    this.#isOver = true
    this.#heal()
  }

  /** True if the witness was slow or unreachable for this member at any moment of that time. */
  hasHit(member: number, fromMs: number, toMs: number): boolean {
    return this.#faults.some(fault => fault.members.includes(member) && fault.toMs >= fromMs && fault.fromMs <= toMs)
  }

  #begin(): void {
    const all = [...this.#cluster.meshes.keys()]
    const roll = this.#random.float()
    const members = roll < 0.5 ? all.filter(() => this.#random.float() < 0.4) : all
    if (roll < 0.8) this.#cluster.cutWitness(members, this.#random.float() < 0.5 ? 'silent' : 'refuse')
    else this.#setDelay(SLOW_DELAY_MS.min + this.#random.float() * (SLOW_DELAY_MS.max - SLOW_DELAY_MS.min))
    this.#faults.push({ members, fromMs: this.#cluster.now, toMs: Number.POSITIVE_INFINITY })
  }

  #heal(): void {
    const last = this.#faults.at(-1)
    if (last?.toMs !== Number.POSITIVE_INFINITY) return
    last.toMs = this.#cluster.now
    this.#cluster.healWitness()
    this.#setDelay(this.#usualDelayMs)
  }

  #setDelay(delayMs: number): void {
    const { witness, world } = this.#cluster
    world.note(`the witness has a delay of ${delayMs}`)
    if (witness !== undefined) witness.delayMs = delayMs
  }
}
