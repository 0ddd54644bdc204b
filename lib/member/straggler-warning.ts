/**
 * Warns the operator of a member that has been a straggler for some seconds (requests.md Q4). Every other member logs
 * it, because an overloaded process may be slow to deliver its own log and metrics.
 */
import type { Cancel } from '../base/ports/runtime.ts'
import type { PeerId } from '../base/ports/transport.ts'
import type { HolderRouter } from '../cache/near-cache/holder-router.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { StragglerDetector } from '../cluster/topology/straggler-detector.ts'

/** A process that starts, or a short burst, needs no operator. */
const WARN_AFTER_MS = 10_000
const QUIET_MS = 600_000

interface StragglerWarningDeps extends Pick<Context, 'self' | 'clock' | 'throttledLog' | 'topology'> {
  readonly stragglerDetector: Pick<StragglerDetector, 'changed'>
  readonly holderRouter: Pick<HolderRouter, 'confirmsLate'>
}

export function warnOfStragglers(deps: StragglerWarningDeps): void {
  const timers = new Map<PeerId, Cancel>()
  deps.stragglerDetector.changed.on(({ member, isStraggler }) => {
    timers.get(member)?.()
    timers.delete(member)
    if (!isStraggler || member === deps.self) return
    const cancel = deps.clock.after(WARN_AFTER_MS, () => warn(deps, member))
    timers.set(member, cancel)
  })
}

function warn({ holderRouter, throttledLog, topology }: StragglerWarningDeps, peer: PeerId): void {
  // An application with a data thread may block as it likes.
  if (!holderRouter.confirmsLate(peer)) return
  throttledLog.warn(
    { err: 'hiccups', peer, type: 'stragglers', code: 'CACHEMESH_STRAGGLER', quietMs: QUIET_MS },
    `${topology.nameOf(peer)} is a straggler: its event loop is repeatedly blocked. Until it recovers, its keys are read from their backups, other processes take over its loads, and it gets no near copies. Writes of its keys still wait for it. Give it more CPU time or fewer requests, or look for what blocks it.`
  )
}
