/**
 * Turns links of the transport into peers of the mesh, and hands each message to the module that listens for it.
 *
 * Each end says hello in the data lane. Once it accepts the hello of the other end, it says hello in the bulk lane too. So
 * a link is up at both ends or at none. Before that, nothing else is read from it, and the other modules do not know the
 * peer.
 *
 *   transport up ─▶ hello ─▶ its hello is right ─▶ hello in the bulk lane ─▶ its second hello ─▶ peer up ─▶ … ─▶ peer down
 *                              │                                               └ another region ─▶ contact up
 *                              └ other mesh, release, placement or clock ─▶ closed and counted
 */

import { Malformed } from '../../base/bytes.ts'
import { isLarge, release, retain } from '../../base/memory.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import {
  AUTH_FAILED,
  DIAL_STEP_MS_MAX,
  type Lane,
  type LinkEvents,
  type PeerId,
  type Transport
} from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import type { RpcClient } from './client.ts'
import { ClockVote } from './clock-vote.ts'
import { type Frame, type FramedMessage, readFrame, WIRE_VERSION, WIRE_VERSION_MIN } from './frame.ts'
import type { Message, MessageOf, MessageType, Notice, Reply, Request } from './messages.ts'
import type { Outbox } from './outbox.ts'
import type { Runtime } from './runtime.ts'
import type { RpcServer } from './server.ts'

/** So many received bytes get an answer. Pings and answers are far smaller, so an idle link stays idle. */
const ANSWERED_BYTES = 4_096
/** The answers are at least this far apart. Others are asked about a peer only after twice as long. */
const ANSWER_EVERY_MS = 250
/**
 * A peer that fails authentication is logged again after this time. It may dial every second, because two meshes may
 * look for their members in one range of ports.
 */
const AUTH_WARNING_QUIET_MS = 600_000
/** All that a member of another region may send (`region-messages.ts`). */
const REGION_MESSAGES: ReadonlySet<MessageType> = new Set([
  ...(['regionChanges', 'regionChanged', 'regionRead', 'regionValue', 'regionStarted', 'regionTold'] as const),
  ...(['waiting', 'cancel', 'overloaded', 'internalError'] as const)
])

export interface LinksDeps extends Pick<Runtime, 'clock' | 'meshClock' | 'stats' | 'log' | 'throttledLog'> {
  readonly transport: Transport
  readonly outbox: Outbox
  readonly client: RpcClient
  readonly server: RpcServer
  readonly hello: () => MessageOf<'hello'>
  /** The names in the option `regions`. */
  readonly otherRegions?: readonly string[]
}

/** Messages without a reply. */
type Listened = Exclude<Notice, MessageOf<'hello' | 'cancel' | 'traceparent'>>

/** A link of the transport. */
interface Link {
  readonly relay: PeerId | undefined
  /** This member accepts the peer. */
  hello: MessageOf<'hello'> | undefined
  /** The hello, even if its clock was too far ahead. Other frames may overtake the second one. */
  firstHello?: MessageOf<'hello'>
  /** Both accept each other. */
  isUp: boolean
  /** The region of the peer, if it is another one. */
  region: string | undefined
  /** When the last bytes came. */
  heardAtMs: number
  /** When this member last answered bytes, and how many have come since. */
  answeredAtMs: number
  unansweredBytes: number
  /** The hash of the peer's view in its last frame. */
  viewHash: number | undefined
  /** Ends the wait for its hello. */
  readonly disarm: Cancel
}

export class Links implements LinkEvents {
  /** The peer belongs to the mesh, and accepts this member. */
  readonly up = new Signal<{
    readonly peer: PeerId
    readonly hello: MessageOf<'hello'>
    /** The member that passes the bytes of this link on. */
    readonly relay: PeerId | undefined
  }>()
  readonly down = new Signal<PeerId>()
  /** The same for members of other regions. For all other modules, they do not exist. */
  readonly contactUp = new Signal<{ readonly peer: PeerId; readonly region: string }>()
  readonly contactDown = new Signal<PeerId>()
  /** The hash of the peer's view has changed, or differs from that of this member. */
  readonly viewHashReceived = new Signal<{ readonly peer: PeerId; readonly viewHash: number }>()
  /** A link closed before both ends had accepted each other. */
  readonly refused = new Signal<PeerId>()
  readonly #deps: LinksDeps
  readonly #listeners = new Map<string, (peer: PeerId, message: never) => void>()
  readonly #links = new Map<PeerId, Link>()
  readonly #clockVote: ClockVote
  readonly #inbox: Inbox
  #hasMetMesh = false

