/** One member dials another one through a third. All have their socket files in the folder of the argument. */
import { libp2pAdapters } from '../../lib/adapters/libp2p/transport.ts'
import { meshKeys } from '../../lib/adapters/mesh-keys.ts'
import { noLog } from '../../lib/base/ports/runtime.ts'
import type { Address, LinkEvents } from '../../lib/base/ports/transport.ts'

const init = {
  keys: await meshKeys('relayed', []),
  socketDirectory: process.argv[2],
  listen: '127.0.0.1:0',
  log: noLog
}
const noEvents = new Proxy({} as LinkEvents, { get: () => () => {} })

async function start() {
  const { transport } = await libp2pAdapters(init)
  const [address] = await transport.start(noEvents)
  return { transport, address: address as Address }
}

const [dialer, relay, listener] = await Promise.all([start(), start(), start()])
await dialer.transport.connect(relay.address)
await relay.transport.connect(listener.address)
await dialer.transport.connectThrough(relay.transport.self, listener.transport.self).catch(() => console.log('refused'))
for (const { transport } of [dialer, relay, listener]) await transport.stop()
