/**
 * Finds failed members. One number decides: how long a peer has been silent, counted from the first ping without
 * an answer, or from the loss of its link (membership.md M4).
 *
 *   0 ── 0.5 s ─────────────── 1 s ──────────────────── 2.5 s ────── 3 s ──▶
 *        others are asked      one of them hears it:    suspect      dead
 *        whether they hear it  a relay makes a new link (nobody hears it)
 *
 * After 1.5 s the peer is dialled too, in case only its connection is broken (`reconnector.ts`).
 *
 * A suspect counts for nothing until it answers. A process that was paused for 2.5 s distrusts itself too, so it stops
 * before others take its place. One exception makes a crash short: if the host of the peer refuses a connection, its
 * process has exited, and nobody has to wait.
 *
 * A member pings one peer at a time: the one whose link has been silent longest. So the cost does not grow with the
 * mesh, and a small mesh is watched closely. In a large mesh it picks the longest silent of a few peers drawn at
 * random. Otherwise members that started together would all ping the same peer, and return to it minutes later. With
 * randomness, some member always pings the dead one, and the ones that it asks ping it too.
 *
 * The time in which this process was paused does not count, because answers may lie unread in its sockets. A starved
 * process adds a grace to all times but that of the suspect (`starvation-detector.ts`).
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { MemberTable } from './member-table.ts'
import { LEASE_MS, type PeerState, TAKEOVER_MS } from './peer-state.ts'
import { canMeet, isPresentIn } from './view.ts'

const PING_EVERY_MS = 400
const PING_TIMEOUT_MS = 500
const PING_AGAIN_MS = 1_000
const INQUIRY_TIMEOUT_MS = 600
const INQUIRY_MEMBERS_MAX = 3
/** A member that was asked probes the peer for this long. So its answer is back in time, even a negative one. */
const PROBE_TIMEOUT_MS = 300
const INQUIRY_EVERY_MS = 1_000
/** Each failed dial starts an inquiry, but they are at least this far apart. */
const INQUIRY_GAP_MS = 200
/** A link is made anew if others hear the peer after this time. By then, TCP has repeated a lost packet twice. */
const BROKEN_PATH_MS = 1_000
const PROBES_MAX = 64
/** Up to this number of members, a member compares all its links. */
const SMALL_MESH_MAX = 16
/** The number of links that a member compares in a larger mesh. */
const SAMPLE_SIZE = 8

export class FailureDetector {
  readonly #memberTable: MemberTable
  /** Peers that are silent. */
  readonly #watched = new Set<PeerState>()
  readonly #countsMembers: boolean
  #nextPingAtMs = 0

  constructor(memberTable: MemberTable, countsMembers: boolean) {
    this.#memberTable = memberTable
    this.#countsMembers = countsMembers
  }

  /** Bytes of the peer came at `atMs`. */
  received(peerState: PeerState, atMs: number): void {
    peerState.lastReceivedAtMs = Math.max(peerState.lastReceivedAtMs, atMs)
    // Bytes from before the last ping do not answer that ping.
    if (this.#watched.has(peerState) && atMs >= peerState.lastPingAtMs) this.#cameBack(peerState)
  }

  /** The peer has answered a ping, perhaps the first of several. */
  ponged(peerState: PeerState): void {
    peerState.acceptedAtMs = peerState.askedAtMs ?? peerState.acceptedAtMs
    peerState.askedAtMs = undefined
  }

  linkUp(peerState: PeerState, nowMs: number): void {
    peerState.lastReceivedAtMs = peerState.acceptedAtMs = nowMs
    peerState.askedAtMs = undefined
    this.#cameBack(peerState)
  }

  #cameBack(peerState: PeerState): void {
    this.#watched.delete(peerState)
    peerState.silentSinceMs = undefined
    peerState.isHeardByOthers = undefined
    peerState.inquiry = undefined
    this.#suspect(peerState, false)
    this.#replyToProbes(peerState, true)
  }

  linkDown(peerState: PeerState, nowMs: number): void {
    this.#replyToProbes(peerState, false)
    this.fallSilent(peerState, nowMs)
  }

  fallSilent(peerState: PeerState, nowMs: number): void {
    peerState.silentSinceMs ??= nowMs
    this.#watched.add(peerState)
  }

