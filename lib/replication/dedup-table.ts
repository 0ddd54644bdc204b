/**
 * The deduplication table: it keeps the ids and replies of applied writes, so that a retry is not applied again
 * (requests.md Q1).
 *
 *   known id ─▶ the same reply
 *   past its deadline, or already dropped from the table ─▶ `writeExpired`
 *   otherwise ─▶ the write is applied, and recorded
 *
 * A caller retries a write only until its deadline. Each write also carries the lowest sequence number that its caller
 * may still send. All lower numbers are *closed*, and are dropped from the table, which therefore holds little more
 * than the writes in flight.
 *
 * No entry needs a fixed retention time, because a late write is refused by its deadline. The mesh clock never goes
 * back, so a refused write stays refused. Closed numbers cover two more races:
 *
 *   1. Write 7 is delayed in a queue, and its caller gives up. Write 8 closes 7. When 7 arrives, it is refused.
 *   2. Write 7 is in flight to B when the link breaks. It is retried at A, and applied. The caller has its reply, so A
 *      drops the id. B becomes primary, and learns from A that 7 is closed. When 7 reaches B, it is refused.
 *
 * A write is applied and recorded in one turn, so no other message can come in between. Its id is replicated with its
 * record, so a member that has a value also knows the writes that it contains. The exception is a write whose record a
 * clear has removed. Its result is the clear, so the id goes to the next primary together with that.
 */
import { BlockMap } from '../base/block-map.ts'
import { NO_BYTES } from '../base/bytes.ts'
import { FRAME_BYTES_MAX } from '../base/ports/transport.ts'
import { PARTITIONS } from '../cluster/placement/hash.ts'
import { LOGGED_WRITE_BYTES } from '../cluster/rpc/frame.ts'
import type { ChangeResult, MessageOf, WriteId } from '../cluster/rpc/messages.ts'
import { CLEARED_WRITES_MAX, type LoggedWrite, WRITES_MAX } from '../cluster/rpc/partition-messages.ts'

/**
 * Memory limit for large replies, since one slow write retains all later replies of its caller. Beyond it, the oldest
 * ones lose their payload.
 */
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
  readonly partition: number
  /** Undefined if another member has reported that a clear has removed the record. */
  readonly record: WrittenRecord | undefined
  /** The highest position of this entry and all earlier ones. It lets a search for the latest writes stop early. */
  readonly positionMax: number
  /** The entries of a partition form a doubly linked list. */
  earlier: LogEntry | undefined
  later: LogEntry | undefined
}

interface Caller {
  /** Writes with a lower number are closed: they are dropped from the table, and never applied again. */
  openFrom: number
  /** The latest deadline of its writes. After that, the caller can be forgotten. */
  lastDeadlineMs: number
  /** By sequence number. A follower that is catching up receives the writes key by key, and thus out of order. */
  readonly replies: BlockMap<LogEntry>
}

export class DedupTable {
  /** By instance id, so that the ids of a restarted process do not collide with those of its predecessor. */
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

  /** The reply to a duplicate or expired write, which must not be applied. Undefined if the write is new. */
  replyTo({ instanceId, number, untilMs }: WriteId, nowMs: number): ChangeResult | undefined {
    const caller = this.#callers.get(instanceId)
    const entry = caller?.replies.get(number)
    if (entry !== undefined) return entry.reply
    const isExpired = nowMs > untilMs || (caller !== undefined && number < caller.openFrom)
    return isExpired ? EXPIRED : undefined
  }

  remember(id: WriteId, reply: ChangeResult, nowMs: number, record: WrittenRecord): void {
    this.#add(id, reply, nowMs, record.partition, record)
  }

  #add(id: WriteId, reply: ChangeResult, nowMs: number, partition: number, record?: WrittenRecord): void {
    const { instanceId, number, openFrom, untilMs } = id
    if (nowMs - this.#sweptMs >= SWEEP_EVERY_MS) this.#sweep(nowMs)
    const caller = this.#callerOf(instanceId)
    this.#dropBelow(caller, openFrom)
    if (this.#size >= WRITES_MAX) this.#dropOldest(this.#largestCaller())
    this.#drop(caller, number)
    const earlier = this.#latest[partition]
    const positionMax = Math.max(record?.position ?? 0, earlier?.positionMax ?? 0)
    const entry = { reply, id, partition, record, positionMax, earlier, later: undefined }
    if (earlier !== undefined) earlier.later = entry
    this.#latest[partition] = entry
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
      // Each new iteration of a `Set` has to skip its deleted entries again, so make room for many replies at once.
      if (this.#largeBytes <= LARGE_REPLIES_BYTES_MAX * 0.9) return
    }
  }

  #dropLarge(entry: LogEntry): void {
    this.#large.delete(entry)
    this.#largeBytes -= bytesIn(entry.reply)
    entry.reply = withoutBytes(entry.reply)
  }

  /**
   * Forgets a write that was lost, so that a retry is applied. Does nothing if a retry has already replaced this reply.
   */
  forget({ instanceId, number }: WriteId, reply: ChangeResult): void {
    const caller = this.#callers.get(instanceId)
    if (caller?.replies.get(number)?.reply === reply) this.#drop(caller, number)
  }

