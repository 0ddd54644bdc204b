/**
 * Sends the backlog to one peer in numbered batches, stop-and-wait: a batch is sent once the previous one is confirmed.
 * That keeps the order, adapts to the pace of the receiver, and makes batches larger under load.
 *
 *   linked ─ link lost ─▶ keeps its place ─ the peer has departed, or 5 s have passed ─▶ given up
 *     ▲                        │ resends the unconfirmed batch                              │ skips a number
 *     └──────── link up ───────┴────────────────────────────────────────────────────────────┘
 *
 * A skipped number signals to the receiver that it may have missed messages of any topic.
 */
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { roughBytes } from '../../cluster/rpc/frame.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import { BULK_FROM_BYTES } from '../../cluster/rpc/outbox.ts'
import type { Part } from '../../cluster/rpc/topic-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { type Backlog, type Cursor, wholePart } from './backlog.ts'

/** The backoff before a batch is retried, for example because either side had no capacity for it. */
const RETRY_MS = 20
/** The last batch must fit into the data lane. */
const LAST_BATCH_BYTES_MAX = 48 * 1024

export type SenderDeps = Pick<Context, 'clock' | 'client' | 'links' | 'outbox'>

type Batch = MessageOf<'publish'>

export class Sender {
  readonly #deps: SenderDeps
  readonly #peer: PeerId
  readonly #backlog: Backlog
  /** Undefined while the peer is given up. */
  #cursor: Cursor | undefined
  /** When the peer was given up, it had all messages before this position. -1 if it lacked something. */
  #completeUntil: number
  #lastNumber = 0
  #unconfirmed: { readonly batch: Batch; readonly position: number } | undefined
  /** A batch is in flight, or is waiting for its retry. */
  #isCalling = false
  /** An empty batch must be sent. Its reply proves that the peer has received this member's latest list of topics. */
  #needsReply = false
  #cancelRetry: Cancel = () => {}

  constructor(peer: PeerId, backlog: Backlog, deps: SenderDeps) {
    this.#deps = deps
    this.#peer = peer
    this.#backlog = backlog
    this.#completeUntil = backlog.end
  }

  /** The peer has a link, for the first time or again. */
  resume(): void {
    if (this.#cursor === undefined) {
      this.#cursor = this.#backlog.open()
      if (this.#completeUntil < this.#backlog.end) {
        this.#lastNumber++
        this.#needsReply = true
      }
    }
    this.send()
  }

  /** Frees the messages that wait for the peer. */
  giveUp(): void {
    if (this.#cursor === undefined) return
    const lacksAny = this.#cursor.hasPending || this.#unconfirmed !== undefined
    this.#completeUntil = lacksAny ? -1 : this.#backlog.end
    this.#backlog.close(this.#cursor)
    this.#cancelRetry()
    this.#cursor = undefined
    this.#unconfirmed = undefined
    this.#isCalling = false
  }

  /** The peer listens to these topics now. */
  setTopics(topics: readonly string[]): void {
    if (this.#cursor !== undefined) this.#cursor.topics = new Set(topics)
    this.send()
    this.#backlog.trim()
  }

  listensTo(topic: string): boolean {
    return this.#cursor?.topics?.has(topic) === true
  }

  /** Sends this member's topics to the peer. With `isAwaited`, `watch` waits until the peer has received them. */
  announce(topics: readonly string[], isAwaited: boolean): void {
    this.#deps.outbox.post(this.#peer, 0, { type: 'listening', topics })
    this.#needsReply ||= isAwaited
  }

  /** Returns a predicate: whether the peer has confirmed everything that is pending now, or was given up. */
  watch(): () => boolean {
    const position = this.#backlog.end
    const number = this.#lastNumber + (this.#needsReply ? 1 : 0)
    return () => {
      if (this.#cursor === undefined) return true
      const open = this.#unconfirmed
      if (open !== undefined) return open.batch.number > number && open.position >= position
      return this.#lastNumber >= number && this.#cursor.position >= position
    }
  }

  /** Sends the next batch, if there is one and the last one is confirmed. */
  send(): void {
    const cursor = this.#cursor
    if (this.#isCalling || cursor?.topics === undefined || !this.#deps.links.has(this.#peer)) return
    if (this.#unconfirmed === undefined) {
      if (!this.#needsReply && !cursor.hasPending) return
      const { position } = cursor
      // A large batch takes the bulk lane, where it could overtake the announcement.
      this.#unconfirmed = { position, batch: this.#batchOf(cursor, this.#needsReply ? [] : cursor.takeParts()) }
      this.#needsReply = false
    }
    this.#call(this.#unconfirmed.batch)
  }

  /**
   * Sends a final batch at shutdown, without waiting for replies. It holds the messages that fit, and reports the
   * topics of the others as missed.
   */
  sendLast(): void {
    const cursor = this.#cursor
    if (cursor?.topics !== undefined && cursor.hasPending) {
      const mayOvertake = this.#unconfirmed !== undefined && roughBytes(this.#unconfirmed.batch) > BULK_FROM_BYTES
      const parts = mayOvertake ? [] : cursor.takeWhole(LAST_BATCH_BYTES_MAX).map(wholePart)
      cursor.loseAll()
      this.#deps.client.transfer(this.#peer, this.#batchOf(cursor, parts), () => {})
    }
    this.giveUp()
  }

  #batchOf(cursor: Cursor, parts: readonly Part[]): Batch {
    return { type: 'publish', number: ++this.#lastNumber, missed: cursor.takeMissed(), parts }
  }

  #call(batch: Batch): void {
    this.#isCalling = true
    this.#deps.client.transfer(this.#peer, batch, ({ type }) => {
      if (this.#unconfirmed?.batch !== batch) return
      if (type === 'published') {
        this.#unconfirmed = undefined
        this.#sendAgain()
      } else this.#cancelRetry = this.#deps.clock.after(RETRY_MS, () => this.#sendAgain())
    })
  }

  #sendAgain(): void {
    this.#isCalling = false
    this.send()
    this.#backlog.trim()
  }
}
