import type { NetworkInterfaceInfo } from 'node:os'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { type Routing, routedAddress, systemRouting } from '../../../lib/adapters/routed-address.ts'
import type { DiscoverySource } from '../../../lib/base/ports/discovery.ts'
import { witnessSource } from '../../../lib/cluster/witness/witness-source.ts'
import { createMesh, MeshError, seeds, type Witness } from '../../../lib/index.ts'

const OWN = ['172.17.0.1', '10.1.0.5', '10.9.0.5', 'fd01::5', 'fd09::5']

function interfacesWith(addresses: readonly string[]): { eth0: NetworkInterfaceInfo[] } {
  const infoOf = (address: string) => ({ address, internal: false, family: address.includes(':') ? 'IPv6' : 'IPv4' })
  return { eth0: addresses.map(infoOf) as NetworkInterfaceInfo[] }
}

/** Each address reaches the hosts that differ from it only in the last digit. */
const routing: Routing = {
  interfaces: () => interfacesWith(OWN),
  ipv6Table: () => '',
  async sourceAddress(host) {
    const address = [...OWN, '127.0.0.1'].find(own => own.slice(0, -1) === host.slice(0, -1))
    if (address === undefined) throw new Error('ENETUNREACH')
    return address
  },
  sleep: async () => {}
}

const failure = new Error('DNS is down')
const failing: DiscoverySource = { name: 'dns', find: () => Promise.reject(failure) }

describe('a host with several addresses', () => {
  it.each([
    ['0.0.0.0:7700', ['10.9.0.1:7700', '10.9.0.2:7700-7707'], '10.9.0.5'],
    ['0.0.0.0:7700', ['127.0.0.1:7700', '192.0.2.1:7700', '[fd01::1]:7700', '10.1.0.1:7700'], '10.1.0.5'],
    ['[::]:7700', ['[fd09::1]:7700', '10.1.0.1:7700'], 'fd09::5'],
    ['[::]:7700', ['10.9.0.1:7700'], '10.9.0.5']
  ])('that listens on %s and finds %j announces %s', async (listen, members, address) => {
    expect(await routedAddress(listen, [[failing, seeds(members)]], routing)).toEqual([address])
  })

  it('retries a discovery that is still empty', async () => {
    const answers = [[], [], ['10.9.0.5:7700']]
    const source = { name: 'dns', find: () => answers.shift() ?? [] }
    expect(await routedAddress('0.0.0.0:7700', [[source]], routing)).toEqual(['10.9.0.5'])
  })

  it.each([
    [seeds(['10.1.0.1:7700', '10.9.0.1:7700']), 'The routes to the members use 10.1.0.5 and 10.9.0.5', undefined],
    [failing, 'Discovery has found no member that one of them leads to', failure]
  ])('fails without suggesting an address if the choice is unclear (%#)', async (source, why, cause) => {
    const error = await routedAddress('0.0.0.0:7700', [[source]], routing).catch(error => error)
    expect(error.code).toBe('ERR_MESH_LISTEN')
    expect(error.message).toContain(`172.17.0.1, 10.1.0.5, 10.9.0.5. ${why}. Set announce`)
    expect(error.message).toMatch(/Set announce\D*$/)
    expect(error.cause).toBe(cause)
  })

  it('is routed by the system when a mesh starts, also to a name', { tags: ['long'] }, async () => {
    const spy = vi.spyOn(systemRouting, 'interfaces').mockReturnValue(interfacesWith(['172.17.0.1', '127.0.0.1']))
    onTestFinished(() => spy.mockRestore())
    const secret = 'a secret with more than 32 characters'
    const mesh = await createMesh({ name: 'routed', listen: '0.0.0.0:0', secret, discovery: [seeds(['localhost:1'])] })
    onTestFinished(async () => void (await mesh.leave()))
    expect(mesh.members[0]?.addresses).toEqual([expect.stringMatching(/^127\.0\.0\.1:/)])
  })
})

