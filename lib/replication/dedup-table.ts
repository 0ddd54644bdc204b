/**
 * The deduplication table: the writes that were made, with their replies. So a write that is sent again is not made again
 * (requests.md Q1).
 *
 *   known id ─▶ the same reply
 *   past its deadline, or older than the table ─▶ `writeExpired`
 *   otherwise ─▶ the write is made, and remembered
 *
 * A caller repeats a write only until its deadline. With each write it also sends the lowest number that may still
 * come. The table drops all writes below it. So the table holds little more than the writes under way.
 *
 * Nothing has to be kept for a fixed time, because a late write is refused by its deadline. The mesh clock never goes
 * back, so a refused write stays refused.
 *
 *   1. Write 7 waits in a queue ─ its caller gives up ─ write 8 says that 7 is closed ─ 7 arrives: it is not made.
 *   2. Write 7 is on its way to B when the link is lost ─ it is sent to A instead, and made ─ the caller has its reply,
 *      so A drops it from the table ─ B becomes primary, and hears from A that 7 is closed ─ 7 reaches B, and is not made.
 *
 * A write is made and remembered within one turn, so no other message comes in between. The id of a write travels with its
 * record and never apart from it. So a member that has the value also knows the writes in it.
 */
import { BlockMap } from '../base/block-map.ts'
import { NO_BYTES } from '../base/bytes.ts'
import { FRAME_BYTES_MAX } from '../base/ports/transport.ts'
import { PARTITIONS } from '../cluster/placement/hash.ts'
import { LOGGED_WRITE_BYTES } from '../cluster/rpc/frame.ts'
import type { ChangeResult, MessageOf, WriteId } from '../cluster/rpc/messages.ts'
import { type LoggedWrite, WRITES_MAX } from '../cluster/rpc/partition-messages.ts'

/** One slow write keeps all later replies of its caller. Beyond this limit, the oldest large replies lose their bytes. */
const LARGE_REPLIES_BYTES_MAX = 32 * 1024 ** 2
const LARGE_REPLY_BYTES = LARGE_REPLIES_BYTES_MAX / WRITES_MAX
const SWEEP_EVERY_MS = 10_000

const EXPIRED = { type: 'writeExpired' } as const

/** The record that a write has changed, and the position of the change. */
export interface WrittenRecord {
  readonly partition: number
  readonly namespace: string
  readonly key: string
  readonly position: number
}

interface SentRecord extends Omit<WrittenRecord, 'position'> {
  readonly bytes: Uint8Array
}

interface LogEntry {
  reply: ChangeResult
  readonly id: WriteId
  readonly record: WrittenRecord
  /** Neither this entry nor an earlier one has a higher position. So a search for the latest writes stops early. */
  readonly positionMax: number
  /** The entries of a partition are a list. */
  earlier: LogEntry | undefined
  later: LogEntry | undefined
}

interface Caller {
  /** Writes with a lower number are dropped from the table, and are never made again. */
  openFrom: number
  /** The latest deadline of a write. After it, the table needs to know nothing of this caller. */
  lastDeadlineMs: number
  /** A follower that catches up gets the writes key by key, and not in their order. */
  readonly replies: BlockMap<LogEntry>
}

export class DedupTable {
  /** By instance id. So the writes of a process do not count for the one that takes its place. */
  readonly #callers = new Map<number, Caller>()
  /** The latest entry of each partition. */
  readonly #latest = new Array<LogEntry | undefined>(PARTITIONS).fill(undefined)
  /** The entries with large replies, the oldest first. */
  readonly #large = new Set<LogEntry>()
  #largeBytes = 0
  #size = 0
  #sweptMs = 0

  get size(): number {
    return this.#size
  }

  /** The reply to a write that must not be made. Undefined if the write is new. */
  replyTo({ instanceId, number, untilMs }: WriteId, nowMs: number): ChangeResult | undefined {
    const caller = this.#callers.get(instanceId)
    const entry = caller?.replies.get(number)
    if (entry !== undefined) return entry.reply
    const isExpired = nowMs > untilMs || (caller !== undefined && number < caller.openFrom)
    return isExpired ? EXPIRED : undefined
  }

