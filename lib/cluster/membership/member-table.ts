/**
 * All that a member knows of the mesh: the view, the state of each peer, and the current effects.
 * `Reconnects`, `FailureDetector` and `ViewSync` change the view only through this table.
 */
import type { Stats } from '../../base/observe/stats.ts'
import type { Random } from '../../base/ports/runtime.ts'
import { type Address, DIAL_STEP_MS_MAX, type PeerId } from '../../base/ports/transport.ts'
import type { MemberFields, MembershipMessage } from '../rpc/messages.ts'
import { PeerState } from './peer-state.ts'
import { isPresent, type MemberRecord, NOBODY, recordHashOf, supersedes, type View } from './view.ts'

/** Beyond this number, a member that is known only by rumour is not dialled. */
const PEER_STATES_MAX = 4096
/** The member with the higher id delays its first dial by this time. So two members do not dial each other at once. */
const FIRST_DIAL_DELAY_MS = 700
/** A newcomer dials all data members. They give it this time, because a second connection costs as much as the first. */
const NEWCOMER_DIALS_MS = 1_500
const DEPARTED_RETENTION_MS = 24 * 3_600_000
/** If this member learns of its death this soon after a stall, it was declared dead during the stall. */
const RECENT_STALL_MS = 10_000
const PRUNE_EVERY_MS = 60_000
/** A linked peer refutes its death with one message. After this time its death is accepted, and its request is answered. */
export const REFUTE_MS_MAX = 500
/**
 * A member raises its incarnation by one at a time. So a record far above the known one is wrong, and refuting it could
 * use up all numbers. Only the member itself may surprise a peer with a high number.
 */
const INCARNATION_STEP_MAX = 1_000
/** Up to this number of members, a new one is gossiped at once. */
const GOSSIP_AT_ONCE_MAX = 8
/** More new members than this in one tick are left to view syncs. */
const UNSENT_MAX = 32

export type Effect =
  /** `hasDeparted`: the peer has departed, and has not answered several dials. */
  | { type: 'dial'; peer: PeerId; addresses: readonly Address[]; hasDeparted: boolean }
  /** Makes a link through the first of these members that can reach the peer. */
  | { type: 'relay'; peer: PeerId; relays: readonly PeerId[] }
  | { type: 'send'; peer: PeerId; message: MembershipMessage }
  | { type: 'close'; peer: PeerId; reason: string }
  | { type: 'gossip'; records: readonly MemberFields[] }
  /** The peer has become a suspect, or answers again. */
  | { type: 'suspicion'; peer: PeerId; isSuspect: boolean }
  /** A view sync has finished, with or without success. */
  | { type: 'viewSyncEnded'; peer: PeerId }
  | { type: 'viewChanged'; before: View; after: View }
  /**
   * Others declared this member dead and took over its partitions, if only for a moment. If it was asleep, its backup
   * copies may be outdated too.
   */
  | { type: 'declaredDead'; wasAsleep: boolean }
  /** This member trusts its view again. `isLeftBehind`: it has given up waiting for an answer (membership.md M6). */
  | { type: 'certain'; isLeftBehind: boolean }

export class MemberTable {
  readonly peerStates = new Map<PeerId, PeerState>()
  readonly stats: Stats
  readonly random: Random
  /** New members that this one has met, and of which no gossip has told yet. */
  readonly #unsent = new Set<PeerId>()
  /** The time when each member departed. Its record is dropped a day later. */
  readonly #departedSinceMs = new Map<PeerId, number>()
  /** The end of the last stall that was long enough for others to declare this member dead. */
  stallEndedAtMs = Number.NEGATIVE_INFINITY
  /** Peers get so much more time for each answer, because this process is starved (`starvation-detector.ts`). Usually 0. */
  graceMs = 0
  /**
   * The highest incarnations that were reported to the driver: one that was declared dead, and one that refuted a
   * death.
   */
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

  do(effect: Effect): void {
    this.#effects.push(effect)
  }

  send(peer: PeerId, message: MembershipMessage): void {
    this.do({ type: 'send', peer, message })
  }

