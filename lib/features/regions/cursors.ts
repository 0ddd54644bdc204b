/**
 * The cursors of one other region: how far it has each log, and which caches have lost changes that it never received
 * (regions.md R2, R3).
 *
 * The primary of a partition advances its cursor and announces it to the other members, so that the next primary can
 * continue from there. A position names its epoch, so in any other log it is valid only up to the fork.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import { forkOf, type History, isBefore, isSameEpoch, lastEpoch, NO_EPOCH } from '../../replication/state/history.ts'
import { ALL_CACHES } from '../../store/range-tombstones.ts'
import { NO_END } from '../../store/scan.ts'

/** With more or longer names in one partition, all caches count as forgotten there. */
const FORGOTTEN_UNITS_MAX = 4_096
const NONE: readonly never[] = []

/** The replication progress of one region. */
export type Progress = Omit<MessageOf<'regionPositions'>, 'type'>
export type Cursor = Progress['positions'][number]

export interface CursorsDeps extends Pick<Context, 'topology'> {
  readonly replicator: Pick<Replicator, 'isTaken' | 'historyOf' | 'logOf'>
}

export class Cursors {
  /** Logs that the region gets in several parts: its position and the last one, when the first part left. */
  readonly paged = new Map<number, { readonly position: number; end: number }>()
  readonly #deps: CursorsDeps
  /** How far the region has each log, and the history of the log at that time. */
  readonly #positions = new Float64Array(PARTITIONS)
  readonly #histories = new Array<History | undefined>(PARTITIONS).fill(undefined)
  /** For each partition, the caches of which a change was dropped. Each further drop makes a new list. */
  readonly #forgotten = new Map<number, readonly string[]>()
  readonly #unannounced = new Set<number>()
  /** Partitions whose cursor the files lack. They get a position when the other members do. */
  readonly #unsaved = new Set<number>()
  /** Partitions that this member has given up, and whose next primary has not announced a position yet. */
  readonly #handedOver = new Set<number>()

  constructor(deps: CursorsDeps) {
    this.#deps = deps
  }

  /** A new primary may have lost the end of the log, and given the same positions to other changes. */
  positionOf(partition: number): number {
    const { replicator } = this.#deps
    const history = this.#histories[partition]
    if (history !== undefined && replicator.isTaken(partition) && history !== replicator.historyOf(partition)) {
      const upTo = this.#positions[partition] as number
      this.move(partition, forkOf(replicator.logOf(partition), { history, upTo }))
    }
    return this.#positions[partition] as number
  }

  /** Until the last part has come, the region may lack a key that had a lower position before its last change. */
  completeUpTo(partition: number): number {
    return Math.min(this.positionOf(partition), this.paged.get(partition)?.position ?? NO_END)
  }

  isUnacknowledged(partition: number, position: number): boolean {
    const upTo = this.positionOf(partition)
    if (position > upTo) return true
    // A backup may have received the position of another log, from the other side of a split.
    const own = { history: this.#deps.replicator.historyOf(partition), upTo }
    const history = this.#histories[partition] ?? own.history
    return history !== own.history && position > forkOf(own, { history, upTo })
  }

  move(partition: number, position: number, history = this.#deps.replicator.historyOf(partition)): void {
    this.#positions[partition] = position
    this.#histories[partition] = history
    this.#unannounced.add(partition)
  }

  reset(): void {
    this.#positions.fill(0)
    this.#histories.fill(undefined)
  }

  // ── forgotten changes ──

  get hasForgotten(): boolean {
    return this.#forgotten.size > 0
  }

  forgottenIn(partition: number): readonly string[] {
    return this.#forgotten.get(partition) ?? NONE
  }

  noteForgotten(partition: number, namespaces: readonly string[]): void {
    this.#addForgotten(partition, namespaces)
    this.#unannounced.add(partition)
  }

  /** The region has confirmed this list. If a newer list has replaced it meanwhile, that one stays. */
  forgottenSent(partition: number, namespaces: readonly string[]): void {
    if (this.forgottenIn(partition) === namespaces) this.#forgotten.delete(partition)
  }

  #addForgotten(partition: number, namespaces: readonly string[]): void {
    const known = this.forgottenIn(partition)
    const names = [...new Set([...known, ...namespaces])]
    const isAll = names.includes(ALL_CACHES) || names.reduce((sum, name) => sum + name.length, 0) > FORGOTTEN_UNITS_MAX
    this.#forgotten.set(partition, isAll ? [ALL_CACHES] : names)
    if (names.length > known.length) this.#unsaved.add(partition)
  }

