/**
 * The socket of one client: requests in, replies out, in the same order.
 *
 *   bytes ─▶ request ─▶ does a command under way use the same key? ─ no ─▶ run it ─▶ reply, when all before it are out
 *                                                                  └ yes ─▶ first wait until all are done
 *
 * A client may send many commands before it reads a reply. They run at the same time, so that each member of the mesh is
 * asked once for all of them. Two reads of a key may run together, but a write runs alone with its key.
 *
 * A client that sends and does not read is not read either. Large replies wait as values, and few of them at a time.
 */
import type { Socket } from 'node:net'
import { commandNameOf, keyUseOf } from './commands.ts'
import { ClientSession } from './execute.ts'
import { type Client, isCutOff } from './listen.ts'
import { bytesIn, limited, type Reply, refusalOf, wireOf } from './replies.ts'
import { type RequestLimits, RequestReader } from './requests.ts'
import type { Answer, Databases, Request } from './session.ts'
import { Turns } from './turns.ts'

/** A request with more would hold up the process, and so would its reply. */
const KNOWN: RequestLimits = { argumentsMax: 2 ** 16, bytesMax: 15 * 1024 ** 2, beyond: 'invalid' }
/** The client has not given the password yet. */
const STRANGER: RequestLimits = { argumentsMax: 10, bytesMax: 16 * 1024, beyond: 'unauthenticated' }
/** Commands under way. */
const PENDING_MAX = 1_024
/** Keys are remembered until no command is under way. A busy client may never get there by itself. */
const KEYS_MAX = 16_384
/** Bytes that the client has not read yet. */
const UNREAD_BYTES_MAX = 1024 ** 2
/** Bytes of replies that wait for one before them. */
const WAITING_BYTES_MAX = 16 * 1024 ** 2
/** Bytes of messages from channels that the client has not read yet, and their number. */
const UNHEARD_BYTES_MAX = 32 * 1024 ** 2
const UNHEARD_MAX = 2 ** 16
const PIECE_BYTES = 64 * 1024

/** The reply of a command, or a message. It waits for those before it, and for a client that reads. */
interface Waiting {
  /** Undefined while the command is under way. */
  reply: Reply | undefined
  bytes: number
  /** A read whose reply found no room. It runs again when all before it are out. */
  repeat: (() => void) | undefined
}

export class Connection implements Client {
  readonly #socket: Socket
  /** The client has given the password. */
  readonly #admit: () => void
  readonly #session: ClientSession
  readonly #requests: RequestReader
  readonly #waiting: Waiting[] = []
  #waitingBytes = 0
  /** The hashed keys of the commands under way, and whether one of them writes the key. */
  readonly #keys = new Map<number, boolean>()
  #pending = 0
  /** A command without keys is under way. */
  #isAlone = false
  #isServing = false
  #isFlushing = false
  #isDoorClosing = false
  #unsent = ''
  /** Ends the wait of `#serve`. */
  #wake: (() => void) | undefined

