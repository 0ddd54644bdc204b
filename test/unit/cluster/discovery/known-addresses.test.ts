import { describe, expect, it } from 'vitest'
import { KnownAddresses } from '../../../../lib/cluster/discovery/known-addresses.ts'

const LOOPBACK = ['127.0.0.1:22', 'localhost:22', '[::1]:22', '0.0.0.0:22', '[::]:22', '[::ffff:127.0.0.1]:22']
const LINK_LOCAL = ['169.254.169.254:80', '[fe80::1]:80']

describe('an address from the record of another member', () => {
  it('is dialled if it is loopback or link-local only by a member that has met others there', () => {
    const known = new KnownAddresses()
    known.answered('10.0.0.1:7700', 'self')
    const heard = [...LOOPBACK, ...LINK_LOCAL, '10.0.0.2:7700', 'cache-2:7700', '[fd00::2]:7700']
    expect(known.worthDialling(heard, false)).toEqual(['10.0.0.2:7700', 'cache-2:7700', '[fd00::2]:7700'])
    known.answered('localhost:7700', 'a')
    expect(known.worthDialling([...LOOPBACK, ...LINK_LOCAL], false)).toEqual(LOOPBACK)
    known.answered('169.254.1.1:7700', 'b')
    expect(known.worthDialling([...LOOPBACK, ...LINK_LOCAL], false)).toEqual([...LOOPBACK, ...LINK_LOCAL])
  })

  it('of a member that has departed is dialled only if a member has answered there', () => {
    const known = new KnownAddresses()
    known.answered('a:1', 'a')
    expect(known.worthDialling(['a:1', 'a:2'], true)).toEqual(['a:1'])
  })
})

it('the addresses with the latest answers are known, and at most 4,096', () => {
  const known = new KnownAddresses()
  for (let i = 0; i < 5_000; i++) {
    known.answered(`host:${i}`, `peer-${i}`)
    known.answered('seed:1', 'seed')
  }
  const peers = ['host:0', 'host:4999', 'seed:1'].map(address => known.peerAt(address))
  expect(peers).toEqual([undefined, 'peer-4999', 'seed'])
})
