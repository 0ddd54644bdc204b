/**
 * The shared state of the membership protocol: the view, the state of each peer, and the effects of the current step.
 * It merges received records into the view, and refutes wrong records about this member.
 *
 * `Reconnector`, `FailureDetector` and `ViewSync` change the view only through this table.
 */
import type { Stats } from '../../base/observe/stats.ts'
import type { Random } from '../../base/ports/runtime.ts'
import { type Address, DIAL_STEP_MS_MAX, type PeerId } from '../../base/ports/transport.ts'
import type { MemberFields, MembershipMessage } from '../rpc/messages.ts'
import type { WitnessExchange } from '../witness/witness-client.ts'
import { PeerState } from './peer-state.ts'
import { isPresent, type MemberRecord, NOBODY, recordHashOf, supersedes, type View } from './view.ts'

/** Once this many peers are tracked, members that are known only by rumour are no longer dialled. */
const PEER_STATES_MAX = 4096
/** The member with the higher id delays its first dial by this time, so that the two do not dial simultaneously. */
const FIRST_DIAL_DELAY_MS = 700
/**
 * A newcomer dials all data members itself. They wait this long before they dial it, because a duplicate connection
 * costs as much as the first.
 */
const NEWCOMER_DIAL_DELAY_MS = 1_500
const DEPARTED_RETENTION_MS = 24 * 3_600_000
/** If this member learns of its own death this soon after a stall, it assumes that the stall was the cause. */
const RECENT_STALL_MS = 10_000
const PRUNE_EVERY_MS = 60_000
/**
 * How long a linked peer has to refute its death, which takes one message. After that the death is accepted, and
 * requests of the peer that were held back are served (membership.md M5).
 */
export const REFUTE_MS_MAX = 500
/**
 * The largest accepted jump of an incarnation, unless the member itself sends the record. Incarnations rise by one at a
 * time, so a record far above the known one is wrong, and refuting it could exhaust the number range.
 */
const INCARNATION_STEP_MAX = 1_000
/** In a mesh of up to this size, a new member is gossiped at once. In a larger one, that waits for the next tick. */
const GOSSIP_AT_ONCE_MAX = 8
/** Maximum number of new members that are gossiped per tick. Any others spread through view syncs. */
const PENDING_GOSSIP_MAX = 32

export type Effect =
  /** `hasDeparted`: the peer has departed, and has not answered several dials. */
  | { type: 'dial'; peer: PeerId; addresses: readonly Address[]; hasDeparted: boolean }
  /** Establishes a link through the first of `relays` that can reach the peer. */
  | { type: 'relay'; peer: PeerId; relays: readonly PeerId[] }
  | { type: 'send'; peer: PeerId; message: MembershipMessage }
  | { type: 'close'; peer: PeerId; reason: string }
  | { type: 'gossip'; records: readonly MemberFields[] }
  /** The peer has become a suspect, or is no longer one. */
  | { type: 'suspicion'; peer: PeerId; isSuspect: boolean }
  /** A view sync has finished, with or without success. */
  | { type: 'viewSyncEnded'; peer: PeerId }
  | { type: 'viewChanged'; before: View; after: View }
  /**
   * Others declared this member dead and took over its partitions, if only briefly. `wasAsleep`: it was stalled at the
   * time, so its backup copies may be outdated too (membership.md M7).
   */
  | { type: 'declaredDead'; wasAsleep: boolean }
  /** This member trusts its view again. `isLeftBehind`: it stopped waiting for a view sync (membership.md M6). */
  | { type: 'certain'; isLeftBehind: boolean }
  /** This member has gained or lost its quorum. */
  | { type: 'quorumChanged' }
  /** The quorum is confirmed, and may not have been a moment ago. Waiting calls may continue. */
  | { type: 'quorumConfirmed' }
  | { type: 'witnessExchange'; exchange: WitnessExchange }

export class MemberTable {
  readonly peerStates = new Map<PeerId, PeerState>()
  readonly stats: Stats
  readonly random: Random
  /** Newly linked members that nobody has gossiped yet. */
  readonly #pendingGossip = new Set<PeerId>()
  /** The time when each member departed. Its record is dropped a day later. */
  readonly #departedSinceMs = new Map<PeerId, number>()
  /** The end of the last stall that was long enough for others to declare this member dead. */
  stallEndedAtMs = Number.NEGATIVE_INFINITY
  /** Extra time that peers get to respond while this process is starved (`workload/starvation-detector.ts`). Usually 0. */
  graceMs = 0
  /** The highest incarnations already reported by `declaredDead`: of a death record, and of a refutation. */
  #lastDeadIncarnation = 0
  #lastRefutingIncarnation = 0
  #self: MemberRecord
  #view: View
  #effects: Effect[] = []
  #nextPruneAtMs = 0

