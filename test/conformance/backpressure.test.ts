import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { afterEach, describe, expect, test } from 'vitest'
import { libp2pAdapters } from '../../lib/adapters/libp2p/transport.ts'
import { meshKeys } from '../../lib/adapters/mesh-keys.ts'
import type { Lane, LinkEvents } from '../../lib/base/ports/transport.ts'
import { freezingProxy } from './freezing-proxy.ts'
import { throwingLog } from './libp2p-world.ts'
import { settleInRealTime as settle } from './settle.ts'

/** A peer may stop reading, like a stopped process. Then only the write budget of its link waits in memory. */
const MIB = 1024 * 1024
const BUDGET_BYTES = 8 * MIB
/** Additional memory for the socket, for encryption and for the test runner. */
const SLACK_BYTES = 4 * MIB
const TURNS = 2_000

const cleanups: (() => unknown)[] = []

afterEach(async () => {
  for (const end of cleanups.splice(0).reverse()) await end()
})

class RecordedEvents implements LinkEvents {
  readonly numbers: Record<Lane, number[]> = { data: [], bulk: [] }
  downs = 0
  drains = 0
  onUp(): void {}
  onDown(): void {
    this.downs++
  }
  onFrame(_peer: string, lane: Lane, frame: Uint8Array): void {
    this.numbers[lane].push(new DataView(frame.buffer, frame.byteOffset).getUint32(0))
  }
  onDrain(): void {
    this.drains++
  }
}

async function member() {
  const keys = await meshKeys('stall', [])
  const { transport } = await libp2pAdapters({ keys, listen: '127.0.0.1:0', log: throwingLog })
  cleanups.push(() => transport.stop())
  const events = new RecordedEvents()
  const [address] = await transport.start(events)
  return { transport, events, address: address! }
}

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

function heldBytes(): number {
  collectGarbage()
  const { heapUsed, external } = process.memoryUsage()
  return heapUsed + external
}

describe('a member whose peer does not read', () => {
  for (const [lane, frameBytes] of [
    ['data', 100],
    ['data', 60_000],
    ['bulk', MIB]
  ] as const)
    test(`refuses frames of ${frameBytes} bytes on ${lane} beyond the budget, and loses none`, async () => {
      const a = await member()
      const b = await member()
      const proxy = await freezingProxy(b.address)
      cleanups.push(proxy.end)
      const peer = await a.transport.connect(proxy.address)
      a.transport.send(peer, lane, new Uint8Array(4))
      await settle(() => b.events.numbers[lane].length === 1, 'the first frame')
      proxy.stall()
      const before = heldBytes()
      let accepted = 0
      let refusals = 0
      // A refused frame is sent again. A new one would add to the measured memory.
      let frame = numbered(1, frameBytes)
      for (let turn = 0; turn < TURNS; turn++) {
        while (a.transport.send(peer, lane, frame)) frame = numbered(++accepted + 1, frameBytes)
        refusals++
        await new Promise(resolve => setImmediate(resolve))
      }
      expect(refusals).toBe(TURNS)
      expect(accepted * frameBytes).toBeGreaterThan(BUDGET_BYTES - MIB)
      // V8 frees the memory of buffers in another thread, which comes late on a busy machine.
      await settle(() => heldBytes() - before < BUDGET_BYTES + SLACK_BYTES, 'the memory within the budget')
      expect([a.events.downs, a.events.drains]).toEqual([0, 0])
      proxy.stall(false)
      await settle(() => b.events.numbers[lane].length === accepted + 1, 'all accepted frames')
      expect(b.events.numbers[lane]).toEqual(Array.from({ length: accepted + 1 }, (_, i) => i))
      expect(a.events.drains).toBeGreaterThan(0)
    })
})

function numbered(number: number, bytes: number): Uint8Array {
  const frame = new Uint8Array(bytes)
  new DataView(frame.buffer).setUint32(0, number)
  return frame
}