describe('a host with several addresses and a witness', () => {
  function witnessWith(addresses: readonly string[], host?: string) {
    const rows = addresses.map(address => ({ id: address, version: 1, data: JSON.stringify({ addresses: [address] }) }))
    const connection = { host, read: async () => rows, write: vi.fn(), remove: vi.fn(), close: vi.fn() }
    return { connection, connect: vi.fn(async () => connection) }
  }

  const announced = (witness: Witness, discovered: readonly string[] = []) =>
    routedAddress('0.0.0.0:7700', [[failing, seeds(discovered)], [witnessSource(witness, 'shop', 'eu')]], routing)

  it.each([
    ['the members that discovery finds', ['172.17.0.2:7700'], ['10.9.0.1:7700'], '172.17.0.1'],
    ['the members that the witness lists', [], ['10.9.0.1:7700'], '10.9.0.5'],
    ['the database, if it is the first member', [], [], '10.1.0.5']
  ])('announces the address that leads to %s', async (_, discovered, listed, address) => {
    expect(await announced(witnessWith(listed, '10.1.0.9'), discovered)).toEqual([address])
  })

  it.each(['127.0.0.1', '/run/postgresql', undefined])('asks for announce if the database is at %s', async host => {
    const witness = witnessWith([], host)
    await expect(announced(witness)).rejects.toThrow(/Set announce/)
    expect(witness.connection.close).toHaveBeenCalledTimes(witness.connect.mock.calls.length)
  })

  it('reports a wrong setup of the witness instead', async () => {
    const wrongSetup = new MeshError('ERR_MESH_OPTION', 'The table is missing.')
    await expect(announced({ connect: () => Promise.reject(wrongSetup) })).rejects.toBe(wrongSetup)
  })

  it('queries it when a mesh starts', async () => {
    vi.spyOn(systemRouting, 'interfaces').mockImplementation(routing.interfaces)
    vi.spyOn(systemRouting, 'sourceAddress').mockImplementation(routing.sourceAddress)
    const witness = witnessWith(['10.1.0.1:7700', '10.9.0.1:7700'])
    const mesh = createMesh({ name: 'routed', region: 'eu', listen: '0.0.0.0:0', insecure: true, witness })
    await expect(mesh).rejects.toThrow('The routes to the members use 10.1.0.5 and 10.9.0.5')
    expect(witness.connect.mock.calls).toEqual([[{ mesh: 'routed', region: 'eu' }]])
  })
})

describe('a host with IPv6 privacy extensions', () => {
  const TEMPORARY = 'fd01::9b49:40bc:6a92:8873'
  const ROWS = {
    temporary: 'fd010000000000009b4940bc6a928873 02 40 00 01     eth0',
    olderTemporary: 'fd010000000000001111222233334444 02 40 00 21     eth0',
    deprecated: 'fd010000000000000000000000000004 02 40 00 a0     eth0',
    otherInterface: 'fd010000000000000000000000000003 03 40 00 80     eth1',
    otherSubnet: 'fd090000000000000000000000000005 02 40 00 80     eth0',
    stable: 'fd010000000000000000000000000005 02 40 00 00     eth0'
  }

  /** The route to another host begins at the temporary address, and that to an own address at the address itself. */
  function announcedWith(rows: readonly string[], members: readonly string[]) {
    return routedAddress('[::]:7700', [[seeds(members)]], {
      ...routing,
      interfaces: () => interfacesWith([...OWN, TEMPORARY]),
      ipv6Table: () => rows.join('\n'),
      sourceAddress: async host => (OWN.includes(host) ? host : TEMPORARY)
    })
  }

  it.each([[['[fd01::6]:7700']], [['[fd01::5]:7700', '[fd01::6]:7700']]])(
    'that finds %j announces the stable address of that subnet',
    async members => {
      expect(await announcedWith(Object.values(ROWS), members)).toEqual(['fd01::5'])
    }
  )

  it('announces the temporary address if its subnet has no stable one', async () => {
    const rows = Object.values(ROWS).filter(row => row !== ROWS.stable)
    expect(await announcedWith(rows, ['[fd01::6]:7700'])).toEqual([TEMPORARY])
  })
})

it('discovery is not queried if there is nothing to choose', async () => {
  const source = { name: 'dns', find: vi.fn(() => []) }
  const single = { ...routing, interfaces: () => interfacesWith(['10.9.0.5', '169.254.172.2']) }
  expect(await routedAddress('0.0.0.0:7700', [[source]], single)).toBeUndefined()
  expect(await routedAddress('10.1.0.5:7700', [[source]], routing)).toBeUndefined()
  expect(source.find).not.toHaveBeenCalled()
})
