/**
 * Agrees with each peer on a single link. A link is one connection with its two lanes.
 *
 * Both sides may dial, and each new connection is a candidate. The member with the smaller id offers the candidates one
 * at a time, and states in each offer whether it already has a link. The peer refuses only if both have one:
 *
 *     smaller id                                larger id
 *     offer: "I have a link"   ───────────────▶ it has one too: refuse
 *     demand: "I have none"    ───────────────▶ otherwise: accept, and the link is up
 *     on accept, the link is up ◀──────────────
 *
 * Simultaneous dials therefore result in one link, and a member that has seen its link close can replace it even if it
 * still looks alive at the other end. A relayed link does not count if the candidate is direct.
 *
 * An abandoned offer may still arrive after a later one. Offers are therefore numbered, and a link is never replaced by
 * an offer with a lower number.
 *
 * A link closes when one of its lanes closes, even without an error. Its connection is closed then, and so is each refused
 * one.
 */

import { once } from 'node:events'
import { clearTimeout, setTimeout } from 'node:timers'
import type { Connection } from '@libp2p/interface'
import { orAborted } from '../../base/async.ts'
import {
  type Address,
  ConnectTimeout,
  FRAME_BYTES_MAX,
  type Lane,
  type LinkEvents,
  type PeerId
} from '../../base/ports/transport.ts'
import { interned } from '../../base/strings.ts'
import { FrameStream, type FrameStreamEvents } from './frame-stream.ts'
import { lanesOf } from './muxer.ts'
import { relayOf } from './node.ts'
import { STEP_MS_MAX } from './steps.ts'

export interface LinkHost {
  readonly self: PeerId
  readonly stopped: AbortSignal
  /** Delivers an event to the listener of the transport, in order. After a stop the event is dropped. */
  deliver(notify: (events: LinkEvents) => void): void
  /** This connection has become a link, so other protocols may use it. */
  onLinked(connection: Connection): void
  onUnlinked(connection: Connection): void
}

/** A connection that is neither accepted nor refused yet. */
interface Candidate {
  readonly id: PeerId
  readonly connection: Connection
  /** The messages of the agreement travel on this lane, before any frame. */
  readonly data: FrameStream
  readonly timer: NodeJS.Timeout
  /** The number of the offer, once this member has made it. */
  offer?: number
  /** Ends the wait of `join`. */
  onDecided?: (reason: string) => void
}

interface Link {
  readonly id: PeerId
  readonly connection: Connection
  readonly lanes: Record<Lane, FrameStream>
  readonly offer: number
  /** The addresses at which this member has reached the peer. A new `connect` to one of them makes no connection. */
  readonly addresses: Set<Address>
  /** `onUp` has been called. A frame that is sent before belongs to an older link of the same peer. */
  isReported: boolean
}

const LANES: readonly Lane[] = ['data', 'bulk']
const CLOSE_MS_MAX = 500
const TOO_SLOW = 'no agreement in time'

/** The most addresses that are remembered for a link. A peer is rarely dialled by more than a few names. */
const ADDRESSES_MAX = 8

/** The links of a member, and the connections that may become links. */
export class Libp2pLinks {
  readonly #host: LinkHost
  readonly #links = new Map<PeerId, Link>()
  /** In order of arrival. Their number is bounded by their deadline and by libp2p's connection limit. */
  readonly #candidates = new Map<Connection, Candidate>()
  #offerCount = 0

  constructor(host: LinkHost) {
    this.#host = host
  }

  /** The links that are up, with their peers and connections. */
  up(): Iterable<Readonly<Link>> {
    return this.#links.values()
  }

  send(id: PeerId, lane: Lane, frame: Uint8Array): boolean {
    const link = this.#links.get(id)
    return link?.isReported === true && link.lanes[lane].send(frame)
  }

  /** The connection that carries the link to a peer. */
  connectionTo(id: PeerId): Connection | undefined {
    return this.#links.get(id)?.connection
  }

  reachedAt(id: PeerId, address: Address): void {
    const addresses = this.#links.get(id)?.addresses
    if (addresses !== undefined && addresses.size < ADDRESSES_MAX) addresses.add(address)
  }

  peerAt(address: Address): PeerId | undefined {
    return [...this.up()].find(({ addresses }) => addresses.has(address))?.id
  }

