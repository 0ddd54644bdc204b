/**
 * The read leases that this member holds, and the lease under which the copies of each partition stand (near-cache.md N2).
 *
 * Copies end in groups: all of a primary when its lease ends, and all of a partition when that moves. Neither needs a
 * search. A copy only stores the *generation* of its partition, and is void once the partition has another one.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'

/** A read lease as its holder sees it. All copies from one primary share it. */
export interface HeldLease {
  readonly primary: PeerId
  readonly id: number
  /** By the monotonic clock. */
  untilMs: number
  /** How far the wall clock was ahead of that when the lease began. It gains on it while the machine sleeps. */
  readonly wallLeadMs: number
  /** Unlike an expired lease, it is never renewed. */
  isEnded: boolean
}

export class HeldLeases {
  readonly #byPrimary = new Map<PeerId, HeldLease>()
  readonly #byPartition = new Array<HeldLease | undefined>(PARTITIONS).fill(undefined)
  readonly #generations = new Int32Array(PARTITIONS)

  /** The lease with this id. If it is a new one, the previous lease of this primary ends. */
  getOrBegin(primary: PeerId, id: number, wallLeadMs: number): HeldLease {
    const known = this.#byPrimary.get(primary)
    if (known?.id === id) return known
    this.end(primary)
    const lease = { primary, id, untilMs: 0, wallLeadMs, isEnded: false }
    this.#byPrimary.set(primary, lease)
    return lease
  }

  /** Returns the generation for a new copy. The copies that the partition had under another lease become void. */
  attach(partition: number, lease: HeldLease): number {
    if (this.#byPartition[partition] !== lease) {
      this.#byPartition[partition] = lease
      ;(this.#generations[partition] as number)++
    }
    return this.#generations[partition] as number
  }

  /** The lease of a copy. Undefined if the copy is void. */
  leaseOf(partition: number, generation: number): HeldLease | undefined {
    const lease = this.#byPartition[partition]
    return this.#generations[partition] === generation && lease?.isEnded === false ? lease : undefined
  }

  /** Voids the copies of a partition, unless they are from its next primary already. */
  detach(partition: number, primary: PeerId): void {
    if (this.#byPartition[partition]?.primary === primary) this.#byPartition[partition] = undefined
  }

  end(primary: PeerId): void {
    const lease = this.#byPrimary.get(primary)
    if (lease !== undefined) lease.isEnded = true
    this.#byPrimary.delete(primary)
  }

  endAll(): void {
    for (const primary of this.#byPrimary.keys()) this.end(primary)
  }
}
