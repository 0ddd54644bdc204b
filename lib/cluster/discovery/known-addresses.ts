/**
 * The addresses at which members have answered, and the ones that are worth a dial.
 *
 * Members tell each other their addresses, and one of them may have a bug. All others would then connect to foreign
 * services for a day. Two rules prevent that:
 *
 * - Loopback and link-local addresses lead elsewhere on each host. This member dials them only if such an address is
 *   its own, or has led it to a member before.
 * - A departed member that does not answer is dialled only where a member has answered before. A split still heals:
 *   one side of each link has dialled the other, so it knows the right address.
 */
import { LRUCache } from 'lru-cache'
import { isLoopback } from '../../base/ports/address.ts'
import type { Address, PeerId } from '../../base/ports/transport.ts'

const ADDRESSES_MAX = 4096

export class KnownAddresses {
  /** The member that answered at each address, or this one. The oldest answers are forgotten first. */
  readonly #peers = new LRUCache<Address, PeerId>({ maxSize: ADDRESSES_MAX, sizeCalculation: () => 1 })

  answered(address: Address, peer: PeerId): void {
    this.#peers.set(address, peer)
  }

  peerAt(address: Address): PeerId | undefined {
    return this.#peers.peek(address)
  }

  /** The addresses from a member's record that may be dialled. `hasDeparted`: it has departed and does not answer. */
  worthDialling(addresses: readonly Address[], hasDeparted: boolean): readonly Address[] {
    return addresses.filter(address => (hasDeparted ? this.#peers.has(address) : this.#leadsToMembers(address)))
  }

  #leadsToMembers(address: Address): boolean {
    const scope = scopeOf(address)
    return scope === 'everywhere' || [...this.#peers.keys()].some(known => scopeOf(known) === scope)
  }
}

/** Where an address leads to the same place. */
function scopeOf(address: Address): 'host' | 'link' | 'everywhere' {
  if (isLoopback(address) || /^(0\.|\[::\]|\[::ffff:)/i.test(address)) return 'host'
  return /^(169\.254\.|\[fe[89ab])/i.test(address) ? 'link' : 'everywhere'
}
