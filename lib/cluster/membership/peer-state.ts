/**
 * The state of one peer as this member sees it: its link, dials, pings and view syncs. The view has what the mesh knows
 * of the peer.
 */
import type { Address, PeerId } from '../../base/ports/transport.ts'
import type { MemberRecord } from './view.ts'

/**
 * A member that has not answered for this long counts for nothing. The same holds for this member itself, if it stood
 * still for as long.
 */
export const LEASE_MS = 2_500
/** Nobody takes the place of a silent member before. So a member that wakes has stopped to trust itself first. */
export const TAKEOVER_MS = 3_000

export class PeerState {
  readonly peer: PeerId
  addresses: readonly Address[]

  isLinked = false
  /** The member that relays the link, because the path from here to the peer is broken. */
  relay: PeerId | undefined
  linkedAtMs = 0
  dialFailures = 0
  /**
   * Since the last link, the host of the peer has refused a connection, or another process has answered there. So the
   * process has exited, and is not cut off.
   */
  hasExited = false
  nextDialAtMs: number
  /** The time of the last report by another member that the peer is back. */
  reportedBackAtMs = Number.NEGATIVE_INFINITY

  lastReceivedAtMs = 0
  /** The time of the first ping without an answer, or of the loss of the link. Undefined if the peer answers. */
  silentSinceMs: number | undefined
  /** The peer was silent for `LEASE_MS`, and nobody hears it. */
  isSuspect = false
  lastPingAtMs = Number.NEGATIVE_INFINITY
  /** When the first ping left since the last pong. */
  askedAtMs: number | undefined
  /** The peer has accepted a frame that left at this time. Its own frames do not prove that. */
  acceptedAtMs = Number.NEGATIVE_INFINITY
  inquiry: Inquiry | undefined
  lastInquiryAtMs = Number.NEGATIVE_INFINITY
  /** Whether others heard the peer when they were last asked. Undefined if it was not necessary to ask. */
  isHeardByOthers: boolean | undefined
  /** Members that asked this one to probe the peer, with the time when their question expires. */
  readonly probeDeadlines = new Map<PeerId, number>()

  /** The last death of the peer that it refuted: the record of the death, and the one that refuted it. */
  refutedDeath: { readonly dead: MemberRecord; readonly alive: MemberRecord } | undefined

  /** A report that the peer is dead, although its link works. The peer can refute it until `untilMs`. */
  contestedDeath: { readonly record: MemberRecord; readonly untilMs: number } | undefined

  /** True if the peer has answered a ping since this member left. */
  hasAcknowledgedLeave = false

  /** The hashes of the peer's view, as it last sent them. */
  viewHash: number | undefined
  stateHash: number | undefined
  runningSync: RunningSync | undefined
  isSyncWanted = false
  lastSyncAtMs = Number.NEGATIVE_INFINITY
  /** The hashes of both views when the last sync began. */
  lastSyncHashes = ''
  syncPauseMs = 0
  syncPausedUntilMs = 0

  constructor(peer: PeerId, addresses: readonly Address[], nowMs: number, firstDialMs: number) {
    this.peer = peer
    this.addresses = addresses
    this.silentSinceMs = nowMs
    this.nextDialAtMs = nowMs + firstDialMs
  }

  /** 0 if the peer answers. */
  silentMs(nowMs: number): number {
    return nowMs - (this.silentSinceMs ?? nowMs)
  }
}

/** Other members are asked whether they can reach a peer. */
export interface Inquiry {
  untilMs: number
  /** Members that have not answered yet. */
  readonly waitingFor: Set<PeerId>
}

/** A view sync that this member began. */
export interface RunningSync {
  readonly round: number
  readonly sinceMs: number
  /** True if the peer trusts its own view. */
  isPeerCertain: boolean
}