  constructor(socket: Socket, databases: Databases, admit: () => void) {
    this.#socket = socket
    this.#admit = admit
    this.#session = new ClientSession(
      databases,
      `${socket.remoteAddress ?? 'unix'}:${socket.remotePort ?? 0}`,
      message => this.#push(message)
    )
    this.#requests = new RequestReader(this.#session.isAuthenticated ? KNOWN : STRANGER)
    databases.clients.add(this.#session)
    socket.on('data', piece => {
      if (this.#session.isLeaving) return
      this.#requests.push(piece)
      // The next command waits for others. Then the rest stays in the socket.
      if (this.#isServing) socket.pause()
      else void this.#serve()
    })
    socket.on('drain', () => this.#sendReady())
    socket.on('end', () => this.#flushSoon())
    socket.on('close', () => {
      this.#sendReady()
      databases.clients.delete(this.#session)
      databases.channels.update(this.#session, this.#session.channels)
    })
  }

  end(): void {
    this.#isDoorClosing = true
    this.#session.isLeaving = true
    this.#flushSoon()
  }

  async #serve(): Promise<void> {
    this.#isServing = true
    const turns = new Turns()
    try {
      for (let request = this.#next(); request !== undefined; request = this.#next()) {
        if (turns.isOver) await turns.next()
        const name = commandNameOf(request[0] as Buffer)
        if (this.#mustWait(name, request)) await this.#untilIdle()
        this.#run(name, request)
      }
    } catch (error) {
      // The rest of the stream cannot be read any more.
      this.#send(refusalOf(error))
      this.#session.isLeaving = true
    }
    this.#isServing = false
    this.#socket.resume()
    this.#flushSoon()
  }

  #next(): Request | undefined {
    return this.#session.isLeaving || isCutOff(this.#socket) ? undefined : this.#requests.next()
  }

  #mustWait(name: string, request: Request): boolean {
    if (this.#isBehind || (this.#pending === 0 && this.#waiting.length > 0)) return true
    if (this.#pending === 0) return false
    const use = keyUseOf(name, request)
    if (this.#isAlone || this.#pending >= PENDING_MAX || this.#keys.size >= KEYS_MAX || use === undefined) return true
    return use.keys.some(key => {
      const isWritten = this.#keys.get(key)
      return isWritten === true || (isWritten === false && use.isWrite)
    })
  }

  /** The client does not read as fast as it asks. */
  get #isBehind(): boolean {
    return !this.#socket.destroyed && this.#socket.writableLength > UNREAD_BYTES_MAX
  }

  async #untilIdle(): Promise<void> {
    while (this.#waiting.length > 0 || this.#socket.writableNeedDrain) {
      await new Promise<void>(resolve => {
        this.#wake = resolve
      })
    }
  }

  #run(name: string, request: Request): void {
    const answer = this.#session.execute(request, name)
    if (this.#requests.limits === STRANGER && this.#session.isAuthenticated) {
      this.#requests.limits = KNOWN
      this.#admit()
    }
    if (answer instanceof Promise) this.#await(answer, name, request)
    else this.#send(answer)
  }

  #await(answer: Promise<Reply>, name: string, request: Request): void {
    const use = keyUseOf(name, request)
    const waiting: Waiting = { reply: undefined, bytes: 0, repeat: undefined }
    this.#waiting.push(waiting)
    this.#pending++
    if (use === undefined) this.#isAlone = true
    else for (const key of use.keys) this.#keys.set(key, use.isWrite)
    const follow = (answer: Answer): void => {
      Promise.resolve(answer).then(onEnd, error => onEnd(refusalOf(error)))
    }
    const onEnd = (reply: Reply): void => {
      const bytes = bytesIn(reply)
      const hasRoom = waiting === this.#waiting[0] || this.#waitingBytes + bytes <= WAITING_BYTES_MAX
      if (!hasRoom && use?.isWrite === false) {
        waiting.repeat = () => follow(this.#session.execute(request, name))
        return
      }
      this.#fill(waiting, reply, bytes)
      if (--this.#pending === 0) {
        this.#isAlone = false
        this.#keys.clear()
      }
      this.#sendReady()
    }
    follow(answer)
  }

  /** A client that does not read its messages is cut off, because others go on publishing. */
  #push(message: Reply): void {
    const bytes = this.#socket.writableLength + this.#waitingBytes
    if (bytes > UNHEARD_BYTES_MAX || this.#waiting.length > UNHEARD_MAX) this.#socket.destroy()
    this.#flushSoon()
    this.#send(message)
  }

  #send(reply: Reply): void {
    if (this.#waiting.length === 0) this.#append(reply)
    else {
      const waiting: Waiting = { reply: undefined, bytes: 0, repeat: undefined }
      this.#waiting.push(waiting)
      this.#fill(waiting, reply, bytesIn(reply))
    }
  }

  #fill(waiting: Waiting, reply: Reply, bytes: number): void {
    waiting.reply = reply
    waiting.bytes = bytes
    this.#waitingBytes += bytes
  }

  /** Sends the first replies, as many as are here and as the client reads. */
  #sendReady(): void {
    this.#flushSoon()
    let first = this.#waiting[0]
    while (first?.reply !== undefined && !this.#isBehind) {
      this.#waiting.shift()
      this.#waitingBytes -= first.bytes
      this.#append(first.reply)
      first = this.#waiting[0]
    }
    if (first === undefined) this.#wake?.()
    if (first?.repeat === undefined || this.#isBehind) return
    const { repeat } = first
    first.repeat = undefined
    repeat()
  }

  #append(reply: Reply): void {
    if (reply instanceof Uint8Array && reply.length >= PIECE_BYTES) this.#sendLarge(reply)
    else this.#unsent += wireOf(limited(reply), this.#session.protocol)
    if (this.#unsent.length >= PIECE_BYTES) this.#flush()
  }

  /** A large value goes out as it is. As text it would be copied twice more. */
  #sendLarge(value: Uint8Array): void {
    this.#unsent += `$${value.length}\r\n`
    this.#flush()
    if (this.#socket.writable) this.#socket.write(value)
    this.#unsent = '\r\n'
  }

  /**
   * At the end of this turn, after the requests of all clients. The first reply wakes the process of the clients, which
   * takes longer than anything else here. So all others should find it awake.
   */
  #flushSoon(): void {
    if (this.#isFlushing) return
    this.#isFlushing = true
    setImmediate(() => {
      this.#isFlushing = false
      this.#flush()
    })
  }

  #flush(): void {
    if (this.#unsent !== '' && this.#socket.writable) this.#socket.write(this.#unsent, 'latin1')
    this.#unsent = ''
    const isOver = this.#session.isLeaving || this.#socket.readableEnded
    if (!isOver || this.#waiting.length > 0 || this.#isServing) return
    // A closing door goes on reading, because a client whose write fails drops the replies that it has not read.
    if (this.#isDoorClosing) this.#socket.end()
    else this.#socket.destroySoon()
  }
}
