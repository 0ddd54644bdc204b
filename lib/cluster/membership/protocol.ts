/**
 * The membership protocol as a pure step: an event goes in, and effects come out. The step does no I/O, and the time is
 * an argument. `membership.ts` performs the effects, in production and in the simulator.
 *
 *              ┌─▶ Reconnects       dials peers without a link
 *   event ─────┼─▶ FailureDetector  finds dead members          ─▶ MemberTable ─▶ effects
 *              └─▶ ViewSync         makes views equal
 *
 * Every member keeps a link to every other one. A member that is wrongly called dead raises its incarnation and is alive
 * again (membership.md M5).
 */
import type { Stats } from '../../base/observe/stats.ts'
import type { Random } from '../../base/ports/runtime.ts'
import type { Address, PeerId } from '../../base/ports/transport.ts'
import { type MemberFields, type MembershipMessage, UPDATES_MAX } from '../rpc/messages.ts'
import { FailureDetector } from './failure-detector.ts'
import { type Effect, MemberTable } from './member-table.ts'
import { LEASE_MS, type PeerState } from './peer-state.ts'
import { Reconnector } from './reconnector.ts'
import { canMeet, type MemberRecord, type View } from './view.ts'
import { ViewSync } from './view-sync.ts'

export const TICK_EVERY_MS = 200
/**
 * The time between pings to a peer that has not answered yet. They are sent while a caller waits for equal views, or
 * while this member leaves.
 */
const URGENT_PING_EVERY_MS = 400
const PINGS_PER_TICK_MAX = 64

export type MembershipEvent =
  | { type: 'listening'; addresses: readonly Address[] }
  /** This member takes a share of the partitions, or plans to. */
  | { type: 'weighed'; change: Partial<Pick<MemberRecord, 'weight' | 'nextWeight' | 'placementId' | 'servesSinceMs'>> }
  /** This member gives its partitions up. It keeps its links until it leaves. */
  | { type: 'resign' }
  | { type: 'linkUp'; peer: PeerId; record: MemberFields; relay?: PeerId | undefined }
  | { type: 'linkRefused'; peer: PeerId }
  | { type: 'linkDown'; peer: PeerId }
  /** The latest bytes of the peer came at `atMs`. */
  | { type: 'heard'; peer: PeerId; atMs: number }
  /** The hash of the peer's view has changed, or differs from that of this member. */
  | { type: 'viewHash'; peer: PeerId; viewHash: number }
  /** A call of the application to this peer was not answered in time. */
  | { type: 'unanswered'; peer: PeerId }
  | { type: 'message'; peer: PeerId; message: MembershipMessage }
  | { type: 'gossip'; teller: PeerId; records: readonly MemberFields[] }
  /**
   * `foundOther`: another member has answered at an address. `hasExited`: each address has refused, or has another
   * member.
   */
  | { type: 'dialFailed'; peer: PeerId; foundOther: boolean; hasExited: boolean }
  /** A peer whose link is silent has answered a dial. */
  | { type: 'dialAnswered'; peer: PeerId }
  /** A caller waits until the views of this member and the peer are equal. */
  | { type: 'syncView'; peer: PeerId }
  /** `awaited`: a caller waits until other members hold the same view. `graceMs`: see `starvation-detector.ts`. */
  | { type: 'tick'; awaited: boolean; graceMs: number }
  | { type: 'leave'; hasHandedOver: boolean }
  /** The last tick is `LEASE_MS` ago by the wall clock. The monotonic clock does not show a sleep of the machine. */
  | { type: 'lapsed' }

export class MembershipProtocol {
  readonly #memberTable: MemberTable
  readonly #reconnector: Reconnector
  readonly #failureDetector: FailureDetector
  readonly #viewSync: ViewSync
  readonly #minMembers: number
  #tickedAtMs: number
  /** The view of the last tick that heard enough members (`minMembers`). */
  #viewOfEnough: View | undefined

  constructor(deps: { self: MemberRecord; random: Random; stats: Stats; nowMs: number; minMembers: number }) {
    this.#memberTable = new MemberTable(deps.self, deps.random, deps.stats)
    this.#reconnector = new Reconnector(this.#memberTable)
    this.#failureDetector = new FailureDetector(this.#memberTable, deps.minMembers > 1)
    this.#viewSync = new ViewSync(this.#memberTable)
    this.#minMembers = deps.minMembers
    this.#tickedAtMs = deps.nowMs
  }

