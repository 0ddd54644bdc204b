/** Makes a simulated member a client (`listen: false`), which the options of a cluster cannot. */
import { onTestFinished, vi } from 'vitest'
import { SimTransport } from '../../lib/sim/network.ts'

/** The members tell no address until the test ends. Give them weight 0, and leave them out of the seeds. */
export function makeClient(...indexes: number[]): void {
  const { start } = SimTransport.prototype
  const spy = vi.spyOn(SimTransport.prototype, 'start').mockImplementation(async function (this: SimTransport, links) {
    const addresses = await start.call(this, links)
    return indexes.some(index => this.self === `member-${index}`) ? [] : addresses
  })
  onTestFinished(() => spy.mockRestore())
}
