/** The Redis protocol for one connection: parses bytes into requests, runs them, and encodes the replies. */
import type { Socket } from 'node:net'
import type { Backlog } from '../server/backlog.ts'
import { Connection, type Conversation, type Output, PIECE_BYTES } from '../server/connection.ts'
import type { Client } from '../server/listen.ts'
import type { Use } from '../server/pipeline.ts'
import { isRead } from './commands.ts'
import { ClientSession } from './execute.ts'
import { LargeMessage, limited, memoryOf, type Reply, refusalOf, Written, wireOf } from './replies.ts'
import { type RequestLimits, RequestReader } from './requests.ts'
import type { Answer, Databases, Request, Session } from './session.ts'

/** The limits for an authenticated client. A larger request, or its reply, would block the event loop. */
const AUTHENTICATED: RequestLimits = { argumentsMax: 2 ** 16, bytesMax: 15 * 1024 ** 2, beyond: 'invalid' }
/** The client has not given the password yet. */
const UNAUTHENTICATED: RequestLimits = { argumentsMax: 10, bytesMax: 16 * 1024, beyond: 'unauthenticated' }

/** Serves a new client. `admit` is called when it has given the password. */
export function serve(socket: Socket, databases: Databases, backlog: Backlog, admit: () => void): Client {
  const address = `${socket.remoteAddress ?? 'unix'}:${socket.remotePort ?? 0}`
  const session: Session = new ClientSession(
    databases,
    address,
    message => connection.push(message),
    trouble => connection.cutOff(trouble)
  )
  const connection = new Connection(socket, new RedisConversation(session, admit), backlog)
  databases.clients.add(session)
  socket.on('end', () => databases.waiters.dismiss(session))
  socket.on('close', () => {
    databases.waiters.dismiss(session)
    databases.clients.delete(session)
    databases.channels.remove(session)
  })
  return connection
}

class RedisConversation implements Conversation<Request, Reply> {
  readonly hasQuietCommands = false
  readonly refusalOf = refusalOf
  readonly bytesIn = memoryOf
  isDisconnected = false
  readonly #session: Session
  readonly #admit: () => void
  readonly #requests: RequestReader

  constructor(session: Session, admit: () => void) {
    this.#session = session
    this.#admit = admit
    this.#requests = new RequestReader(session.isAuthenticated ? AUTHENTICATED : UNAUTHENTICATED)
  }

  get hasQuit(): boolean {
    return this.#session.isLeaving
  }

  get isUnauthenticated(): boolean {
    return !this.#session.isAuthenticated
  }

  get awaitsMessages(): boolean {
    return this.#session.databases.channels.mayHaveMoreFor(this.#session)
  }

  get isBlocked(): boolean {
    return this.#session.databases.waiters.isBlocked(this.#session)
  }

  get heldBytes(): number {
    const session = this.#session
    return this.#requests.heldBytes + session.heldBytes + session.databases.waiters.heldBytesOf(session)
  }

  receive(piece: Buffer): void {
    this.#requests.push(piece)
  }

  next(): Request | undefined {
    return this.#requests.next()
  }

  useOf(request: Request): Use | undefined {
    return this.#session.useOf(request)
  }

  run(request: Request): Answer {
    // Reads of a disconnected client are skipped, except in a batch, where an invalid read must still abort the writes.
    if (this.isDisconnected && this.#session.batch === undefined && isRead(request)) return null
    const answer = this.#session.execute(request)
    if (this.#requests.limits === UNAUTHENTICATED && this.#session.isAuthenticated) {
      this.#requests.limits = AUTHENTICATED
      this.#admit()
    }
    return answer
  }

  write(reply: Reply, output: Output): void {
    if (reply instanceof LargeMessage) {
      output.write(reply.head)
      writeUncopied(reply.text, output)
    } else if (reply instanceof Uint8Array && reply.length >= PIECE_BYTES) writeUncopied(reply, output)
    else if (reply instanceof Written) output.write(reply.wire)
    else output.write(wireOf(this.#session.reported(limited(reply)), this.#session.protocol))
  }
}

/** Writes a bulk string. A socket keeps a reference to a buffer, whereas it would copy a string. */
function writeUncopied(bytes: Uint8Array, output: Output): void {
  for (const part of [`$${bytes.length}\r\n`, bytes, '\r\n']) output.write(part)
}
