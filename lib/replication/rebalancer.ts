/**
 * Data moves first, partitions second (replication.md P5). The record of a member says which weight it will have. So all
 * members know the placement table that comes next, and the primaries copy their records to its replicas.
 *
 *   newcomer ─▶ "I will have weight 1" ─▶ primaries copy ─▶ "all copies are there" ─▶ the newcomer takes its weight
 *
 * A primary keeps the question until its copies are there, and then answers all members that have asked. So the newcomers
 * of a deploy take their weight together. One after the other, each would make all others wait for new copies.
 */
import { pause } from '../base/async.ts'
import type { PeerId } from '../base/ports/transport.ts'
import type { MemberRecord } from '../cluster/membership/view.ts'
import { type PartitionTable, siteNamesOf } from '../cluster/placement/partition-table.ts'
import type { MessageOf } from '../cluster/rpc/messages.ts'
import type { Respond } from '../cluster/rpc/server.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Partition } from './state/partition.ts'
import type { Ranked } from './state/progress-tracker.ts'

const ASK_EVERY_MS = 50
const ANSWER_MS_MAX = 2_000
/** After this time, a primary answers that copies are still missing. */
const KEEP_MS_MAX = 500

export interface RebalancerDeps extends Pick<Context, 'self' | 'clock' | 'client' | 'server' | 'topology'> {
  readonly partitionAt: (number: number) => Partition
  /** The features of this member may delay a planned change (`member/feature.ts`). */
  readonly allowsWeight: () => boolean
}

export class Rebalancer {
  readonly #deps: RebalancerDeps
  /** The members that wait for an answer. */
  readonly #askers = new Set<Respond>()
  #isWatching = false

