/**
 * Answers questions about the mesh: which members are here, which one is primary of a key, and which can be reached. A
 * caller can also wait until one of these answers changes.
 */
import { MeshError } from '../base/errors.ts'
import { Signal } from '../base/signal.ts'
import type { Membership } from '../membership/membership.ts'
import { LEASE_MS } from '../membership/peer-state.ts'
import { isPresentIn, type MemberRecord, type ViewChanges } from '../membership/view.ts'
import type { PartitionTable } from '../placement/partition-table.ts'
import type { Clock } from '../ports/runtime.ts'
import type { PeerId } from '../ports/transport.ts'
import type { Client } from '../rpc/client.ts'
import type { Links } from '../rpc/links.ts'
import type { PartitionMap } from './partition-map.ts'
import type { RecentLosses } from './recent-losses.ts'

export interface TopologyDeps {
  readonly self: PeerId
  readonly mesh: string
  /** With fewer members in its view, this member refuses calls. */
  readonly minMembers: number
  readonly clock: Clock
  readonly client: Client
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
  readonly #partitions: PartitionMap
  readonly #waiters = new Set<() => void>()

  constructor(deps: TopologyDeps) {
    this.self = deps.self
    this.#deps = deps
    this.#membership = deps.membership
    this.#partitions = deps.partitionMap
  }

  // ── this member ──

  /** This member leaves, and the others have its partitions already. */
  isLeaving(): boolean {
    return this.state === 'leaving' && !this.table().has(this.self)
  }

  /** Throws if this member has left or sees too few others. It runs for every call, so it is short enough to be inlined. */
  checkServing(): void {
    this.checkOpen()
    if (!this.hearsEnough()) throw this.#tooFewMembers()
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
    // Each clock may hide a stall. The monotonic one stands still while a machine sleeps, and the other can be set back.
    return clock.turnMs() < certainUntilMs && clock.wall() - tickedWallMs < LEASE_MS
  }

  /**
   * Undefined if a request of the peer may be served now. A peer that counts as dead must first refute that (PROTOCOL M5).
   * It comes from the other side of a split, where this member may count as dead too.
   */
  whenRefuted(peer: PeerId): Promise<void> | undefined {
    this.applyView()
    if (this.recordOf(peer)?.status !== 'dead') return undefined
    return this.#membership.whenRefuted(peer)?.then(() => this.applyView())
  }

  // ── the view ──

  /** The hash of the view that the partition table was made from. Members with equal hashes have equal tables. */
  viewHash(): number {
    return this.#partitions.view.hash
  }

  /** See `PartitionMap.processesHash`. */
  processesHash(): number {
    return this.#partitions.processesHash
  }

  members(): readonly MemberRecord[] {
    return this.#membership.view.present()
  }

  /** Members that can be primary or backup. */
  dataMembers(): readonly MemberRecord[] {
    return this.#membership.view.dataMembers()
  }

