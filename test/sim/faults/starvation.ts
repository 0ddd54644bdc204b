/**
 * One, some or all members wait for the CPU again and again, so that they give their peers a grace (membership.md M4).
 * Other faults begin and end meanwhile.
 */
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'

/** A grace begins after two waits of 2 s, and lasts while waits of 300 ms follow. */
const FIRST_WAIT_MS_MIN = 2_300
const WAIT_MS_MIN = 300
const WAIT_MS_MAX = 5_000
const GAP_MS_MAX = 8_000
/** A grace has expired so long after the last wait. */
export const GRACE_ENDS_MS = 21_000

export class Starvation {
  readonly #cluster: Cluster
  readonly #random: Random
  readonly #onWait: () => void
  #members: number[] = []
  #isOver = false
  /** The members that have slow turns or pause now. */
  waiting: readonly number[] = []

  constructor(cluster: Cluster, random: Random, onWait = (): void => {}) {
    this.#cluster = cluster
    this.#random = random
    this.#onWait = onWait
  }

  /** Resolves after two long waits. Further waits follow until `end`. */
  async begin(): Promise<void> {
    const all = [...this.#cluster.meshes.keys()]
    const one = this.#random.integer(all.length)
    const share = this.#random.integer(3) / 2
    this.#members = all.filter(index => index === one || this.#random.float() < share)
    for (let i = 0; i < 2; i++) {
      await this.#wait(this.#members, this.#between(FIRST_WAIT_MS_MIN, WAIT_MS_MAX), 1)
      await this.#cluster.sleep(WAIT_MS_MIN)
    }
    void this.#goOn(this.#between(WAIT_MS_MIN, WAIT_MS_MAX))
  }

  end(): void {
    this.#isOver = true
    this.#wake()
  }

  async #goOn(waitMsMax: number): Promise<void> {
    for (;;) {
      await this.#cluster.sleep(this.#random.float() * GAP_MS_MAX)
      if (this.#isOver) return
      const members = this.#members.filter(() => this.#random.float() < 0.8)
      await this.#wait(members, this.#between(WAIT_MS_MIN, waitMsMax), 1 + this.#random.integer(3))
    }
  }

  /** One turn is a stall. It is no `pause`, because its end must not wake a member that another fault has paused. */
  async #wait(members: readonly number[], turnMs: number, turns: number): Promise<void> {
    this.waiting = members
    for (const index of members) this.#cluster.slow(index, turns === 1 ? '1d' : turnMs, { isStarved: true })
    this.#onWait()
    await this.#cluster.sleep(turns * turnMs)
    this.#wake()
  }

  #wake(): void {
    for (const index of this.waiting) this.#cluster.slow(index, 0)
    this.waiting = []
  }

  #between(min: number, max: number): number {
    return Math.round(min + this.#random.float() * (max - min))
  }
}
