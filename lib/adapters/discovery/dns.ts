/**
 * Discovery by a DNS name with the addresses of all members, like that of a headless service in Kubernetes.
 *
 * It queries the name servers directly, because `getaddrinfo` does not support SRV records, cannot be cancelled, and
 * blocks a thread of the pool. Direct queries ignore the search list, so this file applies it itself. Otherwise
 * `shop.svc` would work for everything in a Kubernetes cluster except the mesh.
 *
 * - A name that does not exist is an empty answer: no member is ready yet. After a minute there is a warning, because
 *   the name may be misspelt.
 * - If the name servers fail, `find` fails too, because it is then unknown whether other members exist.
 *
 * Not supported:
 * - Names from the hosts file.
 * - Answers that take more than a second. By then, the second try has replaced the first.
 * - Weights and priorities of SRV records. Every member is to be found, and none is preferred.
 * - More than 256 addresses. They are the first ones in sorted order, so all members get the same. Members that know
 *   different parts of a large mesh could stay two meshes.
 */
import { Resolver } from 'node:dns/promises'
import { readFile } from 'node:fs/promises'
import { isIP } from 'node:net'
import { setTimeout } from 'node:timers/promises'
import { orAborted } from '../../base/async.ts'
import { refuse } from '../../base/errors.ts'
import { formatAddress } from '../../base/ports/address.ts'
import { type DiscoverySource, remakeable } from '../../base/ports/discovery.ts'
import type { Address } from '../../base/ports/transport.ts'
import { checkOptionNames } from './option-names.ts'

const ADDRESSES_MAX = 256
const PORT_MAX = 65_535
const NAME_CHARACTERS_MAX = 253
/** Two tries fit into the two seconds that a discovery has. Node's own first try alone would take five. */
const TRIES = 2
const TRY_MS = 500
const AAAA_LATE_MS = 100
/** An empty answer causes a warning after this time, by when DNS should list at least this member. */
const EMPTY_MS_MAX = 60_000