  /** Records a write that another member has applied, unless its caller can no longer retry it. */
  rememberReplicated(
    { id, reply }: LoggedWrite,
    nowMs: number,
    { partition, namespace, key }: Omit<WrittenRecord, 'position'>,
    position: number
  ): void {
    if (id.untilMs < nowMs || id.number < (this.#callers.get(id.instanceId)?.openFrom ?? 0)) return
    this.remember(id, ownReply(reply), nowMs, { partition, namespace, key, position })
  }

  /**
   * The writes of this record after a position, with their replies, to be sent along with the record. If they do not
   * all fit into a message, the latest ones are kept. Replies of commands lose their payload beyond `bytesMax`.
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
      if (record?.key !== key || record.position <= after || record.namespace !== namespace) continue
      if (!hasChangedKey(reply)) continue
      if (found.length >= countMax) break
      const length = bytesIn(reply)
      const fits = bytes + length <= bytesMax
      if (fits) bytes += length
      found.push({ id, reply: fits ? reply : withoutBytes(reply) })
    }
    return found.reverse()
  }

  /** The writes in these partitions whose records a clear has removed. Large replies lose their payload. */
  clearedWrites(
    partitions: readonly number[],
    isCleared: (record: WrittenRecord, stamp: number) => boolean
  ): ClearedWrite[] {
    const found: ClearedWrite[] = []
    for (const partition of partitions)
      for (let entry = this.#latest[partition]; entry !== undefined; entry = entry.earlier) {
        const { id, reply, record } = entry
        if (!hasChangedKey(reply) || reply.type === 'touched') continue
        if (record !== undefined && !isCleared(record, reply.stamp)) continue
        found.push({
          partition,
          write: { id, reply: bytesIn(reply) > LARGE_REPLY_BYTES ? withoutBytes(reply) : reply }
        })
      }
    return found.slice(0, CLEARED_WRITES_MAX)
  }

  /** A write that is known already keeps its record, with which it is replicated to the backups. */
  rememberCleared({ partition, write }: ClearedWrite, nowMs: number): void {
    const isNew = partition < PARTITIONS && this.replyTo(write.id, nowMs) === undefined
    if (isNew) this.#add(write.id, ownReply(write.reply), nowMs, partition)
  }

  /** Forgets the writes after this position. The log was truncated there, so their retries must be applied again. */
  cut(partition: number, position: number): void {
    for (let entry = this.#latest[partition]; entry !== undefined; entry = entry.earlier)
      if ((entry.record?.position ?? 0) > position) this.#drop(this.#callerOf(entry.id.instanceId), entry.id.number)
  }

  /** The lowest number that each caller may still send. All lower ones are closed. */
  openNumbers(): OpenFrom[] {
    return [...this.#callers].map(([instanceId, { openFrom, lastDeadlineMs }]) => ({
      instanceId,
      openFrom,
      untilMs: lastDeadlineMs
    }))
  }

  /** Closes the numbers of a caller that another member has reported as closed. */
  close({ instanceId, openFrom, untilMs }: OpenFrom): void {
    const caller = this.#callerOf(instanceId)
    this.#dropBelow(caller, openFrom)
    caller.lastDeadlineMs = Math.max(caller.lastDeadlineMs, untilMs)
  }

  #callerOf(instanceId: number): Caller {
    const known = this.#callers.get(instanceId)
    if (known !== undefined) return known
    const caller: Caller = { openFrom: 0, lastDeadlineMs: 0, replies: new BlockMap() }
    this.#callers.set(instanceId, caller)
    return caller
  }

  #dropBelow(caller: Caller, openFrom: number): void {
    caller.openFrom = Math.max(caller.openFrom, openFrom)
    for (let number = caller.replies.first; number !== undefined && number < caller.openFrom;) {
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
    const { earlier, later, partition } = entry
    if (earlier !== undefined) earlier.later = later
    if (later !== undefined) later.earlier = earlier
    else this.#latest[partition] = earlier
    // A dropped entry in the old generation would keep all later ones alive.
    entry.later = undefined
  }

  #largestCaller(): Caller {
    let largest: Caller | undefined
    for (const caller of this.#callers.values())
      if (caller.replies.size >= (largest?.replies.size ?? 0)) largest = caller
    return largest as Caller
  }

  /** Drops the writes that are past their deadline. An idle or departed caller never closes its last writes. */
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

/** Copies the payload of a received reply, because the transport may reuse the memory of its frame. */
function ownReply(reply: LoggedWrite['reply']): LoggedWrite['reply'] {
  return reply.type === 'applied' ? { ...reply, reply: Buffer.from(reply.reply) } : reply
}

type ClearedWrite = MessageOf<'states'>['clearedWrites'][number]
export type WritesWithoutEntries = Pick<MessageOf<'states'>, 'writers' | 'clearedWrites'>
export type OpenFrom = MessageOf<'states'>['writers'][number]

/**
 * Limit for a value and its write ids, which share a frame with replies and other records. The ids of a full table fit
 * next to a value of 4 MB.
 */
const ENTRY_BYTES_MAX = FRAME_BYTES_MAX * 0.75
/** The number of write ids that fit even next to the largest value. */
const WRITES_OF_RECORD_MIN = 4_096
/** Limit for the replies that travel in one message with their record. A command may return the whole old value. */
const REPLY_BYTES_MAX = 1024 ** 2

/** Whether a write changed its key. Only such a write is replicated with its reply, and can wait for backups. */
export function hasChangedKey(
  reply: ChangeResult
): reply is MessageOf<'written' | 'removed' | 'compared' | 'added' | 'applied' | 'touched'> {
  if (reply.type === 'written' || reply.type === 'removed') return true
  if (reply.type === 'compared' || reply.type === 'added') return reply.done
  if (reply.type === 'applied') return reply.effect !== 'none'
  return reply.type === 'touched' && reply.existed
}
