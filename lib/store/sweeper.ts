/**
 * Frees records that have expired, or that a range tombstone covers. The sweep also does two kinds of maintenance. It
 * moves records to another eviction order after this member's role in their partition has changed. And it moves records
 * out of high rows, because a single one would keep all free rows below it allocated.
 *
 * The sweep visits the rows in an endless cycle, so no record needs a timer, and no tombstone a scan of its own. It
 * checks a few rows for each new key, so that a fast writer cannot fill the store with expired values. A timer does the
 * rest (`expiry-timer.ts`). A read that finds such a record removes it too.
 *
 * After each new range tombstone, the sweep checks all rows once for covered records. After that lap there are none,
 * because the store refuses new ones.
 *
 * A sweep that *hurries* runs every 20 ms, and may take a third of a core. So it hurries only
 * - while it finds many dead records,
 * - for one lap after a first tombstone, and after one for all of a large cache,
 * - and if a tombstone could expire before its records are removed. A new member would receive these records, but
 *   refuse the tombstone.
 *
 * Another member may have an older value of the key, without the tag. A value that a tag removes therefore leaves a
 * tombstone (deletes.md T1). Any other covered record counts as purged (replication.md P7).
 */
import { type Evictor, VOID_STAMP } from './memory-limit.ts'
import type { RangeTombstone, RangeTombstones } from './range-tombstones.ts'
import type { RecordIndex } from './record-index.ts'
import { EXPIRES_AT, FLAG, NO_RECORD, STAMP } from './rows.ts'
import { RowTarget } from './scan.ts'

/**
 * The sweep hurries only if more than this share of the rows is dead. Below it, the work would free too little memory.
 */
const DEAD_SHARE_MIN = 1 / 16
/** Each row is seen within two laps. So a lap may take this part of the lifetime of a tombstone. */
const LAP_SHARE_MAX = 1 / 4

type Remover = Pick<Evictor, 'listener' | 'drop' | 'canInvalidate' | 'invalidate' | 'expire'>

export class Sweeper {
  readonly #index: RecordIndex
  readonly #tombstones: RangeTombstones
  readonly #evictor: Remover
  /** The row that was looked at last. */
  #row = 0
  /** How many more times the sweep must pass the last row before no covered record can remain. */
  #lapsLeft = 0
  #hurriedRowsLeft = 0
  #isFinding = false
  #lapBeganMs = 0
  #fullLapBeganMs = 0

  constructor(index: RecordIndex, tombstones: RangeTombstones, evictor: Remover) {
    this.#index = index
    this.#tombstones = tombstones
    this.#evictor = evictor
  }

  /**
   * Starts looking for the records that a new tombstone covers. The current lap is partial, so it takes another full
   * one.
   */
  seekCovered({ kind, namespace, text, isFolded }: RangeTombstone): void {
    // A full table folds a tombstone with each clear, so the sweep would hurry for ever.
    const freesMuch = kind === 'prefix' && text === '' && !isFolded && this.#isLarge(namespace)
    if (!this.mayHaveCovered || freesMuch) this.#hurriedRowsLeft = this.#index.records.rows.end
    this.#lapsLeft = 2
  }

  /** Covered records count for the `maxBytes` of their cache too, and would push new values out. */
  #isLarge(namespace: string): boolean {
    const usage = this.#index.usages.get(namespace)
    return usage !== undefined && usage.bytes > Math.min(this.#index.bytes, usage.bytesMax) * DEAD_SHARE_MIN
  }

  /** A tombstone may still cover records. */
  get mayHaveCovered(): boolean {
    return this.#lapsLeft > 0
  }

  /** Tombstones that expired by this time can be removed: a full lap has run since they were added. */
  get sweptMs(): number {
    return this.mayHaveCovered ? this.#fullLapBeganMs : this.#index.nowMs
  }

  /** Whether the sweep should hurry. */
  get isBehind(): boolean {
    const isLate = this.mayHaveCovered && this.#index.nowMs - this.#lapBeganMs > this.#tombstones.ttlMs * LAP_SHARE_MAX
    return this.#isFinding || this.#hurriedRowsLeft > 0 || isLate
  }