  get view(): View {
    return this.#memberTable.view
  }

  get self(): MemberRecord {
    return this.#memberTable.self
  }

  /**
   * Until then no other member can have declared this one dead. Each tick moves the time on, so a stalled member passes
   * it. A member that is alone has nobody to ask.
   */
  get certainUntilMs(): number {
    if (this.view.present().length < 2) return Number.POSITIVE_INFINITY
    return this.#viewSync.isCertain ? this.#tickedAtMs + LEASE_MS : Number.NEGATIVE_INFINITY
  }

  /**
   * Since when the mesh serves without a break, by the mesh clock (persistence.md D2). `Infinity` if it does not serve. A data
   * member without a link may have exited long ago.
   */
  get servesSinceMs(): number {
    let earliestMs = Number.POSITIVE_INFINITY
    for (const { id, servesSinceMs } of this.view.dataMembers())
      if (servesSinceMs < earliestMs && (id === this.self.id || this.isLinked(id))) earliestMs = servesSinceMs
    return earliestMs
  }

  isLinked(peer: PeerId): boolean {
    return this.#memberTable.peerStates.get(peer)?.isLinked === true
  }

  /** The peer has said goodbye, or its process has certainly exited. Otherwise it may only be cut off. */
  hasExited(peer: PeerId): boolean {
    return this.view.get(peer)?.status === 'left' || this.#memberTable.peerStates.get(peer)?.hasExited === true
  }

