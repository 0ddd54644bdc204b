/**
 * Decides when a filter may deny keys, and when an added key is safe. The difficulty is a lost member, which may have
 * crashed or may still be running behind a split. The two cases look the same:
 *
 *   here ─ announces its leave ─▶ departed
 *     └─── is declared dead ────▶ lost ─ GRACE_MS later ─▶ departed; if it is alive, it has noticed the split too
 *
 * No member denies a key for `GRACE_MS` after it has lost a member (loads.md F10). After that, the majority continues
 * without the lost ones. The minority denies nothing and confirms no `add` until the others are back.
 *
 * With a witness, the majority is the side that serves. Otherwise this class counts the members. Of two equal
 * halves, the one with the lowest id wins, or every crash in a mesh of two would switch the filter off. A process that
 * has ended counts for neither side, and nobody waits for it, so that a crash loop does not switch the filter off.
 *
 * `RecentLosses` cannot replace this list. Without a witness it forgets a loss after a minute, on both sides of a split.
 *
 * A newcomer may bring a whole mesh with it, whose members know ids that are unknown here. For `JOIN_MS` no member
 * denies a key, while both sides exchange their records.
 *
 * Limits without a witness: each side may count as the majority if a member needs more than `GRACE_MS` to notice
 * a split, if members change sides before all are back, or if the minority replaces all its processes twice.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import type { MemberRecord } from '../../cluster/membership/view.ts'
import { LOST_MAX } from '../../cluster/rpc/origin-messages.ts'

/** Within this time, a member that cannot be reached has left every view. */
export const GRACE_MS = 5_000
const JOIN_MS = 1_000

type Listed = Pick<MemberRecord, 'id' | 'status'>

export interface FilterQuorumDeps {
  readonly hasEnded: (id: PeerId) => boolean
  /** The time of the last frame of a silent member. Infinity for one that answers. */
  readonly lastReceivedAtMs: (id: PeerId) => number
  /** Undefined without a witness. */
  readonly isMajorityByWitness: () => boolean | undefined
}

interface Loss {
  readonly atMs: number
  /** This member knows of it only from another one. */
  readonly isReported: boolean
}

export class FilterQuorum {
  readonly #deps: FilterQuorumDeps
  #present: ReadonlySet<PeerId> = new Set()
  readonly #lost = new Map<PeerId, Loss>()
  #joinedAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: FilterQuorumDeps) {
    this.#deps = deps
  }

  /**
   * The members that this one has lost itself, and that may still be running behind a split. Reported losses are not
   * passed on, because they would outlive every deploy.
   */
  lossesToReport(nowMs: number): readonly PeerId[] {
    this.#forget(nowMs)
    return [...this.#lost].flatMap(([id, { isReported }]) => (isReported ? [] : [id]))
  }

  /** `statusOf` returns the status with which a member has left the view. */
  update(dataMembers: readonly Listed[], statusOf: (id: PeerId) => Listed['status'] | undefined, nowMs: number): void {
    this.#forget(nowMs)
    const before = this.#present
    this.#present = new Set(dataMembers.map(({ id }) => id))
    // Only dead members are lost. The others have announced that they leave, or now have weight 0.
    for (const id of before) if (statusOf(id) === 'dead') this.#add(id, { atMs: nowMs, isReported: false })
    for (const id of this.#present) {
      // A restarted member is here too, and the process before it is certainly dead.
      this.#lost.delete(id)
      if (!before.has(id)) this.#joinedAtMs = nowMs
    }
  }

  /** A member that joins during a split learns from the others who was lost. */
  addReported(ids: readonly PeerId[], nowMs: number): void {
    for (const id of ids) this.#add(id, { atMs: nowMs, isReported: true })
  }

  /** A known loss keeps its time, or each new link would restart the grace period. */
  #add(id: PeerId, loss: Loss): void {
    if (!this.#present.has(id) && this.#lost.size < LOST_MAX && !this.#deps.hasEnded(id))
      this.#lost.getOrInsert(id, loss)
  }

  /** Whether no member that may be alive is missing, so that a change reaches every member. */
  isComplete(nowMs: number): boolean {
    this.#forget(nowMs)
    return this.#lost.size === 0
  }

  /**
   * Forgets lost members that no longer count. It also runs before each update, because a restarted process has a new
   * id, so that losses that are days apart would otherwise add up.
   */
  #forget(nowMs: number): void {
    if (this.#lost.size === 0) return
    const { hasEnded, lastReceivedAtMs, isMajorityByWitness } = this.#deps
    for (const id of this.#lost.keys()) if (hasEnded(id)) this.#lost.delete(id)
    if (!(isMajorityByWitness() ?? this.#isMajority())) return
    // The grace period counts only while all present members answer. Otherwise, with a stall between two deaths of one
    // split, this member would consider itself the majority after each of them.
    const allAnsweredAtMs = Math.min(nowMs, ...[...this.#present].map(lastReceivedAtMs))
    for (const [id, { atMs }] of this.#lost) if (allAnsweredAtMs - atMs >= GRACE_MS) this.#lost.delete(id)
  }

  mayDeny(nowMs: number): boolean {
    return this.isComplete(nowMs) && nowMs - this.#joinedAtMs >= JOIN_MS
  }

  #isMajority(): boolean {
    const present = this.#present.size
    const lost = this.#lost.size
    if (present !== lost) return present > lost
    return lowest(this.#present) < lowest(this.#lost.keys())
  }
}

function lowest(ids: Iterable<PeerId>): PeerId {
  return [...ids].sort()[0] ?? ''
}
