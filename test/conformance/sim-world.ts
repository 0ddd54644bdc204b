/** Runs the conformance suites in the simulator. The guarantees are the same, in virtual time. */
import { turn } from '../../lib/adapters/node-runtime.ts'
import type { PubSub } from '../../lib/base/ports/pubsub.ts'
import type { Transport } from '../../lib/base/ports/transport.ts'
import { Network } from '../../lib/sim/network.ts'
import { Process, seededRandom, World } from '../../lib/sim/world.ts'
import type { Settle } from './settle.ts'
import type { TransportInit, TransportWorld } from './transport.suite.ts'

const VIRTUAL_MS_MAX = 60_000
const STEP_MS = 1

const FAULTS = {
  delayMsMin: 0.2,
  delayMsMax: 2,
  loss: 0.01,
  gossipLoss: 0,
  gossipDuplication: 0,
  betweenRegionsMs: 0,
  bytesPerSecond: 200_000_000
}

export function settleInVirtualTime(world: World): Settle {
  return async (condition, description) => {
    for (let passedMs = 0; passedMs < VIRTUAL_MS_MAX; passedMs += STEP_MS) {
      await turn()
      if (condition()) return
      await world.run(STEP_MS)
    }
    throw new Error(`did not happen within ${VIRTUAL_MS_MAX} ms of virtual time: ${description}`)
  }
}

export class SimWorld implements TransportWorld {
  readonly world = new World(turn)
  readonly network = new Network(this.world, seededRandom('conformance'), FAULTS)
  readonly settle = settleInVirtualTime(this.world)
  #members = 0

  nowMs(): number {
    return this.world.nowMs
  }

  async make(init: TransportInit): Promise<Transport> {
    return (await this.makeBoth(init)).transport
  }

  async makeBoth({ mesh, secrets, listen }: TransportInit): Promise<{ transport: Transport; pubsub: PubSub }> {
    const name = `member-${this.#members++}`
    const process = new Process(name, 0)
    const realms = secrets.length === 0 ? [`${mesh} open`] : secrets.map(secret => `${mesh} ${secret}`)
    const address = listen ? `${name}:7700` : undefined
    const transport = this.network.transport(process, name, address, realms)
    return { transport, pubsub: this.network.pubsub(process, name) }
  }

  async deadAddress(): Promise<string> {
    return 'nobody:7700'
  }

  async silentAddress(): Promise<string> {
    const process = new Process('silent', 0)
    await this.network
      .transport(process, 'silent', 'silent:7700')
      .start({ onUp: () => {}, onDown: () => {}, onFrame: () => {}, onDrain: () => {} })
    process.paused = true
    return 'silent:7700'
  }

  async end(): Promise<void> {}
}
