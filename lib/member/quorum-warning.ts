/** Warns the operator while this process has no quorum, and if only the other members have a witness. */
import type { Cancel } from '../base/ports/runtime.ts'
import type { Membership } from '../cluster/membership/membership.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Topology } from '../cluster/topology/topology.ts'
import type { WitnessChannel } from '../cluster/witness/witness-client.ts'
import { listOf } from './name-list.ts'

/** A process may start without a quorum, until others have started or old rows have expired. */
const START_MS = 15_000
/** The first warning waits until it is clear who is missing. */
const SETTLE_MS = 1_000
const REPEAT_MS = 60_000
const QUIET_MS = 3_600_000

interface Deps extends Pick<Context, 'clock' | 'links' | 'log' | 'throttledLog' | 'topology'> {
  readonly membership: Pick<Membership, 'quorum' | 'quorumChanged' | 'self'>
  readonly witness: WitnessChannel | undefined
}

export function warnOfQuorum(deps: Deps): void {
  if (deps.membership.quorum.isRequired) warnWhileLacking(deps)
  if (deps.witness === undefined && deps.membership.self.nextWeight > 0) warnOfMissingWitness(deps)
}

/** Says why this member has no quorum, and whom it misses. It continues a sentence that begins with "because". */
export function describeNoQuorum(topology: Topology): string {
  const missing = topology.missingMembers()
  return `${topology.whyNoQuorum()}.${missing.length === 0 ? '' : ` It misses ${listOf(missing)}.`}`
}

function warnWhileLacking({ clock, log, membership, topology }: Deps): void {
  let hasWarned = false
  const warn = (): void => {
    if (topology.state === 'leaving' || topology.state === 'left') return
    hasWarned = true
    cancel = clock.after(REPEAT_MS, warn)
    log.warn(
      { code: 'CACHEMESH_NO_QUORUM' },
      `this process has no quorum, because ${describeNoQuorum(topology)} Its reads bypass the cache, and its writes fail. Check that the other processes run, and can be reached from here.`
    )
  }
  let cancel: Cancel = clock.after(START_MS, warn)
  membership.quorumChanged.on(() => {
    cancel()
    if (!topology.hasQuorum()) cancel = clock.after(SETTLE_MS, warn)
    // At the level of the warning, which would otherwise remain the last line of the log.
    else if (hasWarned)
      log.warn({ code: 'CACHEMESH_QUORUM_BACK' }, 'this process has its quorum again, and uses the cache.')
    hasWarned = false
  })
}

/** Only members with a witness send a list of voters. */
function warnOfMissingWitness({ links, throttledLog }: Deps): void {
  links.listen(['voters'], () =>
    throttledLog.warn(
      { err: 'no witness', type: 'witness', code: 'CACHEMESH_WITNESS', quietMs: QUIET_MS },
      'other members of this mesh have a witness, and this process has none. It would keep serving on the smaller side of a split. Give every process the same witness.'
    )
  )
}
