/**
 * Dials the members that have no link, with exponential backoff. Dead members are dialled too, though less often, so
 * that a split heals by itself (membership.md M2).
 *
 * If a present member cannot be dialled, the path may be broken for this member only, and a relayed link is requested
 * from other members (membership.md M9). The direct path is retried periodically, and a direct link replaces the
 * relayed one.
 *
 * A peer whose link is silent is dialled too, because a firewall may have dropped only that connection. The old link is
 * kept until the dial succeeds: the peer may only be paused, and would lose its read and load leases with the link.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { MemberTable } from './member-table.ts'
import type { PeerState } from './peer-state.ts'
import { isPresentIn } from './view.ts'

/** A link that closes sooner counts as a failed dial. */
const STABLE_LINK_MS = 1_000
const REDIAL_MS = 100
/** Maximum backoff for a present member. It allows several dials in the 3 s before the member is declared dead. */
const REDIAL_MS_MAX_PRESENT = 500
const REDIAL_MS_MAX = 2_000
/** A departed member that has been silent for longer than this is dialled only every `REDIAL_SELDOM_MS`. */
const RECENT_DEPARTURE_MS = 60_000
const REDIAL_SELDOM_MS = 30_000
const DIALS_MAX = 64
/**
 * Absent members are dialled only while fewer dials than this are in flight. A dial to a machine that is down takes
 * seconds, and hundreds of dead members must not delay the dials to present ones.
 */
const DIALS_MAX_FOR_ABSENT = 32
/** The limit for retries while this member is starved. Even a dial that times out costs CPU time at both ends. */
const DIALS_MAX_IF_STARVED = 2
const RELAYS_MAX = 3
/**
 * The interval between dials to a peer whose link is relayed or silent. A new link ends a silence, so frequent dials
 * could keep an unresponsive peer alive forever.
 */
const DIRECT_EVERY_MS = 10_000
/** A linked peer is dialled after this much silence, so that a new link can be up before it becomes a suspect. */
const SILENT_LINK_MS = 1_500
/** After this many failed dials, a departed member is dialled only at addresses where a member has answered before. */
const FAILURES_MAX = 5

export class Reconnector {
  readonly #memberTable: MemberTable
  /** The start time of the latest dial in flight to each peer. */
  readonly #runningDials = new Map<PeerId, number>()

  constructor(memberTable: MemberTable) {
    this.#memberTable = memberTable
  }

  linkUp(peerState: PeerState, relay: PeerId | undefined, nowMs: number): void {
    peerState.isLinked = true
    peerState.relay = relay
    peerState.nextDialAtMs = nowMs + DIRECT_EVERY_MS
    peerState.linkedAtMs = nowMs
    this.#runningDials.delete(peerState.peer)
  }

  /**
   * A lost link is redialled at once, because the result shows whether the peer has exited. If a short-lived link
   * follows an earlier failure, the dial backs off; otherwise two members that refuse each other would dial in a loop.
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

  /** A peer with a silent link has accepted a dial, and has since had time to answer its pings. */
  dialAnswered(peerState: PeerState, nowMs: number): void {
    const { peer, isLinked } = peerState
    this.#runningDials.delete(peer)
    if (!isLinked) return
    // A peer that stalls repeatedly cannot afford a handshake with every member after each stall.
    peerState.nextDialAtMs = nowMs + DIRECT_EVERY_MS
    if (this.#isLinkSilent(peerState, nowMs)) this.#memberTable.closeSilent(peer)
  }

  /** Requests a relayed link to a present member that this one cannot reach directly. */
  relay({ peer, isLinked }: PeerState): void {
    // A starved member's dials fail on healthy paths too, and a relayed dial costs CPU time on three members.
    if (this.#memberTable.graceMs > 0) return
    if (isLinked || this.#memberTable.hasLeft || !isPresentIn(this.#memberTable.view, peer)) return
    const relays = this.#memberTable.pickLinked(RELAYS_MAX, other => other.relay === undefined)
    if (relays.length > 0) this.#memberTable.emit({ type: 'relay', peer, relays })
  }

  forget(peer: PeerId): void {
    this.#runningDials.delete(peer)
    this.#memberTable.peerStates.delete(peer)
  }

  /**
   * Starts the dials that are due: present members first, then recently departed ones, then the rest. Within each group
   * the longest overdue goes first, so every dead member gets its turn.
   */
  tick(nowMs: number): void {
    const due: { readonly peerState: PeerState; readonly everyMs: number }[] = []
    for (const peerState of this.#memberTable.peerStates.values()) {
      if (this.#hasGoodLink(peerState, nowMs)) continue
      if (!peerState.isLinked && !this.#adjustToRecord(peerState, nowMs)) continue
      if (nowMs >= peerState.nextDialAtMs) due.push({ peerState, everyMs: this.#redialMsMax(peerState, nowMs) })
    }
    due.sort((a, b) => a.everyMs - b.everyMs || a.peerState.nextDialAtMs - b.peerState.nextDialAtMs)
    for (const { peerState } of due) this.#dialIfDue(peerState, nowMs)
  }

  /** Adjusts the dial schedule of an unlinked peer to its record. Returns false if it need not be dialled any more. */
  #adjustToRecord(peerState: PeerState, nowMs: number): boolean {
    const known = this.#memberTable.view.get(peerState.peer)
    const hasDeparted = !isPresentIn(this.#memberTable.view, peerState.peer)
    if (known?.status === 'left' || (hasDeparted && peerState.addresses.length === 0)) {
      // The state of a dead peer that has exited is kept. Without its `hasExited`, the peer would count as cut off as
      // soon as a successor takes over its address.
      if (known?.status !== 'dead' || !peerState.isRefusing) this.forget(peerState.peer)
      return false
    }
    // The peer is back in the view, but its next dial still has the long backoff of a departed member.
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
    if (sinceMs === undefined && isFull) return
    // There is one dial per peer at a time, unless the peer was reported back after that dial began: it may still hang
    // in a split that has since healed.
    if (sinceMs !== undefined && peerState.reportedBackAtMs <= sinceMs) return
    this.#runningDials.set(peer, nowMs)
    this.#memberTable.emit({ type: 'dial', peer, addresses, hasDeparted: isAbsent && dialFailures >= FAILURES_MAX })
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

  /**
   * The limit on concurrent dials that applies to this peer. The first dial after a lost link is exempt from the limit
   * for starved members, because it shows whether the peer has crashed.
   */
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
