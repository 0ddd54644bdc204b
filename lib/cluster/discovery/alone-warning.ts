/**
 * Warns the operator if discovery names addresses and no member answers there, and says why. A mesh of one member works
 * like any other. Without the warning, a wrong secret would show only in the load of the origin.
 */

import type { Address } from '../../base/ports/transport.ts'
import { errorText } from '../../base/thrown.ts'
import type { Runtime } from '../rpc/runtime.ts'

/**
 * No warning comes in the first moments after a start. With one discovery round and one dial without an answer, the
 * warning comes after at most 5 s.
 */
const GRACE_MS = 2_000
/** A member that had others may be alone for this long: in a small mesh, the others are restarted now and then. */
const RESTART_MS = 60_000
/** The same warning is repeated after this time. A warning with another reason is logged at once. */
const QUIET_MS = 600_000
const REASONS_MAX = 5

export interface AloneWarningDeps extends Pick<Runtime, 'mesh' | 'clock' | 'stats' | 'throttledLog'> {}

export class AloneWarning {
  /** Addresses of this process. Discovery still names that of a thread that has crashed (`thread: true`). */
  readonly own = new Set<Address>()
  readonly #deps: AloneWarningDeps
  #aloneSinceMs: number | undefined
  #graceMs = GRACE_MS

  constructor(deps: AloneWarningDeps) {
    this.#deps = deps
  }

  /** Others are here. */
  reset(): void {
    this.#aloneSinceMs = undefined
    this.#graceMs = RESTART_MS
  }

  /** A discovery round has found no member. `errors` has the reason for each address. */
  roundOver(beganMs: number, errors: ReadonlyMap<Address, unknown>): void {
    const { mesh, clock, stats, throttledLog } = this.#deps
    const failed = new Map([...errors].filter(([address]) => !this.own.has(address)))
    this.#aloneSinceMs ??= beganMs
    if (failed.size === 0 || clock.monotonic() - this.#aloneSinceMs < this.#graceMs) return
    stats.discoveryRoundsAloneTotal++
    const reasons = reasonsOf(failed)
    throttledLog.warn(
      { err: reasons, type: 'discovery', code: 'CACHEMESH_ALONE', quietMs: QUIET_MS },
      `this member of the mesh '${mesh}' is alone, although discovery names others. ${reasons}. Check that they run and can be reached from here, and that name and secret are the same.`
    )
  }
}

/**
 * The reasons as one string, for example `10.0.0.5:7700 and 3 more: nobody listens there`. It does not depend on the
 * order of the addresses.
 */
function reasonsOf(failed: ReadonlyMap<Address, unknown>): string {
  const byReason = new Map<string, Address[]>()
  for (const address of [...failed.keys()].sort()) {
    const why = errorText(failed.get(address))
    byReason.set(why, [...(byReason.get(why) ?? []), address])
  }
  const reasons = [...byReason].map(
    ([why, [first, ...more]]) => `${first}${more.length > 0 ? ` and ${more.length} more` : ''}: ${why}`
  )
  return reasons.slice(0, REASONS_MAX).join('; ')
}
