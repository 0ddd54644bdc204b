/**
 * Limits the connections that have not authenticated yet. Each has a fixed deadline, whatever it sends. Their number is
 * capped, and a new one evicts the oldest, so they cannot lock other clients out.
 */
import type { Socket } from 'node:net'

const UNAUTHENTICATED_MAX = 256
const PASSWORD_MS_MAX = 10_000

export class UnauthenticatedClients {
  readonly #waiting = new Map<Socket, NodeJS.Timeout>()

  enter(socket: Socket): void {
    const [oldest] = this.#waiting.keys()
    if (oldest !== undefined && this.#waiting.size >= UNAUTHENTICATED_MAX) this.#refuse(oldest)
    this.#waiting.set(
      socket,
      setTimeout(() => this.#refuse(socket), PASSWORD_MS_MAX)
    )
    socket.once('close', () => this.#leave(socket))
  }

  admit(client: Socket): void {
    for (const socket of this.#waiting.keys()) if (isSame(socket, client)) this.#leave(socket)
  }

  #refuse(socket: Socket): void {
    this.#leave(socket)
    socket.destroy()
  }

  #leave(socket: Socket): void {
    clearTimeout(this.#waiting.get(socket))
    this.#waiting.delete(socket)
  }
}

/** With TLS, `admit` gets the TLS socket and `enter` the raw one. They are matched by their remote address. */
function isSame(a: Socket, b: Socket): boolean {
  return a === b || (a.remotePort !== undefined && a.remotePort === b.remotePort && a.remoteAddress === b.remoteAddress)
}
