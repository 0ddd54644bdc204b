/** Logs why a server has cut a client off. The client itself sees only that its connection has closed. */
import type { Server, Socket } from 'node:net'
import type { Mesh } from '../../index.ts'

const MESSAGES = {
  messages: 'has disconnected a subscriber with too many unread messages. Let it read faster, or publish less.',
  burst:
    'has dropped messages and disconnected their subscribers, because they came faster than it can pass them on. Publish less, or spread the subscribers over more servers.',
  gap: 'has disconnected its subscribers, because they may have missed messages. This process was frozen, cut off, or too slow for a publisher.',
  replies: 'has disconnected a client with too many unread replies. Use shorter pipelines, or smaller values.',
  requests:
    'has disconnected a client with too many waiting arguments or subscriptions. Use shorter batches, smaller values, or fewer channels.',
  clients:
    'has refused a client, because too many clients are connected, or have disconnected while their commands wait. Use smaller pools, or more servers.',
  accept: 'cannot accept a client. Check the free memory, and the limit of open files.'
} as const

export type DisconnectReason = keyof typeof MESSAGES

/** The server closes a socket with this error. */
export class CutOff extends Error {
  readonly trouble: DisconnectReason

  constructor(trouble: DisconnectReason) {
    super(`The protocol server ${MESSAGES[trouble]}`)
    this.trouble = trouble
  }
}

/** Clients reconnect at once, so each kind of trouble is logged only once a minute. */
export function warnOfTroubles(mesh: Pick<Mesh, 'warn'>, server: Server, address: string): void {
  const warn = (trouble: DisconnectReason, detail: string | undefined): void => {
    const message = `The protocol server at ${address} ${MESSAGES[trouble]}${detail ? ` (${detail})` : ''}`
    mesh.warn('CACHEMESH_SERVER', message, `${trouble} at ${address}`)
  }
  const watch = (socket: Socket): void => {
    // Read the address now, because a closed socket has none.
    const { remoteAddress } = socket
    socket.on('error', error => {
      if (error instanceof CutOff) warn(error.trouble, remoteAddress)
    })
  }
  server.on('connection', watch).on('secureConnection', watch)
  server.on('drop', client => warn('clients', client?.remoteAddress))
  server.on('error', error => warn('accept', error.message))
}
