/**
 * Dials members that have no link. Departed members are dialled too, though less and less often, so every split heals
 * by itself.
 *
 * If a present member cannot be dialled, the path to it may be broken for this member only. Then others are asked to
 * relay a link (membership.md M9). The direct path is dialled again now and then, and its link replaces the relayed one.
 *
 * A peer whose link is silent is dialled too, because a firewall may have forgotten only that connection. The link stays
 * until the dial is answered. The peer may only be paused, and would lose its leases with the link.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { MemberTable } from './member-table.ts'
import type { PeerState } from './peer-state.ts'
import { isPresentIn } from './view.ts'

/** A link that closes sooner counts as a failed dial. */
const STABLE_LINK_MS = 1_000
const REDIAL_MS = 100
/** A member without a link counts as dead after 3 s. So a present one is dialled several times before that. */
const REDIAL_MS_MAX_PRESENT = 500
const REDIAL_MS_MAX = 2_000
/** A member that departed longer ago than this is dialled rarely. */
const RECENT_DEPARTURE_MS = 60_000
const REDIAL_SELDOM_MS = 30_000
const DIALS_MAX = 64
/** A dial to a machine that is down takes seconds. Hundreds of dead members must not hold up the dials to present ones. */
const DIALS_MAX_FOR_ABSENT = 32
/** A dial that times out still takes CPU time at both ends. So a starved member repeats few at a time. */
const DIALS_MAX_IF_STARVED = 2
const RELAYS_MAX = 3
/** A peer with a relayed or silent link is dialled this often. New links must not keep a silent peer alive for ever. */
const DIRECT_EVERY_MS = 10_000
/** A peer is dialled although it has a link, if it is silent for so long. A new link is up before it is a suspect. */
const SILENT_LINK_MS = 1_500
/** After so many failures, a departed member is dialled only where a member has answered before. */
const FAILURES_MAX = 5

export class Reconnector {
  readonly #memberTable: MemberTable
  /** The start time of the latest dial to each peer. */
  readonly #runningDials = new Map<PeerId, number>()

  constructor(memberTable: MemberTable) {
    this.#memberTable = memberTable
  }

  linkUp(peerState: PeerState, relay: PeerId | undefined, nowMs: number): void {
    peerState.isLinked = true
    peerState.relay = relay
    peerState.nextDialAtMs = nowMs + DIRECT_EVERY_MS
    peerState.hasExited = false
    peerState.linkedAtMs = nowMs
    this.#runningDials.delete(peerState.peer)
  }

  /**
   * A lost link is redialled at once, because that tells whether the peer has exited. An unstable link after an earlier
   * failure has to wait, or two members that refuse each other would dial without a pause.
   */
  linkDown(peerState: PeerState, nowMs: number): void {
    peerState.isLinked = false
    peerState.relay = undefined
    const wasStable = nowMs - peerState.linkedAtMs >= STABLE_LINK_MS
    peerState.dialFailures = wasStable ? 0 : peerState.dialFailures + 1
    peerState.nextDialAtMs = peerState.dialFailures <= 1 ? nowMs : nowMs + this.#redialMs(peerState, nowMs)
    this.#dialIfDue(peerState, nowMs)
  }

  /** A dial failed, or led to a link that was refused. */
  dialFailed(peerState: PeerState, nowMs: number): void {
    this.#runningDials.delete(peerState.peer)
    if (peerState.isLinked) {
      peerState.nextDialAtMs = nowMs + DIRECT_EVERY_MS
      return
    }
    peerState.dialFailures++
    peerState.nextDialAtMs = nowMs + this.#redialMs(peerState, nowMs)
  }

