/**
 * The libp2p node of one member: its parts, its settings, and the private fields of libp2p that are needed.
 *
 * libp2p is made for an open network of strangers. A mesh has few processes that trust each other, often on one host.
 * Most numbers here switch off a defence against strangers, because such a defence would cut the mesh into pieces. The
 * handshake keeps strangers out earlier.
 */
import './polyfill.ts'
import { type GossipSub, gossipsub, multicodec } from '@libp2p/gossipsub'
import { type Libp2p, type PrivateKey, serviceCapabilities, type Topology, type Upgrader } from '@libp2p/interface'
import { createLibp2p, type Libp2pOptions } from 'libp2p'
import { MeshError } from '../../base/errors.ts'
import { GOSSIP_BYTES_MAX } from '../../ports/pubsub.ts'
import { CONNECT_MS_MAX } from '../../ports/transport.ts'
import { meshTcp, type TcpInit } from './tcp.ts'

export interface MeshNode {
  readonly libp2p: Libp2p
  readonly gossip: GossipSub
  /** The listener of gossipsub for peers that come and go. Undefined while the node does not run. */
  gossipTopology(): Topology | undefined
  readonly privateKey: PrivateKey
  /** Makes a connection of libp2p from a wire. */
  readonly upgrader: Upgrader
  /** Listens on one more address, or rejects if that fails. */
  listen(multiaddr: Multiaddr): Promise<void>
  /** The port on which the node listens. */
  port(): number | undefined
  /** Closes everything. Afterwards no part of the node keeps the process alive. */
  stop(): Promise<void>
}

type Multiaddr = ReturnType<Libp2p['getMultiaddrs']>[number]

const KIB = 1024
const MIB = 1024 * KIB

/** The default refuses the sixth connection a second from one address, and members of one host share an address. */
const CONNECTION_MANAGER = {
  maxConnections: 4_000,
  inboundConnectionThreshold: 2_000,
  maxIncomingPendingConnections: 4_000,
  maxParallelDials: 128,
  dialTimeout: CONNECT_MS_MAX,
  addressDialTimeout: CONNECT_MS_MAX,
  inboundUpgradeTimeout: CONNECT_MS_MAX,
  // libp2p never reconnects by itself. The core decides when to dial which member.
  reconnectRetries: 0
} satisfies Libp2pOptions['connectionManager']

/**
 * The size of the unique id in front of each message. By default the id is a hash of the content, and the second of two
 * equal messages is dropped.
 */
export const GOSSIP_ID_BYTES = 16

const GOSSIP = {
  // The handshake has already admitted the sender. Signing each message would cost more than the message itself.
  globalSignaturePolicy: 'StrictNoSign',
  msgIdFn: (message: { data: Uint8Array }) => message.data.subarray(0, GOSSIP_ID_BYTES),
  emitSelf: false,
  fallbackToFloodsub: false,
  // Each message goes directly to all listeners, because all members are linked. A tree would need several hops, and
  // seconds of repair after a restart. With `D: 0` there is none, so a listener does not pass a message on.
  floodPublish: true,
  ...{ D: 0, Dlo: 0, Dhi: 0, Dout: 0, Dscore: 0 },
  // By default, each listener offers a message to a quarter of its peers, three times. That grows with the square of the
  // members. Without offers nobody asks for a message, so it is kept only until the next heartbeat.
  ...{ Dlazy: 0, gossipFactor: 0, mcacheGossip: 1, mcacheLength: 1 },
  batchPublish: true,
  allowPublishToZeroTopicPeers: true,
  ignoreDuplicatePublishError: true,
  doPX: false,
  tagMeshPeers: false,
  // No member passes a message on, so a duplicate can only come at once.
  seenTTL: 2_000,
  // gossipsub may send several messages together, so a stream must take more than the largest one. A receiver that gets
  // too much drops the stream.
  maxInboundDataLength: 16 * GOSSIP_BYTES_MAX,
  // A stalled peer may cost this much memory. Beyond that the stream is reset, and `pubsub.ts` opens it again.
  maxOutboundBufferSize: 4 * MIB,
  // gossipsub counts a KiB and the name for each topic that a peer listens to. This is enough for the topics of
  // `topics.ts` and those of the mesh itself.
  maxTopicBytesPerPeer: 256 * KIB,
  decodeRpcLimits: {
    maxSubscriptions: 256,
    maxMessages: 1_000,
    maxIhaveMessageIDs: 5_000,
    maxIwantMessageIDs: 5_000,
    maxControlMessages: 1_000,
    maxIdontwantMessageIDs: 512,
    maxPeerInfos: 16
  },
  // The default treats peers with the same address as one attacker with many names. With 15 members on a host, none
  // would receive anything.
  scoreParams: { IPColocationFactorWeight: 0, behaviourPenaltyWeight: 0, retainScore: 0 }
} satisfies Parameters<typeof gossipsub>[0]

