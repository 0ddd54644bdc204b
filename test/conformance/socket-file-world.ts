/** Members of one host and one user, which connect by socket files. */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { libp2pAdapters } from '../../lib/adapters/libp2p/transport.ts'
import { meshKeys } from '../../lib/adapters/mesh-keys.ts'
import type { PubSub } from '../../lib/base/ports/pubsub.ts'
import type { Transport } from '../../lib/base/ports/transport.ts'
import { libp2pWorld, throwingLog } from './libp2p-world.ts'
import type { TransportInit, TransportWorld } from './transport.suite.ts'

/** Members listen on 127.0.0.1 and announce this host. So nobody can reach them by TCP. */
export const ELSEWHERE = '127.255.255.254'

export interface SocketFileWorld extends TransportWorld {
  makeBoth(init: TransportInit): Promise<{ transport: Transport; pubsub: PubSub }>
}

export async function socketFileWorld(): Promise<SocketFileWorld> {
  const world = await libp2pWorld()
  const socketDirectory = await mkdtemp(join(tmpdir(), 'cachemesh-test-'))
  const makeBoth = async ({ mesh, secrets, listen }: TransportInit) => {
    const keys = await meshKeys(mesh, secrets)
    const where = listen ? ({ listen: '127.0.0.1:0', announce: [ELSEWHERE] } as const) : ({ listen: false } as const)
    return libp2pAdapters({ ...where, keys, socketDirectory, log: throwingLog })
  }
  return {
    ...world,
    makeBoth,
    make: async init => (await makeBoth(init)).transport,
    async end() {
      await world.end()
      await rm(socketDirectory, { recursive: true })
    }
  }
}
