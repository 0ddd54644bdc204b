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
 * If both halves are equal, the one with the lowest id is the majority. Otherwise every crash in a mesh of two would
 * switch the filter off, rather than half of them. A process that has certainly exited counts for neither side, and
 * nobody waits for it, so that a crash loop does not switch the filter off.
 *
 * A newcomer may bring a whole mesh with it, whose members know ids that are unknown here. For `JOIN_MS` no member
 * denies a key, while both sides exchange their records.
 *
 * Limits: this fails if a member needs more than `GRACE_MS` to notice a split, or if members change sides before all
 * are back. Each side may then count as the majority.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import type { MemberRecord } from '../../cluster/membership/view.ts'
import { LOST_MAX } from '../../cluster/rpc/origin-messages.ts'

/** Within this time, a member that cannot be reached has left every view. */
export const GRACE_MS = 5_000
const JOIN_MS = 1_000

type Listed = Pick<MemberRecord, 'id' | 'status'>

export class FilterQuorum {
  readonly #hasEnded: (id: PeerId) => boolean
  readonly #lastReceivedAtMs: (id: PeerId) => number
  #present: ReadonlySet<PeerId> = new Set()
  /** When each member was lost. */
  readonly #lost = new Map<PeerId, number>()
  #joinedAtMs = Number.NEGATIVE_INFINITY

  /** `lastReceivedAtMs`: the time of the last frame of a silent member. Infinity for one that answers. */
  constructor(hasEnded: (id: PeerId) => boolean, lastReceivedAtMs: (id: PeerId) => number) {
    this.#hasEnded = hasEnded
    this.#lastReceivedAtMs = lastReceivedAtMs
  }

  /** The members that were lost, and may still be running behind a split. */
  lost(nowMs: number): readonly PeerId[] {
    this.#forget(nowMs)
    return [...this.#lost.keys()]
  }

  /** `statusOf` returns the status with which a member has left the view. */
  update(dataMembers: readonly Listed[], statusOf: (id: PeerId) => Listed['status'] | undefined, nowMs: number): void {
    this.#forget(nowMs)
    const before = this.#present
    this.#present = new Set(dataMembers.map(({ id }) => id))
    // Only dead members are lost. The others have announced that they leave, or now have weight 0.
    this.addLost(
      [...before].filter(id => statusOf(id) === 'dead'),
      nowMs
    )
    for (const id of this.#present) {
      // A restarted member is here too, and the process before it is certainly dead.
      this.#lost.delete(id)
      if (!before.has(id)) this.#joinedAtMs = nowMs
    }
  }

  /** Also called with the lists of other members, from which one that joins during a split learns who was lost. */
  addLost(ids: readonly PeerId[], nowMs: number): void {
    for (const id of ids)
      if (!this.#present.has(id) && this.#lost.size < LOST_MAX && !this.#hasEnded(id)) this.#lost.set(id, nowMs)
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
    // The grace period counts only while all present members answer. Otherwise, with a stall between two deaths of one
    // split, this member would consider itself the majority after each of them.
    const allAnsweredAtMs = Math.min(nowMs, ...[...this.#present].map(this.#lastReceivedAtMs))
    let wasLostLately = false
    for (const [id, atMs] of this.#lost) {
      if (this.#hasEnded(id)) this.#lost.delete(id)
      else if (allAnsweredAtMs - atMs < GRACE_MS) wasLostLately = true
    }
    if (this.#lost.size > 0 && !wasLostLately && this.#isMajority()) this.#lost.clear()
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
