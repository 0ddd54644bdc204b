/** Passes the bytes of two regions on, as late as if they were far apart. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'

export class FarProxy {
  bytes = 0
  /** Like a broken cable: nothing arrives, and nobody is told. */
  isCut = false
  readonly #sockets = new Set<Socket>()
  readonly #server: Server

  private constructor(port: number, delayMs: number) {
    this.#server = createServer(client => {
      const member = connect(port, '127.0.0.1')
      this.#pass(client, member, delayMs)
      this.#pass(member, client, delayMs)
    })
  }

  static async to(port: number, delayMs: number): Promise<FarProxy> {
    const proxy = new FarProxy(port, delayMs)
    await once(proxy.#server.listen(0, '127.0.0.1'), 'listening')
    return proxy
  }

  get address(): string {
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`
  }

  end(): void {
    this.#server.close()
    for (const socket of this.#sockets) socket.destroy()
  }

  #pass(from: Socket, to: Socket, delayMs: number): void {
    this.#sockets.add(from)
    from.setNoDelay(true)
    // Members close their links as they like.
    from.on('error', () => {})
    from.on('data', data => {
      this.bytes += data.length
      if (!this.isCut) setTimeout(() => to.write(data), delayMs)
    })
    from.on('close', () => {
      this.#sockets.delete(from)
      setTimeout(() => to.destroy(), delayMs)
    })
  }
}