  sendUpdates(peer: PeerId, records: readonly MemberRecord[]): void {
    if (records.length > 0) this.send(peer, { type: 'updates', records: this.#toFields(records) })
  }

  closeSilent(peer: PeerId): void {
    this.stats.linksSilentTotal++
    this.do({ type: 'close', peer, reason: 'silent for too long' })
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
   * Up to `max` linked peers, drawn at random. They are on different hosts if possible, because a path usually breaks
   * for all members of two hosts. On each host a data member comes first, because an application may block the
   * others (`thread: true`).
   */
  someLinked(max: number, isWanted: (peerState: PeerState) => boolean): PeerId[] {
    const wanted = this.linked().filter(isWanted)
    const candidates = wanted.flatMap(({ peer }) => this.#view.get(peer) ?? [])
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

  /** Adds to each record whether this member knows it at first hand. */
  #toFields(records: readonly MemberRecord[]): MemberFields[] {
    const isFirstHand = (id: PeerId): boolean => id === this.#self.id || this.peerStates.get(id)?.isLinked === true
    return records.map(record => ({ ...record, firstHand: isFirstHand(record.id) }))
  }

  /** The records of present members, chosen by their digests. */
  presentRecords(isWanted: (digest: number) => boolean): MemberFields[] {
    return this.#toFields(this.#view.present().filter(record => isWanted(recordHashOf(record))))
  }

  /** The record of the peer, if it has departed. A peer that lives must refute it. */
  updatesFor(peer: PeerId): MemberFields[] {
    const record = this.#view.get(peer)
    return record === undefined || isPresent(record) ? [] : this.#toFields([record])
  }

  /**
   * Merges records that another member sent. Returns those records of this view that supersede the received ones,
   * because the sender does not seem to know them.
   */
  hear(sender: PeerId, records: readonly MemberFields[], nowMs: number): MemberFields[] {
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

  /** An unknown member is added only if it is present and the sender has a link to it. */
  #isCredible(record: MemberFields, sender?: PeerId): boolean {
    const { id, incarnation, firstHand } = record
    const known = this.#view.get(id)
    if (sender !== id && incarnation > (known?.incarnation ?? 0) + INCARNATION_STEP_MAX) return false
    return known !== undefined || (isPresent(record) && firstHand)
  }

  /** A rumour adds no member (membership.md M2). This member dials the address and adds the peer if it answers. */
  #noteRumour(record: MemberFields, nowMs: number): void {
    if (isPresent(record) && this.peerStates.size < PEER_STATES_MAX) this.peerStateOf(record, nowMs)
  }

  /**
   * True if a member is reported dead that has a link here, and answers. Reports like this come from the other side of a
   * split.
   */
  #isContestable(record: MemberFields, nowMs: number): boolean {
    const known = this.#view.get(record.id)
    if (record.status !== 'dead' || known?.instanceId !== record.instanceId || !isPresent(known)) return false
    const peerState = this.peerStates.get(record.id)
    const isAnswering = peerState?.isLinked === true && peerState.silentMs(nowMs) < REFUTE_MS_MAX + this.graceMs
    return supersedes(record, known) && isAnswering
  }

  /** Tells the peer that it was reported dead. It stays alive in this view until its time to refute is over. */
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
   * Refutes an outdated or wrong record of this member with a higher incarnation. The record may call it dead, or may be
   * from before a restart.
   */
  #refute(record: MemberFields, records: readonly MemberFields[], nowMs: number): void {
    if (this.hasLeft || !this.#isCredible(record)) return
    if (record.status === 'dead') this.#reportOwnDeath(record, records, nowMs)
    if (!supersedes(record, this.#self)) return
    if (record.status === 'dead') this.stats.deathsRefutedTotal++
    this.tellOfSelf({ ...this.#self, incarnation: record.incarnation + 1 })
  }

  /**
   * Reports a death of this member to the driver, at most twice. The first report comes with the membership update
   * about the death, and the second with the update that shows that others know of the refutation. Until then they went
   * on without this member.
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
    this.do({ type: 'declaredDead', wasAsleep: nowMs - this.stallEndedAtMs < RECENT_STALL_MS })
  }

  tellOfSelf(self: MemberRecord): void {
    this.#self = self
    this.#view = this.#view.with(self)
    this.#gossip(self)
  }

  /** Nobody hears the peer any more. */
  declareDead(id: PeerId, nowMs: number): void {
    const dead = { ...(this.#view.get(id) as MemberRecord), status: 'dead' } as const
    this.#merge([dead], nowMs)
    this.#gossip(dead)
  }

  /**
   * Merges the record of a peer that has just been linked. A new member is gossiped, because this member is among the
   * first to know it.
   *
   * A newcomer may dial 100 members at once. If each told all others, that would make 10,000 messages. So in a large mesh
   * the gossip waits for the next tick, and only the first member whose tick comes tells it.
   */
  mergeHello(record: MemberFields, nowMs: number): void {
    const before = this.#view.stateHash
    this.#merge([withoutFirstHand(record)], nowMs)
    if (this.#view.stateHash === before) return
    if (this.#view.present().length <= GOSSIP_AT_ONCE_MAX) return this.#gossip(record)
    // A newcomer has no weight yet. The data members that it meets are new to nobody else.
    const isWorthGossip = record.weight === 0 || this.#self.weight > 0
    if (isWorthGossip && this.#unsent.size < UNSENT_MAX) this.#unsent.add(record.id)
  }

  /** Another member has gossiped these records, so this one need not. */
  gossipHeard(records: readonly MemberFields[]): void {
    for (const { id } of records) this.#unsent.delete(id)
  }

  gossipUnsent(): void {
    if (this.#unsent.size === 0) return
    this.#gossip(...[...this.#unsent].flatMap(id => this.#view.get(id) ?? []))
    this.#unsent.clear()
  }

  #gossip(...records: MemberRecord[]): void {
    this.do({ type: 'gossip', records: this.#toFields(records) })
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
    if (!isPresent(record)) return void this.#departedSinceMs.set(record.id, nowMs)
    // A member that is back is dialled at once, and no longer rarely.
    if (this.#departedSinceMs.delete(record.id)) {
      peerState.reportedBackAtMs = nowMs
      // Others hear it. With its old silence, the next late answer to an inquiry would make it dead again.
      if (peerState.silentSinceMs !== undefined) peerState.silentSinceMs = nowMs
      peerState.nextDialAtMs = Math.min(peerState.nextDialAtMs, nowMs)
    }
    if (previous?.status !== 'dead') return
    peerState.refutedDeath = previous.instanceId === record.instanceId ? { dead: previous, alive: record } : undefined
    if (peerState.isLinked) this.sendRefutedDeath(peerState)
  }

  /** Tells the peer that others went on without it for a while. It may have changed its record without knowing that. */
  sendRefutedDeath({ peer, refutedDeath }: PeerState): void {
    if (refutedDeath !== undefined) this.sendUpdates(peer, [refutedDeath.dead, refutedDeath.alive])
  }

  peerStateOf(record: MemberRecord, nowMs: number): PeerState {
    const known = this.peerStates.get(record.id)
    if (known !== undefined) return known
    const peerState = new PeerState(record.id, record.addresses, nowMs, this.#firstDialMs(record))
    // A client asks for a relay only when its dial has failed.
    if (record.addresses.length === 0) peerState.silentSinceMs = nowMs + DIAL_STEP_MS_MAX
    this.peerStates.set(record.id, peerState)
    return peerState
  }

  #firstDialMs({ id, weight }: MemberRecord): number {
    const self = this.#self
    if (self.addresses.length === 0 || (self.weight === 0 && weight > 0)) return 0
    if (self.weight > 0 && weight === 0) return NEWCOMER_DIALS_MS
    return self.id < id ? 0 : FIRST_DIAL_DELAY_MS
  }

  /**
   * Drops the records of members that departed more than a day ago. By then no member believes that they are alive.
   * A peer without a record is forgotten when its next dial fails.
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
