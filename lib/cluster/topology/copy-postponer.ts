/**
 * Keeps newcomers out of the next table of a busy member, until one of them requests its copies (replication.md P11).
 *
 * A primary normally begins to replicate to a newcomer as soon as it sees it. Starting that for a thousand partitions
 * takes about 50 ms of CPU time, before a single record is sent. At 90 % of a limit of 250m, this is all the spare time
 * of two seconds, and it falls due just before the newcomer takes any requests.
 *
 * The decision is local, so it does not have to wait for that of the newcomer (`join-pacer.ts`). An ordinary newcomer
 * sends `prepare` as soon as it has joined, and one that serves first does so 20 s later.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import type { Membership } from '../membership/membership.ts'
import { changesBetween, isGivingUpWeight, isPresentIn, type View } from '../membership/view.ts'

const NOBODY: ReadonlySet<PeerId> = new Set()

export class CopyPostponer {
  /** Notifies of a change of `postponed` that does not come with a new view. */
  readonly resumed = new Signal<undefined>()
  /** Each change replaces this set. */
  postponed = NOBODY
  readonly #membership: Pick<Membership, 'self' | 'viewChanged' | 'workload'>

  constructor(membership: Pick<Membership, 'self' | 'viewChanged' | 'workload'>) {
    this.#membership = membership
    membership.viewChanged.on(({ before, after }) => {
      this.postponed = this.#postponedAfter(before, after)
    })
  }

  /** Includes all newcomers at once, because each further one would change the copies that the others need. */
  copiesRequested(): void {
    if (this.postponed.size === 0) return
    this.postponed = NOBODY
    this.resumed.emit(undefined)
  }

  #postponedAfter(before: View, after: View): ReadonlySet<PeerId> {
    const { self, workload } = this.#membership
    // If keys move anyway, they should move only once, and a member that leaves needs its successors.
    if (self.weight === 0 || before.hash !== after.hash || after.present().some(isGivingUpWeight)) return NOBODY
    const arrived = changesBetween(before, after).joined.filter(({ weight, nextWeight }) => nextWeight > weight)
    const added = arrived.length > 0 && workload.isBusy ? arrived.map(({ id }) => id) : []
    return new Set([...this.postponed, ...added].filter(id => isPresentIn(after, id)))
  }
}
