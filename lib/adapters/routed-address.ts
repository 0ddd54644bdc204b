/**
 * Chooses the address to announce on a host that has several, such as a container on two networks: the one from which
 * the system routes to the members that discovery finds.
 *
 * - The first member usually finds its own address, and the route to that begins at the address itself.
 * - If discovery finds nothing, the members that the witness lists count. The first member finds none there, and uses
 *   the route to the database, which all members must reach too.
 * - If that finds nothing either, the start fails. The default route would be a guess, and a member that announces a
 *   wrong address runs, but cannot be dialled.
 * - A route may begin at a temporary IPv6 address, which expires. Its stable counterpart is announced instead.
 * - Announcing all addresses is no alternative, because each one that drops packets delays every dial.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { isIP } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { orAborted } from '../base/async.ts'
import { isMeshError } from '../base/errors.ts'
import { parseListen, readRange } from '../base/ports/address.ts'
import type { DiscoverySource } from '../base/ports/discovery.ts'
import { isWildcard, ownInterfaces, routableHosts, unclearAddress } from './listen-address.ts'
import { ipv6Table, stableAddressFor } from './temporary-addresses.ts'

/** DNS may list a new container only a moment after it has started. */
const ATTEMPTS = 4
const RETRY_MS = 1_000
/** The time that every query of a source has (`DiscoverySource`). */
const STEP_MS_MAX = 2_000
/** Any port will do, because no packet is sent. */
const DISCARD_PORT = 9

/** The parts of the machine that the choice uses. A test replaces them. */
export interface Routing {
  interfaces: typeof ownInterfaces
  ipv6Table: typeof ipv6Table
  /** The address of this host that packets to `host` come from. Rejects if there is no route. */
  sourceAddress(host: string, family: 4 | 6): Promise<string>
  sleep(ms: number): Promise<void>
}

export const systemRouting: Routing = { interfaces: ownInterfaces, ipv6Table, sourceAddress, sleep }

/**
 * The default of `announce`. Undefined if there is nothing to choose, and discovery is then not queried. A group of
 * sources counts only if the earlier groups lead nowhere.
 */
export async function routedAddress(
  listen: string | false,
  groups: readonly (readonly DiscoverySource[])[],
  routing = systemRouting
): Promise<readonly string[] | undefined> {
  if (listen === false) return undefined
  const { host } = parseListen(listen)
  if (!isWildcard(host)) return undefined
  const interfaces = routing.interfaces()
  const routable = routableHosts(host, interfaces)
  if (routable.length < 2) return undefined
  const own = Object.values(interfaces).flatMap(infos => infos ?? [])
  for (let attempt = 1; ; attempt++) {
    const errors: unknown[] = []
    for (const sources of groups) {
      const found = await findSourceAddresses(sources, host === '::' ? [6, 4] : [4], routing)
      const chosen = routableHosts(host, { used: own.filter(({ address }) => found.addresses.includes(address)) })
      if (chosen.length === 1) return chosen
      if (chosen.length > 1)
        throw unclearAddress(host, routable, `The routes to the members use ${chosen.join(' and ')}`)
      errors.push(...found.errors)
    }
    if (attempt === ATTEMPTS) {
      const wrongSetup = errors.find(error => isMeshError(error, 'ERR_MESH_OPTION'))
      throw (
        wrongSetup ??
        unclearAddress(host, routable, 'Discovery has found no member that one of them leads to', errors[0])
      )
    }
    await routing.sleep(RETRY_MS)
  }
}

/** A source that fails, or a member without a route, does not matter as long as others give an answer. */
async function findSourceAddresses(
  sources: readonly DiscoverySource[],
  families: readonly (4 | 6)[],
  routing: Routing
): Promise<{ addresses: string[]; errors: unknown[] }> {
  const signal = AbortSignal.timeout(STEP_MS_MAX)
  const found = await settle(sources.map(source => orAborted(signal, async () => source.find({ signal }))))
  const hosts = new Set(found.values.flat().flatMap(address => readRange(String(address))?.host ?? []))
  const routes = await settle(
    [...hosts].flatMap(host =>
      families.filter(family => [0, family].includes(isIP(host))).map(family => routing.sourceAddress(host, family))
    )
  )
  const table = routing.ipv6Table()
  const addresses = routes.values.map(address => stableAddressFor(address, table))
  return { addresses, errors: [...found.errors, ...routes.errors] }
}

async function settle<T>(promises: readonly Promise<T>[]): Promise<{ values: T[]; errors: unknown[] }> {
  const results = await Promise.allSettled(promises)
  return {
    values: results.flatMap(result => (result.status === 'fulfilled' ? [result.value] : [])),
    errors: results.flatMap(result => (result.status === 'rejected' ? [result.reason] : []))
  }
}

/** Connecting a UDP socket sends nothing, but makes the system resolve the name and choose a route. */
async function sourceAddress(host: string, family: 4 | 6): Promise<string> {
  const socket = createSocket(family === 6 ? 'udp6' : 'udp4')
  try {
    // In a worker of node:cluster, a socket that is not exclusive would be shared with the other workers.
    socket.bind({ exclusive: true })
    socket.connect(DISCARD_PORT, host)
    await once(socket, 'connect', { signal: AbortSignal.timeout(STEP_MS_MAX) })
    return socket.address().address
  } finally {
    socket.close()
  }
}
