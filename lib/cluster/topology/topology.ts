/**
 * Answers questions about the mesh: which members are here, which one is primary of a key, and which can be reached. A
 * caller can also wait until one of these answers changes.
 */

import { MeshError } from '../../base/errors.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import { Waiters } from '../../base/waiters.ts'
import type { Membership } from '../membership/membership.ts'
import { LEASE_MS } from '../membership/peer-state.ts'
import { isPresentIn, type MemberRecord, type ViewChanges } from '../membership/view.ts'
import type { PartitionTable } from '../placement/partition-table.ts'
import type { RpcClient } from '../rpc/client.ts'
import type { Links } from '../rpc/links.ts'
import type { Runtime } from '../rpc/runtime.ts'
import type { PartitionMap } from './partition-map.ts'
import type { RecentLosses } from './recent-losses.ts'

export interface TopologyDeps extends Pick<Runtime, 'self' | 'mesh' | 'clock'> {
  /** This member refuses calls while it hears fewer members. */
  readonly minMembers: number
  readonly client: RpcClient
  readonly links: Links
  readonly membership: Membership
  readonly partitionMap: PartitionMap
}

/** joining ─▶ ready ─▶ leaving ─▶ left. A leaving member still serves its own callers, through the others. */
export type MemberState = 'joining' | 'ready' | 'leaving' | 'left'

export class Topology {
  readonly membersChanged = new Signal<ViewChanges>()
  readonly self: PeerId
  state: MemberState = 'joining'
  readonly #deps: TopologyDeps
  readonly #membership: Membership
  readonly #partitionMap: PartitionMap
  readonly #waiters = new Waiters()

  constructor(deps: TopologyDeps) {
    this.self = deps.self
    this.#deps = deps
    this.#membership = deps.membership
    this.#partitionMap = deps.partitionMap
  }

  // ── this member ──

  /** This member leaves, and the others have its partitions already. */
  isLeaving(): boolean {
    return this.state === 'leaving' && !this.table().has(this.self)
  }

  /** Throws if this member has left or sees too few others. It runs for every call, so it is short enough to be inlined. */
  checkServing(): void {
    this.checkOpen()
    if (!this.hearsEnough()) throw this.tooFewMembers()
  }

  /** Throws if this member has left. */
  checkOpen(): void {
    if (this.state === 'left') throw this.leftError()
  }

  /** False while others may have declared this member dead. */
  isCertain(): boolean {
    const { certainUntilMs, tickedWallMs } = this.#membership
    // A member that is alone does not have to read the clock for each read.
    if (certainUntilMs === Number.POSITIVE_INFINITY) return true
    const { clock } = this.#deps
    // Each clock may hide a stall. The monotonic one pauses while a machine sleeps, and the other can be set back.
    return clock.monotonic() < certainUntilMs && clock.wall() - tickedWallMs < LEASE_MS
  }

  /**
   * Undefined if a request of the peer may be served now. A peer that counts as dead must first refute that (membership.md M5).
   * It comes from the other side of a split, where this member may count as dead too.
   */
  whenRefuted(peer: PeerId): Promise<void> | undefined {
    this.applyView()
    if (this.recordOf(peer)?.status !== 'dead') return undefined
    return this.#membership.whenRefuted(peer)?.then(() => this.applyView())
  }

  leftError(): MeshError {
    const { mesh } = this.#deps
    return new MeshError('ERR_MESH_LEFT', `This member has left the mesh '${mesh}'. Create a new one to go on.`)
  }

  /** False on the smaller side of a split (`minMembers`). */
  hearsEnough(): boolean {
    return this.#deps.minMembers <= 1 || this.membersHeard() >= this.#deps.minMembers
  }

  /** A member that is back counts only when the table has it, because writes must wait for it as a backup. */
  membersHeard(): number {
    return this.#membership.peers.membersHeard(this.#deps.clock.monotonic(), this.#partitionMap.view)
  }

  tooFewMembers(): MeshError {
    const { minMembers, mesh } = this.#deps
    return new MeshError(
      'ERR_MESH_MIN_MEMBERS',
      `The mesh '${mesh}' serves with ${minMembers} members or more (minMembers), and this one sees ${this.membersHeard()}. Clients do not count. Nothing was done. Try again when the others are back.`
    )
  }

  // ── the view ──

  /** The hash of the view that the partition table was made from. Members with equal hashes have equal tables. */
  viewHash(): number {
    return this.#partitionMap.view.hash
  }

  /** See `PartitionMap.processesHash`. */
  processesHash(): number {
    return this.#partitionMap.processesHash
  }

  members(): readonly MemberRecord[] {
    return this.#membership.view.present()
  }

  /** Members that can be primary or backup. */
  dataMembers(): readonly MemberRecord[] {
    return this.#membership.view.dataMembers()
  }

  /** The data members, and those that are joining or leaving. Any of them may have records. */
  holders(): readonly PeerId[] {
    return this.#partitionMap.holders
  }

  /** False while the only members that could take the records of this one are still joining. */
  hasSuccessor(): boolean {
    const others = this.members().filter(
      ({ id, nextWeight }) => id !== this.self && nextWeight > 0 && !this.isSuspect(id)
    )
    return others.length === 0 || others.some(({ weight }) => weight > 0)
  }

  recordOf(peer: PeerId): MemberRecord | undefined {
    return this.#membership.view.records.get(peer)
  }

  /** The name for people, or the id of an unknown peer. Give `record` for a process that the view may have replaced. */
  nameOf(peer: PeerId, record = this.recordOf(peer)): string {
    return record === undefined ? peer : this.#membership.view.nameOf(record)
  }

