/**
 * Connections through a third member, for two members that cannot reach each other.
 *
 *     dialer ═══ stream ═══ relay ═══ stream ═══ listener       ═══ on connections that both have already
 *     ◀──────── TLS, and the proofs of both ids ────────▶       the same handshake as on a socket
 *
 * The relay joins two streams of bytes, and that is all. The handshake and everything after it run between the two ends.
 * So the relay can neither read nor change what passes, and cannot take the place of either end (`handshake.ts`). Above
 * the handshake, nothing knows of the relay.
 *
 * Each stream begins with the public key of the listener. A member that finds its own key there is the listener. Any
 * other one is the relay, and opens the second stream.
 *
 * Limits for a hostile member:
 * - It needs a connection of the mesh to ask at all, so strangers cannot.
 * - It can have `RELAYED_STREAMS_MAX` streams on that connection.
 * - The relay holds at most about three windows (`WINDOW_BYTES`) for each direction of a stream. Then the sender has to
 *   wait for the reader.
 * - The listener ends a stream whose dialer has not proved itself within `CONNECT_MS_MAX`. So does a relay that does not
 *   get the key, or cannot open the second stream.
 * - A relay passes bytes between direct connections only. So two relays in a row need two members that cheat.
 */
import './polyfill.ts'
import { pipeline } from 'node:stream'
import { publicKeyFromRaw } from '@libp2p/crypto/keys'
import type { Connection, Stream } from '@libp2p/interface'
import { peerIdFromPublicKey, peerIdFromString } from '@libp2p/peer-id'
import { whenAborted } from '../../base/async.ts'
import { CONNECT_MS_MAX, type PeerId } from '../../ports/transport.ts'
import type { MeshKey } from '../mesh-keys.ts'
import { admitDialer, dialMember, PUBLIC_KEY_BYTES, read } from './handshake.ts'
import { type MeshNode, relayOf } from './node.ts'
import { StreamSocket } from './stream-socket.ts'

export const RELAY_PROTOCOL = '/cachemesh/relay/1'

/** A member rarely needs one relay for more than a few peers. */
export const RELAYED_STREAMS_MAX = 32

export interface RelayInit {
  readonly keys: readonly MeshKey[]
  readonly node: MeshNode
  /** The connection that has the direct link to this peer. */
  readonly directConnectionTo: (peer: PeerId) => Connection | undefined
}

export class Relay {
  readonly #init: RelayInit
  readonly #ownKey: Buffer

  constructor(init: RelayInit) {
    this.#init = init
    this.#ownKey = Buffer.from(init.node.privateKey.publicKey.raw)
  }

  /** Connects to the peer through the member at the other end of this connection. */
  async dial(carrier: Connection, peer: PeerId, signal: AbortSignal): Promise<Connection> {
    const { keys, node } = this.#init
    const key = peerIdFromString(peer).publicKey?.raw
    if (key === undefined) throw new Error(`${peer} is not the id of a member`)
    const admitted = await dialMember(() => openStream(carrier, key, signal), keys, node.privateKey, signal)
    if (admitted.peer.toString() !== peer) {
      admitted.socket.destroy()
      throw new Error('the relay has led to another member')
    }
    return await node.upgradeOutbound(admitted, signal, carrier.remotePeer.toString())
  }

  /** Takes a stream that a peer has opened: as the listener, or as the relay. */
  async onStream(stream: Stream, connection: Connection): Promise<void> {
    const socket = new StreamSocket(stream)
    const signal = AbortSignal.timeout(CONNECT_MS_MAX)
    const cancel = whenAborted(signal, () => socket.destroy(signal.reason))
    try {
      const key = await read(socket, PUBLIC_KEY_BYTES)
      if (key.equals(this.#ownKey)) await this.#admit(socket, connection, signal)
      else await this.#passOn(socket, connection, key, signal)
    } catch (error) {
      this.#init.node.log.trace('a relayed connection has failed - %e', error)
      socket.destroy(error as Error)
    } finally {
      cancel()
    }
  }

  async #admit(socket: StreamSocket, carrier: Connection, signal: AbortSignal): Promise<void> {
    const { keys, node } = this.#init
    await node.upgradeInbound(await admitDialer(socket, keys, node.privateKey), signal, carrier.remotePeer.toString())
  }

  async #passOn(socket: StreamSocket, connection: Connection, key: Uint8Array, signal: AbortSignal): Promise<void> {
    const peer = peerIdFromPublicKey(publicKeyFromRaw(key)).toString()
    const onward = this.#init.directConnectionTo(peer)
    if (onward === undefined || relayOf(connection) !== undefined) throw new Error(`no direct link leads on to ${peer}`)
    const next = await openStream(onward, key, signal)
    pipeline(socket, next, socket, () => {
      // Either end has closed the connection, or is gone. Both streams have ended by now.
    })
  }
}

async function openStream(connection: Connection, listenerKey: Uint8Array, signal: AbortSignal): Promise<StreamSocket> {
  const stream = await connection.newStream(RELAY_PROTOCOL, { signal, maxOutboundStreams: RELAYED_STREAMS_MAX })
  const socket = new StreamSocket(stream)
  socket.write(listenerKey)
  return socket
}
