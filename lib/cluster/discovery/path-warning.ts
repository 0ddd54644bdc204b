/**
 * Warns the operator when two members cannot reach each other, although others reach both (membership.md M9). A relay
 * carries their link, so nothing fails, but every call between them takes a detour that would otherwise go unnoticed.
 *
 * The warning is logged when a direct dial fails while the link is relayed, so a fault of a second or two causes none.
 */

import type { ThrottledLog } from '../../base/observe/log.ts'
import type { Address, PeerId } from '../../base/ports/transport.ts'

/** Minimum interval between warnings about the same peer. */
const QUIET_MS = 3_600_000

export interface BrokenPath {
  readonly peer: PeerId
  readonly names: { readonly self: string; readonly peer: string; readonly relay: string }
  /** The dial error for each address of the peer. */
  readonly failed: ReadonlyMap<Address, string>
}

export function warnOfBrokenPath(log: ThrottledLog, { peer, names, failed }: BrokenPath): void {
  const reasons = [...failed].map(([address, why]) => `${address}: ${why}`).join('; ')
  log.warn(
    { err: 'broken path', peer, type: 'dial', code: 'CACHEMESH_RELAYED', quietMs: QUIET_MS },
    `this member, ${names.self}, cannot reach ${names.peer}, and others can. ${reasons}. Their traffic passes through ${names.relay} until the direct path works. Check the firewall, the network policy, the routes and the MTU between the two hosts.`
  )
}
