/** The streams of this primary, one for each linked member that it has something for (`follower-stream.ts`). */
import type { PeerId } from '../base/ports/transport.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { PartitionChange } from '../cluster/topology/partition-map.ts'
import { FollowerStream, type FollowerStreamDeps } from './follower-stream.ts'
import type { Part, Receipt } from './state/entries.ts'
import { isSameEpoch } from './state/history.ts'
import type { Partition } from './state/partition.ts'
import type { TakeoverScheduler } from './takeover-scheduler.ts'
import type { WriteAcks } from './write-acks.ts'

/** Copies of whole partitions wait this long after a new placement table, unless a caller needs them. */
const REST_MS = 300
/** The newcomers of one deploy are here by then. Later ones must not delay a join or a leave for ever. */
const NEWCOMER_REST_MS_MAX = 3_000
/** A full follower is left alone with the partition for this time. */
const FULL_RETRY_MS = 60_000

export interface FollowerStreamsDeps
  extends Omit<FollowerStreamDeps, 'restMs' | 'isNextPrimary' | 'isAwaited' | 'onEpoch' | 'onReceipt'>,
    Pick<Context, 'links' | 'topology'> {
  readonly takeoverScheduler: Pick<TakeoverScheduler, 'heardEpoch' | 'contested'>
  readonly acks: Pick<WriteAcks, 'isAwaited'>
  readonly partitionAt: (number: number) => Partition
}

export class FollowerStreams {
  readonly #deps: FollowerStreamsDeps
  readonly #streams = new Map<PeerId, FollowerStream>()
  /** Followers that lag behind get their records from this time on. */
  #copyFromMs = 0
  /** The same for members that have no partitions yet. */
  #newcomersFromMs = 0

  constructor(deps: FollowerStreamsDeps) {
    this.#deps = deps
  }

  /** Undefined without a link. This member has none to itself. */
  to(peer: PeerId): FollowerStream | undefined {
    return this.#streams.get(peer) ?? (this.#deps.links.has(peer) ? this.#open(peer) : undefined)
  }

  #open(peer: PeerId): FollowerStream {
    const { clock, acks, takeoverScheduler, topology } = this.#deps
    const latestMs = clock.monotonic() + NEWCOMER_REST_MS_MAX
    const isNewcomer = (): boolean => clock.monotonic() < latestMs && !topology.table().has(peer)
    const stream = new FollowerStream(peer, {
      ...this.#deps,
      restMs: () => (isNewcomer() ? this.#newcomersFromMs : this.#copyFromMs) - clock.monotonic(),
      isNextPrimary: partition => topology.nextTable().primary(partition) === peer,
      isAwaited: () => acks.isAwaited,
      onEpoch: stamp => takeoverScheduler.heardEpoch(stamp),
      onReceipt: (part, receipt) => this.#received(peer, part, receipt)
    })
    this.#streams.set(peer, stream)
    return stream
  }

  #received(peer: PeerId, part: Part, receipt: Receipt): void {
    const { clock, takeoverScheduler, partitionAt } = this.#deps
    const partition = partitionAt(part.partition)
    const isCurrent = isSameEpoch(part.epoch, partition.promised)
    partition.progressTracker.received(peer, part, receipt)
    if (receipt === 'refused' && isCurrent) takeoverScheduler.contested(partition, peer)
    if (receipt === 'full') clock.after(FULL_RETRY_MS, () => partition.progressTracker.retryFullBackup(peer))
  }

  /** Sends the changes that were gathered, if a caller waits for followers. */
  hurry(): void {
    if (this.#deps.acks.isAwaited) for (const stream of this.#streams.values()) stream.schedule()
  }

  /**
   * The table has changed. All members have much to do now, and reads should find their new primary first. Backups do not
   * wait if only members without partitions have joined or departed. Otherwise a crash loop would keep new backups empty.
   */
  rest({ before, after, joined, departed }: PartitionChange): void {
    this.#newcomersFromMs = this.#deps.clock.monotonic() + REST_MS
    const isOnlyUnplaced = before === after && joined.length + departed.length > 0
    if (!isOnlyUnplaced) this.#copyFromMs = this.#newcomersFromMs
    this.#deps.backupPressure.tableChanged(isOnlyUnplaced)
  }

  /** See `FollowerStream.isLate`. A member without a stream gets nothing, so it is late too. */
  isLate(peer: PeerId): boolean {
    return this.#streams.get(peer)?.isLate ?? true
  }

  close(peer: PeerId): void {
    this.#streams.get(peer)?.close()
    this.#streams.delete(peer)
  }

  stop(): void {
    for (const stream of this.#streams.values()) stream.close()
  }
}
