/**
 * Clears a cache, a part of it, or some tags at this member (deletes.md T4). A clear has a stamp, so it may arrive twice.
 *
 *   clear      ─▶ a range tombstone: older records are dead, and a running load finds it when it completes (loads.md F3)
 *   soft clear ─▶ tell running loads ─▶ a soft delete for each key (`soft-clear-runner.ts`) ─▶ reply after the last one
 *
 * The reply waits for the holders of near copies that this member has told of the clear (near-cache.md N3).
 *
 * A clear also deletes the old values that have got a version above its tombstone meanwhile (`derived-values.ts`).
 *
 * A soft clear waits for partitions that are syncing. Its reply names the view in which it has reached all own partitions.
 * If the view has changed meanwhile, or records have not come, it names no view, and the caller asks again.
 */

import { isInRange, rangeOf } from '../../base/codec/keys.ts'
import { hasOneOf } from '../../base/codec/tags.ts'
import { Signal } from '../../base/signal.ts'
import { NOBODY } from '../../cluster/membership/view.ts'
import { ACKS_ALL } from '../../cluster/rpc/fields.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import { ALL_CACHES, type RangeTombstone } from '../../store/range-tombstones.ts'
import type { StoredRecord } from '../../store/record.ts'
import { sendsValues } from '../../store/region-mode.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import type { LoadBackoffs } from '../loading/back-off.ts'
import type { ReadLeaseManager } from '../near-cache/read-lease-manager.ts'
import type { Primary } from './primary.ts'
import { SYNCING_MS_MAX } from './scan-handler.ts'
import { SoftClearRunner } from './soft-clear-runner.ts'

export interface ClearHandlerDeps extends Pick<Context, 'clock' | 'meshClock' | 'server' | 'stats' | 'topology'> {
  readonly primary: Pick<Primary, 'removeInVersion' | 'loadCoordinator' | 'derived'>
  readonly replicator: Pick<Replicator, 'isSyncing' | 'whenReady' | 'confirm'>
  readonly readLeases: Pick<ReadLeaseManager, 'unconfirmedIn' | 'afterConfirmed'>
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

export class ClearHandler {
  /** A soft clear begins. The store does not get this tombstone, but it tells which values are old. */
  readonly softened = new Signal<RangeTombstone>()
  readonly #deps: ClearHandlerDeps
  readonly #softClearRunner: SoftClearRunner

  constructor(deps: ClearHandlerDeps) {
    this.#deps = deps
    this.#softClearRunner = new SoftClearRunner({ ...deps, soften: record => this.#remove(record, true) })
    deps.server.handle('clear', (_, clear, respond) => {
      if (clear.stamp === 0) this.#firstRound(clear, respond)
      else if (clear.soft) this.#soften(clear, this.#afterHolders(clear, respond))
      else this.#clear(clear, this.#afterHolders(clear, respond))
      return undefined
    })
  }

  #afterHolders({ namespace }: Clear, respond: Respond): Respond {
    const { readLeases } = this.#deps
    return reply => {
      if (reply.type === 'cleared') readLeases.afterConfirmed(readLeases.unconfirmedIn(namespace), () => respond(reply))
      else respond(reply)
    }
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

  /** A `touch` or an `add` may have overtaken the clear, and lifted an old value above its tombstone (deletes.md T4). */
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
    const { replicator, store, topology } = this.#deps
    let open = removed.length + 1
    // A backup that stays silent does not confirm the clear either.
    const onEnd = (): void => {
      if (--open === 0) respond({ type: 'cleared', viewHash: topology.viewHash() })
    }
    if (removed.length > 0) respond({ type: 'waiting' })
    for (const { partition, namespace, key, backups } of removed) {
      const write = { namespace, key, backups, backupAcks: ACKS_ALL, position: store.lastPosition(partition) }
      replicator.confirm(partition, write, SYNCING_MS_MAX, onEnd, () => {})
    }
    onEnd()
  }

  #soften(clear: Clear, respond: Respond): void {
    const { primary, topology } = this.#deps
    const ranges = tombstonesOf(clear, this.#deps)
    const viewHash = topology.viewHash()
    const hasCapacity = this.#softClearRunner.add(clear.namespace, ranges, isWhole => {
      this.#endBackoffs(clear)
      respond({ type: 'cleared', viewHash: isWhole && viewHash === topology.viewHash() ? viewHash : NOBODY.hash })
    })
    if (!hasCapacity) return respond({ type: 'overloaded' })
    respond({ type: 'waiting' })
    for (const range of ranges) this.softened.emit(range)
    const { hasKey, tags } = this.#selectionOf(clear)
    primary.loadCoordinator.softCleared(hasKey, tags)
  }

  #selectionOf({ kind, namespace, texts }: Clear): Selection {
    const versions = this.#deps.topology.versionsOf(namespace)
    const range = rangeOf((kind === 'prefix' && texts[0]) || '')
    return {
      hasKey: name => (namespace === ALL_CACHES || versions.includes(name.namespace)) && isInRange(name.key, range),
      tags: kind === 'tag' ? texts : undefined
    }
  }

  #remove(record: StoredRecord | undefined, soft: boolean): void {
    const { primary, meshClock } = this.#deps
    if (record?.kind !== 'value' || record.expiresAtMs <= meshClock.now()) return
    const { namespace, key, backups } = record
    // Another region may have replaced this copy with one that lacks the tag. That one must win.
    const stamp = soft && sendsValues(record.regions) ? record.stamp + 1 : undefined
    // The clear meets the other versions of the key too, and they may have other tags.
    primary.removeInVersion({ namespace, key, soft, row: '', backups }, { isForRegions: true, stamp })
  }
}

/** A clear has one tombstone for each of its strings, in each version of the cache. */
export function tombstonesOf(
  { kind, namespace, texts, stamp }: Omit<Clear, 'type'>,
  { topology, meshClock }: Pick<Context, 'topology' | 'meshClock'>
): RangeTombstone[] {
  const atMs = meshClock.now()
  return topology
    .versionsOf(namespace)
    .flatMap(version => texts.map(text => ({ kind, namespace: version, text, stamp, atMs })))
}
