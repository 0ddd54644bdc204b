/**
 * The messages that this member has published and not yet sent to all their listeners. Each listening member reads them
 * through a cursor of its own, so a message is stored once, and a slow member holds up no other.
 *
 * A publisher never waits. If the backlog is full, the oldest message is dropped, and the cursors that still needed it
 * note its topic.
 */
import { BATCH_BYTES_MAX, BATCH_PARTS_MAX, type Part, partBytes } from '../../cluster/rpc/topic-messages.ts'

export const BACKLOG_MESSAGES_MAX = 32_768
const BACKLOG_BYTES_MAX = 64 * 1024 ** 2

export interface Published {
  /** Counts all messages of this member, from 0. */
  readonly position: number
  readonly topic: string
  readonly bytes: Uint8Array
}

export class Backlog {
  /** By position. Messages without a listener are left out. */
  readonly #messages = new Map<number, Published>()
  readonly #cursors = new Set<Cursor>()
  readonly #onDrop: (topic: string) => void
  #start = 0
  #end = 0
  #bytes = 0

  constructor(onDrop: (topic: string) => void) {
    this.#onDrop = onDrop
  }

  /** The position of the next message. */
  get end(): number {
    return this.#end
  }

  at(position: number): Published | undefined {
    return this.#messages.get(position)
  }

  /** The cursor begins with the next message. */
  open(): Cursor {
    const cursor = new Cursor(this)
    this.#cursors.add(cursor)
    return cursor
  }

  close(cursor: Cursor): void {
    this.#cursors.delete(cursor)
    this.trim()
  }

  add(topic: string, bytes: Uint8Array): void {
    const position = this.#end++
    if (!this.#isWanted(topic)) return
    this.#messages.set(position, { position, topic, bytes })
    this.#bytes += bytes.length
    while (this.#messages.size > BACKLOG_MESSAGES_MAX || this.#bytes > BACKLOG_BYTES_MAX) this.#dropOldest()
  }

  /** Frees the messages that all cursors have passed. */
  trim(): void {
    let neededFrom = this.#end
    for (const cursor of this.#cursors) neededFrom = Math.min(neededFrom, cursor.position)
    while (this.#start < neededFrom) this.#removeOldest()
  }

  #isWanted(topic: string): boolean {
    for (const cursor of this.#cursors) if (cursor.wants(topic)) return true
    return false
  }

  #dropOldest(): void {
    const oldest = this.#removeOldest()
    if (oldest === undefined) return
    let isMissed = false
    for (const cursor of this.#cursors) isMissed = cursor.lose(oldest) || isMissed
    if (isMissed) this.#onDrop(oldest.topic)
  }

  #removeOldest(): Published | undefined {
    const oldest = this.#messages.get(this.#start)
    this.#messages.delete(this.#start++)
    this.#bytes -= oldest?.bytes.length ?? 0
    return oldest
  }
}

/** The place of one member in the backlog. */
export class Cursor {
  /** Undefined until the member has announced its topics. Meanwhile all messages are kept for it. */
  topics: Pick<ReadonlySet<string>, 'has'> | undefined
  readonly #backlog: Backlog
  readonly #missed = new Set<string>()
  #position: number
  /** The bytes of the next message that were taken already. */
  #offset = 0

  constructor(backlog: Backlog) {
    this.#backlog = backlog
    this.#position = backlog.end
  }

  /** All messages before this position were taken, dropped or not wanted. */
  get position(): number {
    this.#peek()
    return this.#position
  }

  /** True if there is a message to take, or a loss to report. */
  get hasPending(): boolean {
    return this.#missed.size > 0 || this.#peek() !== undefined
  }

  wants(topic: string): boolean {
    return this.topics?.has(topic) ?? true
  }

  /** The backlog drops this message. Returns true if the member misses it. */
  lose({ position, topic }: Published): boolean {
    if (position < this.#position) return false
    this.#moveTo(position + 1)
    // Without this check, the set could grow to any number of topics.
    if (this.topics?.has(topic) !== true) return false
    this.#missed.add(topic)
    return true
  }

  /** Gives up all messages that are left. */
  loseAll(): void {
    for (let next = this.#peek(); next !== undefined; next = this.#peek()) this.lose(next)
  }

  /** The topics of which the member has missed messages since the last call. */
  takeMissed(): string[] {
    const missed = [...this.#missed].filter(topic => this.wants(topic))
    this.#missed.clear()
    return missed
  }

  /** The next messages that fit into one batch together. */
  takeWhole(bytesMax = BATCH_BYTES_MAX): Published[] {
    const taken: Published[] = []
    let bytes = 0
    for (let next = this.#peek(); next !== undefined && taken.length < BATCH_PARTS_MAX; next = this.#peek()) {
      bytes += partBytes(next)
      if (bytes > bytesMax) break
      taken.push(next)
      this.#moveTo(next.position + 1)
    }
    return taken
  }

  /** Like `takeWhole`, but a message that is larger than a batch is taken alone. */
  takeAtLeastOne(): Published[] {
    const taken = this.takeWhole()
    const next = this.#peek()
    if (taken.length > 0 || next === undefined) return taken
    this.#moveTo(next.position + 1)
    return [next]
  }

  /** The parts of the next batch: whole messages, or one part of a message that is larger than a batch. */
  takeParts(): Part[] {
    const taken = this.takeWhole()
    const next = this.#peek()
    if (taken.length > 0 || next === undefined) return taken.map(wholePart)
    const { topic, bytes, position } = next
    const offset = this.#offset
    this.#offset += BATCH_BYTES_MAX
    if (this.#offset >= bytes.length) this.#moveTo(position + 1)
    return [{ topic, messageBytes: bytes.length, offset, bytes: bytes.subarray(offset, offset + BATCH_BYTES_MAX) }]
  }

  /** Skips the messages that the member does not want, and returns the next one. */
  #peek(): Published | undefined {
    for (; this.#position < this.#backlog.end; this.#moveTo(this.#position + 1)) {
      const message = this.#backlog.at(this.#position)
      if (message !== undefined && this.wants(message.topic)) return message
    }
    return undefined
  }

  #moveTo(position: number): void {
    this.#position = position
    this.#offset = 0
  }
}

export function wholePart({ topic, bytes }: Published): Part {
  return { topic, messageBytes: bytes.length, offset: 0, bytes }
}
