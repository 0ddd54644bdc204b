/**
 * Links to peers. A link is one authenticated two-way connection as the core sees it. It may consist of several sockets
 * and streams. One conformance suite holds every adapter to these guarantees:
 *
 * 1. There is at most one link per peer. `onUp` comes before its first frame, `onDown` after its last; they alternate.
 * 2. Frames of one lane arrive whole, in order and at most once. Lanes overtake each other. When a link closes, the
 *    frames that it has not delivered are lost. They never arrive on a later link.
 * 3. `send` returns false if there is no link or the write budget of the lane is full. The frame was then **not**
 *    taken.
 *    - A link takes frames from its `onUp` on. So no frame for a closed link enters the next one.
 *    - After a full budget, `onDrain` follows once there is capacity again, unless the link closes first.
 *    - An empty lane takes one frame that is larger than its budget.
 *    - A frame over `FRAME_BYTES_MAX` is a bug of the caller, and `send` throws.
 * 4. A frame is copied before `send` returns true, so the caller may use its memory again. A frame given to `onFrame`
 *    stays valid until the receiver calls `release` (`base/memory.ts`), which it need not do. It may be a view of a
 *    larger buffer, so the receiver copies the parts that it stores for long.
 * 5. `connect` resolves once the link is up, with the id that the peer has proved.
 *    - An address of this member resolves with `self`, and no link is made.
 *    - A dial has a few steps of about one round trip. It fails if one of them takes longer than `DIAL_STEP_MS_MAX`. So a
 *      silent address fails after that time, and a slow path gets its link.
 *    - It rejects with a message that says why. The error is `ConnectTimeout` if a step has taken too long or DNS has
 *      failed for now, and `ConnectionRefused` if the host has refused.
 *    - A link that the peer has just closed may still count as up here. `onDown` then follows.
 *    - With `anew` it does not wait for an earlier dial of the same address. That dial may hang although the path is
 *      free again. It goes on all the same, because it may only be slow.
 *    - With `anew` the peer must answer, even if it has a link. A link that is up at both ends stays.
 * 6. `close` leads to `onDown` here and, if the peer can be reached, there. A closed peer may connect again.
 * 7. No event is delivered from inside a call of `start`, `send`, `connect` or `close`, and none after `stop`.
 * 8. A peer that cannot prove the secret of the mesh never leads to `onUp`, and `connect` to it rejects. The dialled
 *    side gets `onAuthFailure`, if the dialer speaks the protocol at all.
 *
 * 9. `connectThrough` makes a link through a third member, the relay. It resolves once the link is up, and rejects like
 *    `connect`.
 *    - The relay passes bytes on. It can neither read nor change them, and both ends prove their ids to each other. A peer
 *      with another secret is refused without `onAuthFailure`, because its host is not known.
 *    - `onUp` names the relay on both sides. The link closes with the links that carry it.
 *    - A peer that has a link keeps it. But `connect` to an address of a relayed peer makes a direct link, which takes the
 *      place of the relayed one.
 *    - A relay uses its direct links only. So no relay needs another one.
 *
 * Not promised: that a dead peer is noticed. A cut cable causes no event, so the failure detector pings.
 */
export interface Transport {
  readonly self: PeerId
  /** Begins to listen. It resolves with the addresses that others may dial: none for a member that only dials. */
  start(events: LinkEvents): Promise<readonly Address[]>
  /** Closes every link and stops listening. A short deadline limits how long frames taken before are still flushed. */
  stop(): Promise<void>
  connect(address: Address, how?: { readonly anew: boolean }): Promise<PeerId>
  /** A host name may stand for several machines, and a dial reaches only one. Returns all that the latest dial has looked up. */
  addressesBehind?(address: Address): readonly Address[]
  connectThrough(relay: PeerId, peer: PeerId): Promise<void>
  send(peer: PeerId, lane: Lane, frame: Uint8Array): boolean
  close(peer: PeerId, reason: string): void
}

export interface LinkEvents {
  /** `relay` is the member that passes the bytes of this link on. A direct link has none. */
  onUp(peer: PeerId, relay?: PeerId): void
  onDown(peer: PeerId, reason: string): void
  onFrame(peer: PeerId, lane: Lane, frame: Uint8Array): void
  onDrain(peer: PeerId, lane: Lane): void
  /** Bytes have come on the link: of a frame, of gossip, or of a link that it relays. A frame follows its bytes. */
  onBytes?(peer: PeerId, count: number): void
  /** `host` is the host from which the unauthenticated peer dialled. */
  onAuthFailure?(host: string, failure: AuthFailure): void
}

/**
 * - `unknownKey`: the dialer has named no key of this mesh.
 * - `noProof`: it has named one, and then not proved it. It has replayed a greeting, or lost its connection.
 */
export type AuthFailure = 'unknownKey' | 'noProof'

/** The id that a peer proves when it connects. */
export type PeerId = string

/** `host:port`, with an IPv6 host in brackets. */
export type Address = string

/** `data` carries small frames. `bulk` carries large values and copies, which would block the small frames. */
export type Lane = 'data' | 'bulk'

/** The largest frame that may be sent, in bytes. */
export const FRAME_BYTES_MAX = 16 * 1024 * 1024

/** The timeout for each step of a dial, at both ends (`adapters/libp2p/steps.ts`). */
export const DIAL_STEP_MS_MAX = 3_000

/**
 * The reason with which `connect` fails if the two sides differ in their secret or their mesh name. The handshake
 * cannot distinguish the two cases.
 */
export const AUTH_FAILED = 'it has another secret, or none, or its mesh has another name'

/** The most secrets that a member can offer in a handshake. A rotation needs two. */
export const SECRETS_MAX = 4

/** `connect` timed out. There may still be a member at the address: a slow one, or one behind a broken path. */
export class ConnectTimeout extends Error {
  constructor(reason = 'no answer in time') {
    super(reason)
  }
}

/** The host refused the connection: it is up, but no process listens at the address. */
export class ConnectionRefused extends Error {
  constructor(options?: ErrorOptions) {
    super('nobody listens there', options)
  }
}

/** The transport of a standalone member: it has an id and no links. */
export function noTransport(self: PeerId): Transport {
  return {
    self,
    start: async () => [],
    stop: async () => {},
    connect: async address => {
      throw new Error(`this member has no transport and cannot dial ${address}`)
    },
    connectThrough: async (_, peer) => {
      throw new Error(`this member has no transport and cannot reach ${peer}`)
    },
    send: () => false,
    close: () => {}
  }
}
