/** The process that all delayed connections pass through. Its CPU time is in no figure. `network.ts` controls it. */
import { FarProxy } from '../far-proxy.ts'
import { DelayLine } from './delay-line.ts'

export type RouterOrder =
  { readonly do: 'open' | 'close'; readonly port: number } | { readonly do: 'delay'; readonly oneWayMs: number }

const line = new DelayLine()
/** By the port of the server behind it. */
const proxies = new Map<number, FarProxy>()

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())
process.on('message', async (order: RouterOrder) => process.send?.((await perform(order)) ?? { done: true }))
process.send?.({ started: true })

async function perform(order: RouterOrder): Promise<unknown> {
  switch (order.do) {
    case 'open':
      return open(order.port)
    case 'close':
      proxies.get(order.port)?.end()
      return proxies.delete(order.port)
    case 'delay':
      line.delayMs = order.oneWayMs
      return undefined
  }
}

async function open(port: number): Promise<number> {
  const proxy = await FarProxy.to(port, deliver => line.add(deliver))
  proxies.set(port, proxy)
  return proxy.port
}
