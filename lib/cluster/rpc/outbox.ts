/**
 * Messages on their way out, by peer and lane. All messages of one turn share a frame, because each frame costs an
 * encryption and a system call.
 *
 *   post ─▶ open frame ─(full, or end of turn)─▶ transport.send ─▶ taken: its messages are sent
 *                                                      │
 *                                                      └─ budget full: waits here for onDrain, up to QUEUED_BYTES_MAX
 *
 * A frame of the data lane is full at `FULL_BYTES`, and leaves within the `post` that fills it. A frame of the bulk
 * lane always waits for the end of the turn.
 *
 * `post` returns a `Departure`, which tells whether the message has left. Until then, later callers of the same read
 * may join it (requests.md Q5). If a call fails before that, the peer cannot have seen it.
 */

import { BlockPool, release } from '../../base/memory.ts'
import type { ThrottledLog } from '../../base/observe/log.ts'
import { FRAME_BYTES_MAX, type Lane, type PeerId, type Transport } from '../../base/ports/transport.ts'
import type { MeshClock } from '../../store/version.ts'
import { FrameBuilder, roughBytes, WIRE_VERSION_MIN } from './frame.ts'
import type { Message } from './messages.ts'
import type { Runtime } from './runtime.ts'

/** Messages share a frame up to this size. So a data frame fits into one encrypted message of the transport. */
const SHARED_FRAME_BYTES_MAX = 60 * 1024
/**
 * A data frame of this size leaves at once. The peer works on it while this member writes the next one. That makes 64
 * concurrent reads of 1 KB a sixth faster. With its headers the frame is one TLS record.
 */
const FULL_BYTES = 14 * 1024
/** Larger messages take the bulk lane. */
export const BULK_FROM_BYTES = 56 * 1024
/** Bytes that may wait for one peer in one lane. Beyond that, new messages are refused. */
const QUEUED_BYTES_MAX = 32 * 1024 * 1024
/** Bytes that may wait for all peers together. Without this limit many slow readers could take 32 MiB each. */
const QUEUED_BYTES_TOTAL_MAX = 128 * 1024 * 1024
/** With so many bytes of answers to changes on their way to a peer, the next large one should wait. */
const ANSWERS_BYTES_MAX = 4 * 1024 * 1024
/** Beyond both limits, there is this much space for these answers. A read is repeated, but a change was made. */
const ANSWERS_RESERVE_BYTES = ANSWERS_BYTES_MAX + FRAME_BYTES_MAX
/** Beyond that, there is space for refusals. Without a reply, a transfer would wait for minutes. */
const REFUSALS_RESERVE_BYTES = ANSWERS_RESERVE_BYTES + 1024 * 1024
/** For the header of a frame and its first message. */
const HEADER_RESERVE_BYTES = 64
/** Most frames fit into memory of this size. */
const FRAME_MEMORY_BYTES = 64 * 1024
/** A question to each of 300 members would take 19 MB. So only the first frames of a turn begin with that much memory. */
const ROOMY_FRAMES_MAX = 8

export interface OutboxDeps extends Pick<Runtime, 'clock' | 'stats'> {
  readonly transport: Transport
  readonly throttledLog?: Pick<ThrottledLog, 'error'>
  readonly meshClock: Pick<MeshClock, 'now'>
}

export class Outbox {
  /** The hash of this member's view. Each frame carries it, and a difference starts a view sync (membership.md M3). */
  viewHash = 0
  /** The bytes of answers that are posted when the backups have their changes. */
  heldAnswerBytes = 0
  readonly #deps: OutboxDeps
  readonly #lanes = new Map<PeerId, PeerLanes>()
  /** Each member has its own. Simulated members write at the same moment, and would use up a common one. */
  readonly #memory = new BlockPool()
  /** Peers with messages of this turn. */
  #peersToFlush: PeerLanes[] = []
  #queuedBytes = 0

  constructor(deps: OutboxDeps) {
    this.#deps = deps
  }

  /** A link is up. The data lane begins with the greeting, in a wire version that the peer can read. */
  open(peer: PeerId, greeting: Message): void {
    const lanes = { peer, data: new LaneQueue(), bulk: new LaneQueue(), willFlush: false }
    this.#lanes.set(peer, lanes)
    this.#greet(lanes, 'data', greeting)
  }