  remember(id: WriteId, reply: ChangeResult, nowMs: number, record: WrittenRecord): void {
    const { instanceId, number, openFrom, untilMs } = id
    if (nowMs - this.#sweptMs >= SWEEP_EVERY_MS) this.#sweep(nowMs)
    const caller = this.#writerOf(instanceId)
    this.#dropBelow(caller, openFrom)
    if (this.#size >= WRITES_MAX) this.#dropOldest(this.#largestWriter())
    this.#drop(caller, number)
    const earlier = this.#latest[record.partition]
    const positionMax = Math.max(record.position, earlier?.positionMax ?? 0)
    const entry = { reply, id, record, positionMax, earlier, later: undefined }
    if (earlier !== undefined) earlier.later = entry
    this.#latest[record.partition] = entry
    caller.replies.set(number, entry)
    this.#size++
    caller.lastDeadlineMs = Math.max(caller.lastDeadlineMs, untilMs)
    if (bytesIn(reply) > LARGE_REPLY_BYTES) this.#addLarge(entry)
  }

  #addLarge(entry: LogEntry): void {
    this.#large.add(entry)
    this.#largeBytes += bytesIn(entry.reply)
    if (this.#largeBytes <= LARGE_REPLIES_BYTES_MAX) return
    for (const oldest of this.#large) {
      this.#dropLarge(oldest)
      // A new loop over a `Set` passes its deleted entries again, so each loop makes room for many replies.
      if (this.#largeBytes <= LARGE_REPLIES_BYTES_MAX * 0.9) return
    }
  }

  #dropLarge(entry: LogEntry): void {
    this.#large.delete(entry)
    this.#largeBytes -= bytesIn(entry.reply)
    entry.reply = withoutBytes(entry.reply)
  }

  /** The write with this reply did not last. It may be made again, unless that has happened already. */
  forget({ instanceId, number }: WriteId, reply: ChangeResult): void {
    const caller = this.#callers.get(instanceId)
    if (caller?.replies.get(number)?.reply === reply) this.#drop(caller, number)
  }

  /** Adds a write that another member has made. It is ignored if its caller can no longer repeat it. */
  rememberOther(
    { id, reply }: LoggedWrite,
    nowMs: number,
    { partition, namespace, key }: Omit<WrittenRecord, 'position'>,
    position: number
  ): void {
    if (id.untilMs < nowMs || id.number < (this.#callers.get(id.instanceId)?.openFrom ?? 0)) return
    this.remember(id, ownReply(reply), nowMs, { partition, namespace, key, position })
  }

  /**
   * The writes of this record behind a position, with their replies. They go wherever the record goes. If they are too
   * many for a message, the latest ones count. The replies of commands beyond `bytesMax` lose their bytes.
   */
  writesOf(
    { partition, namespace, key, bytes: value }: SentRecord,
    after: number,
    bytesMax = REPLY_BYTES_MAX
  ): LoggedWrite[] {
    const found: LoggedWrite[] = []
    const countMax = Math.max(WRITES_OF_RECORD_MIN, (ENTRY_BYTES_MAX - value.length) / LOGGED_WRITE_BYTES)
    let bytes = 0
    for (let entry = this.#latest[partition]; entry !== undefined && entry.positionMax > after; entry = entry.earlier) {
      const { id, reply, record } = entry
      if (record.position <= after || record.key !== key || record.namespace !== namespace) continue
      if (!hasChangedKey(reply)) continue
      if (found.length >= countMax) break
      const length = bytesIn(reply)
      const fits = bytes + length <= bytesMax
      if (fits) bytes += length
      found.push({ id, reply: fits ? reply : withoutBytes(reply) })
    }
    return found.reverse()
  }

  /** The records behind this position were dropped, and their writes may be made again. */
  cut(partition: number, position: number): void {
    for (let entry = this.#latest[partition]; entry !== undefined; entry = entry.earlier)
      if (entry.record.position > position) this.#drop(this.#writerOf(entry.id.instanceId), entry.id.number)
  }

  /** The lowest number that each caller may still send. All lower ones are closed. */
  openNumbers(): OpenFrom[] {
    return [...this.#callers].map(([instanceId, { openFrom, lastDeadlineMs }]) => ({
      instanceId,
      openFrom,
      untilMs: lastDeadlineMs
    }))
  }

  /** Another member has heard this of a caller. */
  close({ instanceId, openFrom, untilMs }: OpenFrom): void {
    const caller = this.#writerOf(instanceId)
    this.#dropBelow(caller, openFrom)
    caller.lastDeadlineMs = Math.max(caller.lastDeadlineMs, untilMs)
  }

  #writerOf(instanceId: number): Caller {
    const known = this.#callers.get(instanceId)
    if (known !== undefined) return known
    const caller: Caller = { openFrom: 0, lastDeadlineMs: 0, replies: new BlockMap() }
    this.#callers.set(instanceId, caller)
    return caller
  }

  #dropBelow(caller: Caller, openFrom: number): void {
    caller.openFrom = Math.max(caller.openFrom, openFrom)
    for (let number = caller.replies.first; number !== undefined && number < caller.openFrom; ) {
      this.#drop(caller, number)
      number = caller.replies.first
    }
  }

  #dropOldest(caller: Caller): void {
    const oldest = caller.replies.first
    if (oldest !== undefined) this.#dropBelow(caller, oldest + 1)
  }

