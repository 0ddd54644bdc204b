/**
 * Clears a cache, a part of it, or some tags at this member (PROTOCOL T4). A clear has a stamp, so it may arrive twice.
 *
 *   clear      ─▶ a range tombstone: older records are dead, and a running load finds it when it ends (PROTOCOL F3)
 *   soft clear ─▶ tell running loads ─▶ a soft delete for each key, in slices ─▶ reply after the last one
 *
 * A clear also deletes the old values that have got a version above its tombstone meanwhile (`derived-values.ts`).
 *
 * A range tombstone cannot make values stale, because each one needs a version and an expiry of its own (PROTOCOL T6).
 * So this member goes through its records in slices, and serves other requests in between. Values that are written or
 * loaded meanwhile may become stale too.
 *
 * A soft clear waits for partitions that are syncing. Its reply names the view in which it has reached all own partitions.
 * If the view has changed meanwhile, or records have not come, it names no view, and the caller asks again.
 *
 * Not promised for a soft clear: that the backups know of the change when the reply is sent. They hear of it shortly after.
 */
import { Signal } from '../base/signal.ts'
import { isInRange, rangeOf } from '../codec/keys.ts'
import { hasOneOf } from '../codec/tags.ts'
import type { LoadBackoffs } from '../loading/back-off.ts'
import { NOBODY } from '../membership/view.ts'
import type { Partitions } from '../partition/partitions.ts'
import { PARTITIONS } from '../placement/hash.ts'
import { ACKS_ALL } from '../rpc/fields.ts'
import type { MessageOf } from '../rpc/messages.ts'
import type { Respond } from '../rpc/server.ts'
import { ALL_CACHES, type RangeTombstone } from '../store/range-tombstones.ts'
import type { StoredRecord } from '../store/record.ts'
import type { RecordKey } from '../store/scan.ts'
import type { Store } from '../store/store.ts'
import type { Context } from '../topology/context.ts'
import { SYNCING_MS_MAX } from './key-pages.ts'
import type { Primary } from './primary.ts'

/** Soft clears that run at the same time. */
const WALKS_MAX = 16
const RECORDS_PER_SLICE = 4_096
/** Changing one record takes as long as reading so many. */
const RECORDS_PER_CHANGE = 16
const SLICE_PAUSE_MS = 1

export interface ClearsDeps extends Pick<Context, 'clock' | 'meshClock' | 'server' | 'topology'> {
  readonly primary: Pick<Primary, 'removeInVersion' | 'loads' | 'derived'>
  readonly partitions: Pick<Partitions, 'isSyncing' | 'whenReady' | 'confirm'>
  readonly loadBackoffs: Pick<LoadBackoffs, 'cleared'>
  readonly store: Pick<Store, 'addRangeTombstone' | 'namesIn' | 'countOf' | 'record' | 'lastPosition'>
}

type Clear = MessageOf<'clear'>

/** The records that a clear concerns. */
interface Selection {
  readonly hasKey: (name: RecordKey) => boolean
  /** A record needs one of them. Undefined if its tags do not count. */
  readonly tags: readonly string[] | undefined
}

/** A soft clear on its way through the partitions. */
interface Walk {
  readonly selection: Selection
  readonly viewHash: number
  /** All waits for syncing partitions end then. */
  readonly waitsUntilMs: number
  readonly onDone: () => void
  partition: number
  /** False if a partition was left out, because its records had not come, or this member stood still. */
  isWhole: boolean
}

export class Clears {
  /** A soft clear begins. The store does not get this tombstone, but it tells which values are old. */
  readonly softened = new Signal<RangeTombstone>()
  readonly #deps: ClearsDeps
  #walks = 0

  constructor(deps: ClearsDeps) {
    this.#deps = deps
    deps.server.handle('clear', (_, clear, respond) => {
      if (clear.stamp === 0) this.#firstRound(clear, respond)
      else if (clear.soft) this.#soften(clear, respond)
      else this.#clear(clear, respond)
      return undefined
    })
  }