  /** This member accepts the peer. The bulk lane says so, before it carries anything else. */
  accept(peer: PeerId, greeting: Message, version: number): void {
    const lanes = this.#lanes.get(peer)
    if (lanes === undefined) return
    for (const lane of [lanes.data, lanes.bulk]) lane.version = version
    this.#greet(lanes, 'bulk', greeting)
  }

  #greet(lanes: PeerLanes, lane: Lane, greeting: Message): void {
    const { builder } = this.#openFrame(lanes[lane], 0)
    const before = builder.bytes
    builder.add(0, greeting)
    this.#countQueued(lanes[lane], builder.bytes - before)
    this.#flushLater(lanes)
  }

  /** The link is lost, and all that waits for it with it. */
  close(peer: PeerId): void {
    const lanes = this.#lanes.get(peer)
    if (lanes !== undefined) this.#queuedBytes -= lanes.data.queuedBytes + lanes.bulk.queuedBytes
    this.#lanes.delete(peer)
  }

  isOpen(peer: PeerId): boolean {
    return this.#lanes.has(peer)
  }

  /** Returns undefined if the message was refused, because there is no link, it is too large, or too much waits. */
  post(peer: PeerId, call: number, message: Message): Departure | undefined {
    const lanes = this.#lanes.get(peer)
    if (lanes === undefined) return undefined
    const size = roughBytes(message)
    if (size > FRAME_BYTES_MAX) return undefined
    const queue = size > BULK_FROM_BYTES ? lanes.bulk : lanes.data
    const needed = size - reservedBytesFor(message)
    if (queue.queuedBytes + needed > QUEUED_BYTES_MAX || this.#queuedBytes + needed > QUEUED_BYTES_TOTAL_MAX)
      return undefined
    const frame = this.#openFrame(queue, size)
    const before = frame.builder.bytes
    // `size` is only an estimate.
    const isAdded = frame.builder.add(call, message)
    this.#countQueued(queue, frame.builder.bytes - before)
    if (message.type === 'changed') {
      frame.answerBytes += size
      queue.answerBytes += size
    }
    if (queue === lanes.bulk && isOnlyValue(message)) frame.readCall = call
    if (frame.builder.bytes < FULL_BYTES || queue === lanes.bulk) this.#flushLater(lanes)
    else this.#flush(peer, 'data', queue)
    return isAdded ? frame.departure : this.#refuseOutgrown(message)
  }

  /** A reader has given up. If its value is large and still waits, it would only make the next ones late too. */
  dropValue(peer: PeerId, call: number): void {
    const queue = this.#lanes.get(peer)?.bulk
    const frame = queue?.frames.find(({ readCall }) => readCall === call)
    if (queue === undefined || frame === undefined) return
    queue.frames.splice(queue.frames.indexOf(frame), 1)
    this.#countQueued(queue, -frame.builder.bytes)
  }

  #refuseOutgrown({ type }: Message): undefined {
    const err = new Error(`a message of the type ${type} has more than ${FRAME_BYTES_MAX} bytes`)
    this.#deps.throttledLog?.error(
      { err, type },
      `${err.message}, and was not sent. This is a bug in cachemesh. Please report it.`
    )
  }

  /** True if an answer of any size would fit. Other messages cannot take that space. */
  hasCapacityForAnswer(peer: PeerId): boolean {
    const lanes = this.#lanes.get(peer)
    const bytes = this.heldAnswerBytes + (lanes === undefined ? 0 : lanes.data.answerBytes + lanes.bulk.answerBytes)
    return bytes < ANSWERS_BYTES_MAX && this.#queuedBytes <= QUEUED_BYTES_TOTAL_MAX
  }

  /** Sends a frame without messages, as a sign of life. It is not needed if another frame waits already. */
  beat(peer: PeerId): void {
    const lanes = this.#lanes.get(peer)
    if (lanes === undefined || lanes.data.frames.length > 0) return
    this.#openFrame(lanes.data, 0)
    this.#flushLater(lanes)
  }

  /** The transport has space again in this lane. */
  drained(peer: PeerId, lane: Lane): void {
    const lanes = this.#lanes.get(peer)
    if (lanes === undefined) return
    lanes[lane].isBlocked = false
    this.#flush(peer, lane, lanes[lane])
  }

  #flushLater(lanes: PeerLanes): void {
    if (lanes.willFlush) return
    lanes.willFlush = true
    if (this.#peersToFlush.push(lanes) === 1) this.#deps.clock.defer(() => this.flushAll())
  }

  /** Gives the waiting frames to the transport, as the end of each turn does. */
  flushAll(): void {
    const peers = this.#peersToFlush
    this.#peersToFlush = []
    for (const lanes of peers) {
      const { peer, data, bulk } = lanes
      lanes.willFlush = false
      // The link may have been lost meanwhile.
      if (this.#lanes.get(peer) !== lanes) continue
      this.#flush(peer, 'data', data)
      this.#flush(peer, 'bulk', bulk)
    }
  }

  #flush(peer: PeerId, lane: Lane, queue: LaneQueue): void {
    while (!queue.isBlocked) {
      const frame = queue.frames[0]
      if (frame === undefined) return
      const bytes = frame.builder.finish({ clockMs: this.#deps.meshClock.now(), viewHash: this.viewHash })
      if (!this.#deps.transport.send(peer, lane, bytes)) {
        queue.isBlocked = true
        return
      }
      queue.frames.shift()
      queue.answerBytes -= frame.answerBytes
      this.#countQueued(queue, -bytes.length)
      this.#deps.stats.framesSentTotal++
      frame.departure.sent = true
      // The transport has copied the frame (guarantee 4).
      release(bytes)
    }
  }

  /** The last frame of the lane if `size` more bytes fit, and otherwise a new one. A large message shares none. */
  #openFrame(queue: LaneQueue, size: number): OutgoingFrame {
    const last = size > BULK_FROM_BYTES ? undefined : queue.frames.at(-1)
    // The first frame of a blocked lane was offered to the transport and not taken, so it may still grow.
    const hasCapacity = last !== undefined && last.builder.bytes + size <= SHARED_FRAME_BYTES_MAX
    if (hasCapacity && last.builder.version === queue.version) return last
    const frame = {
      builder: new FrameBuilder(this.#memoryFor(size), queue.version),
      departure: { sent: false },
      answerBytes: 0,
      readCall: undefined
    }
    queue.frames.push(frame)
    this.#countQueued(queue, frame.builder.bytes)
    return frame
  }

  #memoryFor(messageBytes: number): Uint8Array {
    const bytes = messageBytes + HEADER_RESERVE_BYTES
    const bytesMin = this.#peersToFlush.length < ROOMY_FRAMES_MAX ? FRAME_MEMORY_BYTES : 0
    return this.#memory.take(Math.max(bytesMin, Math.min(bytes, FRAME_BYTES_MAX)))
  }

  #countQueued(queue: LaneQueue, bytes: number): void {
    queue.queuedBytes += bytes
    this.#queuedBytes += bytes
  }
}

