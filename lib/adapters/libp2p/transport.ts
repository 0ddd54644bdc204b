/**
 * The real network: the links and the gossip of one member, over libp2p.
 *
 * libp2p provides the parts that a mesh should not invent. These are connections and streams of agreed protocols, and
 * gossipsub.
 *
 * This folder adds four parts:
 * - A handshake that admits only members (`handshake.ts`). It is over before libp2p hears of a connection.
 * - Links (`links.ts`). In libp2p, two peers may have any number of connections, and streams that come and go.
 * - A muxer for two lanes (`muxer.ts`).
 * - Connections through a third member, if the path between two is broken (`relay.ts`).
 *
 * libp2p neither dials nor reconnects by itself here, and judges no peer. The core decides whom to dial and who is
 * dead.
 *
 * This module loads libp2p, which takes 0.4 s and 35 MB. So only a member with a network imports it.
 *
 * Not promised: that a frame taken by `send` leaves at once, or that a dead peer is noticed.
 */

import { setMaxListeners } from 'node:events'
import { frameMemory } from './frame-stream.ts'
import './polyfill.ts'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Connection, Stream } from '@libp2p/interface'
import { multiaddr } from '@multiformats/multiaddr'
import { assert } from '../../base/assert.ts'
import { MeshError } from '../../base/errors.ts'
import type { PubSub } from '../../ports/pubsub.ts'
import type { Logger } from '../../ports/runtime.ts'
import {
  type Address,
  CONNECT_MS_MAX,
  FRAME_BYTES_MAX,
  type Lane,
  type LinkEvents,
  NoAnswer,
  NobodyListens,
  type PeerId,
  type Transport
} from '../../ports/transport.ts'
import { socketPath } from '../discovery/private-directory.ts'
import { announced, announcedHosts, multiaddrText, parseAddress, parseListen, resolveHost } from '../listen-address.ts'
import type { MeshKey } from '../mesh-keys.ts'
import { Libp2pLinks } from './links.ts'
import { type MeshNode, meshNode } from './node.ts'
import { OrderedEvents } from './ordered-events.ts'
import { Libp2pPubSub } from './pubsub.ts'
import { RELAY_PROTOCOL, RELAYED_STREAMS_MAX, Relay, relayOf } from './relay.ts'

export interface Libp2pInit {
  /** The preferred key comes first. There are several during a rotation. */
  readonly keys: readonly MeshKey[]
  /** `host:port`, or `host:from-to` for the first free port of a range. A member with `false` only dials. */
  readonly listen: string | false
  readonly announce?: readonly string[] | undefined
  /** Members of this host that have the same directory connect by socket files in it, without encryption. */
  readonly socketDirectory?: string | undefined
  readonly log: Logger
}

/** Makes the private key of the member too, so that `transport.self` is known before the start. */
export async function libp2pAdapters(init: Libp2pInit): Promise<{ transport: Transport; pubsub: PubSub }> {
  const events = new OrderedEvents<LinkEvents>(init.log)
  const onStranger = (host: string) => events.deliver(listener => listener.onStranger?.(host))
  const { keys, socketDirectory } = init
  const transport = new Libp2pTransport(init, await meshNode({ keys, socketDirectory, onStranger }), events)
  return { transport, pubsub: transport.pubsub }
}

/** The time that a stop gives to frames taken before it, and then to the goodbyes of connections. */
const FLUSH_MS_MAX = 300
const GOODBYE_MS_MAX = 200
const FLUSH_POLL_MS = 3

/** The most dials at the same time. The core needs far fewer, so more would mean a bug in it. */
const DIALS_MAX = 1_024

/** The most addresses that are remembered for a link. A peer is rarely dialled by more than a few names. */
const ADDRESSES_PER_PEER_MAX = 8

interface Dial {
  readonly result: Promise<PeerId>
  readonly controller: AbortController
}