  /** The caller only asks for the clock of this member, which comes with the reply. */
  #firstRound(clear: Clear, respond: Respond): void {
    const { primary, meshClock, topology } = this.#deps
    this.#endBackoffs(clear)
    if (!clear.soft) primary.derived.clearBegan(meshClock.now())
    respond({ type: 'cleared', viewHash: topology.viewHash() })
  }

  #clear(clear: Clear, respond: Respond): void {
    this.#endBackoffs(clear)
    for (const tombstone of tombstonesOf(clear, this.#deps)) this.#deps.store.addRangeTombstone(tombstone)
    this.#confirm(this.#removeDerived(clear), respond)
  }

  #endBackoffs(clear: Clear): void {
    if (clear.kind !== 'prefix') return
    for (const { namespace, text } of tombstonesOf(clear, this.#deps)) this.#deps.loadBackoffs.cleared(namespace, text)
  }

  /** A `touch` or an `add` may have overtaken the clear, and lifted an old value above its tombstone (PROTOCOL T4). */
  #removeDerived(clear: Clear): StoredRecord[] {
    const { primary, store, topology } = this.#deps
    const { hasKey, tags } = this.#selectionOf(clear)
    const removed: StoredRecord[] = []
    for (const { namespace, key, stamp } of primary.derived.since(clear.stamp).filter(hasKey)) {
      const record = store.record(namespace, key)
      if (record?.stamp !== stamp || !topology.isPrimaryOf(record.partition)) continue
      if (tags !== undefined && !hasOneOf(record.lifetime?.tags, tags)) continue
      this.#remove(record, false)
      removed.push(record)
    }
    return removed
  }

  /** Replies when the backups have these deletes. The range tombstone does not cover their copies of the values. */
  #confirm(removed: readonly StoredRecord[], respond: Respond): void {
    const { partitions, store, topology } = this.#deps
    let open = removed.length + 1
    // A backup that stays silent does not confirm the clear either.
    const onEnd = (): void => {
      if (--open === 0) respond({ type: 'cleared', viewHash: topology.viewHash() })
    }
    if (removed.length > 0) respond({ type: 'waiting' })
    for (const { partition, namespace, key, backups } of removed) {
      const write = { namespace, key, backups, backupAcks: ACKS_ALL, position: store.lastPosition(partition) }
      partitions.confirm(partition, write, SYNCING_MS_MAX, onEnd, () => {})
    }
    onEnd()
  }

  #soften(clear: Clear, respond: Respond): void {
    if (this.#walks >= WALKS_MAX) return respond({ type: 'overloaded' })
    this.#walks++
    respond({ type: 'waiting' })
    for (const tombstone of tombstonesOf(clear, this.#deps)) this.softened.emit(tombstone)
    const selection = this.#selectionOf(clear)
    this.#deps.primary.loads.softCleared(selection.hasKey, selection.tags)
    const { clock, topology } = this.#deps
    const onDone = (): void => {
      this.#walks--
      this.#endBackoffs(clear)
      const hasReachedAll = walk.isWhole && walk.viewHash === topology.viewHash()
      respond({ type: 'cleared', viewHash: hasReachedAll ? walk.viewHash : NOBODY.hash })
    }
    const waitsUntilMs = clock.monotonic() + SYNCING_MS_MAX
    const walk: Walk = { selection, viewHash: topology.viewHash(), waitsUntilMs, onDone, partition: 0, isWhole: true }
    this.#walk(walk)
  }

  #selectionOf({ kind, namespace, texts }: Clear): Selection {
    const versions = this.#deps.topology.versionsOf(namespace)
    const range = rangeOf((kind === 'prefix' && texts[0]) || '')
    return {
      hasKey: name => (namespace === ALL_CACHES || versions.includes(name.namespace)) && isInRange(name.key, range),
      tags: kind === 'tag' ? texts : undefined
    }
  }

  #walk(walk: Walk): void {
    const { clock, topology, partitions } = this.#deps
    // After a stall, others may have changed these keys. The caller asks again if it still waits.
    if (!topology.isCertain()) {
      walk.isWhole = false
      return walk.onDone()
    }
    for (let recordsSeen = 0; recordsSeen < RECORDS_PER_SLICE; walk.partition++) {
      const { partition } = walk
      if (partition === PARTITIONS) return walk.onDone()
      if (!topology.isPrimaryOf(partition)) continue
      // A record that is here may be outdated. A soft delete would give it a version above that of the newer one.
      if (!partitions.isSyncing(partition)) recordsSeen += this.#softenIn(partition, walk.selection)
      else if (walk.isWhole) return this.#walkOnWhenSynced(walk)
    }
    clock.after(SLICE_PAUSE_MS, () => this.#walk(walk))
  }

  #walkOnWhenSynced(walk: Walk): void {
    const { clock, partitions } = this.#deps
    const leftMs = Math.max(0, walk.waitsUntilMs - clock.monotonic())
    partitions.whenReady(walk.partition, 'complete', leftMs, isReady => {
      walk.isWhole = isReady
      clock.defer(() => this.#walk(walk))
    })
  }

  /** Returns the work that it has done. Reading one record counts as 1. */
  #softenIn(partition: number, { hasKey, tags }: Selection): number {
    const { store } = this.#deps
    const count = store.countOf(partition, 0)
    if (count === 0) return 0
    const selected = store.namesIn(partition, 0, tags).filter(hasKey)
    for (const { namespace, key } of selected) this.#remove(store.record(namespace, key), true)
    return count + selected.length * RECORDS_PER_CHANGE
  }

  #remove(record: StoredRecord | undefined, soft: boolean): void {
    const { primary, meshClock } = this.#deps
    if (record?.kind !== 'value' || record.expiresAtMs <= meshClock.now()) return
    const { namespace, key, backups } = record
    // The clear meets the other versions of the key too, and they may have other tags.
    primary.removeInVersion({ namespace, key, soft, row: '', backups })
  }
}

/** A clear has one tombstone for each of its texts, in each version of the cache. */
export function tombstonesOf(
  { kind, namespace, texts, stamp }: Omit<Clear, 'type'>,
  { topology, meshClock }: Pick<Context, 'topology' | 'meshClock'>
): RangeTombstone[] {
  const atMs = meshClock.now()
  return topology
    .versionsOf(namespace)
    .flatMap(version => texts.map(text => ({ kind, namespace: version, text, stamp, atMs })))
}
