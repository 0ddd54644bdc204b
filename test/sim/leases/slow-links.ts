/**
 * The knob `slowLinks` of `leases.ts`: for a while, what one member sends to another, or to all others, arrives late. So
 * members learn of a change at different times, and reads are hedged while their primary confirms writes.
 *
 * That is no fault, and excuses nothing. A link that is silent for 150 ms would be one, so the delays are shorter, also
 * together with a block, and only one member at a time sends slowly.
 */
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh } from '../../support/scenario.ts'

const DELAY_MS_MIN = 10
const DELAY_MS_MAX = 60
const SLOW_MS_MAX = 300
/** The share of the steps at which the links of any member become slow. */
const ANY_TIME_SHARE = 0.05

export class SlowLinks {
  readonly #t: Cluster
  readonly #random: Random
  /** Defined while links are slow. */
  #end: (() => void) | undefined

  constructor(t: Cluster) {
    this.#t = t
    this.#random = t.random.fork('slow links')
  }

  step(): void {
    if (this.#end === undefined && this.#random.float() < ANY_TIME_SHARE) this.#slowDown(this.#pick(this.#live()))
  }

  /** Some members learn of the new weight late. */
  weightAnnounced(member: number): void {
    this.#end?.()
    this.#slowDown(member)
  }

  #slowDown(sender: number): void {
    const t = this.#t
    const others = this.#live().filter(index => index !== sender)
    if (others.length === 0) return
    const receivers = this.#pick([[this.#pick(others)], [this.#pick(others)], others])
    const delayMs = DELAY_MS_MIN + this.#random.float() * (DELAY_MS_MAX - DELAY_MS_MIN)
    t.world.note(`slow links ${sender} > ${receivers} by ${delayMs.toFixed(3)}`)
    const cancels = receivers.map(index => t.network.slowDown(mesh(t, sender).id, mesh(t, index).id, delayMs))
    const cancelTimer = t.world.after(this.#random.float() * SLOW_MS_MAX, undefined, () => this.#end?.())
    this.#end = () => {
      for (const cancel of [...cancels, cancelTimer]) cancel()
      t.world.note(`fast links ${sender} > ${receivers}`)
      this.#end = undefined
    }
  }

  #live(): number[] {
    return [...this.#t.meshes.keys()].filter(index => this.#t.isAlive(index))
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
