/**
 * Drives the membership protocol: passes events to it, and performs its effects. All decisions are made in `protocol.ts`.
 * This file has the dials, the gossip and the ticks. Each has a deadline, and none of them can block the others.
 */

import { pause, within } from '../../base/async.ts'
import { MeshError } from '../../base/errors.ts'
import { BusyWarning } from '../../base/observe/busy-warning.ts'
import type { DiscoverySource } from '../../base/ports/discovery.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import { type Address, ConnectionRefused, type PeerId, type Transport } from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import { errorText } from '../../base/thrown.ts'
import { Discovery } from '../discovery/discovery.ts'
import { warnOfBrokenPath } from '../discovery/path-warning.ts'
import { Gossip } from '../rpc/gossip.ts'
import type { Links } from '../rpc/links.ts'
import { MEMBERSHIP_MESSAGES, type MemberGossip, type MessageOf, memberGossip } from '../rpc/messages.ts'
import type { Outbox } from '../rpc/outbox.ts'
import type { Runtime } from '../rpc/runtime.ts'
import { ConditionWaiter, type WaitOptions } from './condition-waiter.ts'
import { type Effect, REFUTE_MS_MAX } from './member-table.ts'
import { LEASE_MS } from './peer-state.ts'
import { type MembershipEvent, type MembershipProtocol, TICK_EVERY_MS } from './protocol.ts'
import { StarvationDetector } from './starvation-detector.ts'
import type { MemberRecord, View } from './view.ts'

/** After its announcement, a member waits at most this long for the others. So the whole join takes at most 10 s. */
const JOIN_MS_MAX = 8_000
/** By then, a member that sends nothing to any member is declared dead. */
const SINCE_LAST_FRAME_MS_MAX = 30_000
/** A relay that has not made a link by then may still do so, and the next one is asked too. */
const RELAY_MS_MAX = 1_000
/** A peer that wakes may answer a dial before it has read the pings on its link. */
const PONG_MS_MAX = 200
/** With this factor for each tick, a delay of the event loop is forgotten in some ten seconds. */
const DELAY_FADES = 0.95

export interface MembershipDeps
  extends Pick<Runtime, 'mesh' | 'pubsub' | 'clock' | 'meshClock' | 'random' | 'stats' | 'log' | 'throttledLog'> {
  readonly transport: Transport
  readonly outbox: Outbox
  readonly links: Links
  readonly sources: readonly DiscoverySource[]
}

export class Membership {
  readonly viewChanged = new Signal<{ readonly before: View; readonly after: View }>()
  /** The peer has become a suspect, or answers again. */
  readonly suspicion = new Signal<{ readonly peer: PeerId; readonly isSuspect: boolean }>()
  /** Others declared this member dead and took over its partitions. */
  readonly declaredDead = new Signal<{ readonly wasAsleep: boolean }>()
  /** This member trusts its view again. */
  readonly certain = new Signal<{ readonly isLeftBehind: boolean }>()
  /** The latest view. */
  view: View
  /** See `MembershipProtocol.certainUntilMs`. */
  certainUntilMs = Number.POSITIVE_INFINITY
  /**
   * The wall clock at the last tick, or Infinity before the start. It goes on while a machine sleeps, and the monotonic
   * clock pauses.
   */
  tickedWallMs = Number.POSITIVE_INFINITY
  /** How late the event loop of this process has run lately. */
  eventLoopDelayMs = 0
  /** The member in the thread of this process. A process with nobody else is alone (`thread: true`). */
  companion: PeerId | undefined
  /** Answers questions about peers. Only this class steps it. */
  readonly peers: Omit<MembershipProtocol, 'step'>
  /** Only this class starts and stops it. */
  readonly discovery: Discovery
  readonly #deps: MembershipDeps
  readonly #protocol: MembershipProtocol
  readonly #gossip: Gossip<MemberGossip>
  #hasJoined = false
  /** The latest running dial to each member. */
  readonly #latestDials = new Map<PeerId, symbol>()
  /** The peers to which relays are asked for a link. */
  readonly #askingRelays = new Set<PeerId>()
  /** View syncs that callers wait for. */
  readonly #runningSyncs = new Map<PeerId, { readonly promise: Promise<void>; readonly resolve: () => void }>()
  readonly #busyWarning: BusyWarning
  readonly #starvationDetector = new StarvationDetector()
  readonly #stopped = new AbortController()
  readonly #conditionWaiter: ConditionWaiter
  #unsubscribe: Cancel = () => {}
  #disarmTick: Cancel = () => {}