  /** Takes a new connection, from either side. */
  add(connection: Connection): void {
    if (this.#host.stopped.aborted) return closeConnection(connection)
    const id = interned(connection.remotePeer.toString())
    const data = new FrameStream(lanesOf(connection).data, AGREEMENT_MESSAGE_BYTES, {
      onFrame: frame => this.#handleMessage(candidate, decodeAgreementMessage(frame)),
      onEnd: reason => this.#fail(candidate, reason),
      onDrain: () => {}
    })
    const timer = setTimeout(() => this.#fail(candidate, TOO_SLOW), STEP_MS_MAX).unref()
    const candidate: Candidate = { id, connection, data, timer }
    this.#candidates.set(connection, candidate)
    this.#offerNext(id)
  }

  /**
   * Resolves once there is a link to the peer of this connection. It may use another connection, but not a relayed one
   * if this one is direct.
   */
  async join(connection: Connection): Promise<void> {
    const { stopped } = this.#host
    const candidate = this.#candidates.get(connection)
    const reason =
      candidate === undefined ? 'the connection has closed' : await orAborted(stopped, () => decisionOf(candidate))
    if (this.#hasLinkLike(connection)) return
    throw reason === TOO_SLOW ? new ConnectTimeout() : new Error(`no link to ${connection.remotePeer}: ${reason}`)
  }

  /** Closes the link to a peer, and all its candidates. */
  close(id: PeerId, reason: string): void {
    // In reverse order, so that failing one does not cause the next to be offered.
    for (const candidate of this.#candidatesOf(id).reverse()) this.#fail(candidate, reason)
    const link = this.#links.get(id)
    if (link !== undefined) this.#end(link, reason)
  }

  /** Closes all candidates at once, and each link when its peer has read everything or the signal aborts. */
  async stop(signal: AbortSignal): Promise<void> {
    for (const candidate of [...this.#candidates.values()].reverse()) this.#fail(candidate, 'the transport has stopped')
    await Promise.all([...this.up()].map(({ connection }) => flushAndClose(connection, signal)))
  }

  // ── the agreement ──

  #offerNext(id: PeerId): void {
    const [next] = this.#candidatesOf(id)
    if (id < this.#host.self || next === undefined || next.offer !== undefined) return
    next.offer = ++this.#offerCount % 2 ** 32
    sendMessage(next, { kind: this.#hasLinkLike(next.connection) ? 'offer' : 'demand', offer: next.offer })
  }

  #handleMessage(candidate: Candidate, message: AgreementMessage | undefined): void {
    const isOpen = this.#candidates.has(candidate.connection)
    if (!isOpen || message === undefined || !this.#isInTurn(candidate, message))
      return this.#fail(candidate, 'the message of the agreement was not understood')
    const { kind, offer } = message
    const isAnswer = kind === 'accept' || kind === 'refuse'
    const isAccepted = isAnswer ? kind === 'accept' : this.#accepts(candidate, message)
    if (!isAnswer) sendMessage(candidate, { kind: isAccepted ? 'accept' : 'refuse', offer })
    if (isAccepted) this.#up(candidate, offer)
    else closeConnection(candidate.connection)
    this.#decided(candidate, isAccepted ? 'the link has closed' : 'the peer has another link')
  }

  /** Only the member with the smaller id makes offers, and an answer names its offer. */
  #isInTurn(candidate: Candidate, { kind, offer }: AgreementMessage): boolean {
    return kind === 'accept' || kind === 'refuse' ? offer === candidate.offer : candidate.id < this.#host.self
  }

  #accepts({ id, connection }: Candidate, { kind, offer }: AgreementMessage): boolean {
    const isLate = offer < (this.#links.get(id)?.offer ?? 0)
    return !isLate && (kind === 'demand' || !this.#hasLinkLike(connection))
  }

  /** True if the peer already has a link that is at least as direct as this connection. */
  #hasLinkLike(connection: Connection): boolean {
    const link = this.#links.get(connection.remotePeer.toString())
    return link !== undefined && (relayOf(link.connection) === undefined || relayOf(connection) !== undefined)
  }

  #fail(candidate: Candidate, reason: string): void {
    candidate.data.abort(reason)
    closeConnection(candidate.connection)
    this.#decided(candidate, reason)
  }

  /** `reason` says why the peer has no link, if it has none. */
  #decided(candidate: Candidate, reason: string): void {
    if (!this.#candidates.delete(candidate.connection)) return
    clearTimeout(candidate.timer)
    // This keeps the order with `onUp`, so a link takes frames when `join` resolves.
    this.#host.deliver(() => candidate.onDecided?.(reason))
    this.#offerNext(candidate.id)
  }

  #candidatesOf(id: PeerId): Candidate[] {
    return [...this.#candidates.values()].filter(candidate => candidate.id === id)
  }

  // ── the link ──

  #up({ id, connection, data }: Candidate, offer: number): void {
    const older = this.#links.get(id)
    if (older !== undefined) this.#end(older, 'the peer has opened a newer link')
    const eventsOf = (lane: Lane): FrameStreamEvents => ({
      onFrame: frame => this.#host.deliver(events => events.onFrame(id, lane, frame)),
      onEnd: reason => this.#end(link, reason),
      onDrain: () =>
        this.#host.deliver(events => {
          if (this.#links.get(id) === link) events.onDrain(id, lane)
        })
    })
    data.setEvents(eventsOf('data'), FRAME_BYTES_MAX)
    // A frame that has overtaken the agreement has waited in its lane.
    const bulk = new FrameStream(lanesOf(connection).bulk, FRAME_BYTES_MAX, eventsOf('bulk'))
    const link: Link = { id, connection, lanes: { data, bulk }, offer, addresses: new Set(), isReported: false }
    this.#links.set(id, link)
    lanesOf(connection).data.muxer.onReceived = count => {
      if (this.#links.get(id) === link) this.#host.deliver(events => events.onBytes?.(id, count))
    }
    this.#host.onLinked(connection)
    this.#host.deliver(events => {
      link.isReported = true
      events.onUp(id, relayOf(connection))
    })
  }

  #end(link: Link, reason: string): void {
    if (this.#links.get(link.id) !== link) return
    this.#links.delete(link.id)
    for (const lane of LANES) link.lanes[lane].abort(reason)
    this.#host.onUnlinked(link.connection)
    closeConnection(link.connection)
    this.#host.deliver(events => events.onDown(link.id, reason))
  }
}

function decisionOf(candidate: Candidate): Promise<string> {
  return new Promise(resolve => {
    candidate.onDecided = resolve
  })
}

function sendMessage({ data }: Candidate, message: AgreementMessage): void {
  // A lane that takes no message is closing, and reports that by an event.
  data.send(encodeAgreementMessage(message))
}

/**
 * Closes a link gracefully. The peer drops the link as soon as one lane closes, so the bulk lane is flushed first.
 * Closing the connection is left to the peer: a socket that closed here while the peer was still sending would be
 * reset, and the peer would lose its unread bytes.
 */
async function flushAndClose(connection: Connection, signal: AbortSignal): Promise<void> {
  const { data, bulk } = lanesOf(connection)
  try {
    await bulk.whenSent(signal)
    await data.close({ signal })
    if (connection.status === 'open') await once(connection, 'close', { signal })
  } catch (error) {
    connection.abort(error as Error)
  }
}

function closeConnection(connection: Connection): void {
  if (connection.status !== 'open') return
  connection.close({ signal: AbortSignal.timeout(CLOSE_MS_MAX) }).catch((error: unknown) => {
    // The peer does not answer, or the connection has closed by itself. The abort frees it in both cases.
    connection.abort(error instanceof Error ? error : new Error('the link has closed'))
  })
}

/** A message by which two members agree on a link: a byte for the version, one for the kind, and the number of the offer. */
export interface AgreementMessage {
  readonly kind: (typeof KINDS)[number]
  readonly offer: number
}

const KINDS = ['offer', 'demand', 'accept', 'refuse'] as const
const VERSION = 1
const AGREEMENT_MESSAGE_BYTES = 6

export function encodeAgreementMessage({ kind, offer }: AgreementMessage): Uint8Array {
  const bytes = Buffer.from([VERSION, KINDS.indexOf(kind), 0, 0, 0, 0])
  bytes.writeUInt32BE(offer, 2)
  return bytes
}

/** Returns undefined for anything else, also for a message of another version. There is no other version yet. */
export function decodeAgreementMessage(frame: Uint8Array): AgreementMessage | undefined {
  if (frame.byteLength !== AGREEMENT_MESSAGE_BYTES) return undefined
  const bytes = Buffer.from(frame.buffer, frame.byteOffset, frame.byteLength)
  const kind = KINDS[bytes.readUInt8(1)]
  return bytes.readUInt8(0) === VERSION && kind !== undefined ? { kind, offer: bytes.readUInt32BE(2) } : undefined
}
