import { libp2pAdapters } from '../../lib/adapters/libp2p/transport.ts'
import { meshKeys } from '../../lib/adapters/mesh-keys.ts'
import { noLog } from '../../lib/base/ports/runtime.ts'

/** `libp2p-transport.test.ts` runs this in another process, which must exit soon afterwards. */
export async function startMeetAndStop(): Promise<void> {
  const keys = await meshKeys('exit', [])
  const make = () => libp2pAdapters({ keys, listen: '127.0.0.1:0', log: noLog })
  const a = await make()
  const b = await make()
  const noEvents = { onUp: () => {}, onDown: () => {}, onFrame: () => {}, onDrain: () => {} }
  const [address] = await a.transport.start(noEvents)
  await b.transport.start(noEvents)
  b.pubsub.subscribe('topic', () => {})
  if (address === undefined) throw new Error('the member does not listen')
  await b.transport.connect(address)
  await Promise.all([a.transport.stop(), b.transport.stop()])
}
