/**
 * Decides in which order a newcomer takes requests and keys (replication.md P11).
 *
 *   usually       copies ─▶ takeover ─▶ refill ─▶ serve
 *   busy mesh     the most popular values ─▶ serve ─▶ slow copies ─▶ takeover ─▶ slow revalidation and refill
 *
 * A new process has CPU time to spare before it serves, so the first order is the cheaper one. But an autoscaler adds
 * processes when the others are busy, and sending keys would overload those before the newcomer has taken any request
 * off them. So each member says in its hello whether it is busy (`workload/busy-detector.ts`), and the newcomer *serves
 * first* if at least half of the data members are. It announces that in its record, as `joinsSlowly`.
 *
 * Only the pace differs. The newcomer is in the next table like any other, so a member that leaves treats it as a
 * successor, and no guarantee depends on the decision.
 */
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { Waiters } from '../../base/waiters.ts'
import type { Membership } from '../membership/membership.ts'
import { changesBetween, type MemberRecord, type View } from '../membership/view.ts'
import type { Runtime } from '../rpc/runtime.ts'

/** By then a newcomer has taken its share of the requests, and V8 has compiled the code that they run. */
const SERVE_FIRST_MS = 20_000
/** The limit of that wait while further newcomers keep extending it. */
const SERVE_FIRST_MS_MAX = 60_000
/** After the takeover, the revalidations and refills that it causes stay slow for this long. */
const AFTERMATH_MS = 60_000

export interface JoinPacerDeps extends Pick<Runtime, 'clock' | 'log'> {
  readonly membership: Pick<Membership, 'self' | 'view' | 'viewChanged' | 'joinSlowly'>
}

export class JoinPacer {
  /** True from the decision until the takeover. It may change with each hello until this member has joined. */
  servesFirst = false
  readonly #deps: JoinPacerDeps
  /** The peers whose hello said that they are busy. Undefined once this member has joined. */
  #busyPeers: Set<PeerId> | undefined = new Set()
  #joinsSlowly = false
  #takeoverAtMs = 0
  readonly #waiters = new Waiters()
  #cancelAftermath: Cancel | undefined

  constructor(deps: JoinPacerDeps) {
    this.#deps = deps
    deps.membership.viewChanged.on(({ before, after }) => this.#viewChanged(before, after))
  }

  /**
   * True if background work may be slow, in any member: somebody joins slowly, and nobody else is waiting to join or to
   * leave. Those would have to wait for the copies to the slow newcomer too.
   */
  get isPaceSlow(): boolean {
    const members = this.#deps.membership.view.present()
    const isInAHurry = ({ weight, nextWeight, joinsSlowly }: MemberRecord): boolean =>
      weight !== nextWeight && !joinsSlowly
    return members.some(({ joinsSlowly }) => joinsSlowly) && !members.some(isInAHurry)
  }

  /** The decision cannot wait for the end of the join, because the primaries begin to copy before that. */
  helloReceived(peer: PeerId, isBusy: boolean): void {
    if (isBusy) this.#busyPeers?.add(peer)
    this.#decide()
  }

  /** This member knows all data members, so the decision is final. */
  joined(): void {
    const { clock, log } = this.#deps
    this.#decide()
    this.#busyPeers = undefined
    this.#takeoverAtMs = clock.monotonic() + SERVE_FIRST_MS
    if (this.servesFirst) log.info({}, 'the other members are busy, so this one serves first, and takes its keys later')
  }

  /** Resolves when this member has served first for long enough, or is needed. */
  async whenTakeoverIsDue(): Promise<void> {
    const { clock } = this.#deps
    const latestMs = clock.monotonic() + SERVE_FIRST_MS_MAX
    const leftMs = (): number => Math.min(this.#takeoverAtMs, latestMs) - clock.monotonic()
    while (this.servesFirst && leftMs() > 0) await this.#waiters.next(clock, leftMs())
  }

  /** This member has taken its weight, if it has any. */
  tookOver(): void {
    if (!this.servesFirst) return
    this.servesFirst = false
    this.#cancelAftermath = this.#deps.clock.after(AFTERMATH_MS, () => this.#setServesFirst(false))
  }

  stop(): void {
    this.#cancelAftermath?.()
    this.servesFirst = false
    this.#waiters.wakeAll()
  }

  #viewChanged(before: View, after: View): void {
    if (this.#busyPeers !== undefined) return this.#decide()
    if (!this.servesFirst) return
    const hasLostKeys = changesBetween(before, after).departed.some(({ weight }) => weight > 0)
    if (hasLostKeys || after.present().some(isLeaving)) this.#setServesFirst(false)
    // Another slow newcomer shows that the mesh is still busy, and has no CPU time for a takeover yet.
    else if (after.present().some(({ id, joinsSlowly }) => joinsSlowly && before.get(id)?.joinsSlowly !== true))
      this.#takeoverAtMs = this.#deps.clock.monotonic() + SERVE_FIRST_MS
  }

  /**
   * While a member is leaving, the newcomer is its replacement and no relief. It must take the keys now, and its wait
   * for them is what paces a deploy.
   */
  #decide(): void {
    if (this.#busyPeers === undefined) return
    const { view } = this.#deps.membership
    this.#setServesFirst(isMeshBusy(view, this.#busyPeers) && !view.present().some(isLeaving))
  }

  #setServesFirst(servesFirst: boolean): void {
    const { clock, membership } = this.#deps
    // A member without weight moves no keys, so nobody else has to slow down.
    const joinsSlowly = servesFirst && membership.self.nextWeight > 0
    this.servesFirst = servesFirst
    this.#waiters.wakeAll()
    if (joinsSlowly === this.#joinsSlowly) return
    this.#joinsSlowly = joinsSlowly
    // The announcement changes the view, and other listeners may not have seen its previous change yet.
    clock.defer(() => membership.joinSlowly(this.#joinsSlowly))
  }
}

function isLeaving({ weight, nextWeight }: MemberRecord): boolean {
  return nextWeight < weight
}

/**
 * Only data members count, because they send the keys. With `thread: true`, the data thread stands for its process: it
 * measures the CPU time of all threads.
 */
function isMeshBusy(view: View, busyPeers: ReadonlySet<PeerId>): boolean {
  const busyCount = view.dataMembers().filter(({ id }) => busyPeers.has(id)).length
  return busyCount > 0 && busyCount >= view.dataMembers().length / 2
}
