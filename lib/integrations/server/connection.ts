/**
 * The socket of one client, whatever its protocol.
 *
 *   bytes ─▶ conversation ─▶ commands ─▶ pipeline ─▶ replies ─▶ conversation ─▶ bytes, once in each turn
 *
 * Many clients write a whole pipeline before they read. So the server reads ahead while their replies wait, up to a
 * limit.
 */
import type { Socket } from 'node:net'
import { admission } from './admission.ts'
import type { Backlog, Reader } from './backlog.ts'
import type { Client } from './listen.ts'
import { Pipeline, type Receiver, type Runner } from './pipeline.ts'
import { CutOff, type Trouble } from './warnings.ts'

/** Bytes that the client has not read yet. */
const UNREAD_BYTES_MAX = 1024 ** 2
/** Bytes of commands that the server reads while replies wait. Beyond that, both sides may wait for each other. */
const AHEAD_BYTES_MAX = 16 * 1024 ** 2
/** Such a deadlock ends after this time. Other clients have no deadline, because a slow reader looks idle with TLS. */
const STUCK_MS_MAX = 60_000
/** Bytes of messages from channels that the client has not read yet, and their number. */
const UNHEARD_BYTES_MAX = 32 * 1024 ** 2
const UNHEARD_MAX = 2 ** 16
/** So many bytes are worth a write of their own. */
export const PIECE_BYTES = 64 * 1024
/** Shorter strings wait for more while the socket is full, because each waiting write takes some hundred bytes. */
const WAITING_BYTES_MIN = 4 * 1024

/** The talk with one client, in the protocol of its server. */
export interface Conversation<Command, Reply> extends Runner<Command, Reply> {
  /** The client has said goodbye. The connection closes behind the last reply. */
  readonly isOver: boolean
  /** Clients may send without reading. They notice that a server has closed only when a write fails. */
  readonly hasQuietCommands: boolean
  /** The connection sets it when no reply can reach the client any more. Then reads need not run. */
  isDisconnected?: boolean
  /** The client has not given the password yet. */
  readonly isUnauthenticated?: boolean
  /** Messages of channels wait for a later turn, and some may be for this client. */
  readonly awaitsMessages?: boolean
  /** The memory of waiting requests and subscriptions. The bytes of values count with `VALUE_BYTE_WEIGHT`. */
  readonly heldBytes: number
  receive(piece: Buffer): void
  /** Undefined if the next command is not complete. Throws if the rest of the stream cannot be read. */
  next(): Command | undefined
  write(reply: Reply, output: Output): void
}

export interface Output {
  /** A string has one character for each byte. */
  write(part: string | Uint8Array): void
}

export class Connection<Command, Reply> implements Client, Output, Receiver<Reply>, Reader {
  isSubscriber = false
  readonly #backlog: Backlog
  readonly #socket: Socket
  readonly #conversation: Conversation<Command, Reply>
  readonly #pipeline: Pipeline<Command, Reply>
  #isServing = false
  #onServed: (() => void) | undefined
  #hasNewBytes = false
  #isFlushing = false
  #isUnreadable = false
  #isServerClosing = false
  #unsent = ''
  /** Bytes that have come since `serve` began. */
  #aheadBytes = 0

