/**
 * The `seeds` source, and the helpers that query any discovery source and expand its ranges of ports.
 *
 * A source only supplies addresses. The handshake authenticates whoever answers there, so a wrong address costs one
 * dial.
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
 *   secret: process.env.CACHEMESH_SECRET,
 *   discovery: [seeds(['10.0.0.1:7700', '10.0.0.2:7700'])]
 * })
 */
export function seeds(addresses: readonly string[] | string | undefined): DiscoverySource {
  const given = listOf(addresses)
  const all = given.flatMap(expandRange)
  // `find` returns ranges unexpanded. A range may be shared by several meshes, so refusals within it must not count
  // (`refusal-tracker.ts`).
  return remakeable({ name: 'seeds', addresses: all, find: () => given }, 'seeds', given)
}

/** Validates the argument of `seeds`. Its type allows undefined so that `seeds(process.env.SEEDS)` compiles. */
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
  // A JavaScript function may return nothing. That counts as an empty list, not as a failure.
  return { name: discovery.name || 'function', find: async () => (await discovery()) ?? [] }
}

/** Queries a source, and rejects if it fails or takes over `FIND_MS_MAX`. `o.signal` aborts when this member stops. */
export async function findInTime(
  source: DiscoverySource,
  clock: Clock,
  o: Parameters<DiscoverySource['find']>[0]
): Promise<Address[]> {
  const controller = new AbortController()
  const cancelTimeout = clock.after(FIND_MS_MAX, () => controller.abort(new Error(TOO_SLOW)))
  // A lookup that outlives this member would keep the process alive.
  const unsubscribe = whenAborted(o.signal, () => controller.abort(new Error('this member has left')))
  const { signal } = controller
  // Race against the signal, because a source may ignore it, and a plain function never receives it.
  const found = orAborted(signal, async () => source.find({ ...o, signal }))
  try {
    // A JavaScript source may return anything. Converted to a string, it is rejected later like any invalid address.
    return [(await found) ?? []].flat().map(String)
  } finally {
    unsubscribe()
    cancelTimeout()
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
 * Expands all ranges in the answer of a source. An invalid address is reported and skipped.
 *
 * Members take the first free port of a range, so the result lists the first ports of all ranges first. The long ranges
 * of unresponsive machines then do not delay a start.
 */
export function expandEach(named: readonly Address[], onInvalid: (error: unknown) => void): Address[] {
  const ranked = named.flatMap(address => {
    try {
      return expandRange(address).map((one, rank) => ({ one, rank }))
    } catch (error) {
      onInvalid(error)
      return []
    }
  })
  return ranked.sort((a, b) => a.rank - b.rank).map(({ one }) => one)
}