  constructor(deps: RebalancerDeps) {
    this.#deps = deps
    deps.server.handle('prepare', (peer, { weight }, respond) => {
      if (deps.topology.recordOf(peer)?.nextWeight !== weight) return void respond({ type: 'notPrimary' })
      this.#askers.add(respond)
      if (!this.#isWatching) void this.#answerWhenPrepared()
      return () => this.#askers.delete(respond)
    })
  }

  async #answerWhenPrepared(): Promise<void> {
    const { clock } = this.#deps
    this.#isWatching = true
    const untilMs = clock.monotonic() + KEEP_MS_MAX
    let isReady = this.#isPrepared()
    // Each look visits all own partitions, while reads wait. So it is rare.
    for (; !isReady && clock.monotonic() < untilMs; isReady = this.#isPrepared()) await pause(clock, ASK_EVERY_MS)
    this.#isWatching = false
    for (const respond of this.#askers) respond({ type: 'prepared', isReady })
    this.#askers.clear()
  }

  /**
   * Resolves when this member can have its next weight and nobody lacks a copy, or at the deadline.
   *
   * The wait ends at once if all members leave. It also ends once another member serves, if this one has come back with its
   * records, if a previous primary has resigned, or if all of them have departed. During a longer wait, the others would be
   * primary of too many partitions. They would evict records, or lack the time to fetch them.
   */
  async prepare(weight: number, untilMs: number, hasReturned = false): Promise<void> {
    const { clock, topology } = this.#deps
    let isOver = false
    const before = new Set(topology.dataMembers().map(({ id }) => id))
    const haveAllDeparted = (): boolean => before.size > 0 && !topology.dataMembers().some(({ id }) => before.has(id))
    const hasAnyResigned = (): boolean =>
      topology.members().some(({ id, status }) => status === 'leaving' && before.has(id))
    const isNeeded = (): boolean => (hasAnyResigned() || haveAllDeparted()) && this.#reachesAll()
    const needsCopies = (): boolean => {
      if (isOver) return false
      if (weight === 0) return topology.nextTable().ids.length > 0 && !this.#isSiteLeaving()
      return !((hasReturned || isNeeded()) && topology.isServed())
    }
    const watch = async (): Promise<void> => {
      while (needsCopies()) await topology.nextChange(KEEP_MS_MAX)
    }
    const ask = async (): Promise<void> => {
      while (needsCopies() && !(await this.#areAllReady(weight, untilMs, hasReturned))) {
        if (topology.state === 'left' || clock.monotonic() >= untilMs) return
        await pause(clock, ASK_EVERY_MS)
      }
    }
    await Promise.race([ask(), watch()]).finally(() => {
      isOver = true
    })
  }

  /**
   * All members of this host or zone leave, and one has given up its partitions. The last one to do so would be a replica
   * of everything meanwhile, and evict records.
   */
  #isSiteLeaving(): boolean {
    const { topology, self } = this.#deps
    const members = topology.members().filter(({ weight, nextWeight }) => weight + nextWeight > 0)
    const sites = siteNamesOf(members.map(member => ({ ...member, zone: member.zone || undefined })))
    const ownSite = sites[members.findIndex(({ id }) => id === self)]
    const neighbours = members.filter((_, index) => sites[index] === ownSite)
    return (
      neighbours.every(({ nextWeight }) => nextWeight === 0) && neighbours.some(({ status }) => status === 'leaving')
    )
  }

  /**
   * Without data members, all others are asked, because they may be reading their files. If this member has come back with
   * records, it needs an answer from each of them. In a new mesh, a missing answer does not delay the start.
   */
  async #areAllReady(weight: number, untilMs: number, hasReturned: boolean): Promise<boolean> {
    const { clock, topology, self } = this.#deps
    const isServed = topology.isServed()
    const others = (isServed ? topology.dataMembers() : topology.members()).filter(({ id }) => id !== self)
    const timeoutMs = Math.max(1, Math.min(untilMs - clock.monotonic(), ANSWER_MS_MAX))
    const isReady = async ({ id, nextWeight }: MemberRecord): Promise<boolean> => {
      const mustAnswer = hasReturned && nextWeight > 0
      if (!topology.isReachable(id)) return !mustAnswer
      return (await this.#ask(id, { type: 'prepare', weight }, timeoutMs)) ?? !(isServed || mustAnswer)
    }
    const isAgreed = (await Promise.all(others.map(isReady))).every(Boolean) && isServed === topology.isServed()
    return isAgreed && (weight === 0 || this.#reachesAll()) && this.#isPrepared()
  }

  /**
   * A primary without a link has copied nothing here, and one that is leaving may have last records and open writes.
   * Within 3 s it has a link again, or is dead.
   */
  #reachesAll(): boolean {
    const { topology, self } = this.#deps
    return topology.members().every(({ id, weight }) => id === self || weight === 0 || topology.isReachable(id))
  }

  /** Undefined if the peer cannot say. */
  async #ask(peer: PeerId, request: MessageOf<'prepare'>, timeoutMs: number): Promise<boolean | undefined> {
    const { client, topology } = this.#deps
    const reply = await client.ask(peer, request, { timeoutMs })
    if (reply.type === 'notPrimary') void topology.syncViewWith(peer)
    return reply.type === 'prepared' ? reply.isReady : undefined
  }

  /** The replicas of the next table have all records and purges of which this member is primary. */
  #isPrepared(): boolean {
    const { topology, self, partitionAt, allowsWeight } = this.#deps
    const isPrepared = (number: number): boolean =>
      partitionAt(number).log.isEmpty || partitionAt(number).progressTracker.isPrepared()
    return allowsWeight() && topology.table().partitionsOf(self).every(isPrepared)
  }
}

type Ranks = Pick<PartitionTable, 'ranks' | 'replicaAt' | 'rankOf'>

const NOBODY: readonly Ranked[] = []

/** Members that rank higher in the next table than in the present one. Each new table asks this for all own partitions. */
export function risersIn(next: Ranks, now: Ranks, partition: number): readonly Ranked[] {
  if (next === now) return NOBODY
  const risers: Ranked[] = []
  for (let rank = 0; rank < next.ranks; rank++) {
    const id = next.replicaAt(partition, rank) as PeerId
    const rankNow = now.rankOf(id, partition)
    if (rankNow < 0 || rank < rankNow) risers.push({ id, rank })
  }
  return risers
}