  constructor(socket: Socket, conversation: Conversation<Command, Reply>, backlog: Backlog) {
    this.#backlog = backlog
    this.#socket = socket
    this.#conversation = conversation
    this.#pipeline = new Pipeline(conversation, this)
    socket.on('data', piece => {
      if (this.#isEnding) return
      conversation.receive(piece)
      this.#hasNewBytes = true
      if (!this.#isServing) return void this.#serve()
      this.#aheadBytes += piece.length
      this.#countHeld()
      // The next command waits for others. Then the rest stays in the socket.
      if (!this.#readsAhead) socket.pause()
    })
    socket.setTimeout(STUCK_MS_MAX).on('timeout', () => {
      if (socket.writableLength > 0 && this.#isServing && this.#aheadBytes >= AHEAD_BYTES_MAX) this.cutOff('replies')
    })
    socket.on('drain', () => {
      this.#flush()
      this.#pipeline.advance()
    })
    socket.on('end', () => this.#flushSoon())
    socket.on('close', () => {
      conversation.isDisconnected = true
      this.#countHeld()
      this.#pipeline.advance()
    })
  }

  #countHeld(): void {
    this.#backlog.holds(this, this.#socket.destroyed ? 0 : this.#conversation.heldBytes)
  }

  end(): void {
    this.#isServerClosing = true
    this.#flushSoon()
  }

  untilServed(): Promise<void> {
    return new Promise(resolve => {
      // The commands of a client that is cut off never run. Unauthenticated clients must not lock others out.
      if (!this.#isServing || this.#isCutOff || this.#conversation.isUnauthenticated) resolve()
      else this.#onServed = resolve
    })
  }

  /** No more commands are read. */
  get #isEnding(): boolean {
    return this.#isServerClosing || this.#isUnreadable || this.#conversation.isOver
  }

  /** The client does not read as fast as it asks. One that is cut off stays behind, because it repeats its commands elsewhere. */
  get isBehind(): boolean {
    if (this.#socket.destroyed) return this.#isCutOff
    // Unauthenticated clients must not fill the backlog that all clients share.
    return this.#socket.writableLength > (this.#conversation.isUnauthenticated ? PIECE_BYTES : UNREAD_BYTES_MAX)
  }

  /** The server has closed the connection. If the client has, the writes that were received still run. */
  get #isCutOff(): boolean {
    const { destroyed, errored } = this.#socket
    return destroyed && (errored === null || errored instanceof CutOff)
  }

  /** A paused socket would not tell that a blocked client has gone. */
  get #readsAhead(): boolean {
    const { isBlocked = false, isUnauthenticated } = this.#conversation
    return (this.#socket.writableNeedDrain || isBlocked) && this.#aheadBytes < AHEAD_BYTES_MAX && !isUnauthenticated
  }

  async #serve(): Promise<void> {
    // The client may have unsubscribed.
    if (this.isSubscriber && this.unreadBytes === 0) this.isSubscriber = false
    this.#aheadBytes = 0
    this.#isServing = true
    try {
      // A socket that resumes emits several pieces in one turn. So one may come between the end of `take` and its `await`.
      while (this.#hasNewBytes) {
        if (this.#backlog.isFull) await this.#backlog.untilCapacity()
        // An unauthenticated client would lose its connection while its password waits in line (`unauthenticated.ts`).
        if (!this.#conversation.isUnauthenticated && !admission.enter()) await admission.wait()
        this.#hasNewBytes = false
        await this.#pipeline.take(() => this.#nextCommand())
        this.#countHeld()
      }
    } catch (error) {
      this.#isUnreadable = true
      this.#pipeline.push(this.#conversation.refusalOf(error))
    }
    this.#isServing = false
    this.#onServed?.()
    this.#socket.resume()
    this.#flushSoon()
  }

  /** While the backlog is full, `serve` has to come back for the remaining bytes. */
  #nextCommand(): Command | undefined {
    if (this.#isEnding) return undefined
    if (!this.#backlog.isFull) return this.#conversation.next()
    this.#hasNewBytes = true
    return undefined
  }

  /** Sends a message of a channel. A client that does not read them is cut off, because others go on publishing. */
  push(message: Reply): void {
    this.isSubscriber = true
    const bytes = this.#socket.writableLength + this.#pipeline.replyBytes
    if (bytes > UNHEARD_BYTES_MAX || this.#pipeline.length > UNHEARD_MAX) this.cutOff('messages')
    this.#pipeline.push(message)
  }

  get unreadBytes(): number {
    const { destroyed, writableLength } = this.#socket
    return destroyed || writableLength === 0 ? 0 : writableLength + this.#pipeline.replyBytes
  }

  mayHold(bytes: number): boolean {
    if (!this.isBehind) return true
    this.#backlog.grew(this, bytes)
    return !this.#backlog.isFull
  }

  cutOff(trouble: Trouble): void {
    if (!this.#socket.destroyed) this.#socket.destroy(new CutOff(trouble))
  }

  send(reply: Reply): void {
    this.#conversation.write(reply, this)
    this.#flushSoon()
  }

  write(part: string | Uint8Array): void {
    const isText = typeof part === 'string'
    if (isText) this.#unsent += part
    if (!isText || this.#unsent.length >= PIECE_BYTES) this.#flush()
    if (!isText) this.#toSocket(part)
  }

  #toSocket(part: string | Uint8Array): void {
    if (!this.#socket.writable) return
    // A joined string keeps all its pieces while it waits, and they take eight times its length.
    const mustWait = typeof part === 'string' && this.#socket.writableLength > 0
    this.#socket.write(mustWait ? Buffer.alloc(part.length, part, 'latin1') : part, 'latin1')
    // The event `close` comes only after the work of this turn.
    if (this.#socket.errored) this.#conversation.isDisconnected = true
    if (this.#socket.writableLength > 0) this.#backlog.grew(this, part.length)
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
      if (!this.#socket.writableNeedDrain || this.#unsent.length >= WAITING_BYTES_MIN) this.#flush()
      if (this.#readsAhead) this.#socket.resume()
      this.#closeIfDone()
    })
  }

  #flush(): void {
    if (this.#unsent !== '') this.#toSocket(this.#unsent)
    this.#unsent = ''
  }

  #closeIfDone(): void {
    const isOver = this.#isEnding || this.#socket.readableEnded
    if (!isOver || this.#pipeline.length > 0 || this.#isServing) return
    if (this.#isServerClosing && this.#conversation.awaitsMessages) return this.#flushSoon()
    this.#flush()
    // A closing server goes on reading, because a client whose write fails drops the replies that it has not read.
    if (this.#isServerClosing && !this.#conversation.hasQuietCommands) this.#socket.end()
    else this.#socket.destroySoon()
  }
}