  constructor(self: MemberRecord, random: Random, stats: Stats) {
    this.#self = self
    this.#view = NOBODY.with(self)
    this.random = random
    this.stats = stats
  }

  get self(): MemberRecord {
    return this.#self
  }

  get view(): View {
    return this.#view
  }

  get hasLeft(): boolean {
    return this.#self.status === 'left'
  }

  emit(effect: Effect): void {
    this.#effects.push(effect)
  }

  send(peer: PeerId, message: MembershipMessage): void {
    this.emit({ type: 'send', peer, message })
  }

  sendUpdates(peer: PeerId, records: readonly MemberRecord[]): void {
    if (records.length > 0) this.send(peer, { type: 'updates', records: this.#toFields(records) })
  }

  closeSilent(peer: PeerId): void {
    this.stats.linksSilentTotal++
    this.emit({ type: 'close', peer, reason: 'silent for too long' })
  }

  /** Returns the effects since the last call. */
  takeEffects(): Effect[] {
    const effects = this.#effects
    this.#effects = []
    return effects
  }

  linked(): PeerState[] {
    return [...this.peerStates.values()].filter(peerState => peerState.isLinked)
  }

  /**
   * Picks up to `max` linked peers at random, as relays or for indirect probes. A path usually breaks for all members
   * of two hosts, so they are on different hosts if possible. On each host a data member is preferred, because the
   * application may block the others (`thread: true`).
   */
  pickLinked(max: number, matches: (peerState: PeerState) => boolean): PeerId[] {
    const matching = this.linked().filter(matches)
    const candidates = matching.flatMap(({ peer }) => this.#view.get(peer) ?? [])
    const hostsWithKeys = new Set(candidates.filter(({ weight }) => weight > 0).map(({ host }) => host))
    let preferred = candidates.filter(({ host, weight }) => weight > 0 || !hostsWithKeys.has(host))
    const chosen: PeerId[] = []
    while (chosen.length < Math.min(max, candidates.length)) {
      const pool = preferred.length > 0 ? preferred : candidates.filter(({ id }) => !chosen.includes(id))
      const drawn = pool[this.random.integer(pool.length)] as MemberRecord
      preferred = preferred.filter(({ host }) => host !== drawn.host)
      chosen.push(drawn.id)
    }
    return chosen
  }

  /** Marks each record as `firstHand` if it is this member's own, or that of a linked peer. */
  #toFields(records: readonly MemberRecord[]): MemberFields[] {
    const isFirstHand = (id: PeerId): boolean => id === this.#self.id || this.peerStates.get(id)?.isLinked === true
    return records.map(record => ({ ...record, firstHand: isFirstHand(record.id) }))
  }

  /** The records of the present members whose digest passes the filter. */
  presentRecords(matches: (digest: number) => boolean): MemberFields[] {
    return this.#toFields(this.#view.present().filter(record => matches(recordHashOf(record))))
  }

  /** The peer's own record if it is marked as departed, so that a live peer can refute it. Otherwise empty. */
  updatesFor(peer: PeerId): MemberFields[] {
    const record = this.#view.get(peer)
    return record === undefined || isPresent(record) ? [] : this.#toFields([record])
  }

  /**
   * Merges records received from `sender`. Returns the records of this view that supersede the received ones, because
   * the sender apparently lacks them.
   */
  mergeReceived(sender: PeerId, records: readonly MemberFields[], nowMs: number): MemberFields[] {
    const credible: MemberRecord[] = []
    for (const record of records) {
      if (record.id === this.#self.id) this.#refute(record, records, nowMs)
      else if (!this.#isCredible(record, sender)) this.#noteRumour(record, nowMs)
      else if (this.#isContestable(record, nowMs)) this.#contest(record, nowMs)
      else credible.push(withoutFirstHand(record))
    }
    this.#merge(credible, nowMs)
    const newer = records.flatMap(record => {
      const known = this.#view.get(record.id)
      return known !== undefined && supersedes(known, record) ? [known] : []
    })
    return this.#toFields(newer)
  }

  /** Rejects implausible incarnations. An unknown member is accepted only if it is present and linked to the sender. */
  #isCredible(record: MemberFields, sender?: PeerId): boolean {
    const { id, incarnation, firstHand } = record
    const known = this.#view.get(id)
    if (sender !== id && incarnation > (known?.incarnation ?? 0) + INCARNATION_STEP_MAX) return false
    return known !== undefined || (isPresent(record) && firstHand)
  }

  /** A rumour alone does not add a member (membership.md M2). The peer is dialled, and added if it answers. */
  #noteRumour(record: MemberFields, nowMs: number): void {
    if (isPresent(record) && this.peerStates.size < PEER_STATES_MAX) this.peerStateOf(record, nowMs)
  }

  /**
   * True if the record declares a peer dead that is linked to this member and responding. Such reports come from the
   * other side of a split.
   */
  #isContestable(record: MemberFields, nowMs: number): boolean {
    const known = this.#view.get(record.id)
    if (record.status !== 'dead' || known?.instanceId !== record.instanceId || !isPresent(known)) return false
    const peerState = this.peerStates.get(record.id)
    const isResponding = peerState?.isLinked === true && peerState.silentMs(nowMs) < REFUTE_MS_MAX + this.graceMs
    return supersedes(record, known) && isResponding
  }

  /** Forwards the report of its death to the peer, which stays alive in this view until the deadline for refuting. */
  #contest(record: MemberFields, nowMs: number): void {
    const peerState = this.peerStates.get(record.id) as PeerState
    if (peerState.contestedDeath !== undefined && !supersedes(record, peerState.contestedDeath.record)) return
    peerState.contestedDeath = { record: withoutFirstHand(record), untilMs: nowMs + REFUTE_MS_MAX + this.graceMs }
    this.sendUpdates(peerState.peer, [record])
  }

  /** Accepts a contested death: the peer has not refuted it in time, or its link is down. */
  acceptDeath(peerState: PeerState, nowMs: number): void {
    const { contestedDeath } = peerState
    peerState.contestedDeath = undefined
    if (contestedDeath !== undefined) this.#merge([contestedDeath.record], nowMs)
  }

  /**
   * Refutes an outdated or wrong record of this member by raising the incarnation above it. The record may declare this
   * member dead, or date from before a restart.
   */
  #refute(record: MemberFields, records: readonly MemberFields[], nowMs: number): void {
    if (this.hasLeft || !this.#isCredible(record)) return
    if (record.status === 'dead') this.#reportOwnDeath(record, records, nowMs)
    if (!supersedes(record, this.#self)) return
    if (record.status === 'dead') this.stats.deathsRefutedTotal++
    this.publishSelf({ ...this.#self, incarnation: record.incarnation + 1 })
  }

  /**
   * Emits `declaredDead`, at most twice per death: when the death record arrives, and again when an update shows that
   * the others have seen the refutation. Until that second moment, they were still operating without this member.
   */
  #reportOwnDeath(
    { id, instanceId, incarnation }: MemberFields,
    records: readonly MemberFields[],
    nowMs: number
  ): void {
    if (instanceId !== this.#self.instanceId) return
    const isRefutation = (each: MemberFields): boolean =>
      each.id === id && each.instanceId === instanceId && isPresent(each)
    const refutation = records.find(each => isRefutation(each) && each.incarnation > incarnation)
    const isReported =
      refutation === undefined
        ? incarnation <= this.#lastDeadIncarnation
        : refutation.incarnation <= this.#lastRefutingIncarnation
    if (isReported) return
    this.#lastDeadIncarnation = Math.max(this.#lastDeadIncarnation, incarnation)
    this.#lastRefutingIncarnation = Math.max(this.#lastRefutingIncarnation, refutation?.incarnation ?? 0)
    this.emit({ type: 'declaredDead', wasAsleep: nowMs - this.stallEndedAtMs < RECENT_STALL_MS })
  }

  publishSelf(self: MemberRecord): void {
    this.#self = self
    this.#view = this.#view.with(self)
    this.#gossip(self)
  }

  /** Marks the peer dead and gossips that. Called when neither this member nor an indirect probe can reach it. */
  declareDead(id: PeerId, nowMs: number): void {
    const dead = { ...(this.#view.get(id) as MemberRecord), status: 'dead' } as const
    this.#merge([dead], nowMs)
    this.#gossip(dead)
  }

  /**
   * Merges the record from the hello of a new link. This member is among the first to see a new member, so it gossips
   * the record.
   *
   * A newcomer may dial 100 members at once. If each of them gossiped to all others, that would be 10,000 messages. In
   * a large mesh, the gossip therefore waits for the next tick, and is cancelled if another member sends it first.
   */
  mergeHello(record: MemberFields, nowMs: number): void {
    const before = this.#view.stateHash
    this.#merge([withoutFirstHand(record)], nowMs)
    if (this.#view.stateHash === before) return
    if (this.#view.present().length <= GOSSIP_AT_ONCE_MAX) return this.#gossip(record)
    // If this member has no weight yet, it is the newcomer, and the data members that it links to are already known to
    // everyone else.
    const isWorthGossip = record.weight === 0 || this.#self.weight > 0
    if (isWorthGossip && this.#pendingGossip.size < PENDING_GOSSIP_MAX) this.#pendingGossip.add(record.id)
  }

  /** Cancels the pending gossip about these members, because another member has already sent it. */
  gossipReceived(records: readonly MemberFields[]): void {
    for (const { id } of records) this.#pendingGossip.delete(id)
  }

  flushGossip(): void {
    if (this.#pendingGossip.size === 0) return
    this.#gossip(...[...this.#pendingGossip].flatMap(id => this.#view.get(id) ?? []))
    this.#pendingGossip.clear()
  }

  #gossip(...records: MemberRecord[]): void {
    this.emit({ type: 'gossip', records: this.#toFields(records) })
  }

  #merge(records: readonly MemberRecord[], nowMs: number): void {
    const before = this.#view
    this.#view = before.with(...records)
    for (const record of records)
      if (this.#view.get(record.id) === record) this.#updatePeerState(before.get(record.id), record, nowMs)
  }

  #updatePeerState(previous: MemberRecord | undefined, record: MemberRecord, nowMs: number): void {
    const peerState = this.peerStateOf(record, nowMs)
    peerState.addresses = record.addresses
    if (!isPresent(record)) {
      this.#departedSinceMs.set(record.id, nowMs)
      return
    }
    // A member that has returned is dialled at once, regardless of its backoff.
    if (this.#departedSinceMs.delete(record.id)) {
      peerState.reportedBackAtMs = nowMs
      // Others can reach the peer, so its silence restarts. Otherwise a late reply to an indirect probe would get it
      // declared dead again.
      if (peerState.silentSinceMs !== undefined) peerState.silentSinceMs = nowMs
      peerState.nextDialAtMs = Math.min(peerState.nextDialAtMs, nowMs)
    }
    if (previous?.status !== 'dead') return
    peerState.refutedDeath = previous.instanceId === record.instanceId ? { dead: previous, alive: record } : undefined
    if (peerState.isLinked) this.sendRefutedDeath(peerState)
  }

  /**
   * Notifies the peer that it was considered dead for a while. It may have raised its incarnation for another reason,
   * and so refuted the death without ever learning of it.
   */
  sendRefutedDeath({ peer, refutedDeath }: PeerState): void {
    if (refutedDeath !== undefined) this.sendUpdates(peer, [refutedDeath.dead, refutedDeath.alive])
  }

  peerStateOf(record: MemberRecord, nowMs: number): PeerState {
    const known = this.peerStates.get(record.id)
    if (known !== undefined) return known
    const peerState = new PeerState(record.id, record.addresses, nowMs, this.#firstDialMs(record))
    // A client cannot be dialled, and requests a relay only after its own dial has timed out. Its silence starts then.
    if (record.addresses.length === 0) peerState.silentSinceMs = nowMs + DIAL_STEP_MS_MAX
    this.peerStates.set(record.id, peerState)
    return peerState
  }

  #firstDialMs({ id, weight }: MemberRecord): number {
    const self = this.#self
    if (self.addresses.length === 0 || (self.weight === 0 && weight > 0)) return 0
    if (self.weight > 0 && weight === 0) return NEWCOMER_DIAL_DELAY_MS
    return self.id < id ? 0 : FIRST_DIAL_DELAY_MS
  }

  /**
   * Drops the records of members that departed more than a day ago. By then, no member still considers them alive. The
   * state of a peer without a record is dropped when its next dial fails.
   */
  prune(nowMs: number): void {
    if (nowMs < this.#nextPruneAtMs) return
    this.#nextPruneAtMs = nowMs + PRUNE_EVERY_MS
    const expired = [...this.#departedSinceMs]
      .filter(([id, sinceMs]) => nowMs - sinceMs > DEPARTED_RETENTION_MS || this.#view.get(id) === undefined)
      .map(([id]) => id)
    for (const id of expired) this.#departedSinceMs.delete(id)
    if (expired.length > 0) this.#view = this.#view.without(new Set(expired))
  }
}

function withoutFirstHand({ firstHand: _, ...record }: MemberFields): MemberRecord {
  return record
}