  /** Listening members that accepted a frame of this one lately, and itself if it listens. In doubt, it hears nobody. */
  membersHeard(nowMs: number, view = this.view): number {
    const { peerStates, self } = this.#memberTable
    let heard = self.addresses.length > 0 ? 1 : 0
    if (this.#viewSync.isInDoubt) return heard
    for (const { id } of view.listening()) {
      const peerState = id === self.id ? undefined : peerStates.get(id)
      // The successor of a process that has exited may be here already, with a new id.
      if (peerState?.hasExited === false && peerState.acceptedAtMs > nowMs - LEASE_MS) heard++
    }
    return heard
  }

  /** See `starvation-detector.ts`. */
  get isStarved(): boolean {
    return this.#memberTable.graceMs > 0
  }

  get stallEndedAtMs(): number {
    return this.#memberTable.stallEndedAtMs
  }

  lastReceivedAtMs(peer: PeerId): number {
    return this.#memberTable.peerStates.get(peer)?.lastReceivedAtMs ?? 0
  }

  /** True if the peer counts as dead, although it has a link. It will refute that in a moment. */
  hasToRefute(peer: PeerId): boolean {
    return this.view.get(peer)?.status === 'dead' && this.isLinked(peer)
  }

  /** The peer has not answered for `LEASE_MS`, and nobody hears it. */
  isSuspect(peer: PeerId): boolean {
    return this.#memberTable.peerStates.get(peer)?.isSuspect === true
  }

  /** The peer has no link, or has not answered its last ping yet. */
  isSilent(peer: PeerId): boolean {
    return this.#memberTable.peerStates.get(peer)?.silentSinceMs !== undefined
  }

  /** See `FailureDetector.isAnySilent`. */
  isAnySilent(nowMs: number): boolean {
    return this.#failureDetector.isAnySilent(nowMs)
  }

  /**
   * True if all members are alive, are linked to this one, and hold the same view. Its hash leaves out members of weight
   * 0, which only a sync brings. A client waits for that, because it may list the members and exit at once.
   */
  isAgreed(): boolean {
    const isClient = this.self.addresses.length === 0
    return this.view.present().every(member => {
      if (member.id === this.self.id || !canMeet(member, this.self)) return true
      const peerState = this.#memberTable.peerStates.get(member.id)
      if (isClient && peerState?.runningSync !== undefined) return false
      return peerState?.isLinked === true && !peerState.isSuspect && this.#viewSync.hasSameView(peerState)
    })
  }

  /** True if all linked peers have answered since this member left. A dead one does not count: it may hang with its link open. */
  isLeaveAcknowledged(): boolean {
    return this.#memberTable
      .linked()
      .every(({ peer, hasAcknowledgedLeave }) => hasAcknowledgedLeave || this.hasToRefute(peer))
  }

  /**
   * The effects of an event, in the order in which to perform them. A change of the view comes first, because the other
   * effects rely on it.
   */
  step(event: MembershipEvent, nowMs: number): Effect[] {
    const before = this.view
    if (nowMs - this.#tickedAtMs > TICK_EVERY_MS) this.#ranLate(nowMs)
    this.#apply(event, nowMs)
    this.#viewSync.endUncertainty(nowMs)
    const effects = this.#memberTable.takeEffects()
    return this.view === before ? effects : [{ type: 'viewChanged', before, after: this.view }, ...effects]
  }

  #apply(event: MembershipEvent, nowMs: number): void {
    switch (event.type) {
      case 'listening':
        return this.#updateSelf({ addresses: event.addresses })
      case 'weighed':
        return this.#weightChanged(event.change)
      case 'resign':
        return this.#announce({ status: 'leaving' })
      case 'linkUp':
        return this.#linkUp(event.record, event.relay, nowMs)
      case 'linkRefused':
        return this.#withPeer(event.peer, peerState => {
          this.#reconnector.dialFailed(peerState, nowMs)
          // The peer may be in the view by gossip alone. It answers each dial, so it would never be suspected.
          this.#failureDetector.fallSilent(peerState, nowMs)
        })
      case 'linkDown':
        return this.#withPeer(event.peer, peerState => this.#linkDown(peerState, nowMs))
      case 'heard':
        return this.#withPeer(event.peer, peerState => this.#failureDetector.received(peerState, event.atMs))
      case 'viewHash':
        return this.#withPeer(event.peer, peerState => this.#viewSync.receiveViewHash(peerState, event.viewHash, nowMs))
      case 'unanswered':
        return this.#withPeer(event.peer, peerState => this.#failureDetector.pingUnlessSilent(peerState, nowMs))
      case 'message':
        return this.#withPeer(event.peer, peerState => this.#handleMessage(peerState, event.message, nowMs))
      case 'gossip':
        this.#memberTable.gossipHeard(event.records)
        this.#merge(event.teller, event.records, nowMs)
        return
      case 'dialFailed':
        return this.#withPeer(event.peer, peerState => this.#dialFailed(peerState, event, nowMs))
      case 'dialAnswered':
        return this.#withPeer(event.peer, peerState => this.#reconnector.dialAnswered(peerState, nowMs))
      case 'syncView':
        return this.#syncView(event.peer, nowMs)
      case 'tick':
        this.#memberTable.graceMs = event.graceMs
        return this.#tick(event.awaited, nowMs)
      case 'leave':
        return this.#leave(event.hasHandedOver, nowMs)
      case 'lapsed':
        // The monotonic clock may have shown the same stall already.
        return this.#memberTable.stallEndedAtMs === nowMs ? undefined : this.#distrustSelf(nowMs)
      default:
        event satisfies never
    }
  }

  #withPeer(peer: PeerId, act: (peerState: PeerState) => void): void {
    const peerState = this.#memberTable.peerStates.get(peer)
    if (peerState !== undefined) act(peerState)
  }

  #updateSelf(change: Partial<MemberRecord>): void {
    const { self } = this.#memberTable
    this.#memberTable.tellOfSelf({ ...self, ...change, incarnation: self.incarnation + 1 })
  }

  #weightChanged(change: Partial<MemberRecord>): void {
    const { self } = this
    const { weight, nextWeight, servesSinceMs } = { ...self, ...change }
    const isNew = weight !== self.weight || nextWeight !== self.nextWeight || servesSinceMs < self.servesSinceMs
    if (isNew && this.self.status === 'alive') this.#announce(change)
  }

  /** Gossip may not reach every member yet, so each one is told too. */
  #announce(change: Partial<MemberRecord>): void {
    this.#updateSelf(change)
    this.#sendSelf(this.#memberTable.linked())
  }

  #sendSelf(peerStates: readonly PeerState[]): void {
    for (const { peer } of peerStates) this.#memberTable.sendUpdates(peer, [this.self])
  }

  #linkUp(record: MemberFields, relay: PeerId | undefined, nowMs: number): void {
    const peerState = this.#memberTable.peerStateOf(record, nowMs)
    this.#viewSync.reset(peerState)
    this.#reconnector.linkUp(peerState, relay, nowMs)
    this.#failureDetector.linkUp(peerState, nowMs)
    // The peer may have refuted its death to others before it was linked to this member.
    if (peerState.refutedDeath?.alive.instanceId === record.instanceId) this.#memberTable.sendRefutedDeath(peerState)
    this.#memberTable.mergeHello(record, nowMs)
    this.#viewSync.request(peerState, nowMs)
  }

  #linkDown(peerState: PeerState, nowMs: number): void {
    const isPathBroken = peerState.isHeardByOthers === true || peerState.relay !== undefined
    this.#failureDetector.linkDown(peerState, nowMs)
    this.#viewSync.reset(peerState)
    this.#memberTable.acceptDeath(peerState, nowMs)
    this.#reconnector.linkDown(peerState, nowMs)
    // Only the path from here is broken, so a dial may get no answer for seconds.
    if (isPathBroken) this.#reconnector.relay(peerState)
  }

  #handleMessage(peerState: PeerState, message: MembershipMessage, nowMs: number): void {
    const { peer } = peerState
    this.#failureDetector.received(peerState, nowMs)
    switch (message.type) {
      case 'ping': {
        const updates = this.#merge(peer, message.updates, nowMs)
        const records = [...this.#memberTable.updatesFor(peer), ...updates].slice(0, UPDATES_MAX)
        this.#memberTable.send(peer, { type: 'pong', stateHash: this.view.stateHash, updates: records })
        return this.#viewSync.receiveStateHash(peerState, message.stateHash, nowMs)
      }
      case 'pong':
        this.#failureDetector.ponged(peerState)
        peerState.hasAcknowledgedLeave = this.#memberTable.hasLeft
        this.#memberTable.sendUpdates(peer, this.#merge(peer, message.updates, nowMs))
        return this.#viewSync.receiveStateHash(peerState, message.stateHash, nowMs)
      case 'probe':
        return this.#failureDetector.handleProbe(peer, message.peer, nowMs)
      case 'probed':
        this.#failureDetector.answered(peer, message.peer, message.heard, nowMs)
        if (message.heard) this.#withPeer(message.peer, silent => this.#reconnector.relay(silent))
        return
      case 'view':
        return this.#viewSync.handleView(peerState, message)
      case 'digest':
        return this.#viewSync.handleDigest(peerState, message)
      case 'swap': {
        const wanted = new Set(message.wanted)
        const outdated = this.#merge(peer, message.records, nowMs)
        const records = [...this.#memberTable.presentRecords(digest => wanted.has(digest)), ...outdated]
        this.#memberTable.send(peer, { type: 'swapped', round: message.round, records })
        return
      }
      case 'swapped':
        this.#memberTable.sendUpdates(peer, this.#merge(peer, message.records, nowMs))
        return this.#viewSync.handleSwapped(peerState, message)
      case 'updates':
        return this.#memberTable.sendUpdates(peer, this.#merge(peer, message.records, nowMs))
      default:
        message satisfies never
    }
  }

  /** Merges records that another member sent. Returns newer ones that it does not know yet. */
  #merge(sender: PeerId, records: readonly MemberFields[], nowMs: number): MemberFields[] {
    if (records.length === 0) return []
    const outdated = this.#memberTable.hear(sender, records, nowMs)
    // A ping tells a linked peer of its death, so that it can refute it.
    for (const { id, status } of records)
      if (status === 'dead' && this.hasToRefute(id))
        this.#withPeer(id, peerState => this.#failureDetector.pingUnlessSilent(peerState, nowMs))
    return outdated
  }

  #dialFailed(
    peerState: PeerState,
    { foundOther, hasExited }: Extract<MembershipEvent, { type: 'dialFailed' }>,
    nowMs: number
  ): void {
    this.#reconnector.dialFailed(peerState, nowMs)
    if (peerState.isLinked) return
    peerState.hasExited ||= hasExited
    if (this.view.get(peerState.peer) === undefined) return this.#reconnector.forget(peerState.peer)
    // Another member has this address now, so there is nothing left to dial.
    if (foundOther) peerState.addresses = []
    else this.#reconnector.relay(peerState)
    this.#failureDetector.unreachable(peerState, nowMs)
  }

  #syncView(peer: PeerId, nowMs: number): void {
    const peerState = this.#memberTable.peerStates.get(peer)
    if (peerState?.isLinked === true) this.#viewSync.request(peerState, nowMs)
    else this.#memberTable.do({ type: 'viewSyncEnded', peer })
  }

  #ranLate(nowMs: number): void {
    const stallMs = nowMs - this.#tickedAtMs
    this.#tickedAtMs = nowMs
    this.#failureDetector.ranLate(stallMs - TICK_EVERY_MS)
    if (stallMs >= LEASE_MS) this.#distrustSelf(nowMs)
  }

  /** Others may have declared this member dead. */
  #distrustSelf(nowMs: number, view = this.view): void {
    this.#memberTable.stallEndedAtMs = nowMs
    this.#viewSync.becomeUncertain(nowMs, view)
  }

  #tick(isAwaited: boolean, nowMs: number): void {
    this.#tickedAtMs = nowMs
    if (this.#memberTable.hasLeft) return this.#repeatLeave(nowMs)
    this.#reconnector.tick(nowMs)
    let pings = 0
    for (const peerState of this.#memberTable.peerStates.values()) {
      const mayPing = isAwaited && peerState.isLinked && pings < PINGS_PER_TICK_MAX
      if (mayPing && this.#pingIfViewDiffers(peerState, nowMs)) pings++
      // A suspect gets no grace here. Until the views are equal, the others could make no new backups at this member.
      if (peerState.contestedDeath !== undefined && (nowMs >= peerState.contestedDeath.untilMs || peerState.isSuspect))
        this.#memberTable.acceptDeath(peerState, nowMs)
      this.#viewSync.tick(peerState, nowMs)
      if (this.#awaitsDialOf(peerState)) this.#failureDetector.fallSilent(peerState, nowMs)
    }
    this.#failureDetector.tick(nowMs)
    this.#memberTable.gossipUnsent()
    this.#agreeOnStart()
    this.#countMembers(nowMs)
    this.#memberTable.prune(nowMs)
  }

  /** No dial to a client can fail, and the members that had a link to it may exit before they find it dead. */
  #awaitsDialOf({ isLinked, addresses }: PeerState): boolean {
    return !isLinked && addresses.length === 0 && this.self.addresses.length > 0
  }

  /** Members that start a mesh together take their partitions at slightly different times. The earliest one counts. */
  #agreeOnStart(): void {
    const { servesSinceMs } = this
    if (this.self.weight > 0 && servesSinceMs < this.self.servesSinceMs) this.#updateSelf({ servesSinceMs })
  }

  /** With too few members (`minMembers`), the others may go on without this one, as if it were paused. */
  #countMembers(nowMs: number): void {
    const hearsEnough = this.#minMembers <= 1 || this.membersHeard(nowMs) >= this.#minMembers
    if (!hearsEnough && this.#viewOfEnough !== undefined) this.#distrustSelf(nowMs, this.#viewOfEnough)
    this.#viewOfEnough = hearsEnough ? this.view : undefined
  }

  /** Pings a peer whose last known view differs, because a caller waits for equal views. */
  #pingIfViewDiffers(peerState: PeerState, nowMs: number): boolean {
    if (this.#viewSync.hasSameView(peerState) || nowMs - peerState.lastPingAtMs < URGENT_PING_EVERY_MS) return false
    this.#failureDetector.ping(peerState, nowMs)
    return true
  }

  #leave(hasHandedOver: boolean, nowMs: number): void {
    this.#updateSelf({ status: 'left', weight: hasHandedOver ? 0 : this.self.weight })
    this.#sendLeave(this.#memberTable.linked(), nowMs)
  }

  /** With `minMembers`, all peers are pinged to the end, because this member serves its callers only while they answer. */
  #repeatLeave(nowMs: number): void {
    const isDue = ({ hasAcknowledgedLeave, lastPingAtMs }: PeerState): boolean =>
      (!hasAcknowledgedLeave || this.#minMembers > 1) && nowMs - lastPingAtMs >= URGENT_PING_EVERY_MS
    this.#sendLeave(this.#memberTable.linked().filter(isDue), nowMs)
  }

  #sendLeave(peerStates: readonly PeerState[], nowMs: number): void {
    this.#sendSelf(peerStates)
    for (const peerState of peerStates) this.#failureDetector.ping(peerState, nowMs)
  }
}