  #drop(caller: Caller, number: number): void {
    const entry = caller.replies.get(number)
    if (entry === undefined) return
    caller.replies.delete(number)
    this.#size--
    if (bytesIn(entry.reply) > LARGE_REPLY_BYTES) this.#dropLarge(entry)
    const { earlier, later, record } = entry
    if (earlier !== undefined) earlier.later = later
    if (later !== undefined) later.earlier = earlier
    else this.#latest[record.partition] = earlier
    // A dropped entry in the old generation would keep all later ones alive.
    entry.later = undefined
  }

  #largestWriter(): Caller {
    let largest: Caller | undefined
    for (const caller of this.#callers.values())
      if (caller.replies.size >= (largest?.replies.size ?? 0)) largest = caller
    return largest as Caller
  }

  /** Drops writes after their deadlines. Callers that have fallen silent would leave them in the table. */
  #sweep(nowMs: number): void {
    this.#sweptMs = nowMs
    for (const [instanceId, caller] of this.#callers) {
      for (const [number, { id }] of caller.replies) if (id.untilMs < nowMs) this.#drop(caller, number)
      if (caller.lastDeadlineMs < nowMs && caller.replies.size === 0) this.#callers.delete(instanceId)
    }
  }
}

function bytesIn(reply: ChangeResult): number {
  return reply.type === 'applied' ? reply.reply.length : 0
}

function withoutBytes<R extends ChangeResult>(reply: R): R {
  return reply.type === 'applied' ? { ...reply, reply: NO_BYTES } : reply
}

/** The reply as this member keeps it. Its bytes are copied, because the transport may overwrite their frame. */
function ownReply(reply: LoggedWrite['reply']): LoggedWrite['reply'] {
  return reply.type === 'applied' ? { ...reply, reply: Buffer.from(reply.reply) } : reply
}

export type OpenFrom = MessageOf<'states'>['writers'][number]

/** A value and its writes share a frame with replies and other records. A whole table fits beside 4 MB. */
const ENTRY_BYTES_MAX = FRAME_BYTES_MAX * 0.75
/** This many fit beside the largest value. */
const WRITES_OF_RECORD_MIN = 4_096
/** A command may return the old value, and its reply goes into one message with the record. */
const REPLY_BYTES_MAX = 1024 ** 2

/** True if a change has changed a key. Only then its reply is sent to other members, and it can wait for backups. */
export function hasChangedKey(
  reply: ChangeResult
): reply is MessageOf<'written' | 'removed' | 'compared' | 'added' | 'applied' | 'touched'> {
  if (reply.type === 'written' || reply.type === 'removed') return true
  if (reply.type === 'compared' || reply.type === 'added') return reply.done
  if (reply.type === 'applied') return reply.effect !== 'none'
  return reply.type === 'touched' && reply.existed
}
