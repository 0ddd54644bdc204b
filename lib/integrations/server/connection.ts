/**
 * Handles the socket of one client for any protocol: reading, backpressure, batched writes and closing.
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
import { CutOff, type DisconnectReason } from './warnings.ts'

/** With more unread bytes than this, a client is behind, and its pipeline pauses. */
const UNREAD_BYTES_MAX = 1024 ** 2
/** Maximum bytes of commands that the server reads ahead while replies wait. Beyond that, both sides may deadlock. */
const AHEAD_BYTES_MAX = 16 * 1024 ** 2
/** Such a deadlock ends after this time. Other clients have no deadline, because a slow reader looks idle with TLS. */
const STUCK_MS_MAX = 60_000
/** Limits on the unread Pub/Sub messages of a client, in bytes and in number. */
const UNREAD_MESSAGE_BYTES_MAX = 32 * 1024 ** 2
const UNREAD_MESSAGES_MAX = 2 ** 16
/** Output of this size is written at once, without waiting for the end of the turn. */
export const PIECE_BYTES = 64 * 1024
/** While the socket is full, shorter output is coalesced, because each queued write costs some hundred bytes. */
const WAITING_BYTES_MIN = 4 * 1024

/** The protocol-specific half of a connection: it parses commands, runs them, and encodes their replies. */
export interface Conversation<Command, Reply> extends Runner<Command, Reply> {
  /** The client has quit. The connection closes after the last reply. */
  readonly hasQuit: boolean
  /** True if clients may send without reading (`noreply`). They notice a closed server only when a write fails. */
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
  /** Bytes received since `#serve` began. */
  #aheadBytes = 0

  constructor(socket: Socket, conversation: Conversation<Command, Reply>, backlog: Backlog) {
    this.#backlog = backlog
    this.#socket = socket
    this.#conversation = conversation
    this.#pipeline = new Pipeline(conversation, this)
    socket.on('data', (piece: Buffer) => {
      if (this.#isEnding) return
      conversation.receive(piece)
      this.#hasNewBytes = true
      if (!this.#isServing) {
        void this.#serve()
        return
      }
      this.#aheadBytes += piece.length
      this.#countHeld()
      // The next command is waiting for earlier ones. Apply backpressure, unless the connection must read ahead.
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
    this.#backlog.setHeldBytes(this, this.#socket.destroyed ? 0 : this.#conversation.heldBytes)
  }

  end(): void {
    this.#isServerClosing = true
    this.#flushSoon()
  }

  untilServed(): Promise<void> {
    return new Promise(resolve => {
      // The commands of a client that is cut off never run. Unauthenticated clients are not waited for either, because
      // they could otherwise lock others out.
      if (!this.#isServing || this.#isCutOff || this.#conversation.isUnauthenticated) resolve()
      else this.#onServed = resolve
    })
  }

  /** No more commands are read. */
  get #isEnding(): boolean {
    return this.#isServerClosing || this.#isUnreadable || this.#conversation.hasQuit
  }

  /**
   * True if the client reads its replies too slowly. A client that was cut off stays behind for ever, so that its
   * commands never run here: it retries them at another server.
   */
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

  /**
   * True while replies wait or the client is blocked. A paused socket would not report a blocked client's disconnect.
   */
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
      // A resumed socket emits several chunks in one turn, so one may arrive between the end of `take` and its `await`.
      while (this.#hasNewBytes) {
        if (this.#backlog.isFull) await this.#backlog.untilCapacity()
        // An unauthenticated client skips the queue, or it could time out while its `AUTH` waits
        // (`unauthenticated.ts`).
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

  /** While the backlog is full, it returns nothing and sets `#hasNewBytes`, so that `#serve` retries later. */
  #nextCommand(): Command | undefined {
    if (this.#isEnding) return undefined
    if (!this.#backlog.isFull) return this.#conversation.next()
    this.#hasNewBytes = true
    return undefined
  }

  /**
   * Sends a Pub/Sub message. A client with too many unread ones is cut off, because publishers cannot be paused for it.
   */
  push(message: Reply): void {
    this.isSubscriber = true
    const bytes = this.#socket.writableLength + this.#pipeline.replyBytes
    if (bytes > UNREAD_MESSAGE_BYTES_MAX || this.#pipeline.length > UNREAD_MESSAGES_MAX) this.cutOff('messages')
    this.#pipeline.push(message)
  }

  get unreadBytes(): number {
    const { destroyed, writableLength } = this.#socket
    return destroyed || writableLength === 0 ? 0 : writableLength + this.#pipeline.replyBytes
  }

  mayHold(bytes: number): boolean {
    if (!this.isBehind) return true
    this.#backlog.addUnread(this, bytes)
    return !this.#backlog.isFull
  }

  cutOff(trouble: DisconnectReason): void {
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
    // A concatenated string keeps all its pieces while it is queued, which take eight times its length. A buffer does
    // not.
    const mustWait = typeof part === 'string' && this.#socket.writableLength > 0
    this.#socket.write(mustWait ? Buffer.alloc(part.length, part, 'latin1') : part, 'latin1')
    // The event `close` comes only after the work of this turn.
    if (this.#socket.errored) this.#conversation.isDisconnected = true
    if (this.#socket.writableLength > 0) this.#backlog.addUnread(this, part.length)
  }

  /**
   * Flushes at the end of this turn, after the requests of all clients. The first reply wakes the clients' process,
   * which is the most expensive step here. Written together, the other replies find that process awake.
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
    // A closing server only half-closes and keeps reading, because a client whose write fails drops its unread replies.
    if (this.#isServerClosing && !this.#conversation.hasQuietCommands) this.#socket.end()
    else this.#socket.destroySoon()
  }
}
