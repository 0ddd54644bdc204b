/** The part of a primary in `flush`: it waits until its followers have all that was written here. */
import { waitUntil } from '../base/async.ts'
import type { Store } from '../store/store.ts'
import type { Context } from '../topology/context.ts'
import type { Partition } from './partition.ts'

/** A member waits no longer than this for the `flush` of another one. */
export const FLUSH_MS_MAX = 60 * 60_000

export interface FlushDeps extends Pick<Context, 'clock' | 'meshClock' | 'server'> {
  readonly store: Store
  readonly partitionAt: (number: number) => Partition
}

interface Reached {
  readonly acked: number
  readonly wanted: number
}

export function answerFlushes(deps: FlushDeps): void {
  deps.server.handle('flush', (_, { backupAcks, untilMs }, respond) => {
    void flush(deps, backupAcks, untilMs).then(flushed => respond({ type: 'flushed', ...flushed }))
    return undefined
  })
}

/**
 * Waits until `acks` followers have everything that was written here before this call. A partition that this member
 * has lost counts too, until its new primary has the entries.
 */
async function flush(deps: FlushDeps, acks: number, untilMs: number): Promise<Reached> {
  const { clock, meshClock, store } = deps
  const timeoutMs = Math.min(untilMs - meshClock.now(), FLUSH_MS_MAX)
  const written = store.heldPartitions().filter(number => store.countOf(number, 1) > 0)
  const positions = new Map(written.map(number => [deps.partitionAt(number), store.lastPosition(number)]))
  let reached = reachedIn(positions, acks)
  await waitUntil(clock, clock.monotonic() + timeoutMs, () => {
    reached = reachedIn(positions, acks)
    return reached.acked >= reached.wanted
  })
  return reached
}

/** The partition with the fewest copies counts. Where fewer than `acks` are possible, all of them are enough. */
function reachedIn(positions: ReadonlyMap<Partition, number>, acks: number): Reached {
  let acked = acks
  let hasTooFew = false
  for (const [partition, position] of positions) {
    if (partition.isUntold) return { acked: 0, wanted: acks }
    if (partition.role === 'follower') continue
    const { held, needed } = partition.followers.copiesOf(position, acks)
    hasTooFew ||= held < needed
    acked = Math.min(acked, held)
  }
  return { acked, wanted: hasTooFew ? acks : acked }
}
