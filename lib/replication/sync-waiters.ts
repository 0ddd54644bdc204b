/** The partitions of this primary that may lack records of other members, and the callers that wait for them. */
import type { Context } from '../cluster/topology/context.ts'
import type { Partition } from './state/partition.ts'

/** `caughtUp`: the partition can be read and changed. `complete`: it has all records of other members too. */
export type Readiness = 'caughtUp' | 'complete'

interface Wait {
  readonly until: Readiness
  readonly end: (isReady: boolean) => void
}

export class SyncWaiters {
  readonly partitions = new Set<Partition>()
  readonly #deps: Pick<Context, 'clock' | 'topology'>
  readonly #waits = new Map<Partition, Set<Wait>>()

  constructor(deps: Pick<Context, 'clock' | 'topology'>) {
    this.#deps = deps
  }

  hasCallers(partition: Partition): boolean {
    return this.#waits.has(partition)
  }

  /** The partitions for which callers wait. */
  awaited(): Partition[] {
    return [...this.#waits.keys()]
  }

  wait(partition: Partition, until: Readiness, timeoutMs: number, onEnd: (isReady: boolean) => void): void {
    const waits = this.#waits.get(partition) ?? new Set()
    this.#waits.set(partition, waits)
    const cancel = this.#deps.clock.after(timeoutMs, () => wait.end(false))
    const wait: Wait = {
      until,
      end: isReady => {
        cancel()
        if (waits.delete(wait)) onEnd(isReady)
      }
    }
    waits.add(wait)
  }

  update(partition: Partition): void {
    if (partition.isComplete || !this.#deps.topology.isPrimaryOf(partition.number)) this.partitions.delete(partition)
    else this.partitions.add(partition)
  }

  /** Completes the waits for which the partition is far enough. */
  wake(partition: Partition): void {
    const waits = this.#waits.get(partition)
    // After a stall, another member may be primary, and this one has not heard of it yet.
    if (waits === undefined || !this.#deps.topology.isCertain()) return
    const isOver = !this.partitions.has(partition)
    for (const { until, end } of waits) if (isOver || (until === 'caughtUp' && partition.isCaughtUp)) end(true)
    if (waits.size === 0) this.#waits.delete(partition)
  }
}
