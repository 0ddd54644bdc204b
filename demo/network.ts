/**
 * Splits the network between processes of one machine. Each process refuses connections to the members on the other
 * side, and closes those that it has. The other side does the same, so nothing gets through.
 */
import { Socket } from 'node:net'

/** The connections that this process has opened, with the port of the other end. */
const opened = new Map<Socket, number>()
let unreachable: readonly number[] = []

const connect = Socket.prototype.connect
Socket.prototype.connect = function (this: Socket, ...args: unknown[]): Socket {
  Reflect.apply(connect, this, args)
  // `net.connect` passes its options within a list.
  const { port, path } = args.flat()[0] as { port?: number | string; path?: string }
  // Processes on one machine prefer socket files, which have no port to block. Refusing them forces a fallback to TCP.
  if (path !== undefined) return this.destroy(new Error('the demo can split only connections with ports'))
  opened.set(this, Number(port))
  this.once('close', () => opened.delete(this))
  closeIfCutOff(this, Number(port))
  return this
} as typeof connect

/** From now on, this process does not reach members that listen on these ports. An empty list heals the network. */
export function cutOff(ports: readonly number[]): void {
  unreachable = ports
  for (const [socket, port] of opened) closeIfCutOff(socket, port)
}

function closeIfCutOff(socket: Socket, port: number): void {
  if (unreachable.includes(port)) socket.destroy(new Error(`port ${port} is on the other side of the split network`))
}
