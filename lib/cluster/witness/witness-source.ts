/**
 * The hosts that a witness leads to, for the choice of the announced address (`routed-address.ts`). That choice comes
 * before there is a member, so each query opens a connection of its own.
 */
import { orAborted } from '../../base/async.ts'
import { formatAddress } from '../../base/ports/address.ts'
import type { DiscoverySource } from '../../base/ports/discovery.ts'
import type { Witness } from '../../base/ports/witness.ts'
import { addressesIn } from './witness-rows.ts'

/** Only the host of an address is used. */
const ANY_PORT = 1

/** Finds the members that the witness lists, or else its database. */
export function witnessSource(witness: Witness, mesh: string, region: string): DiscoverySource {
  return {
    name: 'witness',
    async find({ signal }) {
      const connection = await witness.connect({ mesh, region })
      try {
        const addresses = addressesIn(await orAborted(signal, () => connection.read()))
        const { host } = connection
        return addresses.length > 0 || host === undefined ? addresses : [formatAddress(host, ANY_PORT)]
      } finally {
        await connection.close()
      }
    }
  }
}
