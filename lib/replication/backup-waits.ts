/**
 * The primary's side of `waitForBackups`: it replies once its followers have everything that was written here.
 *
 * An application may call it after every write, and a scan of all partitions takes a millisecond. The calls of one turn
 * therefore share a watermark, which scans again only when the partition that blocked it has been replicated.
 */
import { waitUntil } from '../base/async.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'
import type { Partition } from './state/partition.ts'

/** The longest that a member waits on behalf of another member's `waitForBackups`. */
export const WAIT_MS_MAX = 60 * 60_000

export interface BackupWaitsDeps extends Pick<Context, 'clock' | 'meshClock' | 'server'> {
  readonly store: Store
  readonly partitionAt: (number: number) => Partition
}

interface Written {
  readonly partition: Partition
  readonly position: number
}

interface Reached {
  readonly acked: number
  readonly wanted: number
}

export function handleBackupWaits(deps: BackupWaitsDeps): void {
  const { clock, meshClock, server } = deps
  /** The watermarks of this turn, by the number of acknowledgements that they need. */
  const watermarksOfTurn = new Map<number, Promise<LogWatermark>>()
  const watermarkAtEndOfTurn = async (acks: number): Promise<LogWatermark> => {
    await new Promise<void>(resolve => clock.defer(resolve))
    watermarksOfTurn.delete(acks)
    return new LogWatermark(deps, acks)
  }
  server.handle('waitForBackups', (_, { backupAcks, untilMs }, respond) => {
    const endMs = clock.monotonic() + Math.min(untilMs - meshClock.now(), WAIT_MS_MAX)
    const shared = watermarksOfTurn.get(backupAcks) ?? watermarkAtEndOfTurn(backupAcks)
    watermarksOfTurn.set(backupAcks, shared)
    void shared.then(async watermark => {
      await waitUntil(clock, endMs, () => watermark.isCopied())
      respond({ type: 'backupsConfirmed', ...watermark.reached() })
    })
    return undefined
  })
}

/** The positions of all logs at one moment, which `acks` followers must reach. */
class LogWatermark {
  readonly #acks: number
  readonly #written: readonly Written[]
  /** The partition that lacked copies at the last scan. */
  #late: Written | undefined
  /** The result, as soon as all partitions have their copies. */
  #copied: Reached | undefined

  constructor({ store, partitionAt }: BackupWaitsDeps, acks: number) {
    this.#acks = acks
    const numbers = store.heldPartitions().filter(number => store.countOf(number, 1) > 0)
    this.#written = numbers.map(number => ({ partition: partitionAt(number), position: store.lastPosition(number) }))
  }

  /** All partitions must have their copies at the same time, because a backup may crash after acknowledging some. */
  isCopied(): boolean {
    if (this.#copied !== undefined) return true
    if (this.#late !== undefined && this.#lacksCopies(this.#late)) return false
    this.#late = this.#written.find(written => this.#lacksCopies(written))
    if (this.#late !== undefined) return false
    // Where fewer than `acks` copies are possible, all of them are enough.
    const acked = this.#fewestCopies()
    this.#copied = { acked, wanted: acked }
    return true
  }

  reached(): Reached {
    return this.#copied ?? { acked: this.#fewestCopies(), wanted: this.#acks }
  }

  #fewestCopies(): number {
    return this.#written.reduce((fewest, written) => Math.min(fewest, this.#copiesOf(written).held), this.#acks)
  }

  #lacksCopies(written: Written): boolean {
    const { held, needed } = this.#copiesOf(written)
    return held < needed
  }

  /** A partition that has moved away still counts as lacking copies, until its new primary has the entries. */
  #copiesOf({ partition, position }: Written): { readonly held: number; readonly needed: number } {
    if (partition.role !== 'follower') return partition.progressTracker.copiesOf(position, this.#acks)
    return { held: partition.isUnacknowledged ? 0 : this.#acks, needed: this.#acks }
  }
}
