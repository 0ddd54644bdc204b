/** Makes a simulated member a client (`listen: false`), which the options of a cluster cannot. */
import { onTestFinished, vi } from 'vitest'
import { SimTransport } from '../../lib/sim/network.ts'

/** The member tells no address until the test ends. Give it weight 0, and leave it out of the seeds. */
export function makeClient(index: number): void {
  const { start } = SimTransport.prototype
  const spy = vi.spyOn(SimTransport.prototype, 'start').mockImplementation(async function (this: SimTransport, links) {
    const addresses = await start.call(this, links)
    return this.self === `member-${index}` ? [] : addresses
  })
  onTestFinished(() => spy.mockRestore())
}