  /** With `nowMs`, a tombstone that has expired by then does not count. */
  isCovered(id: number, nowMs?: number): boolean {
    return this.#tombstoneOver(id, nowMs) !== undefined
  }

  /** The record is covered, and will leave no tombstone of its own. */
  willBePurged(id: number): boolean {
    const range = this.#tombstoneOver(id)
    return range !== undefined && this.#leftUntilMs(id, range) === undefined
  }

  #tombstoneOver(id: number, nowMs?: number): RangeTombstone | undefined {
    if (!this.mayHaveCovered || id === NO_RECORD) return undefined
    const stamp = this.#index.records.rows.getDouble(id, STAMP)
    if (stamp >= this.#tombstones.highestStamp) return undefined
    return this.#tombstones.tombstoneOver(new RowTarget(this.#index, id), stamp, nowMs)
  }

  /** The expiry of the tombstone that a covered record leaves. Undefined if it leaves none. */
  #leftUntilMs(id: number, range: RangeTombstone): number | undefined {
    const { records, nowMs } = this.#index
    return this.#evictor.canInvalidate(id) ? this.#tombstones.leftUntilMs(range, records.stampOf(id), nowMs) : undefined
  }

  /**
   * Removes the record if it is covered. Returns `NO_RECORD` if the row is gone, and the id if the record or its
   * tombstone remains.
   */
  dropIfCovered(id: number): number {
    const range = this.#tombstoneOver(id)
    return range === undefined ? id : this.#drop(id, range)
  }

  #drop(id: number, range: RangeTombstone): number {
    const { records } = this.#index
    const partition = records.partitionOf(id)
    const position = records.rows.positionOf(id)
    const isLate = !this.isCovered(id, this.#index.nowMs)
    const usage = this.#index.usageOf(id)
    const purge = { namespace: usage.name, stamp: records.stampOf(id), backups: records.backupsOf(id) }
    const untilMs = this.#leftUntilMs(id, range)
    if (untilMs !== undefined) {
      this.#evictor.invalidate(usage, id, untilMs)
      this.#evictor.listener.cleared(partition, position, { ...purge, stamp: VOID_STAMP }, isLate)
      return id
    }
    const name = { namespace: usage.name, key: records.key(id) }
    const wasValue = !this.#index.isTombstone(id)
    const isRemoved = this.#evictor.drop(usage, id)
    if (isRemoved) this.#evictor.listener.vanished(name, partition, position)
    // A value is reported even if its tombstone stays, because the expiry of that tombstone reports only older
    // versions.
    if (isRemoved || wasValue) this.#evictor.listener.cleared(partition, position, purge, isLate)
    return isRemoved ? NO_RECORD : id
  }

  /** Looks at the next `countMax` rows. Returns the number of expired records. */
  sweep(countMax: number): number {
    const { records, nowMs } = this.#index
    const { rows } = records
    if (rows.end === 0) this.#lapsLeft = 0
    let expired = 0
    let covered = 0
    let reordered = 0
    const count = Math.min(countMax, rows.end)
    for (let left = count; left > 0; left--) {
      if (++this.#row >= rows.end) {
        this.#row = 0
        this.#fullLapBeganMs = this.#lapBeganMs
        this.#lapBeganMs = nowMs
        if (this.#lapsLeft > 0) this.#lapsLeft--
      }
      if (!rows.hasFlag(this.#row, FLAG.inUse)) continue
      if (rows.getDouble(this.#row, EXPIRES_AT) <= nowMs) {
        this.#evictor.expire(this.#index.usageOf(this.#row), this.#row, nowMs)
        expired++
        continue
      }
      const range = this.#tombstoneOver(this.#row)
      if (range !== undefined) {
        this.#drop(this.#row, range)
        covered++
      } else if (this.#index.reorder(this.#row)) reordered++
      else if (records.isInHighRow(this.#row)) this.#index.move(this.#row)
    }
    this.#hurriedRowsLeft = Math.max(0, this.#hurriedRowsLeft - countMax)
    // A step that has seen all rows leaves no work for the next one.
    const hasMoreRows = countMax < rows.end
    this.#isFinding = hasMoreRows && (expired + covered > count * DEAD_SHARE_MIN || reordered > 0)
    return expired
  }
}
