/**
 * An address as a string: `host:port`, or `host:from-to` for a range of ports. An IPv6 host has brackets.
 *
 * Options, discovery and the transport all read it here. So an address that passes the options does not fail at its dial.
 */
import { got, MeshError, refuse } from '../errors.ts'
import type { Address } from './transport.ts'

export interface PortRange {
  /** Without brackets. */
  readonly host: string
  readonly portFrom: number
  readonly portTo: number
}

const PORT_MAX = 65_535
const RANGE = /^(?:([\w.-]+)|\[([\da-f:.]+)(%[a-z\d.:-]+)?\]):(\d{1,5})(?:-(\d{1,5}))?$/i

/** Undefined if the string is no address. Port 0 means any free port, so it begins no range. */
export function readRange(text: string): PortRange | undefined {
  const match = RANGE.exec(text)
  if (match === null) return undefined
  const [, name, ipv6, networkInterface = '', from, to = from] = match
  const portFrom = Number(from)
  const portTo = Number(to)
  if (portFrom > portTo || portTo > (portFrom === 0 ? 0 : PORT_MAX)) return undefined
  if (ipv6 !== undefined && !URL.canParse(`tcp://[${ipv6}]`)) return undefined
  return { host: name ?? ipv6 + networkInterface, portFrom, portTo }
}

export function parseListen(listen: unknown): PortRange {
  const range = typeof listen === 'string' ? readRange(listen) : undefined
  // Other hosts could not dial an address with the name of a network interface.
  if (range !== undefined && !range.host.includes('%')) return range
  const advice = "Write '127.0.0.1:0', '10.0.0.5:7700' or '0.0.0.0:7700-7731'; an IPv6 host needs brackets."
  return refuse('listen', "'host:port', 'host:from-to' or false", listen, advice)
}

/** Parses an address to dial. */
export function parseAddress(address: Address): { host: string; port: number } {
  const range = readRange(address)
  if (range !== undefined && range.portFrom > 0 && range.portFrom === range.portTo)
    return { host: range.host, port: range.portFrom }
  throw new MeshError(
    'ERR_MESH_OPTION',
    `an address must be 'host:port' with an IPv6 host in brackets, got ${got(address)}`
  )
}

export function formatAddress(host: string, port: number): Address {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/** The text before the port, with its brackets. */
export function hostOf(address: Address): string {
  return address.slice(0, address.lastIndexOf(':'))
}

/** True if only this host can be there. A name other than `localhost` may belong to any host, whatever it resolves to. */
export function isLoopback(address: Address): boolean {
  const host = hostOf(address)
  return host === 'localhost' || host === '[::1]' || /^127(\.(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)){3}$/.test(host)
}
