/** Counts the bytes between simulated members. */
import { vi } from 'vitest'
import { SimTransport } from '../../lib/sim/network.ts'
import type { Cluster } from '../../lib/testing.ts'

/** The bytes of all frames that are sent until the work is done. */
export async function bytesSentBy(t: Cluster, work: () => Promise<unknown>): Promise<number> {
  const { send } = SimTransport.prototype
  let bytes = 0
  const spy = vi.spyOn(SimTransport.prototype, 'send').mockImplementation(function (this: SimTransport, ...given) {
    bytes += given[2].length
    return send.apply(this, given)
  })
  await t.until(work()).finally(() => spy.mockRestore())
  return bytes
}
