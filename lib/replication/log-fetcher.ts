/**
 * The questions of a new primary: what state are the logs of other members in, and which entries does it lack?
 *
 * All questions of one turn to one member share a message. Entries are fetched at `transferRate`. A partition for which a
 * caller waits does not wait itself.
 */
import { within } from '../base/async.ts'
import type { Rebalanced } from '../base/observe/stats.ts'
import type { Cancel } from '../base/ports/runtime.ts'
import type { PeerId } from '../base/ports/transport.ts'
import { CallFailed } from '../cluster/rpc/client.ts'
import type { MessageOf } from '../cluster/rpc/messages.ts'
import type { Context } from '../cluster/topology/context.ts'
import { bytesOfTombstones } from '../store/range-tombstones.ts'
import { entryBytes } from '../store/record.ts'
import type { DedupTable } from './dedup-table.ts'
import type { RateLimiter } from './rate-limiter.ts'
import type { SentTombstones } from './sent-tombstones.ts'
import { EMPTY_LOG, type LogGap, withPartition } from './state/entries.ts'
import type { Partition } from './state/partition.ts'
import type { ReplicaProgress } from './state/progress-tracker.ts'

const RETRY_MS = 20
/**
 * A member with another view refuses a question. In a large mesh, gossip makes the views equal long before all of their
 * syncs have begun. So a question waits for its sync only for a pause, which doubles up to this time.
 */
const PAUSE_MS_MAX = 1_000
const FETCHES_MAX = 8
/** A new link gets one question for each epoch. Beyond these bytes, the others wait until the first has carried the tombstones. */
const REPEATED_BYTES_MAX = 16 * 1024

export interface LogFetcherDeps extends Pick<Context, 'clock' | 'client' | 'stats' | 'topology'> {
  readonly pace: RateLimiter
  readonly sentTombstones: SentTombstones
  readonly dedupTable: Pick<DedupTable, 'close'>
  /** A caller waits for this partition. */
  readonly hasCallers: (partition: Partition) => boolean
  /** Another member has begun a higher epoch. */
  readonly onContested: (partition: Partition, peer: PeerId) => void
  readonly onEpoch: (stamp: number) => void
  /** All entries are here. The numbers are sums since the last call. */
  readonly onMoved: (moved: Rebalanced) => void
}

interface Fetch {
  readonly partition: Partition
  readonly peer: PeerId
  readonly gap: LogGap
  readonly stamp: number
  from: number
}

export class LogFetcher {
  readonly #deps: LogFetcherDeps
  /** By member and epoch: the partitions to ask about at the end of this turn. */
  readonly #toAsk = new Map<PeerId, Map<number, Set<Partition>>>()
  /** The next pause for each member that has refused a question. */
  readonly #pausesMs = new Map<PeerId, number>()
  /** By member: the questions that wait until an earlier one has brought it many tombstones. */
  readonly #held = new Map<PeerId, (() => void)[]>()
  /**
   * After a lost link, a log is fetched from its start again, while the earlier fetch may still wait for its turn. That one
   * must not go on: its last page would complete a copy that lacks the first ones.
   */
  readonly #latest = new WeakMap<ReplicaProgress, Fetch>()
  #waiting: Fetch[] = []
  #running = 0
  #isStopped = false
  #willContinue = false
  #cancelWait: Cancel = () => {}
  #moved = { partitions: 0, records: 0, bytes: 0 }

  constructor(deps: LogFetcherDeps) {
    this.#deps = deps
  }

  stop(): void {
    this.#isStopped = true
    this.#cancelWait()
  }

  /** Partitions whose entries are still to be fetched. */
  get pending(): number {
    return this.#waiting.length + this.#running
  }