/** Node accepts underscores instead of dashes in its options. */
const TLS_KEYLOG_OPTION = /--tls[-_]keylog\b/

export async function meshNode(init: TcpInit): Promise<MeshNode> {
  if (TLS_KEYLOG_OPTION.test(`${process.execArgv.join(' ')} ${process.env.NODE_OPTIONS ?? ''}`))
    throw new MeshError(
      'ERR_MESH_SECRET',
      'Node was started with --tls-keylog, with which the keys of every connection would be logged: leave it out to start'
    )
  const libp2p = await createLibp2p({
    start: false,
    addresses: { listen: [] },
    transports: [meshTcp(init)],
    connectionManager: CONNECTION_MANAGER,
    // The monitor aborts a connection when one ping fails. A stalled peer or a bulk transfer is enough for that. The
    // failure detector of the mesh is more patient.
    connectionMonitor: { enabled: false },
    services: {
      // Each member speaks gossipsub, so no peer is asked for its protocols. `pubsub.ts` tells gossipsub of the peers.
      identify: () => ({ [serviceCapabilities]: ['@libp2p/identify'] }),
      gossip: gossipsub(GOSSIP),
      parts: (components): Parts => ({
        transports: components.transportManager,
        addresses: components.addressManager,
        registrar: components.registrar,
        upgrader: components.upgrader,
        privateKey: components.privateKey
      })
    }
  })
  const { gossip, parts } = libp2p.services
  keepNoDeliveries(gossip)
  return nodeOf(libp2p, gossip, parts as Parts)
}

/**
 * gossipsub notes each delivery for two minutes, to score its peers. All peers have the secret, so no score counts here.
 * The notes have no limit and no option, and take some 50 MB at a thousand messages a second. A test fails if these private
 * functions move.
 */
function keepNoDeliveries(gossip: object): void {
  const ignore = (): void => {}
  const { score = {} } = gossip as { score?: object }
  Object.assign(score, { validateMessage: ignore, deliverMessage: ignore, duplicateMessage: ignore })
}

interface Parts {
  transports: { listen(addresses: Multiaddr[]): Promise<void>; getAddrs(): Multiaddr[] }
  addresses: object
  registrar: { getTopologies(protocol: string): Topology[] }
  upgrader: Upgrader
  privateKey: PrivateKey
}

function nodeOf(libp2p: Libp2p, gossip: GossipSub, parts: Parts): MeshNode {
  return {
    libp2p,
    gossip,
    gossipTopology: () => parts.registrar.getTopologies(multicodec)[0],
    privateKey: parts.privateKey,
    upgrader: parts.upgrader,
    listen: multiaddr => parts.transports.listen([multiaddr]),
    port() {
      const tcpComponent = parts.transports
        .getAddrs()[0]
        ?.getComponents()
        .find(part => part.name === 'tcp')
      return tcpComponent?.value === undefined ? undefined : Number(tcpComponent.value)
    },
    async stop() {
      const heartbeat = heartbeatTimerOf(gossip)
      await libp2p.stop()
      releaseTimers(parts.addresses, heartbeat)
    }
  }
}

/**
 * Stops two timers that survive the stop of libp2p. They would keep a finished process alive for up to a second. One is
 * the delayed update of the address manager, which the closing listener has started. The other is the next heartbeat of
 * gossipsub. Neither has any effect when it fires.
 *
 * Both are private fields. If one is missing, that is no error: only the second is lost. A test waits for the end of a
 * process and fails if they move.
 */
function releaseTimers(addresses: object, heartbeat: NodeJS.Timeout | undefined): void {
  const update = (addresses as { _updatePeerStoreAddresses?: { stop?: () => void } })._updatePeerStoreAddresses
  update?.stop?.()
  clearTimeout(heartbeat)
}

function heartbeatTimerOf(gossip: object): NodeJS.Timeout | undefined {
  return (gossip as { status?: { heartbeatTimeout?: NodeJS.Timeout } }).status?.heartbeatTimeout
}
