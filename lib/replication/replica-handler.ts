/**
 * Answers the primaries of other members. A new one asks for the state of the logs here, and fetches what it lacks. Then
 * it sends its changes, and this member follows.
 */

import type { PeerId } from '../base/ports/transport.ts'
import { PARTITIONS } from '../cluster/placement/hash.ts'
import type { MessageOf, Reply } from '../cluster/rpc/messages.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'
import type { BackupPressure } from './backup-pressure.ts'
import type { DedupTable } from './dedup-table.ts'
import { completed } from './grown-records.ts'
import type { SentTombstones } from './sent-tombstones.ts'
import { isRelease, type Receipt, withPartition } from './state/entries.ts'
import { isSameEpoch } from './state/history.ts'
import type { Partition } from './state/partition.ts'
import type { TakeoverScheduler } from './takeover-scheduler.ts'

const PAGE_BYTES_MAX = 512 * 1024

export interface ReplicaHandlerDeps extends Pick<Context, 'clock' | 'server' | 'stats' | 'topology'> {
  readonly store: Store
  readonly backupPressure: BackupPressure
  readonly dedupTable: DedupTable
  readonly sentTombstones: SentTombstones
  readonly takeoverScheduler: Pick<TakeoverScheduler, 'heardEpoch' | 'lastEpochStamp'>
  readonly partitionAt: (number: number) => Partition
}

export class ReplicaHandler {
  readonly #deps: ReplicaHandlerDeps
  /** Requests of type `ask` that wait for `release`. Undefined if they need not wait. */
  #askers: Set<() => void> | undefined

  constructor(deps: ReplicaHandlerDeps) {
    this.#deps = deps
    const { server } = deps
    server.handle('ask', (peer, request, respond) => {
      const answer = (): void => respond(this.#asked(peer, request))
      const askers = this.#askers
      if (askers === undefined) answer()
      else askers.add(answer)
      return () => askers?.delete(answer)
    })
    server.answer('fetch', (peer, request) => this.#fetched(peer, request))
    server.answer('follow', (peer, { parts, tombstones }) => {
      this.#deps.sentTombstones.heard(tombstones)
      return {
        type: 'followed',
        receipts: parts.map(part => this.#follow(peer, part)),
        memoryIfFull: deps.backupPressure.memoryIfFull,
        lastEpoch: this.#deps.takeoverScheduler.lastEpochStamp,
        tombstones: this.#deps.sentTombstones.answerTo(peer)
      }
    })
  }

  /** Until `release`, no `ask` is answered. A primary would take the answer as complete, and the rest would be lost. */
  hold(): void {
    this.#askers = new Set()
  }

  release(): void {
    const askers = this.#askers?.values()
    this.#askers = undefined
    // One in each turn, because each may bring all tombstones.
    const answerNext = (): void => {
      const answer = askers?.next().value
      if (answer === undefined) return
      answer()
      this.#deps.clock.defer(answerNext)
    }
    answerNext()
  }

  #follow(peer: PeerId, part: MessageOf<'follow'>['parts'][number]): Receipt {
    const { store, stats } = this.#deps
    if (part.partition >= PARTITIONS) return 'refused'
    // The primary takes this process for the one before it. The files would replace the records in this part.
    if (this.#askers !== undefined) return 'behind'
    this.#deps.takeoverScheduler.heardEpoch(part.epoch.stamp)
    if (isRelease(part)) stats.recordsHandedOverTotal += store.countOf(part.partition, 0)
    const whole = completed(part, store)
    if (whole === undefined) return 'behind'
    withPartition(whole.entries, part.partition)
    ;(whole.epoch as { member: PeerId }).member = peer
    return this.#deps.partitionAt(part.partition).followed(whole)
  }

  /**
   * The peer is the primary in this view too, and it asks all members that may have records. While many newcomers take their
   * weight, hardly any two views are equal.
   */
  #isAgreed(peer: PeerId, { viewHash, processesHash, partitions }: MessageOf<'ask'>): boolean {
    const { topology } = this.#deps
    if (viewHash === topology.viewHash()) return true
    return processesHash === topology.processesHash() && partitions.every(number => topology.primaryOf(number) === peer)
  }

  #asked(peer: PeerId, request: MessageOf<'ask'>): Reply {
    if (!this.#isAgreed(peer, request)) return { type: 'notPrimary' }
    const { stamp, tombstones } = request
    const partitions = request.partitions.filter(number => number < PARTITIONS)
    const { dedupTable, topology } = this.#deps
    this.#deps.sentTombstones.heard(tombstones)
    const epoch = { stamp, member: peer }
    this.#deps.takeoverScheduler.heardEpoch(stamp)
    const refused: number[] = []
    const states: MessageOf<'states'>['states'][number][] = []
    for (const number of partitions) {
      const partition = this.#deps.partitionAt(number)
      if (!partition.promise(epoch)) refused.push(number)
      else if (!partition.log.isEmpty) states.push({ partition: number, ...partition.log.state() })
    }
    return {
      type: 'states',
      states,
      refused,
      lost: request.isNew ? topology.losses.lostIn(partitions) : [],
      stall: request.isNew ? topology.losses.lastStall() : undefined,
      lastEpoch: this.#deps.takeoverScheduler.lastEpochStamp,
      writers: dedupTable.openNumbers(),
      tombstones: this.#deps.sentTombstones.answerTo(peer)
    }
  }

  #fetched(peer: PeerId, { stamp, partition: number, after, below, from, bytesMax }: MessageOf<'fetch'>): Reply {
    const partition = number < PARTITIONS ? this.#deps.partitionAt(number) : undefined
    const isCurrent = partition !== undefined && isSameEpoch(partition.promised, { stamp, member: peer })
    const page = isCurrent
      ? partition.log.pageFor({ after, below }, from, Math.min(bytesMax, PAGE_BYTES_MAX))
      : undefined
    if (page === undefined) return { type: 'notPrimary' }
    const writers = page.isComplete ? this.#deps.dedupTable.openNumbers() : []
    return { type: 'fetched', ...page, writers }
  }
}