  ask(partition: Partition, peer: PeerId): void {
    if (this.#toAsk.size === 0) this.#deps.clock.defer(() => this.#askAll())
    const byEpoch = this.#toAsk.get(peer) ?? new Map<number, Set<Partition>>()
    this.#toAsk.set(peer, byEpoch)
    const { stamp } = partition.promised
    byEpoch.set(stamp, (byEpoch.get(stamp) ?? new Set()).add(partition))
  }

  #askAll(): void {
    const toAsk = [...this.#toAsk]
    this.#toAsk.clear()
    // Without a link, the member is asked when it has one.
    for (const [peer, byEpoch] of toAsk)
      if (this.#deps.topology.isReachable(peer))
        for (const [stamp, partitions] of byEpoch) this.#askFor(peer, stamp, [...partitions])
  }

  #askFor(peer: PeerId, stamp: number, partitions: readonly Partition[]): void {
    const { client, topology, sentTombstones, clock } = this.#deps
    const askAgain = (): void => {
      for (const partition of partitions)
        if (partition.promised.stamp === stamp && partition.progressTracker.phaseOf(peer) === 'asked')
          this.ask(partition, peer)
    }
    const held = this.#held.get(peer)
    if (held !== undefined) return void held.push(askAgain)
    const unsent = sentTombstones.unsentTo(peer)
    const numbers = partitions.map(({ number }) => number)
    const hashes = { viewHash: topology.viewHash(), processesHash: topology.processesHash() }
    const { isNew } = topology.losses
    const request = {
      type: 'ask',
      ...hashes,
      stamp,
      isNew,
      partitions: numbers,
      tombstones: unsent.tombstones
    } as const
    const isLarge = bytesOfTombstones(unsent.tombstones) > REPEATED_BYTES_MAX
    if (isLarge) this.#held.set(peer, [])
    client.transfer(peer, request, reply => {
      if (isLarge) this.#releaseHeld(peer)
      const pauseMs = this.#pausesMs.get(peer) ?? RETRY_MS
      this.#pausesMs.delete(peer)
      if (this.#isStopped || reply.type === 'lost') return
      if (reply instanceof CallFailed) clock.after(RETRY_MS, askAgain)
      else if (reply.type === 'states') {
        sentTombstones.sent(peer, unsent)
        this.#answered(peer, stamp, partitions, reply)
      } else {
        this.#pausesMs.set(peer, Math.min(2 * pauseMs, PAUSE_MS_MAX))
        void within(clock, pauseMs, topology.syncViewWith(peer)).then(() => clock.after(RETRY_MS, askAgain))
      }
    })
  }

  #releaseHeld(peer: PeerId): void {
    const held = this.#held.get(peer) ?? []
    this.#held.delete(peer)
    if (!this.#isStopped) for (const ask of held) ask()
  }

  #answered(peer: PeerId, stamp: number, partitions: readonly Partition[], reply: MessageOf<'states'>): void {
    const { sentTombstones, dedupTable, topology, onContested } = this.#deps
    this.#deps.onEpoch(reply.lastEpoch)
    sentTombstones.heard(reply.tombstones)
    topology.losses.heard(reply.lost, topology.table())
    if (reply.stall !== undefined) topology.losses.heardStall(reply.stall)
    for (const writer of reply.writers) dedupTable.close(writer)
    const states = new Map(reply.states.map(state => [state.partition, state]))
    const refused = new Set(reply.refused)
    for (const partition of partitions) {
      if (partition.promised.stamp !== stamp) continue
      if (refused.has(partition.number)) onContested(partition, peer)
      else partition.otherLogs.answered(peer, states.get(partition.number) ?? EMPTY_LOG)
    }
  }

  fetch(partition: Partition, peer: PeerId, gap: LogGap): void {
    this.#moved.partitions++
    const fetch = { partition, peer, gap, stamp: partition.promised.stamp, from: 0 }
    this.#latest.set(partition.progressTracker.find(peer) as ReplicaProgress, fetch)
    this.#enqueue(fetch)
  }

  #enqueue(fetch: Fetch, isFirst = false): void {
    if (this.#deps.hasCallers(fetch.partition)) return this.#begin(fetch)
    if (isFirst) this.#waiting.unshift(fetch)
    else this.#waiting.push(fetch)
    this.#continue()
  }

  /** A caller waits for this partition. */
  want(partition: Partition): void {
    const wanted = this.#waiting.filter(fetch => fetch.partition === partition)
    if (wanted.length === 0) return
    this.#waiting = this.#waiting.filter(fetch => fetch.partition !== partition)
    for (const fetch of wanted) this.#begin(fetch)
  }

  /** In the next turn. A request may be refused at once, and thousands of them would fill the stack. */
  #continue(): void {
    if (this.#willContinue) return
    this.#willContinue = true
    this.#deps.clock.defer(() => {
      this.#willContinue = false
      this.#fetchNext()
    })
  }

  #fetchNext(): void {
    const { pace, clock } = this.#deps
    this.#cancelWait()
    while (this.#running < FETCHES_MAX && this.#waiting.length > 0 && !this.#isStopped) {
      const waitMs = pace.waitMs()
      if (waitMs > 0) {
        this.#cancelWait = clock.after(waitMs, () => this.#fetchNext())
        return
      }
      this.#begin(this.#waiting.shift() as Fetch)
    }
    if (this.pending === 0) this.#tellMoved()
  }

  #begin(fetch: Fetch): void {
    const { client, pace } = this.#deps
    const { partition, peer, gap, stamp, from } = fetch
    if (!this.#isWanted(fetch)) return this.#continue()
    this.#running++
    const page = { from, bytesMax: pace.chunkBytes }
    const request = { type: 'fetch', stamp, partition: partition.number, ...gap, ...page } as const
    const end = (): void => {
      this.#running--
      this.#continue()
    }
    client.transfer(peer, request, reply => {
      if (this.#isStopped) return
      if (reply instanceof CallFailed || reply.type === 'overloaded') return this.#failed(fetch, reply, end)
      end()
      if (reply.type === 'fetched') this.#fetched(fetch, reply)
      else if (this.#isWanted(fetch)) this.#deps.onContested(partition, peer)
    })
  }

  #isWanted(fetch: Fetch): boolean {
    const { partition, peer, stamp } = fetch
    const other = partition.progressTracker.find(peer)
    if (other === undefined || this.#latest.get(other) !== fetch) return false
    return partition.promised.stamp === stamp && (other.phase === 'copying' || other.phase === 'merging')
  }

  /** The fetch keeps its place during the pause. So a busy member gets few requests. */
  #failed(fetch: Fetch, failure: CallFailed | MessageOf<'overloaded'>, end: () => void): void {
    // With a lost link, the partition begins again.
    if (failure.type === 'lost') return end()
    this.#deps.clock.after(RETRY_MS, () => {
      end()
      this.#enqueue(fetch)
    })
  }

  #fetched(fetch: Fetch, { entries, isComplete, purged, digests, writers }: MessageOf<'fetched'>): void {
    const { partition, peer } = fetch
    if (!this.#isWanted(fetch)) return
    for (const writer of writers) this.#deps.dedupTable.close(writer)
    const page = { entries: withPartition(entries, partition.number), isComplete, purged, digests }
    this.#count(
      page.entries.reduce((bytes, { record }) => bytes + entryBytes(record), 0),
      entries.length
    )
    partition.otherLogs.fetched(peer, page)
    fetch.from = entries.at(-1)?.position ?? fetch.from
    // It goes on before all others, so that few partitions are half here.
    if (!isComplete) this.#enqueue(fetch, true)
  }

  #count(bytes: number, records: number): void {
    const { pace, stats } = this.#deps
    pace.took(bytes)
    stats.transferBytesTotal += bytes
    stats.recordsPulledTotal += records
    this.#moved.bytes += bytes
    this.#moved.records += records
  }

  #tellMoved(): void {
    const moved = this.#moved
    this.#moved = { partitions: 0, records: 0, bytes: 0 }
    if (moved.records > 0) this.#deps.onMoved(moved)
  }
}