  constructor(deps: LinksDeps) {
    this.#deps = deps
    const { clock, throttledLog } = deps
    this.#clockVote = new ClockVote({ ...deps, linked: () => this.peers(), accepted: () => this.#accepted() })
    this.#inbox = new Inbox({
      clock,
      throttledLog,
      onMessage: (peer, call, message) => this.#dispatch(peer, call, message)
    })
  }

  /** From now on this listener gets all messages of these types. */
  listen<K extends Listened['type']>(
    types: readonly K[],
    listener: (peer: PeerId, message: MessageOf<K>) => void
  ): void {
    for (const type of types) this.#listeners.set(type, listener)
  }

  has(peer: PeerId): boolean {
    const link = this.#links.get(peer)
    return link?.isUp === true && link.region === undefined
  }

  /** See `ClockVote.refusal`. */
  get clockRefusal(): string | undefined {
    return this.#clockVote.refusal
  }

  /** True while a link waits for its hello. */
  get isGreeting(): boolean {
    return [...this.#links.values()].some(({ isUp }) => !isUp)
  }

  peers(): PeerId[] {
    return [...this.#links.keys()].filter(peer => this.has(peer))
  }

  /** The region of a peer, if it is another one. */
  regionOf(peer: PeerId): string | undefined {
    return this.#links.get(peer)?.region
  }

  /** The member that passes on the bytes of the link to this peer, if there is one. */
  relayOf(peer: PeerId): PeerId | undefined {
    return this.#links.get(peer)?.relay
  }

  /** The peers whose bytes have come since then. */
  heardSince(sinceMs: number): PeerId[] {
    const heard: PeerId[] = []
    this.#links.forEach((link, peer) => {
      if (link.heardAtMs >= sinceMs && this.has(peer)) heard.push(peer)
    })
    return heard
  }

  heardAtMs(peer: PeerId): number {
    return this.#links.get(peer)?.heardAtMs ?? 0
  }

  onUp(peer: PeerId, relay?: PeerId): void {
    const { clock, outbox, hello } = this.#deps
    const tooLate = `it has not accepted this member within ${DIAL_STEP_MS_MAX} ms`
    outbox.open(peer, hello())
    const disarm = clock.after(DIAL_STEP_MS_MAX, () => void this.#refuse(peer, tooLate))
    const link = {
      relay,
      hello: undefined,
      isUp: false,
      region: undefined,
      heardAtMs: clock.monotonic(),
      answeredAtMs: 0,
      unansweredBytes: 0,
      viewHash: undefined,
      disarm
    }
    this.#links.set(peer, link)
  }

  onDown(peer: PeerId, reason: string): void {
    // Replies that have arrived still count.
    this.#inbox.finish()
    const link = this.#links.get(peer)
    this.#links.delete(peer)
    link?.disarm()
    this.#deps.outbox.close(peer)
    this.#deps.log.debug({ peer, reason }, 'link down')
    if (link?.hello === undefined || !link.isUp) return this.refused.emit(peer)
    this.#clockVote.linkDown(peer, link.hello.record.instanceId)
    // Its requests are cancelled first. Otherwise one of them could get the lease that the peer has just lost.
    this.#deps.server.linkDown(peer)
    // The calls fail last, because their callers try again at once. They must not choose this peer.
    if (link.region === undefined) this.down.emit(peer)
    else this.contactDown.emit(peer)
    this.#deps.client.linkDown(peer)
  }

  /** A transport that stops does not report its links as closed. Open calls would then wait until their deadlines. */
  stop(): void {
    for (const peer of [...this.#links.keys()]) this.onDown(peer, 'this member has left')
  }

  onDrain(peer: PeerId, lane: Lane): void {
    this.#deps.outbox.drained(peer, lane)
  }

  /**
   * Any bytes show that the peer is alive (membership.md M4). Its pings may wait behind them, so it gets no pong. An empty
   * frame tells it that they arrive.
   */
  onBytes(peer: PeerId, count: number): void {
    const link = this.#links.get(peer)
    if (link === undefined) return
    link.heardAtMs = this.#deps.clock.monotonic()
    link.unansweredBytes += count
    if (!link.isUp || link.unansweredBytes < ANSWERED_BYTES || link.heardAtMs - link.answeredAtMs < ANSWER_EVERY_MS)
      return
    link.answeredAtMs = link.heardAtMs
    link.unansweredBytes = 0
    this.#deps.outbox.beat(peer)
  }

  onAuthFailure(host: string): void {
    const { stats, throttledLog } = this.#deps
    stats.authFailuresTotal++
    const mesh = JSON.stringify(this.#deps.hello().mesh)
    throttledLog.warn(
      {
        err: AUTH_FAILED,
        peer: host,
        type: 'handshake',
        code: 'CACHEMESH_AUTH_FAILED',
        quietMs: AUTH_WARNING_QUIET_MS
      },
      `refused a process at ${host} that wants to join: ${AUTH_FAILED}. If it belongs to the mesh ${mesh}, give it the same name and secret as this member.`
    )
  }

  onFrame(peer: PeerId, lane: Lane, bytes: Uint8Array): void {
    const link = this.#links.get(peer)
    if (link === undefined) return
    this.#deps.stats.framesReceivedTotal++
    const frame = this.#read(peer, bytes)
    if (frame === undefined) return
    const isFirstHello = lane === 'data' && frame.messages.length === 1 && frame.messages[0]?.message.type === 'hello'
    // The second hello may overtake the first one, whose clock is out of date then.
    if (isFirstHello && link.hello !== undefined) return
    // After its first hello, a peer sends something only if it accepts this member.
    if (!this.#accepts(peer, link, frame, isFirstHello) || isFirstHello) return
    if (!link.isUp) this.#greeted(peer, link)
    if (frame.messages.some(({ message }) => this.#isAnswer(message.type)))
      this.#deps.client.heard(peer, link.heardAtMs)
    if (link.region === undefined) this.#compareViews(peer, link, frame.viewHash)
    this.#inbox.add(peer, frame.messages, bytes)
  }

  /** A reply, a pong or the second hello. Any other message may come from a peer that does not hear this member. */
  #isAnswer(type: MessageType): boolean {
    if (this.#listeners.has(type)) return type === 'pong'
    return !this.#deps.server.handles(type) && type !== 'cancel' && type !== 'traceparent'
  }

  #compareViews(peer: PeerId, link: Link, viewHash: number): void {
    if (viewHash === link.viewHash && viewHash === this.#deps.outbox.viewHash) return
    link.viewHash = viewHash
    this.viewHashReceived.emit({ peer, viewHash })
  }

  #read(peer: PeerId, bytes: Uint8Array): Frame | undefined {
    try {
      return readFrame(bytes)
    } catch (error) {
      // Any error here means that the peer has sent bytes that no member would send.
      this.#refuse(peer, error instanceof Malformed ? error.message : `unreadable frame (${(error as Error).name})`)
      return undefined
    }
  }

  #accepts(peer: PeerId, link: Link, { clockMs, viewHash, messages }: Frame, isFirstHello: boolean): boolean {
    const first = link.firstHello ?? messages[0]?.message
    // The last data member has a view without data members while it hands over its records.
    const isHandingOver = first?.type === 'hello' && first.record.status === 'leaving' && first.record.weight > 0
    // A peer that knows data members has the clock of their mesh. It may be none itself: a thread meets its application.
    const isOfMesh = viewHash !== 0 || isHandingOver
    // Two processes of one machine meet before they find the mesh. The later one must not bring their clock into it.
    if (link.isUp && !isOfMesh && this.#hasMetMesh) return true
    const objection = link.hello === undefined ? this.#objection(peer, first) : undefined
    // A process that does not belong to the mesh must not set its clock.
    if (objection !== undefined) return this.#refuse(peer, objection)
    this.#hasMetMesh ||= isOfMesh
    if (link.hello !== undefined) return this.#isInTime(peer, clockMs, link.hello, isOfMesh)
    const hello = first as MessageOf<'hello'>
    link.firstHello = hello
    // Without any data member, only the refusal of several peers shows that they have the clock of a mesh.
    const isJoining = isOfMesh || (this.peers().length === 0 && this.#clockVote.refusal !== undefined)
    if (this.#deps.meshClock.hear(clockMs, isJoining, isFirstHello)) this.#clockVote.met(peer, clockMs)
    // A peer that has just started takes over the clock of this member now. Its second hello shows that.
    else if (isFirstHello || !this.#isInTime(peer, clockMs, hello, isOfMesh)) return false
    link.hello = hello
    this.#deps.outbox.accept(peer, this.#deps.hello(), Math.min(WIRE_VERSION, hello.record.speaks))
    return true
  }

  #accepted(): PeerId[] {
    return [...this.#links].filter(([, { hello }]) => hello && this.#isNear(hello.region)).map(([peer]) => peer)
  }

  #isInTime(peer: PeerId, clockMs: number, { record }: MessageOf<'hello'>, isOfMesh: boolean): boolean {
    const { meshClock } = this.#deps
    if (meshClock.hear(clockMs, isOfMesh) || this.#clockVote.follow(peer, clockMs, record.instanceId)) return true
    return this.#close(peer, 'its clock is more than a minute ahead of that of this member')
  }

  #greeted(peer: PeerId, link: Link): void {
    const hello = link.hello as MessageOf<'hello'>
    link.isUp = true
    link.disarm()
    this.#clockVote.linkUp(peer)
    const { region } = hello
    if (this.#isNear(region)) return this.up.emit({ peer, hello, relay: link.relay })
    link.region = region
    this.contactUp.emit({ peer, region })
  }

  /** A member without a region belongs to every one. So a deploy can add the option, and `npx cachemesh` needs none. */
  #isNear(region: string): boolean {
    const own = this.#deps.hello().region
    return region === own || region === '' || own === ''
  }

  /** The reason to refuse the link. It ends up in logs, so text of the peer is quoted and cannot forge a line. */
  #objection(peer: PeerId, hello: Message | undefined): string | undefined {
    const own = this.#deps.hello()
    if (hello?.type !== 'hello') return `it began with ${hello?.type ?? 'nothing'} instead of hello`
    if (hello.mesh !== own.mesh)
      return `it belongs to the mesh ${JSON.stringify(hello.mesh)}, this member to ${JSON.stringify(own.mesh)}`
    if (hello.partitions !== own.partitions)
      return `it has ${hello.partitions} partitions, this member ${own.partitions}`
    if (hello.placement !== own.placement) return 'it places keys differently, as another release may'
    if (hello.record.speaks < WIRE_VERSION_MIN)
      return `it speaks wire versions up to ${hello.record.speaks}, this member from ${WIRE_VERSION_MIN} on`
    if (hello.record.id !== peer)
      return `it calls itself ${JSON.stringify(hello.record.id)}, which is not the id it proved`
    return this.#objectionToRegion(hello)
  }

  #objectionToRegion({ region, record }: MessageOf<'hello'>): string | undefined {
    const { otherRegions = [] } = this.#deps
    if (otherRegions.length === 0) return undefined
    // A client like `npx cachemesh` has no address, so it has dialled this region on purpose.
    if (region === '' && record.addresses.length > 0)
      return 'it has no region. Give all members the option region first, and regions in a later deploy'
    // Such a region hears of no delete, and would send its old copies.
    if (!this.#isNear(region) && !otherRegions.includes(region))
      return `it is in the region ${JSON.stringify(region)}, but the option regions names only ${otherRegions.join(', ')}. Add it there, or end its processes`
    return undefined
  }

  #close(peer: PeerId, reason: string): false {
    this.#deps.stats.linksRefusedTotal++
    this.#deps.transport.close(peer, reason)
    return false
  }

  #refuse(peer: PeerId, reason: string): false {
    this.#deps.throttledLog.warn(
      { err: reason, peer, type: 'link', code: 'CACHEMESH_LINK_REFUSED', quietMs: AUTH_WARNING_QUIET_MS },
      `refused a link to ${peer}: ${reason}`
    )
    return this.#close(peer, reason)
  }

  /** Returns true if the message no longer needs its frame, or has retained it. */
  #dispatch(peer: PeerId, call: number, message: Message): boolean {
    // A member of another region must not change who is here, or who has which partition.
    if (this.regionOf(peer) !== undefined && !REGION_MESSAGES.has(message.type)) return true
    const { server, client } = this.#deps
    // The reader of a large value releases it (`decodeAnswer`).
    const isRetained = message.type === 'hit' && isLarge(message.bytes)
    if (isRetained) retain(message.bytes)
    const listener = this.#listeners.get(message.type)
    if (listener !== undefined) listener(peer, message as never)
    else if (message.type === 'cancel') server.cancel(peer, call)
    else if (message.type === 'traceparent') server.traceparent(peer, call, message.text)
    else if (server.handles(message.type)) return isStored(message, server.request(peer, call, message as Request))
    else if (message.type !== 'hello') client.reply(peer, call, message as Reply)
    // The values of `found` are decoded at once (`cache/client/batch-reader.ts`).
    return isRetained || message.type === 'followed' || message.type === 'found'
  }
}

/** Whether the store has a copy of all values of this request. Features may keep the bytes of their changes. */
function isStored(request: Message, reply: Reply | undefined): boolean {
  if (request.type !== 'change') return reply?.type === 'followed'
  return (
    reply?.type === 'changed' &&
    request.changes.every(({ change }) => change.type === 'write' && change.origin === 'none')
  )
}

/**
 * Received messages that wait to be handled. One turn of the event loop handles a slice of them and no more.
 *
 * Replies leave at the end of a turn. If one turn answered 256 requests, the first reply would wait until the last was
 * written. The peer asked for all of them at once, and would be idle until then. With slices both sides work at the
 * same time. That makes 256 concurrent reads a fifth faster. And a peer that asks for much delays others by one slice
 * at most.
 *
 * Messages keep their order. When a link closes, `finish` handles all that is left. If too many messages wait, all of
 * them are handled at once. Then reading from the sockets slows down with the work, and that holds a flood back.
 */

const SLICE_MESSAGES = 64
/** The count of a turn is reset only from this number on. A callback after each turn would slow down single calls. */
const COUNTED_MESSAGES_MIN = SLICE_MESSAGES / 4
const WAITING_MAX = 1_024

export interface InboxDeps extends Pick<Runtime, 'clock' | 'throttledLog'> {
  /** Returns true if the message no longer needs its frame, or has retained it. */
  readonly onMessage: (peer: PeerId, call: number, message: Message) => boolean
}

interface WaitingFrame {
  readonly peer: PeerId
  readonly messages: readonly FramedMessage[]
  readonly bytes: Uint8Array
  /** The messages that wait, or whose bytes may still be in use. */
  unspent: number
}

export class Inbox {
  readonly #deps: InboxDeps
  #frames: WaitingFrame[] = []
  /** Messages of the first frame that are handled already. */
  #handledOfFirst = 0
  #waitingMessages = 0
  #handledInTurn = 0
  #isScheduled = false

  constructor(deps: InboxDeps) {
    this.#deps = deps
  }

  add(peer: PeerId, messages: readonly FramedMessage[], bytes: Uint8Array): void {
    if (messages.length === 0) return release(bytes)
    this.#frames.push({ peer, messages, bytes, unspent: messages.length })
    this.#waitingMessages += messages.length
    if (this.#waitingMessages > WAITING_MAX) this.finish()
    else this.#handle(SLICE_MESSAGES - this.#handledInTurn)
  }

  /** Handles all waiting messages before it returns. */
  finish(): void {
    this.#handle(Number.POSITIVE_INFINITY)
  }

  #handle(maxMessages: number): void {
    for (let left = maxMessages; left > 0 && this.#waitingMessages > 0; left--) this.#handleNext()
    if (this.#handledInTurn >= COUNTED_MESSAGES_MIN) this.#scheduleNextTurn()
  }

  #handleNext(): void {
    const frame = this.#frames[0] as WaitingFrame
    const { peer, messages } = frame
    const { call, message } = messages[this.#handledOfFirst++] as FramedMessage
    // All counts change first, because the handler may add messages, or close a link, which calls `finish`.
    this.#waitingMessages--
    this.#handledInTurn++
    if (this.#handledOfFirst === messages.length) {
      this.#frames.shift()
      this.#handledOfFirst = 0
    }
    if (this.#deliver(peer, call, message) && --frame.unspent === 0) release(frame.bytes)
  }

  #deliver(peer: PeerId, call: number, message: Message): boolean {
    try {
      return this.#deps.onMessage(peer, call, message)
    } catch (err) {
      // No caller here could catch the error. It must neither crash the process nor stop the next message.
      const complaint = { err, peer, type: message.type }
      this.#deps.throttledLog.error(complaint, 'a message of another member failed inside cachemesh')
      return false
    }
  }

  #scheduleNextTurn(): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    this.#deps.clock.defer(() => {
      this.#isScheduled = false
      this.#handledInTurn = 0
      if (this.#waitingMessages > 0) this.#handle(SLICE_MESSAGES)
    })
  }
}
