/**
 * Remembers the addresses at which members have answered, and decides which advertised addresses are worth dialling
 * (membership.md M2).
 *
 * Members learn each other's addresses from membership records. If a faulty member advertised wrong ones, all others
 * would keep connecting to unrelated services for a day. Two rules prevent that:
 *
 * - Loopback and link-local addresses lead somewhere else on each host. They are dialled only if this member has such
 *   an address itself, or has reached a member at one.
 * - A departed member that does not answer is dialled only at addresses where a member has answered before. A split
 *   still heals, because one end of each link has dialled the other, and so has a working address.
 */
import { LRUCache } from 'lru-cache'
import { isLoopback } from '../../base/ports/address.ts'
import type { Address, PeerId } from '../../base/ports/transport.ts'

const ADDRESSES_MAX = 4096

export class KnownAddresses {
  /** The member that answered at each address, including this member's own. The oldest answers are evicted first. */
  readonly #peers = new LRUCache<Address, PeerId>({ maxSize: ADDRESSES_MAX, sizeCalculation: () => 1 })

  answered(address: Address, peer: PeerId): void {
    this.#peers.set(address, peer)
  }

  peerAt(address: Address): PeerId | undefined {
    return this.#peers.peek(address)
  }

  /** Filters the addresses of a membership record. `hasDeparted`: the member has departed, and does not answer. */
  worthDialling(addresses: readonly Address[], hasDeparted: boolean): readonly Address[] {
    return addresses.filter(address => (hasDeparted ? this.#peers.has(address) : this.#leadsToMembers(address)))
  }

  #leadsToMembers(address: Address): boolean {
    const scope = scopeOf(address)
    return scope === 'everywhere' || [...this.#peers.keys()].some(known => scopeOf(known) === scope)
  }
}

/** The scope within which an address always leads to the same place. */
function scopeOf(address: Address): 'host' | 'link' | 'everywhere' {
  if (isLoopback(address) || /^(0\.|\[::\]|\[::ffff:)/i.test(address)) return 'host'
  return /^(169\.254\.|\[fe[89ab])/i.test(address) ? 'link' : 'everywhere'
}
