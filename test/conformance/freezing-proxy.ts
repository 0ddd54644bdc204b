import { connect, type Socket } from 'node:net'
import type { Address } from '../../lib/base/ports/transport.ts'
import { listenOnLoopback } from './loopback.ts'

export interface FreezingProxy {
  readonly address: Address
  readonly sockets: readonly Socket[]
  /** Acts like a pulled cable, also for new connections, until `freeze(false)`. */
  freeze(value?: boolean): void
  /** Reads nothing until `stall(false)`. So first the buffers of the kernel fill, then the sender's. */
  stall(value?: boolean): void
  /** Acts like a killed process. */
  cut(): void
  end(): void
}

/** Passes bytes on to the target. */
export async function freezingProxy(target: Address): Promise<FreezingProxy> {
  const [host, port] = target.split(':')
  const sockets: Socket[] = []
  let isFrozen = false
  let isStalled = false
  const pass = (from: Socket, to: Socket): void => {
    sockets.push(from)
    // The tests destroy sockets on purpose.
    from.on('error', () => {})
    from.on('data', data => {
      if (isFrozen || to.write(data)) return
      from.pause()
      to.once('drain', () => {
        if (!isStalled) from.resume()
      })
    })
    from.on('close', () => {
      if (!isFrozen) to.destroy()
    })
  }
  const { address, end } = await listenOnLoopback(client => {
    const upstream = connect(Number(port), host)
    pass(client, upstream)
    pass(upstream, client)
  })
  const cut = () => {
    for (const socket of sockets) socket.destroy()
  }
  return {
    address: `${address.host}:${address.port}`,
    sockets,
    freeze: (value = true) => {
      isFrozen = value
    },
    stall(value = true) {
      isStalled = value
      for (const socket of sockets) {
        if (value) socket.pause()
        else socket.resume()
      }
    },
    cut,
    end() {
      cut()
      end()
    }
  }
}
