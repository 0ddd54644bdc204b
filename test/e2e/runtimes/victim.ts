/** A transport in a process of its own, for `attacks.test.ts`. */
import { libp2pAdapters } from '../../../lib/adapters/libp2p/transport.ts'
import { meshKeys } from '../../../lib/adapters/mesh-keys.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import type { LinkEvents } from '../../../lib/base/ports/transport.ts'
import { answerCalls } from './answer-calls.ts'

const { transport } = await libp2pAdapters({
  keys: await meshKeys('shop', ['secret']),
  listen: '127.0.0.1:0',
  log: noLog
})
const [address] = await transport.start(new Proxy({} as LinkEvents, { get: () => () => {} }))

const calls = {
  port: () => Number(address?.split(':')[1]),
  dial: (port: number) => transport.connect(`127.0.0.1:${port}`)
}
export type VictimCalls = typeof calls
answerCalls(calls)
