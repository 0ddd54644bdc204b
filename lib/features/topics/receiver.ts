/**
 * Receives the batches of one other process. It ignores a repeated batch, joins the parts of a large message, and
 * reports each gap before the messages that follow it.
 */
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Part } from '../../cluster/rpc/topic-messages.ts'

/** Memory for the incomplete messages of all publishers together. Beyond it, a publisher has to wait for its turn. */
const INCOMPLETE_BYTES_MAX = 64 * 1024 ** 2

export interface ReceiverEvents {
  onMessage(topic: string, bytes: Uint8Array): void
  onGap(topics: readonly string[] | 'all'): void
}

export class Receiver {
  /** Shared by all receivers of a member. */
  readonly #memory: { incompleteBytes: number }
  readonly #events: ReceiverEvents
  #lastNumber = 0
  #incomplete: { readonly bytes: Uint8Array; received: number } | undefined

  constructor(memory: { incompleteBytes: number }, events: ReceiverEvents) {
    this.#memory = memory
    this.#events = events
  }

  /** Returns false if there is no memory for the batch now. The publisher then retries. */
  receive({ number, missed, parts }: MessageOf<'publish'>): boolean {
    if (number === this.#lastNumber) return true
    // A new message begins, so the publisher has dropped the rest of an incomplete one.
    if (parts[0]?.offset === 0) this.discard()
    if (!parts.every(part => this.#hasMemoryFor(part))) return false
    const isNext = number === this.#lastNumber + 1
    this.#lastNumber = number
    if (!isNext) this.#events.onGap('all')
    else if (missed.length > 0) this.#events.onGap(missed)
    for (const part of parts) this.#take(part)
    return true
  }

  /** Frees the incomplete message. If its publisher comes back with the next part, that is a gap. */
  discard(): void {
    this.#memory.incompleteBytes -= this.#incomplete?.bytes.length ?? 0
    this.#incomplete = undefined
  }

  #hasMemoryFor({ messageBytes, offset, bytes }: Part): boolean {
    const isFirstOfSeveral = offset === 0 && bytes.length < messageBytes
    return !isFirstOfSeveral || this.#memory.incompleteBytes + messageBytes <= INCOMPLETE_BYTES_MAX
  }

  #take({ topic, messageBytes, offset, bytes }: Part): void {
    if (offset === 0 && bytes.length === messageBytes) return this.#events.onMessage(topic, bytes)
    if (offset === 0) this.#begin(messageBytes)
    const message = this.#incomplete
    const end = offset + bytes.length
    if (message?.received !== offset || message.bytes.length !== messageBytes || end > messageBytes) {
      this.discard()
      if (end >= messageBytes) this.#events.onGap([topic])
      return
    }
    message.bytes.set(bytes, offset)
    message.received = end
    if (end < messageBytes) return
    this.discard()
    this.#events.onMessage(topic, message.bytes)
  }

  #begin(messageBytes: number): void {
    this.discard()
    this.#incomplete = { bytes: new Uint8Array(messageBytes), received: 0 }
    this.#memory.incompleteBytes += messageBytes
  }
}