  #suspect(peerState: PeerState, isSuspect: boolean): void {
    if (peerState.isSuspect === isSuspect) return
    peerState.isSuspect = isSuspect
    this.#memberTable.do({ type: 'suspicion', peer: peerState.peer, isSuspect })
  }

  /** This process ran late, and may find answers in its sockets. */
  ranLate(lateMs: number): void {
    for (const peerState of this.#watched) {
      if (peerState.silentSinceMs !== undefined) peerState.silentSinceMs += lateMs
      if (peerState.inquiry !== undefined) peerState.inquiry.untilMs += lateMs
      for (const [asker, untilMs] of peerState.probeDeadlines) peerState.probeDeadlines.set(asker, untilMs + lateMs)
    }
  }

  tick(nowMs: number): void {
    for (const peerState of this.#watched) this.#check(peerState, nowMs)
    // With `minMembers`, a member must know at any time how many others are there.
    if (this.#countsMembers)
      for (const peerState of this.#memberTable.linked())
        if (nowMs - peerState.lastPingAtMs >= PING_AGAIN_MS) this.ping(peerState, nowMs)
    if (nowMs < this.#nextPingAtMs) return
    this.#nextPingAtMs = nowMs + PING_EVERY_MS
    const idle = this.#sample().filter(({ lastReceivedAtMs }) => nowMs - lastReceivedAtMs >= PING_EVERY_MS)
    // With one process, its whole machine may be down.
    const pinged = this.isAnySilent(nowMs) ? idle : idle.slice(0, 1)
    for (const peerState of pinged) this.ping(peerState, nowMs)
  }

  /** Peers that answer, the longest silent first. */
  #sample(): PeerState[] {
    const { random } = this.#memberTable
    const idle = this.#memberTable.linked().filter(({ silentSinceMs }) => silentSinceMs === undefined)
    const sample =
      idle.length <= SMALL_MESH_MAX
        ? idle
        : Array.from({ length: SAMPLE_SIZE }, () => idle[random.integer(idle.length)] as PeerState)
    return [...new Set(sample)].sort((a, b) => a.lastReceivedAtMs - b.lastReceivedAtMs)
  }

  ping(peerState: PeerState, nowMs: number): void {
    this.fallSilent(peerState, nowMs)
    peerState.lastPingAtMs = nowMs
    peerState.askedAtMs ??= nowMs
    const { view } = this.#memberTable
    const updates = this.#memberTable.updatesFor(peerState.peer)
    this.#memberTable.send(peerState.peer, { type: 'ping', stateHash: view.stateHash, updates })
  }

  /** A member has not answered in time, and nobody has heard it. It may be on the other side of a split. */
  isAnySilent(nowMs: number): boolean {
    for (const peerState of this.#watched) {
      const isLate = peerState.silentMs(nowMs) >= PING_TIMEOUT_MS && peerState.isHeardByOthers !== true
      if (isLate && this.#isPresent(peerState)) return true
    }
    return false
  }

  /** A silent peer gets its pings anyway. */
  pingUnlessSilent(peerState: PeerState, nowMs: number): void {
    if (peerState.isLinked && peerState.silentSinceMs === undefined) this.ping(peerState, nowMs)
  }

  /** Another member cannot reach the peer and asks this one to probe it. */
  handleProbe(requester: PeerId, peer: PeerId, nowMs: number): void {
    // Without a link, the requester may have missed the goodbye. It would declare the peer dead.
    const records = this.#memberTable.updatesFor(peer)
    if (records[0]?.status === 'left') this.#memberTable.sendUpdates(requester, records)
    const peerState = this.#memberTable.peerStates.get(peer)
    if (peerState?.isLinked !== true || peerState.probeDeadlines.size >= PROBES_MAX) {
      this.#memberTable.send(requester, { type: 'probed', peer, heard: false })
      return
    }
    peerState.probeDeadlines.set(requester, nowMs + PROBE_TIMEOUT_MS + this.#memberTable.graceMs)
    this.ping(peerState, nowMs)
  }

  #replyToProbes(peerState: PeerState, heard: boolean, nowMs = Number.POSITIVE_INFINITY): void {
    for (const [requester, untilMs] of peerState.probeDeadlines) {
      if (nowMs < untilMs) continue
      peerState.probeDeadlines.delete(requester)
      this.#memberTable.send(requester, { type: 'probed', peer: peerState.peer, heard })
    }
  }

  /** A member that was asked to probe the peer has answered. One that hears the peer is enough. */
  answered(helper: PeerId, peer: PeerId, heard: boolean, nowMs: number): void {
    const peerState = this.#memberTable.peerStates.get(peer)
    if (peerState?.inquiry?.waitingFor.delete(helper) !== true) return
    if (heard || peerState.inquiry.waitingFor.size === 0) this.#inquiryEnded(peerState, heard, nowMs)
  }

  /** A dial has failed. */
  unreachable(peerState: PeerState, nowMs: number): void {
    this.fallSilent(peerState, nowMs)
    const gapMs = INQUIRY_GAP_MS + (peerState.hasExited ? 0 : this.#memberTable.graceMs)
    if (peerState.inquiry === undefined && nowMs - peerState.lastInquiryAtMs >= gapMs) this.#inquire(peerState, nowMs)
  }

  #check(peerState: PeerState, nowMs: number): void {
    // The member has left, and another process may have its id now.
    if (this.#memberTable.peerStates.get(peerState.peer) !== peerState) {
      this.#watched.delete(peerState)
      return
    }
    this.#replyToProbes(peerState, false, nowMs)
    const { inquiry } = peerState
    const silentMs = peerState.silentMs(nowMs)
    if (inquiry !== undefined && nowMs >= inquiry.untilMs) this.#inquiryEnded(peerState, false, nowMs)
    else if (inquiry === undefined) this.#judge(peerState, nowMs)
    const { graceMs } = this.#memberTable
    const isDue =
      silentMs >= PING_TIMEOUT_MS + graceMs && nowMs - peerState.lastInquiryAtMs >= INQUIRY_EVERY_MS + graceMs
    if (isDue && peerState.inquiry === undefined && this.#watched.has(peerState)) this.#inquire(peerState, nowMs)
  }

  /** Asks a few other members whether they hear the peer. So a broken path between two members costs neither its place. */
  #inquire(peerState: PeerState, nowMs: number): void {
    if (!this.#isPresent(peerState)) return this.#checkAbsentPeer(peerState, nowMs)
    const mayHear = (other: PeerState): boolean => other !== peerState && canMeet(other, peerState)
    const waitingFor = new Set(this.#memberTable.someLinked(INQUIRY_MEMBERS_MAX, mayHear))
    for (const other of waitingFor) this.#memberTable.send(other, { type: 'probe', peer: peerState.peer })
    peerState.inquiry = { untilMs: nowMs + INQUIRY_TIMEOUT_MS + this.#memberTable.graceMs, waitingFor }
    peerState.lastInquiryAtMs = nowMs
    if (peerState.isLinked) this.ping(peerState, nowMs)
    if (waitingFor.size === 0) this.#inquiryEnded(peerState, false, nowMs)
  }

  /** A peer that has departed needs no inquiry. If it has a link, it must hear of its death, so that it can refute. */
  #checkAbsentPeer(peerState: PeerState, nowMs: number): void {
    if (!peerState.isLinked) this.#watched.delete(peerState)
    else if (nowMs - peerState.lastPingAtMs >= PING_AGAIN_MS) this.ping(peerState, nowMs)
  }

  #inquiryEnded(peerState: PeerState, isHeardByOthers: boolean, nowMs: number): void {
    peerState.inquiry = undefined
    // The silence counts anew when the answer changes. One of the others may only have lost its link for a moment. Or the
    // peer has just woken, and has answered another member first.
    if (peerState.isHeardByOthers === !isHeardByOthers) peerState.silentSinceMs = nowMs
    peerState.isHeardByOthers = isHeardByOthers
    this.#judge(peerState, nowMs)
  }

  #judge(peerState: PeerState, nowMs: number): void {
    const { isLinked, isHeardByOthers, hasExited } = peerState
    const silentMs = peerState.silentMs(nowMs)
    this.#suspect(peerState, isHeardByOthers !== true && silentMs >= LEASE_MS)
    const overdueMs = silentMs - this.#memberTable.graceMs
    const hasDeparted = isHeardByOthers === false && (overdueMs >= TAKEOVER_MS || (hasExited && !isLinked))
    if (hasDeparted && this.#isPresent(peerState)) this.#memberTable.declareDead(peerState.peer, nowMs)
    if (isLinked && overdueMs >= (isHeardByOthers === true ? BROKEN_PATH_MS : TAKEOVER_MS))
      this.#memberTable.closeSilent(peerState.peer)
  }

  #isPresent({ peer }: PeerState): boolean {
    return isPresentIn(this.#memberTable.view, peer)
  }
}