  constructor(deps: MembershipDeps, protocol: MembershipProtocol) {
    this.#deps = deps
    this.#protocol = protocol
    this.peers = protocol
    this.view = protocol.view
    deps.outbox.viewHash = protocol.view.hash
    this.discovery = new Discovery({
      ...deps,
      isKnown: (address, peer) => this.#isKnown(address, peer),
      isOther: peer => this.#isOther(peer),
      others: () => this.#others,
      onRoundOver: () => this.#conditionWaiter.recheck()
    })
    this.#busyWarning = new BusyWarning(deps.log)
    this.#gossip = new Gossip('members', memberGossip, deps)
    this.#conditionWaiter = new ConditionWaiter(deps.clock, this.#stopped.signal)
    deps.links.listen(MEMBERSHIP_MESSAGES, (peer, message) => this.#step({ type: 'message', peer, message }))
    deps.links.viewHashReceived.on(({ peer, viewHash }) => this.#step({ type: 'viewHash', peer, viewHash }))
  }

  get self(): MemberRecord {
    return this.#protocol.self
  }

  /**
   * Announces this member, and waits until it knows the others. Its weight is 0 until then, so that it has no partitions.
   */
  async join(addresses: readonly Address[]): Promise<void> {
    this.#step({ type: 'listening', addresses })
    this.#unsubscribe = this.#gossip.listen(message => this.#step({ type: 'gossip', ...message }))
    this.tickedWallMs = this.#deps.clock.wall()
    this.#tickLater(this.#deps.clock.cpuMs())
    await this.discovery.start(addresses)
    // A broken path must not keep this member out for ever.
    await this.#conditionWaiter.until(() => this.#isComplete(), { timeoutMs: JOIN_MS_MAX })
    this.#hasJoined = true
    this.#conditionWaiter.recheck()
  }

  /** From now on, this member has partitions. `placementId`: the member whose partitions it has, if it has come back. */
  takeWeight(weight: number, placementId = ''): void {
    const servesSinceMs = Math.min(this.#protocol.servesSinceMs, this.#deps.meshClock.now())
    this.#step({ type: 'weighed', change: { weight, placementId, servesSinceMs } })
  }

  /** The mesh clock has gone back. A start in the future would hide the next one from other regions (regions.md R8). */
  rewind(): void {
    const { weight, servesSinceMs } = this.#protocol.self
    const nowMs = this.#deps.meshClock.now()
    if (weight > 0 && servesSinceMs > nowMs) this.#step({ type: 'weighed', change: { servesSinceMs: nowMs } })
  }

  /** Tells the others which weight this member will have. They copy records for that (replication.md P5). */
  planWeight(nextWeight: number): void {
    this.#step({ type: 'weighed', change: { nextWeight } })
  }

  /** From now on, this member has no partitions. It stays present, so a link that breaks is made again (replication.md P6). */
  resign(): void {
    this.#step({ type: 'resign' })
  }

  /** Says goodbye, and waits up to `timeoutMs` for the answers. `hasHandedOver`: other members have all its records. */
  async leave(timeoutMs: number, hasHandedOver: boolean): Promise<void> {
    this.#step({ type: 'leave', hasHandedOver })
    await this.#conditionWaiter.until(() => this.#protocol.isLeaveAcknowledged(), { timeoutMs })
  }

  /** The goodbye of a process that is exiting: it posts the messages, and neither gossips nor calls a listener. */
  leaveAtExit(): void {
    const effects = this.#protocol.step({ type: 'leave', hasHandedOver: true }, this.#deps.clock.monotonic())
    for (const effect of effects) if (effect.type === 'send') this.#perform(effect)
  }

  async stop(): Promise<void> {
    this.#stopped.abort()
    this.#unsubscribe()
    this.#disarmTick()
    this.#conditionWaiter.recheck()
    for (const peer of [...this.#runningSyncs.keys()]) this.#viewSyncEnded(peer)
    await this.discovery.stop()
  }

  /** `relay` is the member that passes the bytes of this link on. */
  linkUp(peer: PeerId, hello: MessageOf<'hello'>, relay?: PeerId): void {
    this.#step({ type: 'linkUp', peer, record: hello.record, relay })
  }

  linkDown(peer: PeerId): void {
    this.#step({ type: 'linkDown', peer })
  }

  /** A link closed before both sides had said hello. */
  linkRefused(peer: PeerId): void {
    this.#step({ type: 'linkRefused', peer })
  }

  /** A call to the peer was not answered in time. */
  unanswered(peer: PeerId): void {
    this.#step({ type: 'unanswered', peer })
  }

  /** See `StarvationDetector.deathDelayMs`. */
  get deathDelayMs(): number {
    return this.#starvationDetector.deathDelayMs(this.#deps.clock.monotonic())
  }

  /**
   * The time since the last bytes from the peer, at most 30 seconds. A longer silence means that the path broke before
   * the peer died.
   */
  sinceHeardMs(peer: PeerId): number {
    const lastReceivedAtMs = this.#protocol.lastReceivedAtMs(peer)
    return lastReceivedAtMs === 0
      ? 0
      : Math.min(this.#deps.clock.monotonic() - lastReceivedAtMs, SINCE_LAST_FRAME_MS_MAX)
  }

  /** Makes the views of this member and the peer equal, after the peer has reported that they differ. Never rejects. */
  syncViewWith(peer: PeerId): Promise<void> {
    const running = this.#runningSyncs.get(peer)
    if (running !== undefined) return running.promise
    if (this.#stopped.signal.aborted) return Promise.resolve()
    let resolve = (): void => {}
    const promise = new Promise<void>(settle => {
      resolve = settle
    })
    this.#runningSyncs.set(peer, { promise, resolve })
    this.#step({ type: 'syncView', peer })
    return promise
  }

  /** Resolves when a peer that counts as dead has refuted that. Undefined if it counts as alive. */
  whenRefuted(peer: PeerId): Promise<void> | undefined {
    return this.#protocol.hasToRefute(peer) ? this.#waitForRefutation(peer) : undefined
  }

  /** The view sync tells the peer what it counts as. Its refutation comes after that. */
  async #waitForRefutation(peer: PeerId): Promise<void> {
    const sinceMs = this.#deps.clock.monotonic()
    await this.syncViewWith(peer)
    const timeoutMs = REFUTE_MS_MAX - (this.#deps.clock.monotonic() - sinceMs)
    await this.#conditionWaiter.until(() => !this.#protocol.hasToRefute(peer), { timeoutMs })
  }

  /**
   * Resolves when this member has joined and `count` gives at least `members`. All members must be linked to this one and
   * hold the same view.
   */
  async whenReady(members: number, count: () => number, options: WaitOptions): Promise<void> {
    const isReady = (): boolean => this.#hasJoined && this.#isComplete() && count() >= members
    if (!(await this.#conditionWaiter.until(isReady, options)))
      throw this.#notReady(count(), members, options.timeoutMs as number)
    if (this.#stopped.signal.aborted)
      throw new MeshError('ERR_MESH_LEFT', `This member has left the mesh '${this.#deps.mesh}' before it was ready.`)
  }

  /**
   * True if all members are linked and hold the same view.
   *
   * Without a data member in another process, this one may not have found the mesh yet. Then each address from
   * discovery must first answer or refuse.
   */
  #isComplete(): boolean {
    if (!this.#protocol.isAgreed()) return false
    const hasOtherDataMember = this.view.dataMembers().some(({ id }) => this.#isOther(id))
    return hasOtherDataMember || !(this.discovery.mayOthersExist || this.#deps.links.isGreeting)
  }

  #notReady(present: number, members: number, timeoutMs: number): MeshError {
    let why = ''
    if (!this.#protocol.isAgreed()) why = ', and they do not agree yet'
    else if (!this.#isComplete()) why = ', and an address that was named is silent'
    return new MeshError(
      'ERR_MESH_TIMEOUT',
      `The mesh '${this.#deps.mesh}' was not ready within ${timeoutMs} ms: ${present} of ${members} members are here${why}. Wait longer, or look at discovery and secret.`
    )
  }

  #step(event: MembershipEvent): void {
    if (this.#stopped.signal.aborted) return
    // After a sleep, a frame may come before the tick. The losses that it tells count together with the stall (requests.md Q8).
    this.#noticeLapse()
    const effects = this.#protocol.step(event, this.#deps.clock.monotonic())
    this.view = this.#protocol.view
    this.certainUntilMs = this.#protocol.certainUntilMs
    this.#deps.outbox.viewHash = this.view.hash
    for (const effect of effects) this.#perform(effect)
    this.#conditionWaiter.recheck()
  }

  /** Callers wait by the same rule (`Topology.isCertain`), and only the end of an uncertainty wakes them. */
  #noticeLapse(): void {
    const wallMs = this.#deps.clock.wall()
    if (wallMs - this.tickedWallMs < LEASE_MS) return
    this.tickedWallMs = wallMs
    this.#step({ type: 'lapsed' })
  }

  #perform(effect: Effect): void {
    switch (effect.type) {
      case 'dial':
        void this.#dial(effect.peer, this.discovery.knownAddresses.worthDialling(effect.addresses, effect.hasDeparted))
        return
      case 'relay':
        void this.#relay(effect.peer, effect.relays)
        return
      case 'send':
        // A message that finds no link or no buffer space is lost. The protocol repeats it or does without it.
        this.#deps.outbox.post(effect.peer, 0, effect.message)
        return
      case 'close':
        return this.#deps.transport.close(effect.peer, effect.reason)
      case 'gossip':
        // Others refuse the clock of this member. Its gossip would still put it into their views, with partitions.
        if (this.#deps.links.clockRefusal !== undefined) return
        return this.#gossip.tell({ teller: this.self.id, records: effect.records })
      case 'viewSyncEnded':
        return this.#viewSyncEnded(effect.peer)
      case 'viewChanged':
        return this.#viewChanged(effect)
      case 'suspicion':
        return this.suspicion.emit(effect)
      case 'declaredDead':
        return this.declaredDead.emit(effect)
      case 'certain':
        return this.certain.emit(effect)
      default:
        effect satisfies never
    }
  }

  /** Without a data member, this one can serve nothing. The next one may not know of it, and cannot dial a client. */
  #viewChanged(change: { readonly before: View; readonly after: View }): void {
    const hasLostAll = change.before.dataMembers().length > 0 && change.after.dataMembers().length === 0
    if (hasLostAll && this.self.weight === 0) this.discovery.hurry()
    this.viewChanged.emit(change)
  }

  async #dial(peer: PeerId, addresses: readonly Address[]): Promise<void> {
    const dial = Symbol()
    const isLatest = (): boolean => this.#latestDials.get(peer) === dial
    const hasSilentLink = this.#protocol.isLinked(peer) && this.#deps.links.relayOf(peer) === undefined
    const anew = this.#latestDials.has(peer) || hasSilentLink
    this.#latestDials.set(peer, dial)
    const failure = await this.#dialEach(peer, addresses, anew, isLatest)
    if (failure === undefined && hasSilentLink) await pause(this.#deps.clock, PONG_MS_MAX)
    // The result of a dial is worthless once a later one has replaced it.
    if (!isLatest()) return
    this.#latestDials.delete(peer)
    if (failure !== undefined) {
      const { failed, foundOther, hasExited } = failure
      if (failed.size > 0 && !foundOther) this.#warnIfRelayed(peer, failed)
      this.#step({ type: 'dialFailed', peer, foundOther, hasExited })
    } else if (hasSilentLink) this.#step({ type: 'dialAnswered', peer })
  }

  #warnIfRelayed(peer: PeerId, failed: ReadonlyMap<Address, string>): void {
    const { view, self } = this
    const record = view.get(peer)
    const relay = view.get(this.#deps.links.relayOf(peer) ?? '')
    if (record === undefined || relay === undefined || !this.#protocol.isLinked(peer)) return
    const names = { self: view.nameOf(self), peer: view.nameOf(record), relay: view.nameOf(relay) }
    warnOfBrokenPath(this.#deps.throttledLog, { peer, names, failed })
  }

  /** Dials the addresses one after the other. Undefined if the peer has answered, which also shows as a new link. */
  async #dialEach(
    peer: PeerId,
    addresses: readonly Address[],
    anew: boolean,
    isLatest: () => boolean
  ): Promise<{ failed: ReadonlyMap<Address, string>; foundOther: boolean; hasExited: boolean } | undefined> {
    const failed = new Map<Address, string>()
    let foundOther = false
    // Without an address, nobody can tell.
    let hasExited = addresses.length > 0
    for (const address of addresses) {
      if (!isLatest()) break
      try {
        const found = await this.#deps.transport.connect(address, { anew })
        this.discovery.knownAddresses.answered(address, found)
        if (found === peer) return undefined
        foundOther = true
      } catch (error) {
        failed.set(address, errorText(error))
        hasExited &&= error instanceof ConnectionRefused
        this.#deps.log.debug({ peer, address, reason: errorText(error) }, 'dial failed')
      }
    }
    return { failed, foundOther, hasExited }
  }

  /** Asks one relay after the other until one has made the link. The protocol asks again if none can. */
  async #relay(peer: PeerId, relays: readonly PeerId[]): Promise<void> {
    if (this.#askingRelays.has(peer)) return
    this.#askingRelays.add(peer)
    for (const relay of relays) {
      if (this.#protocol.isLinked(peer) || this.#stopped.signal.aborted) break
      const link = this.#deps.transport.connectThrough(relay, peer).then(
        () => true,
        (error: unknown) => {
          this.#deps.log.debug({ peer, relay, reason: errorText(error) }, 'a relay has made no link')
          return false
        }
      )
      if (await within(this.#deps.clock, RELAY_MS_MAX, link)) break
    }
    this.#askingRelays.delete(peer)
  }

  #viewSyncEnded(peer: PeerId): void {
    this.#runningSyncs.get(peer)?.resolve()
    this.#runningSyncs.delete(peer)
  }

  #tickLater(processorBeforeMs: number): void {
    const { clock } = this.#deps
    const sinceMs = clock.monotonic()
    this.#disarmTick = clock.after(TICK_EVERY_MS, () => {
      const nowMs = clock.monotonic()
      const cpuMs = clock.cpuMs()
      const lateMs = nowMs - sinceMs - TICK_EVERY_MS
      const computedMs = cpuMs - processorBeforeMs
      const graceMs = this.#starvationDetector.ticked(lateMs, computedMs, nowMs)
      this.eventLoopDelayMs = Math.max(lateMs, this.eventLoopDelayMs * DELAY_FADES)
      // Nobody waits for a member without keys, or for one that is alone.
      if (this.self.weight > 0 && this.view.present().length > 1) this.#busyWarning.ticked(lateMs, computedMs, nowMs)
      if (graceMs > 0 && this.#others > 0) this.#busyWarning.starved()
      this.#noticeLapse()
      this.tickedWallMs = clock.wall()
      this.#deps.meshClock.steer(nowMs, this.tickedWallMs)
      this.#stepHeard(sinceMs)
      this.#step({ type: 'tick', awaited: this.#conditionWaiter.isAnyOpen || this.#runningSyncs.size > 0, graceMs })
      if (!this.#stopped.signal.aborted) this.#tickLater(cpuMs)
    })
  }

  /** Links note when bytes arrive, because a step each time would cost more than a frame. */
  #stepHeard(sinceMs: number): void {
    const { links } = this.#deps
    for (const peer of links.heardSince(sinceMs)) this.#step({ type: 'heard', peer, atMs: links.heardAtMs(peer) })
  }

  #isOther(peer: PeerId): boolean {
    return peer !== this.self.id && peer !== this.companion
  }

  /** The number of members in other processes. */
  get #others(): number {
    return this.view.present().filter(({ id }) => this.#isOther(id)).length
  }

  /**
   * The protocol dials the members of the view. A member may also have answered at an address that is not in its
   * record. If this member itself has answered there, a load balancer may choose another one next time.
   */
  #isKnown(address: Address, peer: PeerId | undefined): boolean {
    if (peer !== undefined && (peer === this.self.id ? this.#others > 0 : this.#protocol.isLinked(peer))) return true
    // A starved member has time for few dials, so it leaves the dead to the protocol too.
    const members = this.#protocol.isStarved
      ? [...this.view.records.values()].filter(({ status }) => status !== 'left')
      : this.view.present()
    return members.some(member => member.addresses.includes(address))
  }
}
