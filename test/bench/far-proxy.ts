/** A TCP proxy that delays the bytes in both directions, as if the server were far away. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'

/** Calls `deliver` after the one-way delay. Deliveries keep their order. */
export type Delay = (deliver: () => void) => void

export class FarProxy {
  bytes = 0
  /** Like a broken cable: nothing arrives, and nobody is told. */
  isCut = false
  readonly #sockets = new Set<Socket>()
  readonly #server: Server

  private constructor(port: number, delay: Delay) {
    this.#server = createServer(client => {
      const member = connect(port, '127.0.0.1')
      this.#pass(client, member, delay)
      this.#pass(member, client, delay)
    })
  }

  static async to(port: number, delay: Delay): Promise<FarProxy> {
    const proxy = new FarProxy(port, delay)
    await once(proxy.#server.listen(0, '127.0.0.1'), 'listening')
    return proxy
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port
  }

  get address(): string {
    return `127.0.0.1:${this.port}`
  }

  end(): void {
    this.#server.close()
    for (const socket of this.#sockets) socket.destroy()
  }

  #pass(from: Socket, to: Socket, delay: Delay): void {
    this.#sockets.add(from)
    from.setNoDelay(true)
    // Members close their links as they like.
    from.on('error', () => {})
    from.on('data', data => {
      this.bytes += data.length
      if (!this.isCut) delay(() => to.write(data))
    })
    from.on('close', () => {
      this.#sockets.delete(from)
      delay(() => to.destroy())
    })
  }
}
