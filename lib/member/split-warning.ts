/**
 * Warns the operator if at least half of the members disappear at once without a handover, and reports the outcome when
 * they return.
 *
 * During a split, both sides accept writes. When it heals, a key that was written on both sides loses one of the
 * writes. No call fails, so these warnings are the only trace.
 *
 *   members are lost ─ 5 s ─▶ half are still missing: warning … some are back ─ 5 s ─▶ the writes that are lost
 *
 * Routine events cause no warning:
 *
 * - One process has exited, even in a mesh of two. If it is only silent, it may be on the other side of a split.
 * - A deploy kills one process after the other. New ones take their places.
 *
 * Only members with keys count. So a process with a thread for its keys counts once, and `npx cachemesh` never.
 */

import type { PeerId } from '../base/ports/transport.ts'
import { isPresentIn, type MemberRecord, type ViewChanges } from '../cluster/membership/view.ts'
import { cacheNameOf } from '../cluster/topology/cache-definition.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Modules } from './build-member.ts'
import { listOf } from './name-list.ts'

/** Members of the other side of a split are suspected or dead within this time. */
const TOGETHER_MS = 5_000
/** Both sides meet within this time, and have compared their records soon after. */
const SETTLE_MS = 5_000
/** Maximum number of lost writes that are counted. */
const WRITES_MAX = 10_000

export type SplitWarningDeps = Pick<Modules, 'clock' | 'throttledLog' | 'topology' | 'membership' | 'replicator'>

/** Members that were lost at about the same time. */
interface Loss {
  /** The number of members before, without those that have left since. */
  members: number
  readonly lost: Map<PeerId, MemberRecord>
}

/** Members that are back, and the writes to keys of this member that are lost. */
interface Reunion {
  members: number
  readonly writes: Set<string>
  readonly caches: Set<string>
}

export class SplitWarning {
  readonly #deps: SplitWarningDeps
  #loss: Loss | undefined
  #reunion: Reunion | undefined
  /** The members that the last warning reported as missing. */
  #missing: ReadonlySet<PeerId> = new Set()

  constructor(deps: SplitWarningDeps) {
    this.#deps = deps
    deps.replicator.lost.on(({ record, isApart }) => {
      if (isApart) this.#writeLost(record)
    })
  }

  /** This member has keys, and neither joins nor leaves. */
  get #isServing(): boolean {
    return this.#deps.topology.state === 'ready' && this.#deps.membership.self.weight > 0
  }

  viewChanged(changes: ViewChanges): void {
    const departed = withKeys(changes.departed)
    // A process that exits with a witness says goodbye, but takes its values with it too.
    const lost = departed.filter(record => !changes.handedOver.includes(record))
    if (lost.length > 0) this.#loss ??= this.#beginLoss(departed.length)
    if (this.#loss !== undefined) this.#loss.members -= departed.length - lost.length
    for (const record of lost) this.#loss?.lost.set(record.id, record)
    const returned = withKeys(changes.returned).length
    if (returned > 0) this.#reunion ??= this.#beginReunion()
    if (this.#reunion !== undefined) this.#reunion.members += returned
  }

  /**
   * Counts a write to a key of this member that lost against the other side. Several members may report the same one.
   */
  #writeLost({ namespace, partition, stamp }: StoredRecord): void {
    if (this.#reunion === undefined || this.#reunion.writes.size >= WRITES_MAX) return
    this.#reunion.writes.add(`${partition} ${stamp}`)
    this.#reunion.caches.add(cacheNameOf(namespace))
  }

  #beginLoss(departed: number): Loss {
    const { topology, membership } = this.#deps
    // Further members may be about to be lost.
    const isAnySilent = (): boolean => topology.isAnySilent()
    this.#whenSettled(TOGETHER_MS, isAnySilent, () => this.#reportLoss())
    return { members: withKeys(membership.view.present()).length + departed, lost: new Map() }
  }

  /**
   * Calls `then` after `ms`, and repeats the wait while `isPending`. Only a serving member repeats it: to one that has
   * left, all peers are silent, so its timer would never stop.
   */
  #whenSettled(ms: number, isPending: () => boolean, then: () => void): void {
    const { clock } = this.#deps
    clock.after(ms, () => (this.#isServing && isPending() ? this.#whenSettled(ms, isPending, then) : then()))
  }

  #reportLoss(): void {
    const { throttledLog, membership } = this.#deps
    const { view, peers, quorum } = membership
    const { members, lost } = this.#loss as Loss
    this.#loss = undefined
    const missing = [...lost.values()].filter(({ id }) => !isPresentIn(view, id))
    const haveEnded = missing.every(({ id }) => quorum.hasExited(id))
    const isOrdinary = missing.length < 2 && missing.every(({ id }) => peers.isRefusing(id))
    const remaining = withKeys(view.present()).length
    const isLarge = (members - remaining) * 2 >= members
    if (!this.#isServing || isOrdinary || !isLarge) return
    this.#missing = new Set(missing.map(({ id }) => id))
    const share = `${missing.length} of ${missing.length + remaining} members`
    const names = listOf(missing.map(record => view.nameOf(record)))
    throttledLog.warn(
      { err: 'members lost', type: 'split', code: 'CACHEMESH_MEMBERS_LOST' },
      haveEnded
        ? `${share} have exited without a handover: ${names}. Values that only they had are lost. Find out why they exited. A process that calls leave() first hands its values over.`
        : `this process cannot reach ${share} any more: ${names}. Check them, the network and its MTU. If they have crashed, values that only they had are lost. ${this.#costOfSplit()}`
    )
  }

  #costOfSplit(): string {
    const { isRequired, isHeld } = this.#deps.membership.quorum
    if (isRequired) return isHeld ? 'This side has the quorum, and keeps serving.' : 'This side has no quorum.'
    return 'If the network is broken, both sides take writes, and later only the last write of each key stays. With the option witness, only one side serves.'
  }

  #beginReunion(): Reunion {
    const isSyncing = (): boolean => this.#deps.replicator.syncing > 0
    this.#whenSettled(SETTLE_MS, isSyncing, () => this.#reportReunion())
    return { members: 0, writes: new Set(), caches: new Set() }
  }

  #reportReunion(): void {
    const { throttledLog, membership } = this.#deps
    const { members, writes, caches } = this.#reunion as Reunion
    this.#reunion = undefined
    const isAwaited = [...this.#missing].some(id => membership.view.get(id)?.status === 'alive')
    if (!this.#isServing || (writes.size === 0 && !isAwaited)) return
    this.#missing = new Set()
    const count = writes.size < WRITES_MAX ? writes.size : `${WRITES_MAX} or more`
    const cost =
      writes.size === 0
        ? 'None of its keys was written on both sides, so no write to them is lost.'
        : `Both sides had written ${count} of its keys, in ${listOf([...caches])}. Only the last write of each is left. The option merge of a cache keeps something of both.`
    throttledLog.warn(
      { err: 'members back', type: 'split', code: 'CACHEMESH_MEMBERS_BACK' },
      `this process reaches ${countOf(members)} again. ${cost}`
    )
  }
}

function withKeys(records: readonly MemberRecord[]): MemberRecord[] {
  return records.filter(({ weight }) => weight > 0)
}

export function countOf(members: number): string {
  return members === 1 ? '1 member' : `${members} members`
}
