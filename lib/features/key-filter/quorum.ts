/**
 * Decides when a filter may deny keys, and when an added key is safe. Lost members make that difficult. One may have
 * crashed, or may go on behind a split, and nothing shows which:
 *
 *   here ─ says that it leaves ─▶ departed
 *     └─── is declared dead ────▶ lost ─ GRACE_MS later ─▶ departed; if it is alive, it has noticed the split too
 *
 * So no member denies a key for `GRACE_MS` after losing a member (loads.md F10). After that,
 * the majority goes on without the lost ones. The minority denies nothing and confirms no `add`, until the others are
 * back. If both halves are equal, the one with the lowest id is the majority. Otherwise every crash in a mesh of two
 * would switch the filter off, and not just half of them. A process that has certainly exited counts for no side, and
 * nobody waits for it. Otherwise a crash loop would switch the filter off.
 *
 * A newcomer may bring a whole mesh with it, whose members know ids that are unknown here. For `JOIN_MS` no member
 * denies a key, while both sides exchange their records.
 *
 * Not promised: that this holds if a member needs more than `GRACE_MS` to notice a split. The same goes for members
 * that change sides before all are back: each side may then count as the majority.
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
  readonly #heardAtMs: (id: PeerId) => number
  #present: ReadonlySet<PeerId> = new Set()
  /** When each member was lost. */
  readonly #lost = new Map<PeerId, number>()
  #joinedAtMs = Number.NEGATIVE_INFINITY

  /** `heardAtMs`: the time of the last frame of a silent member. Infinity for one that answers. */
  constructor(hasEnded: (id: PeerId) => boolean, heardAtMs: (id: PeerId) => number) {
    this.#hasEnded = hasEnded
    this.#heardAtMs = heardAtMs
  }

  /** The members that were lost, and may go on behind a split. */
  lost(nowMs: number): readonly PeerId[] {
    this.#forget(nowMs)
    return [...this.#lost.keys()]
  }

  /** `statusOf` tells how a member has left the view. */
  update(dataMembers: readonly Listed[], statusOf: (id: PeerId) => Listed['status'] | undefined, nowMs: number): void {
    this.#forget(nowMs)
    const before = this.#present
    this.#present = new Set(dataMembers.map(({ id }) => id))
    // The others are not lost: they have said that they leave, or have weight 0 now.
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

  /** A member that joins during a split hears from the others which members they have lost. */
  addLost(ids: readonly PeerId[], nowMs: number): void {
    for (const id of ids)
      if (!this.#present.has(id) && this.#lost.size < LOST_MAX && !this.#hasEnded(id)) this.#lost.set(id, nowMs)
  }

  /** No member that may be alive is missing, so every member will hear of a change. */
  isComplete(nowMs: number): boolean {
    this.#forget(nowMs)
    return this.#lost.size === 0
  }

  /** It runs before each change too. A restarted process has a new id, so losses that are days apart would add up. */
  #forget(nowMs: number): void {
    if (this.#lost.size === 0) return
    // A stall may come between two deaths of one split. This member would take itself for the majority after each of them.
    const heardAllMs = Math.min(nowMs, ...[...this.#present].map(this.#heardAtMs))
    let wasLostLately = false
    for (const [id, atMs] of this.#lost) {
      if (this.#hasEnded(id)) this.#lost.delete(id)
      else if (heardAllMs - atMs < GRACE_MS) wasLostLately = true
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