/** A lease must arrive, so that the reader gives it back. */
function isOnlyValue(message: Message): boolean {
  return message.type === 'loaded' || (message.type === 'hit' && message.details?.lease === undefined)
}

function reservedBytesFor({ type }: Message): number {
  if (type === 'overloaded' || type === 'internalError') return REFUSALS_RESERVE_BYTES
  return type === 'changed' || type === 'waiting' ? ANSWERS_RESERVE_BYTES : 0
}

/** The frame of a posted message. */
export interface Departure {
  /** False while no peer can have seen the message. */
  readonly sent: boolean
}

interface OutgoingFrame {
  readonly builder: FrameBuilder
  /** A call may refer to this for as long as a load takes. So it must not hold the memory of the frame. */
  readonly departure: { sent: boolean }
  answerBytes: number
  /** The call of a read, if the frame has nothing but its value. */
  readCall: number | undefined
}

/** The frames that wait in one lane of a peer. */
class LaneQueue {
  readonly frames: OutgoingFrame[] = []
  version = WIRE_VERSION_MIN
  queuedBytes = 0
  answerBytes = 0
  /** The transport took no more, until `drained`. */
  isBlocked = false
}

interface PeerLanes {
  readonly peer: PeerId
  readonly data: LaneQueue
  readonly bulk: LaneQueue
  /** Its frames leave at the end of this turn. */
  willFlush: boolean
}