  // ── other members, and the files ──

  /** Announces the positions of these partitions once more, because their next primary may have missed them. */
  handedOver(partitions: readonly number[]): void {
    for (const partition of partitions) {
      this.#handedOver.add(partition)
      this.#unannounced.add(partition)
    }
  }

  /** The unannounced cursors of the logs that this member has led last, or all of them. */
  announce(isForNewcomer: boolean): readonly Cursor[] {
    const { topology } = this.#deps
    // If all members leave, the last primary of a log may have exited before the newcomer has started.
    const announcesAll = isForNewcomer && topology.state === 'leaving' && topology.dataMembers().length === 0
    const cursors = [...(isForNewcomer ? this.#positions.keys() : this.#unannounced)]
      .filter(partition => announcesAll || this.#announces(partition))
      .map(partition => this.#cursorAt(partition))
      .filter(isWorthAnnouncing)
    if (isForNewcomer) return cursors
    for (const partition of this.#unannounced) this.#unsaved.add(partition)
    this.#unannounced.clear()
    return cursors
  }

  #announces(partition: number): boolean {
    const { replicator, topology } = this.#deps
    // A moving partition has no primary for a while, so the previous primary announces until it follows the next one.
    if (lastEpoch(replicator.historyOf(partition)).member !== topology.self) return false
    // With an empty log it may never follow, so it also stops once the next primary has announced a position.
    return topology.isPrimaryOf(partition) || this.#handedOver.has(partition)
  }

  /** The next cursors for the files. */
  takeUnsaved(countMax: number): readonly Cursor[] {
    const taken = [...this.#unsaved].slice(0, countMax)
    for (const partition of taken) this.#unsaved.delete(partition)
    return taken.map(partition => this.#cursorAt(partition))
  }

  saveAllAgain(): void {
    for (const partition of this.#positions.keys())
      if (isWorthAnnouncing(this.#cursorAt(partition))) this.#unsaved.add(partition)
  }

  #cursorAt(partition: number): Cursor {
    const upTo = this.completeUpTo(partition)
    // The epoch that wrote this entry. Later ones may have written nothing, and leave the history again.
    const epoch = this.#histories[partition]?.findLast(({ from }) => from < upTo)
    const { stamp, member } = epoch ?? NO_EPOCH
    return {
      partition,
      epoch: stamp,
      member,
      position: epoch === undefined ? 0 : upTo,
      forgotten: this.forgottenIn(partition)
    }
  }

  handleProgress(peer: PeerId, cursor: Cursor): void {
    const { replicator, topology } = this.#deps
    const { partition, epoch: stamp, member, position, forgotten } = cursor
    const history = [{ stamp, member, apartFrom: 0, from: 0, lacksBelow: 0 }]
    if (replicator.isTaken(partition)) {
      const known = forkOf(replicator.logOf(partition), { history, upTo: position })
      if (known > this.positionOf(partition)) this.move(partition, known)
      if (forgotten.length > 0) this.noteForgotten(partition, forgotten)
      return
    }
    // Only the current primary can move a cursor back. A previous primary and the files may be outdated.
    const isPrimary = topology.primaryOf(partition) === peer
    if (isPrimary || !isBehind(cursor, this.#cursorAt(partition))) {
      this.#positions[partition] = position
      this.#histories[partition] = history
    }
    const hadForgotten = isPrimary && this.#forgotten.delete(partition)
    if (isPrimary) this.#handedOver.delete(partition)
    if (hadForgotten || replicator.historyOf(partition).length > 0) this.#unsaved.add(partition)
    if (forgotten.length > 0) this.#addForgotten(partition, forgotten)
  }
}

export function isWorthAnnouncing({ position, forgotten }: Cursor): boolean {
  return position > 0 || forgotten.length > 0
}

function isBehind(a: Cursor, b: Cursor): boolean {
  const first = { stamp: a.epoch, member: a.member }
  const second = { stamp: b.epoch, member: b.member }
  return isSameEpoch(first, second) ? a.position < b.position : isBefore(first, second)
}
