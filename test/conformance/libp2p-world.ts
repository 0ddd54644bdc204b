import { randomInt } from 'node:crypto'
import { createServer, type Socket } from 'node:net'
import { libp2pAdapters } from '../../lib/adapters/libp2p/transport.ts'
import { meshKeys } from '../../lib/adapters/mesh-keys.ts'
import type { PubSub } from '../../lib/base/ports/pubsub.ts'
import { type Logger, noLog } from '../../lib/base/ports/runtime.ts'
import type { Address, Transport } from '../../lib/base/ports/transport.ts'
import { listenOnLoopback } from './loopback.ts'
import { settleInRealTime } from './settle.ts'
import type { TransportInit, TransportWorld } from './transport.suite.ts'

/** Real sockets, on the loopback of this machine only. */
export async function libp2pWorld(): Promise<TransportWorld> {
  const sockets: Socket[] = []
  const silent = await listenOnLoopback(socket => sockets.push(socket))
  return {
    settle: settleInRealTime,
    nowMs: () => performance.now(),
    make: async init => (await adapters(init)).transport,
    deadAddress: freeAddress,
    silentAddress: async () => `127.0.0.1:${silent.address.port}`,
    end: async () => {
      for (const socket of sockets) socket.destroy()
      silent.end()
    }
  }
}

/** Throws when an error is logged. So a test fails if a listener or an adapter has thrown. */
export const throwingLog: Logger = {
  ...noLog,
  error(details, message) {
    throw new Error(`${message}: ${JSON.stringify(details)}`)
  }
}

export async function adapters(init: TransportInit): Promise<{ transport: Transport; pubsub: PubSub }> {
  const { mesh, secrets, listen } = init
  const keys = await meshKeys(mesh, secrets)
  return libp2pAdapters({ keys, listen: listen ? '127.0.0.1:0' : false, log: throwingLog })
}

/**
 * A free address. Its port lies below those that the system gives to other processes, so none of them takes it
 * meanwhile.
 */
export async function freeAddress(): Promise<Address> {
  const port = 20_000 + randomInt(12_000)
  const server = createServer()
  const isFree = await new Promise<boolean>(resolve => {
    server.once('error', () => resolve(false))
    server.listen(port, '127.0.0.1', () => resolve(true))
  })
  if (!isFree) return freeAddress()
  await new Promise(resolve => server.close(resolve))
  return `127.0.0.1:${port}`
}