const DNS_NAME = /^[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*\.?$/
/** NXDOMAIN, and a name without records of this type. */
const NO_RECORDS: ReadonlySet<unknown> = new Set(['ENOTFOUND', 'ENODATA'])

/** The parts of the machine that this discovery uses. A test replaces them. */
export interface DnsSystem {
  nameServers(): NameServers
  /** The text of resolv.conf, or an empty one if there is no such file. */
  resolvConf(): Promise<string>
  monotonic(): number
}

export interface NameServers {
  resolve4(name: string): Promise<string[]>
  resolve6(name: string): Promise<string[]>
  resolveSrv(name: string): Promise<{ name: string; port: number }[]>
  cancel(): void
}

/**
 * Discovers members through DNS, for example from a headless service in Kubernetes. The search list of the machine
 * applies, unless the name ends with a dot.
 *
 * @param name A name that begins with `_` is resolved to SRV records, which have their own ports. Any other name is
 *   resolved to A and AAAA records.
 * @param o `port` is the port on which all members listen.
 * @example
 * import { createMesh, dns } from 'cachemesh'
 *
 * const mesh = await createMesh({
 *   name: 'shop',
 *   listen: '0.0.0.0:7700',
 *   secret: process.env.CACHEMESH_SECRET,
 *   discovery: [dns('shop-mesh.default.svc.cluster.local', { port: 7700 })]
 * })
 */
export function dns(name: string, o: { port: number }): DiscoverySource {
  return remakeable(dnsSource(name, o, machine), 'dns', name, o)
}

export function dnsSource(name: string, o: { port: number }, system: DnsSystem): DiscoverySource {
  checkName(name)
  checkOptions(name, o)
  let warnAtMs: number | undefined
  return {
    name: `dns ${name}`,
    async find({ signal, warn }) {
      const found = await orAborted(signal, () => findAddresses(name, o.port, system, signal))
      warnAtMs = found.length > 0 ? undefined : (warnAtMs ?? system.monotonic() + EMPTY_MS_MAX)
      if (warnAtMs === undefined || system.monotonic() < warnAtMs) return found
      warnAtMs = Number.POSITIVE_INFINITY
      warn?.(
        'CACHEMESH_DISCOVERY',
        `DNS has had no address for '${name}' for a minute, so this member may be alone, with a cache of its own. Check the name in dns(). On Kubernetes, check the selector of the headless service too.`
      )
      return found
    }
  }
}

const machine: DnsSystem = {
  monotonic: () => performance.now(),
  // Each lookup has its own resolver. It reads the current name servers, and can be cancelled without harm to others.
  nameServers: () => new Resolver({ timeout: TRY_MS, tries: TRIES }),
  async resolvConf() {
    try {
      return await readFile('/etc/resolv.conf', 'utf8')
    } catch {
      // Not every system has this file. Names are then used as they are.
      return ''
    }
  }
}

/** Queries the fully qualified names in turn, and returns the records of the first that has any. */
async function findAddresses(
  name: string,
  port: number,
  system: DnsSystem,
  signal: AbortSignal
): Promise<readonly Address[]> {
  const names = completedNames(name, await system.resolvConf())
  signal.throwIfAborted()
  const servers = system.nameServers()
  signal.addEventListener('abort', () => servers.cancel(), { once: true })
  let failure: { readonly error: unknown } | undefined
  for (const fullName of names) {
    try {
      const found = name.startsWith('_')
        ? await srvAddresses(servers, fullName)
        : await ipAddresses(servers, fullName, port)
      if (found.length > 0) return [...new Set(found)].sort().slice(0, ADDRESSES_MAX)
    } catch (error) {
      // If one domain of the list fails, the next one may still be right.
      failure ??= { error }
    }
    signal.throwIfAborted()
  }
  if (failure !== undefined) throw failure.error
  return []
}

async function srvAddresses(servers: NameServers, name: string): Promise<Address[]> {
  const records = (await emptyIfNone(servers.resolveSrv(name))).filter(isTarget)
  // The host names are not resolved here. The dialer resolves them and tries all their addresses.
  return records.map(record => formatAddress(record.name, record.port))
}

/** False for the target `.`, which arrives as an empty name and means that there is no such service. */
function isTarget({ name, port }: { name: string; port: number }): boolean {
  return DNS_NAME.test(name) && port >= 1 && port <= PORT_MAX
}

async function ipAddresses(servers: NameServers, name: string, port: number): Promise<Address[]> {
  const ipv4 = servers.resolve4(name)
  const ipv6 = emptyIfNone(servers.resolve6(name))
  const answers = await Promise.allSettled([emptyIfNone(ipv4), Promise.race([ipv6, emptyIfLate(ipv6, ipv4)])])
  const found = answers.flatMap(answer => (answer.status === 'fulfilled' ? answer.value : []))
  const failed = answers.find(answer => answer.status === 'rejected')
  // Some name servers fail every AAAA query, although their A records are valid.
  if (found.length === 0 && failed !== undefined) throw failed.reason
  return found.map(ip => formatAddress(ip, port))
}

/**
 * Bounds the wait for an AAAA query. Some name servers drop these, and each name of the search list would then use up
 * most of the time. If the A query shows that the name does not exist, AAAA gets only a moment longer. If it has found
 * members, AAAA gets time for a second try.
 */
async function emptyIfLate(ipv6: Promise<string[]>, ipv4: Promise<string[]>): Promise<string[]> {
  const [answer] = await Promise.allSettled([ipv4])
  if (answer.status === 'fulfilled') return setTimeout(TRY_MS + AAAA_LATE_MS, [], { ref: false })
  return answer.reason.code === 'ENOTFOUND' ? setTimeout(AAAA_LATE_MS, [], { ref: false }) : ipv6
}

async function emptyIfNone<T>(records: Promise<T[]>): Promise<T[]> {
  try {
    return await records
  } catch (error) {
    if (NO_RECORDS.has((error as NodeJS.ErrnoException).code)) return []
    throw error
  }
}

/**
 * The full names that a short name may mean, in the order of the C library. If the name has fewer dots than `ndots`,
 * the domains of the search list come first. Otherwise the name itself does.
 */
function completedNames(name: string, resolvConf: string): readonly string[] {
  if (name.endsWith('.')) return [name.slice(0, -1)]
  const { domains, ndots } = searchList(resolvConf)
  const inDomains = domains.map(domain => `${name}.${domain}`)
  const all = name.split('.').length - 1 < ndots ? [...inDomains, name] : [name, ...inDomains]
  return all.filter(fullName => fullName.length <= NAME_CHARACTERS_MAX)
}

/** Reads the search list. The last `search` or `domain` line counts, and the last `ndots`. */
function searchList(resolvConf: string): { domains: readonly string[]; ndots: number } {
  let domains: readonly string[] = []
  let ndots = 1
  for (const line of resolvConf.split('\n')) {
    const [keyword, ...values] = line.trim().split(/\s+/)
    if (keyword === 'search' || keyword === 'domain') {
      domains = values.filter(value => DNS_NAME.test(value)).map(value => value.replace(/\.$/, ''))
    }
    if (keyword !== 'options') continue
    for (const value of values) ndots = Number(/^ndots:(\d{1,2})$/.exec(value)?.[1] ?? ndots)
  }
  return { domains, ndots }
}

function checkName(name: unknown): void {
  const isName = typeof name === 'string' && name.length <= NAME_CHARACTERS_MAX && DNS_NAME.test(name)
  if (isName && isIP(name) === 0) return
  const advice =
    "Write it without a port, like dns('cache.shop.svc', { port: 7700 }) or dns('_mesh._tcp.cache.shop.svc', { port: 7700 }); fixed addresses belong in seeds(['10.0.0.5:7700'])."
  refuse('the name for dns()', 'a DNS name', name, advice)
}

function checkOptions(name: string, o: unknown): void {
  const where = `dns('${name}')`
  checkOptionNames(o, ['port'], where, `dns('${name}', { port: 7700 })`)
  const { port } = o as { port?: unknown }
  if (Number.isInteger(port) && (port as number) >= 1 && (port as number) <= PORT_MAX) return
  const advice = 'Give the port the members listen on, like { port: 7700 }.'
  refuse(`port of ${where}`, `a whole number from 1 to ${PORT_MAX}`, port, advice)
}
