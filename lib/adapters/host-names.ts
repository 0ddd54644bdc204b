/**
 * Looks up the host names that this member dials.
 *
 * Concurrent dials to a host share one lookup. Node runs only two lookups at a time per process, and a lookup cannot be
 * cancelled. Without sharing, they would pile up while a name server hangs, and block the application's own.
 */
import dns, { type LookupAddress, type LookupOptions } from 'node:dns'
import type { LookupFunction } from 'node:net'
import { LRUCache } from 'lru-cache'
import { formatAddress, parseAddress } from '../base/ports/address.ts'
import type { Address } from '../base/ports/transport.ts'

const SHARED_NAMES_MAX = 256

type Found = [LookupAddress, ...LookupAddress[]]

export class HostNames {
  readonly #running = new Map<string, Promise<Found>>()
  /** The IP addresses of each name that several machines share, by its latest lookup. */
  readonly #shared = new LRUCache<string, readonly string[]>({ max: SHARED_NAMES_MAX })

  /** For `net.connect`. */
  readonly lookup: LookupFunction = (name, options, done) => {
    const running = this.#running.get(name) ?? this.#lookUp(name, options).finally(() => this.#running.delete(name))
    this.#running.set(name, running)
    running.then(
      found => (options.all === true ? done(null, found) : done(null, found[0].address, found[0].family)),
      (error: Error) => done(error, [])
    )
  }

  async #lookUp(name: string, options: LookupOptions): Promise<Found> {
    this.#shared.delete(name)
    // Applications may replace `dns.lookup` with a cache. `dns.promises` would bypass it.
    const found = await new Promise<Found>((resolve, reject) =>
      dns.lookup(name, { ...options, all: true }, (error, all) => (error ? reject(error) : resolve(all as Found)))
    )
    const shared = ofSeveralMachines(found)
    if (shared.length > 0) this.#shared.set(name, shared)
    return found
  }

  /** See `Transport.addressesBehind`. */
  addressesBehind(address: Address): Address[] {
    const { host, port } = parseAddress(address)
    return (this.#shared.get(host) ?? []).map(ip => formatAddress(ip, port))
  }
}

/** The addresses of each family that has several. One IPv4 and one IPv6 address usually belong to the same machine. */
function ofSeveralMachines(found: readonly LookupAddress[]): string[] {
  return found
    .filter(one => found.some(other => other.family === one.family && other.address !== one.address))
    .map(({ address }) => address)
}
