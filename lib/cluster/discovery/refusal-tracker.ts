/**
 * Decides whether this process is locked out of the mesh that it has discovered. With a wrong secret, it would run a
 * second cache and miss every `delete` of the others. `health` therefore reports it as not ready, which stops a deploy.
 *
 * Two processes that refuse each other cannot determine which has the wrong secret, and an unauthenticated peer must
 * never be able to make a healthy process unready. These rules decide:
 *
 * 1. A starting process is unready while at least as many members refuse it as it has in its own view.
 * 2. If that is not the case after the first ten discovery rounds, it is admitted permanently. Processes that start
 *    together need these rounds to find each other.
 * 3. If the two numbers are equal, it is admitted after ten minutes.
 *
 *   three members run ─ a process with another secret starts ─ it is refused by 3, and has 1: unready
 *   one member runs   ─ a process with another secret starts ─ the first one was admitted long before, and stays ready
 *                     └ the first one restarts ─ each is refused by 1: without rule 3, both stay unready forever
 *   all others have departed ─ nobody refuses the process any more: ready
 *
 * A refusal cannot be authenticated, because the two ends share no secret. Two kinds of addresses are therefore
 * ignored:
 *
 * - those of this machine, where any user could listen and refuse everybody
 * - those from a range of ports, part of which may belong to another mesh
 */
import { hostOf, isLoopback } from '../../base/ports/address.ts'
import { type Address, AUTH_FAILED } from '../../base/ports/transport.ts'

/** How long a tie keeps a process unready: about ten minutes, by when a deploy has usually timed out. */
export const TIED_ROUNDS_MAX = 120

/** Counts the discovered addresses at which authentication failed. `own` holds the addresses of this member. */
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
  /** The number of members that refuse this process, if they are enough to make it unready. Otherwise 0. */
  count = 0
  #isAdmitted = false
  #tiedRounds = 0

  roundCompleted(refusedBy: number, members: number, isPastEarlyRounds: boolean): void {
    if (this.#isAdmitted) return
    if (refusedBy === members) this.#tiedRounds++
    const isTied = refusedBy === members && this.#tiedRounds <= TIED_ROUNDS_MAX
    this.count = refusedBy > members || isTied ? refusedBy : 0
    this.#isAdmitted = this.count === 0 && isPastEarlyRounds
  }
}
