/**
 * Finds the stable counterpart of each temporary IPv6 address of this host.
 *
 * With privacy extensions (RFC 8981), the system prefers a temporary address for outgoing packets, and drops it after a
 * few days. A member that had announced it could no longer be dialled. Node does not report which addresses are
 * temporary, and only Linux lists that in a file.
 */
import { readFileSync } from 'node:fs'
import { SocketAddress } from 'node:net'

/** The flags `IFA_F_*` of Linux. */
const TEMPORARY = 0x01
const DUPLICATE = 0x08
const DEPRECATED = 0x20
const TENTATIVE = 0x40
const NOT_STABLE = TEMPORARY | DUPLICATE | DEPRECATED | TENTATIVE

/** The address as two halves of 64 bits, the index of the interface, the prefix length, the scope, and the flags. */
const ROW = /^([\da-f]{16})([\da-f]{16}) +([\da-f]+) +[\da-f]+ +[\da-f]+ +([\da-f]+) /gm

/** The kernel's table of IPv6 addresses. Empty on other systems, without IPv6, and in a sandbox that hides it. */
export function ipv6Table(): string {
  try {
    return readFileSync('/proc/net/if_inet6', 'latin1')
  } catch {
    return ''
  }
}

/** A stable address of the same interface and subnet if `address` is temporary and has one, otherwise `address`. */
export function stableAddressFor(address: string, table: string): string {
  const rows = rowsOf(table)
  const temporary = rows.find(row => row.address === address && (row.flags & TEMPORARY) !== 0)
  if (temporary === undefined) return address
  return rows.find(row => row.subnet === temporary.subnet && (row.flags & NOT_STABLE) === 0)?.address ?? address
}

function rowsOf(table: string): { address: string; subnet: string; flags: number }[] {
  return Array.from(table.matchAll(ROW), ([, prefix, suffix, interfaceIndex, flags = '']) => {
    const expanded = `${prefix}${suffix}`.replace(/.{4}(?!$)/g, '$&:')
    const { address } = new SocketAddress({ address: expanded, family: 'ipv6' })
    return { address, subnet: `${prefix}%${interfaceIndex}`, flags: Number.parseInt(flags, 16) }
  })
}
