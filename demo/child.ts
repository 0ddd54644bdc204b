/** The part of a child process that belongs to the demo. `processes.ts` has the other side. */
import type { Server } from 'node:http'
import type { AddressInfo } from 'node:net'

// The channel to the demo closes when the demo exits, also if it crashes. That may happen before this line.
process.once('disconnect', () => process.exit())
if (!process.connected) process.exit()

// Ctrl-C reaches all processes of the terminal. The demo stops this one when it exits.
process.on('SIGINT', () => {})

/** Lets the server listen on any free port, and tells the demo its address. */
export function announce(server: Server): void {
  // Clients close idle connections. If the server did so too, a request could meet a closing one and fail.
  server.keepAliveTimeout = 0
  server.listen(0, '127.0.0.1', () => {
    const { port } = server.address() as AddressInfo
    process.send?.(`http://127.0.0.1:${port}`)
  })
}