  /** A peer with a silent link has answered a dial, and has had the time to answer its pings. */
  dialAnswered(peerState: PeerState, nowMs: number): void {
    const { peer, isLinked } = peerState
    this.#runningDials.delete(peer)
    if (!isLinked) return
    // A peer that stalls again and again has no time for a handshake with each member after each stall.
    peerState.nextDialAtMs = nowMs + DIRECT_EVERY_MS
    if (this.#isLinkSilent(peerState, nowMs)) this.#memberTable.closeSilent(peer)
  }

  /** Asks a few members to relay a link to a present member that this one cannot reach. */
  relay({ peer, isLinked }: PeerState): void {
    // The dials of a starved member fail on good paths too, and a relayed one takes the time of three members.
    if (this.#memberTable.graceMs > 0) return
    if (isLinked || this.#memberTable.hasLeft || !isPresentIn(this.#memberTable.view, peer)) return
    const relays = this.#memberTable.someLinked(RELAYS_MAX, other => other.relay === undefined)
    if (relays.length > 0) this.#memberTable.do({ type: 'relay', peer, relays })
  }

  forget(peer: PeerId): void {
    this.#runningDials.delete(peer)
    this.#memberTable.peerStates.delete(peer)
  }

  /** The most urgent dials come first, and among equal ones the longest due. So each dead member gets its turn. */
  tick(nowMs: number): void {
    const due: { readonly peerState: PeerState; readonly everyMs: number }[] = []
    for (const peerState of this.#memberTable.peerStates.values()) {
      if (peerState.isLinked ? this.#hasGoodLink(peerState, nowMs) : !this.#adjustToRecord(peerState, nowMs)) continue
      if (nowMs >= peerState.nextDialAtMs) due.push({ peerState, everyMs: this.#redialMsMax(peerState, nowMs) })
    }
    due.sort((a, b) => a.everyMs - b.everyMs || a.peerState.nextDialAtMs - b.peerState.nextDialAtMs)
    for (const { peerState } of due) this.#dialIfDue(peerState, nowMs)
  }

  /** Adjusts the dials of a peer without a link to its record. False if it needs none any more. */
  #adjustToRecord(peerState: PeerState, nowMs: number): boolean {
    const known = this.#memberTable.view.get(peerState.peer)
    const hasDeparted = !isPresentIn(this.#memberTable.view, peerState.peer)
    if (known?.status === 'left' || (hasDeparted && peerState.addresses.length === 0)) {
      // Without its state, a killed process would count as cut off as soon as its successor has the address.
      if (known?.status !== 'dead' || !peerState.hasExited) this.forget(peerState.peer)
      return false
    }
    // Another member has met the peer again, while this one still dials it rarely.
    if (!hasDeparted && peerState.nextDialAtMs - nowMs > REDIAL_MS_MAX) peerState.nextDialAtMs = nowMs + REDIAL_MS
    return true
  }

  #dialIfDue(peerState: PeerState, nowMs: number): void {
    const { peer, addresses, nextDialAtMs, dialFailures } = peerState
    if (this.#hasGoodLink(peerState, nowMs) || nowMs < nextDialAtMs || addresses.length === 0) return
    if (this.#memberTable.hasLeft || this.#memberTable.view.get(peer)?.status === 'left') return
    const sinceMs = this.#runningDials.get(peer)
    const isAbsent = !isPresentIn(this.#memberTable.view, peer)
    const isFull = this.#runningDials.size >= this.#dialsMax(peerState, isAbsent)
    // A dial from before the peer was reported back may hang in a split that has healed. It does not block a new one.
    if (sinceMs === undefined ? isFull : peerState.reportedBackAtMs <= sinceMs) return
    this.#runningDials.set(peer, nowMs)
    this.#memberTable.do({ type: 'dial', peer, addresses, hasDeparted: isAbsent && dialFailures >= FAILURES_MAX })
  }

  #redialMs(peerState: PeerState, nowMs: number): number {
    const backoffMs = Math.min(
      this.#redialMsMax(peerState, nowMs),
      REDIAL_MS * 2 ** Math.min(peerState.dialFailures, 16)
    )
    return backoffMs * (0.75 + this.#memberTable.random.float() / 2)
  }

  #redialMsMax(peerState: PeerState, nowMs: number): number {
    if (isPresentIn(this.#memberTable.view, peerState.peer)) return REDIAL_MS_MAX_PRESENT
    return peerState.silentMs(nowMs) < RECENT_DEPARTURE_MS ? REDIAL_MS_MAX : REDIAL_SELDOM_MS
  }

  /** The first dial never waits for others, because it tells whether the peer has crashed. */
  #dialsMax({ isLinked, dialFailures }: PeerState, isAbsent: boolean): number {
    if (this.#memberTable.graceMs > 0 && (isLinked || dialFailures > 0)) return DIALS_MAX_IF_STARVED
    return isAbsent ? DIALS_MAX_FOR_ABSENT : DIALS_MAX
  }

  #hasGoodLink(peerState: PeerState, nowMs: number): boolean {
    return peerState.isLinked && peerState.relay === undefined && !this.#isLinkSilent(peerState, nowMs)
  }

  #isLinkSilent(peerState: PeerState, nowMs: number): boolean {
    return peerState.silentMs(nowMs) >= SILENT_LINK_MS + this.#memberTable.graceMs
  }
}
