/**
 * Sources of addresses where other members may be found. A source only names addresses. The handshake proves who
 * answers there, so a wrong address costs one dial.
 *
 * All sources are asked again for as long as the member lives. So two meshes that were started apart find each other.
 */
import { orAborted, whenAborted } from '../../base/async.ts'
import { got, MeshError } from '../../base/errors.ts'
import { formatAddress, readRange } from '../../base/ports/address.ts'
import { type Discovery, type DiscoverySource, remakeable } from '../../base/ports/discovery.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import type { Address } from '../../base/ports/transport.ts'

const RANGE_MAX = 256
export const FIND_MS_MAX = 2_000
const TOO_SLOW = `it gave no answer within ${FIND_MS_MAX / 1_000} s`

/**
 * Discovers members from a fixed list of addresses. One member that answers is enough, because it knows the others.
 *
 * @param addresses Entries of the form `host:port` or `host:from-to`, as an array or a comma-separated string.
 * @example
 * import { createMesh, seeds } from 'cachemesh'
 *
 * const mesh = await createMesh({
 *   name: 'shop',
 *   listen: '0.0.0.0:7700',
 *   secret: process.env.MESH_SECRET,
 *   discovery: [seeds(['10.0.0.1:7700', '10.0.0.2:7700'])]
 * })
 */
export function seeds(addresses: readonly string[] | string | undefined): DiscoverySource {
  const given = listOf(addresses)
  const all = given.flatMap(expandRange)
  // A range stays one string here, because it may belong to several meshes (`refusal-tracker.ts`).
  return remakeable({ name: 'seeds', addresses: all, find: () => given }, 'seeds', given)
}

/** The type allows undefined for `seeds(process.env.SEEDS)`, where only the running process knows better. */
function listOf(addresses: unknown): readonly string[] {
  if (Array.isArray(addresses)) return addresses
  const list = typeof addresses === 'string' ? addresses.split(',').map(address => address.trim()) : []
  const named = list.filter(address => address !== '')
  if (named.length > 0) return named
  throw new MeshError(
    'ERR_MESH_OPTION',
    `Expected addresses for seeds, got ${got(addresses)}. Write seeds('10.0.0.5:7700, 10.0.0.6:7700'), or set the environment variable that you pass.`
  )
}

export function asSource(discovery: Discovery): DiscoverySource {
  if (typeof discovery !== 'function') return discovery
  // A function in JavaScript may return nothing. That names nobody, and is no failure.
  return { name: discovery.name || 'function', find: async () => (await discovery()) ?? [] }
}

/** Rejects if the source fails or is too slow. The signal tells that this member has stopped. */
export async function findInTime(
  source: DiscoverySource,
  clock: Clock,
  o: Parameters<DiscoverySource['find']>[0]
): Promise<Address[]> {
  const controller = new AbortController()
  const disarm = clock.after(FIND_MS_MAX, () => controller.abort(new Error(TOO_SLOW)))
  // A lookup that outlives this member would keep the process alive.
  const unsubscribe = whenAborted(o.signal, () => controller.abort(new Error('this member has left')))
  const { signal } = controller
  // A source may ignore the signal, and a plain function does not get it.
  const found = orAborted(signal, async () => source.find({ ...o, signal }))
  try {
    // A source in JavaScript may return anything. As a string, it is refused like any other wrong address.
    return [(await found) ?? []].flat().map(String)
  } finally {
    unsubscribe()
    disarm()
  }
}

/** Turns `host:7700-7731` into 32 addresses. A plain `host:port` stays as it is. */
export function expandRange(address: string): Address[] {
  const range = readRange(address)
  if (range === undefined || range.portFrom === 0 || range.portTo - range.portFrom >= RANGE_MAX) {
    throw new MeshError(
      'ERR_MESH_OPTION',
      `Expected an address as 'host:port' or 'host:from-to' (at most ${RANGE_MAX} ports), got '${address}'. ` +
        "Write it like '10.0.0.5:7700' or 'cache.internal:7700-7731'; an IPv6 host needs brackets."
    )
  }
  const { host, portFrom, portTo } = range
  return Array.from({ length: portTo - portFrom + 1 }, (_, i) => formatAddress(host, portFrom + i))
}

/**
 * Expands the answer of a source. A wrong address is reported, and the others still count.
 *
 * The first ports of all ranges come first, because members take the first free one. So the ranges of silent machines
 * do not use up the time of a start.
 */
export function expandEach(named: readonly Address[], onWrong: (error: unknown) => void): Address[] {
  const ranked = named.flatMap(address => {
    try {
      return expandRange(address).map((one, rank) => ({ one, rank }))
    } catch (error) {
      onWrong(error)
      return []
    }
  })
  return ranked.sort((a, b) => a.rank - b.rank).map(({ one }) => one)
}
