import type { NetworkInterfaceInfo } from 'node:os'
import { describe, expect, test } from 'vitest'
import { announced, announcedHosts, besideFirstPort, plainHost } from '../../lib/adapters/listen-address.ts'
import { formatAddress, parseAddress, parseListen } from '../../lib/base/ports/address.ts'

const REFUSAL = expect.objectContaining({ code: 'ERR_MESH_LISTEN' })

test('the option listen takes a port, a range of ports or an IPv6 host', () => {
  expect(parseListen('127.0.0.1:0')).toEqual({ host: '127.0.0.1', portFrom: 0, portTo: 0 })
  expect(parseListen('0.0.0.0:7700-7731')).toEqual({ host: '0.0.0.0', portFrom: 7700, portTo: 7731 })
  expect(parseListen('[::1]:80')).toEqual({ host: '::1', portFrom: 80, portTo: 80 })
  const wrong = ['', '7700', 'host', 'host:', 'host:x', 'host:7-6', 'host:65536', 'host:1-65536', '::1:80', '[x]:1']
  for (const bad of [...wrong, 'host:0-9', '[fe80::1%eth0]:1'])
    expect(() => parseListen(bad), bad).toThrow('Expected listen to be')
})

test('an address stays the same when it is parsed and formatted again', () => {
  for (const address of ['127.0.0.1:1', '[::1]:65535', '[fe80::1%eth0]:1', 'cache.internal:7700']) {
    const { host, port } = parseAddress(address)
    expect(formatAddress(host, port)).toBe(address)
  }
})

describe('the announced address', () => {
  const interfaceWith = (address: string, internal = false) =>
    ({ address, internal, family: address.includes(':') ? 'IPv6' : 'IPv4' }) as NetworkInterfaceInfo
  const lo = [interfaceWith('127.0.0.1', true), interfaceWith('::1', true)]
  const interfacesWith = (...outward: string[]) => ({ lo, eth0: outward.map(address => interfaceWith(address)) })
  const announcedFor = (listen: string, outward: ReturnType<typeof interfacesWith>, announce?: string[]) =>
    announced(announcedHosts(listen, announce, outward), 7700)

  test('is the listen address, or for a wildcard the only routable address of the host', () => {
    expect(announcedFor('127.0.0.1', interfacesWith('10.0.0.5'))).toEqual(['127.0.0.1:7700'])
    const several = interfacesWith('10.0.0.5', 'fe80::1', '169.254.1.1', 'fd00::5')
    expect(announcedFor('0.0.0.0', several)).toEqual(['10.0.0.5:7700'])
    expect(announcedFor('::', interfacesWith('10.0.0.5', 'fe80::1', 'fd00::5'))).toEqual(['[fd00::5]:7700'])
    expect(announcedFor('::', interfacesWith('10.0.0.5', 'fe80::1'))).toEqual(['10.0.0.5:7700'])
  })

  test('must be set by announce if the host has several routable addresses or none', () => {
    const several = interfacesWith('10.0.0.5', '10.0.1.5')
    expect(() => announcedFor('0.0.0.0', several)).toThrow(/10\.0\.0\.5, 10\.0\.1\.5\. Set announce/)
    expect(() => announcedFor('0.0.0.0', interfacesWith())).toThrow(/no routable address\. Set announce/)
  })

  test('needs the wildcard of IPv6 on a host without IPv4', () => {
    expect(() => announcedFor('0.0.0.0', interfacesWith('fd00::5'))).toThrow('only IPv6 addresses. Write [::]')
  })

  test('is the one in announce, with its port or else the listen port', () => {
    const announce = ['10.0.0.5:9', '10.0.0.6', 'db.internal:0', '[fd00::1]', 'fd00::2']
    const expected = ['10.0.0.5:9', '10.0.0.6:7700', 'db.internal:7700', '[fd00::1]:7700', '[fd00::2]:7700']
    expect(announcedFor('0.0.0.0', interfacesWith(), announce)).toEqual(expected)
    for (const bad of ['', '0.0.0.0:1', '[::]:1', 'x:y', ':1', 'two words', 'host:7700-7701'])
      expect(() => announcedFor('0.0.0.0', interfacesWith(), [bad]), bad).toThrow(REFUSAL)
  })
})

test('a host without its network interface, and IPv4 without its IPv6 form', () => {
  const hosts = ['fe80::1%eth0', '::ffff:10.0.0.5', '::1', '10.0.0.5']
  expect(hosts.map(plainHost)).toEqual(['fe80::1', '10.0.0.5', '::1', '10.0.0.5'])
})

test.each([
  ['0.0.0.0:7700', '0.0.0.0:0'],
  ['0.0.0.0:7700-7701', '0.0.0.0:7701-7701'],
  ['[::]:7700-7709', '[::]:7701-7709']
])('an application leaves the first port of %s to its thread', (listen, rest) => {
  expect(besideFirstPort(listen)).toBe(rest)
})
