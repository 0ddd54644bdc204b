/**
 * Warns the operator if two members cannot reach each other, although others reach both. A relay carries their link, so
 * nothing fails. But each call between them takes a detour, and no error says why.
 *
 * The warning comes when a direct dial fails while the link is relayed. So a fault of a second or two gives none.
 */

import type { ThrottledLog } from '../../base/observe/log.ts'
import type { Address, PeerId } from '../../base/ports/transport.ts'

/** The warning is repeated after this time. */
const QUIET_MS = 3_600_000

export interface BrokenPath {
  readonly peer: PeerId
  readonly names: { readonly self: string; readonly peer: string; readonly relay: string }
  /** Why each address of the peer has failed. */
  readonly failed: ReadonlyMap<Address, string>
}

export function warnOfBrokenPath(log: ThrottledLog, { peer, names, failed }: BrokenPath): void {
  const reasons = [...failed].map(([address, why]) => `${address}: ${why}`).join('; ')
  log.warn(
    { err: 'broken path', peer, type: 'dial', code: 'CACHEMESH_RELAYED', quietMs: QUIET_MS },
    `this member, ${names.self}, cannot reach ${names.peer}, and others can. ${reasons}. Their traffic passes through ${names.relay} until the direct path works. Check the firewall, the network policy, the routes and the MTU between the two hosts.`
  )
}
