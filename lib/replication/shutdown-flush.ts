/**
 * Sends the last changes of this member to its peers when all data members leave together (replication.md P6).
 *
 * Normally a primary stops sending when it resigns, and the next primary fetches the rest. In a full shutdown there is
 * no next primary yet. But a peer may outlive this member and hand its copies to a late successor, so those copies must
 * be up to date.
 *
 *   request the states of the logs ─▶ send one part for each log that is behind ─▶ this member may exit
 *
 * The request carries an epoch that never begins. It only fences the peer's logs, so that they do not change between
 * the reply and the part.
 */
import { pause } from '../base/async.ts'
import type { PeerId } from '../base/ports/transport.ts'
import type { CallFailed } from '../cluster/rpc/client.ts'
import type { MessageOf, Reply, Request } from '../cluster/rpc/messages.ts'
import type { Context } from '../cluster/topology/context.ts'
import { BATCH_BYTES_MAX, BATCH_PARTS_MAX } from './follower-stream.ts'
import type { GrownPart } from './grown-records.ts'
import type { SentTombstones } from './sent-tombstones.ts'
import { bytesOfPart } from './state/entries.ts'
import type { Epoch } from './state/history.ts'
import type { Partition } from './state/partition.ts'
import type { TakeoverScheduler } from './takeover-scheduler.ts'

const RETRY_MS = 20

export interface ShutdownFlushDeps extends Pick<Context, 'self' | 'clock' | 'meshClock' | 'client' | 'topology'> {
  readonly partitions: readonly Partition[]
  readonly takeoverScheduler: Pick<TakeoverScheduler, 'observeEpoch' | 'nextEpoch'>
  readonly sentTombstones: SentTombstones
}

export class ShutdownFlush {
  readonly #deps: ShutdownFlushDeps
  readonly #peers = new Map<PeerId, 'sending' | 'sent'>()

  constructor(deps: ShutdownFlushDeps) {
    this.#deps = deps
  }

  /**
   * All peers but suspects have the last changes. A peer without a link is awaited too, since links are soon restored.
   */
  get areSent(): boolean {
    return this.#receivers().every(id => this.#peers.get(id) !== 'sending' || this.#deps.topology.isSuspect(id))
  }

  tableChanged(): void {
    for (const peer of this.#receivers()) if (!this.#peers.has(peer)) void this.#sendTo(peer)
  }

  /** The peers to flush to. There are none while any member has partitions, or is about to take some. */
  #receivers(): PeerId[] {
    const { topology, self } = this.#deps
    return topology.isLeaving() && topology.hasNoDataMembers()
      ? topology.membersWithRecords().filter(id => id !== self)
      : []
  }

  async #sendTo(peer: PeerId): Promise<void> {
    this.#peers.set(peer, 'sending')
    while (this.#receivers().includes(peer)) {
      if (await this.#tryToSend(peer)) {
        this.#peers.set(peer, 'sent')
        return
      }
      await pause(this.#deps.clock, RETRY_MS)
    }
    this.#peers.delete(peer)
  }

  async #tryToSend(peer: PeerId): Promise<boolean> {
    const { meshClock, topology, takeoverScheduler, sentTombstones } = this.#deps
    const partitions = this.#deps.partitions.filter(({ isUnread }) => isUnread).map(({ number }) => number)
    if (partitions.length === 0) return true
    const epoch = takeoverScheduler.nextEpoch(meshClock.now())
    const hashes = { viewHash: topology.viewHash(), processesHash: topology.processesHash() }
    const { tombstones } = sentTombstones.unsentTo(peer)
    const request = { type: 'ask', ...hashes, stamp: epoch.stamp, isNew: false, partitions, tombstones } as const
    const reply = await this.#call(peer, request)
    if (reply.type === 'notPrimary') await topology.syncViewWith(peer)
    if (reply.type !== 'states') return false
    takeoverScheduler.observeEpoch(reply.lastEpoch)
    sentTombstones.merge(reply.tombstones)
    for (const parts of this.#batchesFor(reply, epoch)) {
      const answer = await this.#call(peer, { type: 'follow', parts, tombstones: [] })
      if (answer.type !== 'followed' || answer.receipts.includes('refused')) return false
    }
    return reply.refused.length === 0
  }

  /** Lazy, so that each batch is read from the logs only when the previous one has been acknowledged. */
  *#batchesFor({ states }: MessageOf<'states'>, epoch: Epoch): Generator<GrownPart[]> {
    let parts: GrownPart[] = []
    let bytes = 0
    for (const state of states) {
      const part = this.#deps.partitions[state.partition]?.log.lastPartFor(state, epoch, BATCH_BYTES_MAX)
      if (part === undefined) continue
      parts.push(part as GrownPart)
      bytes += bytesOfPart(part)
      if (bytes < BATCH_BYTES_MAX && parts.length < BATCH_PARTS_MAX) continue
      yield parts
      parts = []
      bytes = 0
    }
    if (parts.length > 0) yield parts
  }

  #call(peer: PeerId, request: Request): Promise<Reply | CallFailed> {
    return new Promise(resolve => this.#deps.client.transfer(peer, request, resolve))
  }
}
