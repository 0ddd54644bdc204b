/**
 * Again and again, all links carry less than the members want to send (`cluster/rpc/client.ts`). So frames come seconds
 * late, and a small one may overtake a large one by as much. Other faults begin and end meanwhile.
 */
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'

const BYTES_PER_SECOND_MIN = 2_000
const BYTES_PER_SECOND_MAX = 50_000
const NARROW_MS_MAX = 10_000
const GAP_MS_MAX = 8_000

export class NarrowLinks {
  readonly #cluster: Cluster
  readonly #random: Random
  readonly #onNarrow: () => void
  #isOver = false
  /** The links are narrow, or a frame of that time is still on its way. */
  areFull = false

  constructor(cluster: Cluster, random: Random, onNarrow: () => void) {
    this.#cluster = cluster
    this.#random = random
    this.#onNarrow = onNarrow
  }

  async repeat(): Promise<void> {
    for (;;) {
      await this.#cluster.sleep(this.#random.float() * GAP_MS_MAX)
      if (this.#isOver) return
      await this.#narrowOnce()
    }
  }

  /** The links may stay full for a while. */
  end(): void {
    this.#isOver = true
  }

  async #narrowOnce(): Promise<void> {
    const { network } = this.#cluster
    const usual = network.faults.bytesPerSecond
    const range = BYTES_PER_SECOND_MAX / BYTES_PER_SECOND_MIN
    network.faults.bytesPerSecond = BYTES_PER_SECOND_MIN * range ** this.#random.float()
    this.areFull = true
    this.#onNarrow()
    await this.#cluster.sleep(this.#random.float() * NARROW_MS_MAX)
    network.faults.bytesPerSecond = usual
    await this.#cluster.sleep(Math.max(0, network.lateUntilMs - this.#cluster.now))
    this.areFull = false
  }
}