  /** False if nobody else can have the records yet, and a member that joins is about to take them. */
  hasSuccessor(): boolean {
    const others = this.members().filter(
      ({ id, nextWeight }) => id !== this.self && nextWeight > 0 && this.isHealthy(id)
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

  /** Undefined if the peer has departed. A leaving member counts as present until its link is down. */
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
    if (this.#membership.view !== this.#partitions.view) this.#partitions.applyView()
  }

  /** Members that were lost a short time ago. */
  get losses(): RecentLosses {
    return this.#partitions.losses
  }

  /** See `Protocol.servesSinceMs`. */
  servesSinceMs(): number {
    return this.#membership.peers.servesSinceMs
  }

  /** Another member has partitions, and can be reached. */
  isServed(): boolean {
    return this.dataMembers().some(({ id }) => this.#deps.links.has(id))
  }

  // ── partitions ──

  /** The partition table of now. Do not store it, because the next view replaces it. */
  table(): PartitionTable {
    return this.#partitions.table
  }

  /** The table that comes next, when the members that join or leave have done so. */
  nextTable(): PartitionTable {
    return this.#partitions.next
  }

  partitionOf(namespace: string, key: string): number {
    return this.#partitions.partitioner.partitionOf(namespace, key)
  }

  /** The known versions of this cache. One member is primary of a key in all of them. */
  versionsOf(namespace: string): readonly string[] {
    return this.#partitions.partitioner.versionsOf(namespace)
  }

  learnVersion(namespace: string): void {
    this.#partitions.partitioner.learn(namespace)
  }

  forgetVersion(namespace: string): void {
    this.#partitions.partitioner.forget(namespace)
  }

  primaryOf(partition: number): PeerId | undefined {
    return this.#partitions.table.primary(partition)
  }

  primaryOfKey(namespace: string, key: string): PeerId | undefined {
    return this.#partitions.table.primary(this.#partitions.partitioner.partitionOf(namespace, key))
  }

  /** See `PartitionMap.movingMs`. */
  movingMs(partition: number): number {
    return this.#partitions.movingMs(partition)
  }

  isPrimaryOf(partition: number): boolean {
    return this.#partitions.table.primary(partition) === this.self
  }

  /**
   * The members of a partition, by rank. The primary is the first. For a record with so many `backups`, members that are
   * about to take partitions count too if there are too few others.
   */
  replicasOf(partition: number, backups?: number): readonly PeerId[] {
    const { table, next } = this.#partitions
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

  /** The peer is reachable, answers, and nobody suspects it. So it will answer a read. */
  isHealthy(peer: PeerId): boolean {
    return this.isReachable(peer) && !this.#deps.client.isSilent(peer) && !this.isSuspected(peer)
  }

  /** The member that relays the link to this peer, because the path between the two is broken. */
  relayOf(peer: PeerId): PeerId | undefined {
    return this.#deps.links.relayOf(peer)
  }

  linked(): readonly PeerId[] {
    return this.#deps.links.peers()
  }

  /** Linked members that are leaving. They may still hold records. */
  leavers(): readonly PeerId[] {
    return this.linked().filter(peer => this.recordOf(peer)?.status === 'left')
  }

  /** The peer has not answered for 2.5 s, and nobody hears it. So it counts for nothing. */
  isSuspected(peer: PeerId): boolean {
    return this.#membership.peers.isSuspect(peer)
  }

  /** See `Membership.sinceLastFrameMs`. */
  silentMs(peer: PeerId): number {
    return this.#membership.sinceLastFrameMs(peer)
  }

  /** See `FailureDetector.isAnySilent`. */
  isAnySilent(): boolean {
    return this.#membership.peers.isAnySilent(this.#deps.clock.monotonic())
  }

  /** The peer has no link, or nobody hears it. So it is not merely slow. */
  isCutOff(peer: PeerId): boolean {
    return !this.isReachable(peer) || this.isSuspected(peer)
  }

  // ── waiting ──

  /** A link is up or the partition table has changed, so callers that wait for a member may try again. */
  changed(): void {
    for (const wake of [...this.#waiters]) wake()
  }

  /** Resolves to true when a link is up or the partition table has changed, and to false after `ms`. */
  change(ms: number): Promise<boolean> {
    return new Promise(resolve => {
      const settle = (hasChanged: boolean): void => {
        this.#waiters.delete(wake)
        disarm()
        resolve(hasChanged)
      }
      const wake = (): void => settle(true)
      const disarm = this.#deps.clock.after(ms, () => settle(false))
      this.#waiters.add(wake)
    })
  }

  leftError(): MeshError {
    const { mesh } = this.#deps
    return new MeshError('ERR_MESH_LEFT', `This member has left the mesh '${mesh}'. Create a new one to go on.`)
  }

  /** False on the smaller side of a split. Members that are back count when the table has them, and writes need them. */
  hearsEnough(): boolean {
    return this.#deps.minMembers <= 1 || this.membersHeard() >= this.#deps.minMembers
  }

  /** The members that count for `minMembers`. */
  membersHeard(): number {
    return this.#membership.peers.membersHeard(this.#deps.clock.monotonic(), this.#partitions.view)
  }

  #tooFewMembers(): MeshError {
    const { minMembers, mesh } = this.#deps
    return new MeshError(
      'ERR_MESH_MIN_MEMBERS',
      `The mesh '${mesh}' serves with ${minMembers} members or more (minMembers), and this one sees ${this.membersHeard()}. Clients do not count. Nothing was done. Try again when the others are back.`
    )
  }
}