  /** Undefined if the peer has departed. One that has said goodbye still answers until its link is down. */
  instanceIdOf(peer: PeerId): number | undefined {
    const { view } = this.#membership
    const isHere = isPresentIn(view, peer) || peer === this.self || this.#deps.links.has(peer)
    return isHere ? view.get(peer)?.instanceId : undefined
  }

  /** Makes the views of this member and the peer equal. Never rejects. */
  syncViewWith(peer: PeerId): Promise<void> {
    return this.#membership.syncViewWith(peer).then(() => this.applyView())
  }

  /** Makes the partition table follow the latest view. This happens between two messages, and never inside a question. */
  applyView(): void {
    if (this.#membership.view !== this.#partitionMap.view) this.#partitionMap.applyView()
  }

  /** Members that were lost a short time ago. */
  get losses(): RecentLosses {
    return this.#partitionMap.losses
  }

  /** See `Protocol.servesSinceMs`. */
  servesSinceMs(): number {
    return this.#membership.peers.servesSinceMs
  }

  /** Another member has partitions, and can be reached. */
  isServed(): boolean {
    return this.dataMembers().some(({ id }) => this.#deps.links.has(id))
  }

  /** No member has partitions, and none will have some. */
  isDeserted(): boolean {
    return this.table().ids.length + this.nextTable().ids.length === 0
  }

  /** Another member has given up its partitions, and offers its records only until its deadline. */
  isAnyHandingOver(): boolean {
    return this.members().some(
      ({ id, status, weight }) => status === 'leaving' && weight > 0 && this.#deps.links.has(id)
    )
  }

  // ── partitions ──

  /** The partition table of now. Do not store it, because the next view replaces it. */
  table(): PartitionTable {
    return this.#partitionMap.table
  }

  /** The table that comes next, when the members that join or leave have done so. */
  nextTable(): PartitionTable {
    return this.#partitionMap.next
  }

  partitionOf(namespace: string, key: string): number {
    return this.#partitionMap.partitioner.partitionOf(namespace, key)
  }

  /** The known versions of this cache. One member is primary of a key in all of them. */
  versionsOf(namespace: string): readonly string[] {
    return this.#partitionMap.partitioner.versionsOf(namespace)
  }

  learnVersion(namespace: string): void {
    this.#partitionMap.partitioner.learn(namespace)
  }

  forgetVersion(namespace: string): void {
    this.#partitionMap.partitioner.forget(namespace)
  }

  primaryOf(partition: number): PeerId | undefined {
    return this.#partitionMap.table.primary(partition)
  }

  primaryOfKey(namespace: string, key: string): PeerId | undefined {
    return this.#partitionMap.table.primary(this.#partitionMap.partitioner.partitionOf(namespace, key))
  }

  /** See `PartitionMap.movingMs`. */
  movingMs(partition: number): number {
    return this.#partitionMap.movingMs(partition)
  }

  isPrimaryOf(partition: number): boolean {
    return this.#partitionMap.table.primary(partition) === this.self
  }

  /**
   * The members of a partition, by rank. The primary is the first. With `backups`, only the replicas of such a record.
   * If the table has too few members for them, those of the next table fill the gap.
   */
  replicasOf(partition: number, backups?: number): readonly PeerId[] {
    const { table, next } = this.#partitionMap
    const ranked = table.replicas(partition)
    if (backups === undefined || backups + 1 === ranked.length) return ranked
    const isShort = backups + 1 > ranked.length && next !== table && ranked.length > 0
    return (isShort ? [...new Set([...ranked, ...next.replicas(partition)])] : ranked).slice(0, backups + 1)
  }

  // ── reachability ──

  /** A peer is reachable if it has a link. This member is reachable for its own callers while it trusts its view. */
  isReachable(peer: PeerId): boolean {
    return peer === this.self ? this.isCertain() : this.#deps.links.has(peer)
  }

  /** The peer is not cut off, and has answered its calls in time (requests.md Q2). So it will answer a read. */
  isHealthy(peer: PeerId): boolean {
    return !this.isCutOff(peer) && !this.#deps.client.isSilent(peer)
  }

  /** The member that relays the link to this peer, because the path between the two is broken. */
  relayOf(peer: PeerId): PeerId | undefined {
    return this.#deps.links.relayOf(peer)
  }

  /** The peer has not answered for 2.5 s, and nobody hears it. So it counts for nothing. */
  isSuspect(peer: PeerId): boolean {
    return this.#membership.peers.isSuspect(peer)
  }

  /** See `Protocol.hasExited`. */
  hasExited(peer: PeerId): boolean {
    return this.#membership.peers.hasExited(peer)
  }

  /** See `Membership.sinceHeardMs`. */
  sinceHeardMs(peer: PeerId): number {
    return this.#membership.sinceHeardMs(peer)
  }

  /** See `FailureDetector.isAnySilent`. */
  isAnySilent(): boolean {
    return this.#membership.peers.isAnySilent(this.#deps.clock.monotonic())
  }

  /** The peer has no link, or nobody hears it. So it is not merely slow. */
  isCutOff(peer: PeerId): boolean {
    return !this.isReachable(peer) || this.isSuspect(peer)
  }

  // ── waiting ──

  /** Callers that wait for a member may try again: a link, the view, a suspicion or the state of this member has changed. */
  changed(): void {
    this.#waiters.wakeAll()
  }

  /** Resolves at the next call of `changed`, or after `ms`. */
  nextChange(ms: number): Promise<void> {
    return this.#waiters.next(this.#deps.clock, ms)
  }
}
