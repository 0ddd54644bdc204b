/** Ties a child process to the lifetime of the demo. `processes.ts` is the parent's side. */
import type { Server } from 'node:http'
import type { AddressInfo } from 'node:net'

// The channel to the demo closes when the demo exits, also if it crashes. That may happen before this line.
process.once('disconnect', () => process.exit())
if (!process.connected) process.exit()

// Ctrl-C reaches all processes of the terminal. The demo stops this one when it exits.
process.on('SIGINT', () => {})

/** Listens on any free port, and sends the address to the parent process. */
export function announce(server: Server): void {
  // Leave idle connections to the clients. If the server closed them too, a request could race with the close and fail.
  server.keepAliveTimeout = 0
  server.listen(0, '127.0.0.1', () => {
    const { port } = server.address() as AddressInfo
    process.send?.(`http://127.0.0.1:${port}`)
  })
}
