/**
 * The part of a primary in `waitForBackups`: it waits until its followers have all that was written here.
 *
 * An application may call it after each write, and a look at all partitions takes a millisecond. So the calls of one turn
 * share a backlog, and look at all again only when the partition that they wait for is copied.
 */
import { waitUntil } from '../base/async.ts'
import type { Context } from '../cluster/topology/context.ts'
import type { Store } from '../store/store.ts'
import type { Partition } from './state/partition.ts'

/** A member waits no longer than this for the `waitForBackups` of another one. */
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

export function answerBackupWaits(deps: BackupWaitsDeps): void {
  const { clock, meshClock, server } = deps
  /** By the number of backups that they wait for. */
  const backlogsOfTurn = new Map<number, Promise<LogWatermark>>()
  const backlogAtEndOfTurn = async (acks: number): Promise<LogWatermark> => {
    await new Promise<void>(resolve => clock.defer(resolve))
    backlogsOfTurn.delete(acks)
    return new LogWatermark(deps, acks)
  }
  server.handle('waitForBackups', (_, { backupAcks, untilMs }, respond) => {
    const endMs = clock.monotonic() + Math.min(untilMs - meshClock.now(), WAIT_MS_MAX)
    const shared = backlogsOfTurn.get(backupAcks) ?? backlogAtEndOfTurn(backupAcks)
    backlogsOfTurn.set(backupAcks, shared)
    void shared.then(async backlog => {
      await waitUntil(clock, endMs, () => backlog.isCopied())
      respond({ type: 'backupsConfirmed', ...backlog.reached() })
    })
    return undefined
  })
}

/** The positions of all logs at one moment, which `acks` followers must reach. */
class LogWatermark {
  readonly #acks: number
  readonly #written: readonly Written[]
  /** A partition that lacked copies at the last look. */
  #late: Written | undefined
  /** The result, as soon as all partitions have their copies. */
  #copied: Reached | undefined

  constructor({ store, partitionAt }: BackupWaitsDeps, acks: number) {
    this.#acks = acks
    const numbers = store.heldPartitions().filter(number => store.countOf(number, 1) > 0)
    this.#written = numbers.map(number => ({ partition: partitionAt(number), position: store.lastPosition(number) }))
  }

  /** All partitions must have their copies at once, because a backup may crash after it has confirmed some. */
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

  /** A partition that this member has lost counts too, until its new primary has the entries. */
  #copiesOf({ partition, position }: Written): { readonly held: number; readonly needed: number } {
    if (partition.role !== 'follower') return partition.progressTracker.copiesOf(position, this.#acks)
    return { held: partition.isUnacknowledged ? 0 : this.#acks, needed: this.#acks }
  }
}
