/**
 * Tells whether this process belongs to the mesh that it has found. With a wrong secret it would run a second cache, and
 * miss every `delete` of the others. So `health` calls it unready, and a deploy stops there.
 *
 * An unauthenticated peer must not make a healthy process unready. The two cannot tell which of them has the wrong
 * secret, so this rule decides:
 *
 *   1. A process is unready if, from its start on, at least as many members refuse it as it has in its own view.
 *   2. If that is not so after the first ten rounds of discovery, it is admitted, and stays so for good. Processes that
 *      start together need these rounds to find each other.
 *   3. If the numbers are equal, it is admitted after ten minutes.
 *
 *   three members run ─ a process with another secret starts ─ it is refused by 3, and has 1: unready
 *   one member runs   ─ a process with another secret starts ─ the first one was admitted long before, and stays ready
 *                     └ the first one restarts ─ now each is refused by 1: without rule 3, both would be unready for ever
 *   all others have departed ─ nobody refuses the process any more: ready
 *
 * A refusal proves nothing, because the two share no secret. So two kinds of addresses do not count:
 *
 * - those of this machine: any user of it may listen there, and refuse everybody
 * - those from a range of ports: another mesh may use a part of the range
 */
import { hostOf, isLoopback } from '../../base/ports/address.ts'
import { type Address, AUTH_FAILED } from '../../base/ports/transport.ts'

/** About ten minutes. The usual deadlines of a deploy are over then. */
export const TIED_ROUNDS_MAX = 120

/**
 * The number of addresses at which an unauthenticated peer has refused this process. `own` has the addresses of this
 * member.
 */
export function refusalsIn(
  named: readonly Address[],
  failed: ReadonlyMap<Address, unknown>,
  own: readonly Address[]
): number {
  const ownHosts = new Set(own.map(hostOf))
  const isRefused = (address: Address): boolean => {
    const error = failed.get(address)
    return error instanceof Error && error.message === AUTH_FAILED
  }
  const elsewhere = [...new Set(named)].filter(address => !isLoopback(address) && !ownHosts.has(hostOf(address)))
  return elsewhere.filter(isRefused).length
}

export class RefusalTracker {
  /** The members that refuse this process. 0 once it is admitted. */
  count = 0
  #isAdmitted = false
  #tiedRounds = 0

  roundOver(refusedBy: number, members: number, hasLookedLong: boolean): void {
    if (this.#isAdmitted) return
    const isTied = refusedBy === members && ++this.#tiedRounds <= TIED_ROUNDS_MAX
    this.count = refusedBy > members || isTied ? refusedBy : 0
    this.#isAdmitted = this.count === 0 && hasLookedLong
  }
}
