/**
 * Write-through and write-behind: the writes of a cache with a `store` reach the origin too.
 *
 *   the writer (`origin-writes.ts`) ─▶ the primary (`origin-changes.ts`) ─┬─ through: `fencing-tokens.ts`
 *                                                                         └─ behind: the queue of `write-behind.ts`
 */
import type { Modules } from '../../member/build-member.ts'
import type { Feature } from '../../member/feature.ts'
import { OriginChanges } from './origin-changes.ts'
import { OriginWrites } from './origin-writes.ts'
import { type PendingWrite, WriteBehind } from './write-behind.ts'

export function originWrites(modules: Modules): Feature {
  const { random } = modules
  const onStored = (write: PendingWrite) => tellStored(modules, write)
  const behind = new WriteBehind({ ...modules, random: random.fork('behind'), onStored })
  const writes = new OriginWrites({ ...modules, random: random.fork('writes'), behind })
  return {
    calls: { writeWithStore: (definition, write, timeoutMs) => writes.run(definition, write, timeoutMs) },
    changes: new OriginChanges({ ...modules, random: random.fork('owner'), behind }),
    loads: {
      isStorePending: (namespace, key) => behind.isPending(namespace, key),
      whenStored: (namespace, key, onEnd) => behind.whenStored(namespace, key, onEnd)
    },
    life: {
      gauges: () => ({ storesPending: behind.size }),
      leaving: () => behind.beginLeaving(),
      isBusy: () => behind.size > 0,
      stop: () => behind.stop()
    }
  }
}

/**
 * Tells the new primary of a value that this member has stored late. The new primary may have loaded the old value.
 * Undefined if this member is still primary.
 */
function tellStored(
  { writeClient, topology, timeoutMs, log }: Modules,
  { namespace, key, partition, stamp }: PendingWrite
): Promise<void> | undefined {
  if (topology.primaryOf(partition) === topology.self) return undefined
  const notice = { type: 'originStored', namespace, key, stamp } as const
  return writeClient.run({ name: namespace }, notice, timeoutMs).then(
    () => {},
    (err: unknown) => {
      const message =
        'a value was stored late, and the primary of its key could not be told: it may still serve the old value'
      log.warn({ err, code: 'CACHEMESH_STORED_UNTOLD' }, message)
    }
  )
}
