/**
 * Clears a cache, a part of it, or some tags at this member (PROTOCOL T4). A clear has a stamp, so it may arrive twice.
 *
 *   clear      ─▶ a range tombstone: older records are dead, and a running load finds it when it ends (PROTOCOL F3)
 *   soft clear ─▶ tell running loads ─▶ a soft delete for each key, in slices ─▶ reply after the last one
 *
 * A range tombstone cannot make values stale, because each one needs a version and an expiry of its own (PROTOCOL T6).
 * So this member goes through its records in slices, and serves other requests in between. Values that are written or
 * loaded meanwhile may become stale too.
 *
 * Not promised for a soft clear: that keys which move meanwhile become stale. The new primary may be done before they
 * arrive. Nor that the backups know of the change when the reply is sent. They hear of it shortly after.
 */
import { Signal } from '../base/signal.ts'
import { isInRange, rangeOf } from '../codec/keys.ts'
import type { LoadBackoffs } from '../loading/back-off.ts'
import { CACHE_ONLY, type MessageOf, type Reply } from '../rpc/messages.ts'
import { ALL_CACHES, type RangeTombstone } from '../store/range-tombstones.ts'
import type { RecordKey } from '../store/scan.ts'
import type { Store } from '../store/store.ts'
import type { Context } from '../topology/context.ts'
import type { Primary } from './primary.ts'

/** Soft clears that run at the same time. Each one holds a list of partitions. */
const WALKS_MAX = 16
const RECORDS_PER_SLICE = 4_096
/** Changing one record takes as long as reading so many. */
const RECORDS_PER_CHANGE = 16
const SLICE_PAUSE_MS = 1

export interface ClearsDeps extends Pick<Context, 'clock' | 'meshClock' | 'server' | 'topology'> {
  readonly primary: Pick<Primary, 'removeInVersion' | 'loads'>
  readonly loadBackoffs: Pick<LoadBackoffs, 'cleared'>
  readonly store: Pick<Store, 'addRangeTombstone' | 'heldPartitions' | 'namesIn' | 'countOf' | 'record'>
}

type Clear = MessageOf<'clear'>
type Respond = (reply: Reply) => void

/** The records that become stale. */
interface Selection {
  readonly hasKey: (name: RecordKey) => boolean
  /** A record needs one of them. Undefined if its tags do not count. */
  readonly tags: readonly string[] | undefined
}

export class Clears {
  /** A soft clear begins. The store does not get this tombstone, but it tells which values are old. */
  readonly softened = new Signal<RangeTombstone>()
  readonly #deps: ClearsDeps
  #walks = 0

  constructor(deps: ClearsDeps) {
    this.#deps = deps
    deps.server.handle('clear', (_, clear, respond) => {
      if (clear.stamp > 0 && clear.soft) this.#soften(clear, respond)
      else this.#clear(clear, respond)
      return undefined
    })
  }

  #clear({ kind, namespace, texts, stamp }: Clear, respond: Respond): void {
    const { store, meshClock, loadBackoffs, topology } = this.#deps
    for (const version of topology.versionsOf(namespace))
      for (const text of texts) {
        if (kind === 'prefix') loadBackoffs.cleared(version, text)
        // The first round of a clear only asks for the clock of this member.
        if (stamp > 0) store.addRangeTombstone({ kind, namespace: version, text, stamp, atMs: meshClock.now() })
      }
    respond({ type: 'cleared', viewHash: topology.viewHash() })
  }

  #soften(clear: Clear, respond: Respond): void {
    if (this.#walks >= WALKS_MAX) return respond({ type: 'overloaded' })
    this.#walks++
    respond({ type: 'waiting' })
    const { kind, texts, stamp } = clear
    for (const namespace of this.#deps.topology.versionsOf(clear.namespace))
      for (const text of texts) this.softened.emit({ kind, namespace, text, stamp, atMs: this.#deps.meshClock.now() })
    const selection = this.#selectionOf(clear)
    this.#deps.primary.loads.softCleared(selection.hasKey, selection.tags)
    this.#walk(selection, this.#deps.store.heldPartitions(), () => {
      this.#walks--
      this.#clear({ ...clear, stamp: 0 }, respond)
    })
  }

  #selectionOf({ kind, namespace, texts }: Clear): Selection {
    const versions = this.#deps.topology.versionsOf(namespace)
    const range = rangeOf((kind === 'prefix' && texts[0]) || '')
    return {
      hasKey: name => (namespace === ALL_CACHES || versions.includes(name.namespace)) && isInRange(name.key, range),
      tags: kind === 'tag' ? texts : undefined
    }
  }

  #walk(selection: Selection, partitions: number[], onDone: () => void): void {
    let recordsSeen = 0
    while (recordsSeen < RECORDS_PER_SLICE) {
      const partition = partitions.pop()
      if (partition === undefined) return onDone()
      recordsSeen += this.#softenIn(partition, selection)
    }
    this.#deps.clock.after(SLICE_PAUSE_MS, () => this.#walk(selection, partitions, onDone))
  }

  /** Returns the work that it has done. Reading one record counts as 1. */
  #softenIn(partition: number, { hasKey, tags }: Selection): number {
    const { primary, store, meshClock, topology } = this.#deps
    if (!topology.isPrimaryOf(partition)) return 1
    const selected = store.namesIn(partition, 0, tags).filter(hasKey)
    for (const { namespace: cache, key } of selected) {
      const record = store.record(cache, key)
      if (record?.kind !== 'value' || record.expiresAtMs <= meshClock.now()) continue
      const how = { soft: true, row: '', backups: record.backups, backupAcks: 0, ...CACHE_ONLY }
      // The walk meets the other versions of the key too, and they may have other tags.
      primary.removeInVersion({ type: 'remove', namespace: cache, key, ...how })
    }
    return 1 + store.countOf(partition, 0) + selected.length * RECORDS_PER_CHANGE
  }
}