class Libp2pTransport implements Transport {
  readonly self: PeerId
  readonly pubsub: Libp2pPubSub
  readonly #init: Libp2pInit
  readonly #node: MeshNode
  readonly #links: Libp2pLinks
  readonly #relay: Relay
  readonly #events: OrderedEvents<LinkEvents>
  /** The dials under way. A second `connect` to the same address joins the first. */
  readonly #dials = new Map<Address, Dial>()
  /** The addresses at which linked peers were reached. A new `connect` to one of them makes no connection. */
  readonly #reachedAddresses = new Map<PeerId, Set<Address>>()
  #ownAddresses: readonly Address[] = []
  #state: 'new' | 'started' | 'stopped' = 'new'
  #stopping: Promise<void> | undefined

  constructor(init: Libp2pInit, node: MeshNode, events: OrderedEvents<LinkEvents>) {
    this.#init = init
    this.#node = node
    this.self = node.libp2p.peerId.toString()
    this.#events = events
    this.#links = new Libp2pLinks({
      self: this.self,
      deliver: notify => this.#events.deliver(notify),
      connectionsOf: id => connectionsOf(node, id)
    })
    this.#relay = new Relay({
      ...{ keys: init.keys, privateKey: node.privateKey, upgrader: node.upgrader },
      log: node.libp2p.logger.forComponent('cachemesh:relay'),
      directConnectionTo: id => this.#directConnectionTo(id)
    })
    this.pubsub = new Libp2pPubSub(node, this.#links, init.log)
  }

  async start(events: LinkEvents): Promise<readonly Address[]> {
    assert(this.#state === 'new', 'a transport is started once')
    this.#state = 'started'
    try {
      const { libp2p } = this.#node
      libp2p.addEventListener('connection:open', event => this.#links.add(event.detail))
      await libp2p.handle(
        RELAY_PROTOCOL,
        (stream: Stream, connection: Connection) => void this.#relay.onStream(stream, connection),
        { maxInboundStreams: RELAYED_STREAMS_MAX, maxOutboundStreams: RELAYED_STREAMS_MAX }
      )
      libp2p.addEventListener('peer:disconnect', event => this.#onDisconnect(event.detail))
      await libp2p.start()
      this.pubsub.start()
      this.#ownAddresses = await this.#listen()
    } catch (error) {
      await this.stop()
      throw error
    }
    // A link may have come up before `start` has ended. Its `onUp` is delivered after this call.
    this.#events.open({ ...boundTo(events), onDown: (peer, reason) => this.#onDown(events, peer, reason) })
    return this.#ownAddresses
  }

  stop(): Promise<void> {
    this.#state = 'stopped'
    this.#stopping ??= this.#stop()
    return this.#stopping
  }

  connect(address: Address, { anew } = { anew: false }): Promise<PeerId> {
    const before = this.#dials.get(address)
    if (before !== undefined && !anew) return before.result
    before?.controller.abort(new Error('a later dial has taken its place'))
    const controller = new AbortController()
    const result = this.#events
      .withoutEvents(() => this.#connect(address, controller))
      .finally(() => {
        if (this.#dials.get(address)?.controller === controller) this.#dials.delete(address)
      })
    this.#dials.set(address, { result, controller })
    return result
  }

  connectThrough(relay: PeerId, peer: PeerId): Promise<void> {
    return this.#events.withoutEvents(() => this.#connectThrough(relay, peer))
  }

  send(peer: PeerId, lane: Lane, frame: Uint8Array): boolean {
    assert(frame.byteLength <= FRAME_BYTES_MAX, 'a frame is at most FRAME_BYTES_MAX long')
    return this.#state === 'started' && this.#events.withoutEvents(() => this.#links.send(peer, lane, frame))
  }

  release(frame: Uint8Array): void {
    frameMemory.release(frame)
  }

  close(peer: PeerId, reason: string): void {
    this.#events.withoutEvents(() => this.#links.close(peer, reason))
  }

  // Listening -------------------------------------------------------------------------------------------------------

  async #listen(): Promise<readonly Address[]> {
    const { listen, announce } = this.#init
    if (listen === false) return []
    const { host, portFrom, portTo } = parseListen(listen)
    const ip = await resolveHost(host)
    const hosts = announcedHosts(ip, announce)
    let last: unknown
    for (let port = portFrom; port <= portTo; port++) {
      try {
        await this.#node.listen(multiaddr(multiaddrText(ip, port)))
        const addresses = announced(hosts, this.#node.port() ?? port)
        for (const address of addresses) await this.#listenOnFile(address)
        return addresses
      } catch (error) {
        last = error
        if (!/EADDRINUSE/.test(messageOf(error))) break
      }
    }
    throw listenError(listen, last)
  }

  /** Listens on the socket file for this address. If that fails, members of this host come by TCP too. */
  async #listenOnFile(address: Address): Promise<void> {
    const { socketDirectory, log } = this.#init
    const path = socketDirectory && socketPath(socketDirectory, address)
    if (!path) return
    try {
      await this.#node.listen(multiaddr(`/unix/${encodeURIComponent(path)}`))
    } catch (err) {
      log.debug({ err }, `this member cannot listen on ${path}, so the processes of this host connect by TCP`)
    }
  }

  // Dialing ---------------------------------------------------------------------------------------------------------

  async #connect(address: Address, controller: AbortController): Promise<PeerId> {
    if (this.#state !== 'started') throw new Error('this transport does not run')
    const { host, port } = parseAddress(address)
    if (this.#ownAddresses.includes(address)) return this.self
    const known = this.#peerAt(address)
    if (known !== undefined) return known
    if (this.#dials.size >= DIALS_MAX) throw new Error(`${DIALS_MAX} dials are under way`)
    const { signal } = controller
    // Node would keep a signal from `AbortSignal.any` for ever, because libp2p leaves a listener on it.
    const timeout = AbortSignal.timeout(CONNECT_MS_MAX - CONNECT_SLACK_MS)
    timeout.addEventListener('abort', () => controller.abort(timeout.reason), { once: true })
    try {
      // Without `force`, libp2p would return an older connection to the same address, which may be dying.
      const connection = await this.#node.libp2p.dial(multiaddr(multiaddrText(host, port)), { signal, force: true })
      await this.#links.join(connection, signal)
      const id = connection.remotePeer.toString()
      this.#rememberAddress(id, address)
      return id
    } catch (error) {
      // libp2p throws this error if it finds in the handshake that it talks to itself.
      if (error instanceof Error && error.name === 'InvalidPeerIdError') return this.self
      if (timeout.aborted) throw new NoAnswer('no answer in time', { cause: error })
      if (codeOf(error) === 'ECONNREFUSED') throw new NobodyListens({ cause: error })
      throw new Error(reasonOf(signal.aborted ? signal.reason : error), { cause: error })
    }
  }

  async #connectThrough(relay: PeerId, peer: PeerId): Promise<void> {
    if (this.#state !== 'started') throw new Error('this transport does not run')
    if (this.#links.isUp(peer)) return
    const carrier = this.#directConnectionTo(relay)
    if (carrier === undefined) throw new Error('this member has no direct link to the relay')
    const signal = AbortSignal.timeout(CONNECT_MS_MAX - CONNECT_SLACK_MS)
    try {
      const connection = await this.#relay.dial(carrier, peer, signal)
      await this.#links.join(connection, signal)
      // The peer has made a link at the same time, and that one counts.
      if (this.#links.connectionTo(peer) !== connection) connection.abort(new Error('another link is up'))
    } catch (error) {
      if (signal.aborted) throw new NoAnswer('no answer in time', { cause: error })
      throw new Error(reasonOf(error), { cause: error })
    }
  }

  /** The peer that has a direct link and was reached at this address. */
  #peerAt(address: Address): PeerId | undefined {
    for (const [id, addresses] of this.#reachedAddresses)
      if (addresses.has(address) && this.#directConnectionTo(id) !== undefined) return id
    return undefined
  }

  #directConnectionTo(peer: PeerId): Connection | undefined {
    const connection = this.#links.connectionTo(peer)
    return connection === undefined || relayOf(connection) !== undefined ? undefined : connection
  }

  #rememberAddress(id: PeerId, address: Address): void {
    if (!this.#links.isUp(id)) return
    const addresses = this.#reachedAddresses.get(id) ?? new Set()
    if (addresses.size < ADDRESSES_PER_PEER_MAX) this.#reachedAddresses.set(id, addresses.add(address))
  }

  // Ends ------------------------------------------------------------------------------------------------------------

  #onDown(events: LinkEvents, peer: PeerId, reason: string): void {
    if (!this.#links.isUp(peer)) this.#reachedAddresses.delete(peer)
    events.onDown(peer, reason)
  }

  /** Removes the peer from libp2p's peer store, which never forgets an id. Each restarted process has a new one. */
  #onDisconnect(peer: { toString(): PeerId }): void {
    const isConnected = connectionsOf(this.#node, peer.toString()).length > 0
    if (isConnected || this.#state !== 'started') return
    this.#node.libp2p.peerStore.delete(peer as Connection['remotePeer']).catch((err: unknown) => {
      // This only costs memory, and the next disconnect of the peer tries again.
      this.#init.log.debug({ err }, 'a peer that has gone could not be forgotten')
    })
  }

  async #stop(): Promise<void> {
    this.#events.close()
    this.pubsub.stop()
    this.#links.stop()
    // A socket that closes while the peer still sends is reset. The peer then loses the bytes that it has not read. So
    // the order is:
    // 1. The peers read to the end.
    // 2. The connections close.
    // 3. libp2p stops. This destroys the sockets of incoming connections, with all bytes that still wait there.
    for (let waitedMs = 0; this.#links.isClosing && waitedMs < FLUSH_MS_MAX; waitedMs += FLUSH_POLL_MS)
      await sleep(FLUSH_POLL_MS)
    const signal = AbortSignal.timeout(GOODBYE_MS_MAX)
    // Each connection listens to it. With eleven of them, Node would warn of a leak.
    setMaxListeners(0, signal)
    await Promise.all(
      this.#node.libp2p.getConnections().map(connection =>
        connection.close({ signal }).catch((error: unknown) => {
          // The peer has not answered in time.
          connection.abort(error instanceof Error ? error : new Error('the transport has stopped'))
        })
      )
    )
    await this.#node.stop()
  }
}

/** libp2p's deadline is shorter by this time. So a dial that fails late still settles within `CONNECT_MS_MAX`. */
const CONNECT_SLACK_MS = 100

function connectionsOf(node: MeshNode, id: PeerId): readonly Connection[] {
  return node.libp2p.getConnections().filter(connection => connection.remotePeer.toString() === id)
}

/** The callbacks as plain functions. A spread of `events` itself would lose the methods of a class. */
function boundTo(events: LinkEvents): LinkEvents {
  return {
    onUp: (peer, relay) => events.onUp(peer, relay),
    onDown: (peer, reason) => events.onDown(peer, reason),
    onFrame: (peer, lane, frame) => events.onFrame(peer, lane, frame),
    onDrain: (peer, lane) => events.onDrain(peer, lane),
    onStranger: host => events.onStranger?.(host)
  }
}

/** A short reason without the address, because the caller knows it. */
function reasonOf(error: unknown): string {
  const code = codeOf(error)
  return code === undefined ? messageOf(error) : `it cannot be reached (${code})`
}

/** The code of the system. If a name has several addresses, only the message has it. */
function codeOf(error: unknown): string | undefined {
  const code = /\bE[A-Z]{4,}\b/.exec(messageOf(error))?.[0] ?? (error as NodeJS.ErrnoException).code
  return code !== undefined && /^E[A-Z]{4,}$/.test(code) ? code : undefined
}

function listenError(listen: string, cause: unknown): MeshError {
  const message = messageOf(cause)
  if (/EADDRINUSE/.test(message))
    return new MeshError(
      'ERR_MESH_LISTEN',
      `listen is '${listen}', and no port of it is free. Give a range with a port for every process on this host, ` +
        `for example 'host:7700-7731', or port 0 for any free one`,
      { cause }
    )
  const code = /\bE[A-Z]{4,}\b/.exec(message)?.[0] ?? message.split('\n', 1)[0]
  return new MeshError(
    'ERR_MESH_LISTEN',
    `listen is '${listen}', which cannot be listened on (${code}). The host must be an address of this machine, and ` +
      'ports below 1024 need rights',
    { cause }
  )
}

function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}
