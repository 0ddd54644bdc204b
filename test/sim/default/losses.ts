/**
 * Records the faults of a run, so that checkers know which records may be lost. It knows nothing of the mesh itself.
 *
 * The mesh is *in sync* when its view has been stable for `IN_SYNC_AFTER_MS`. By then all records have moved, all
 * backups exist, and all members share one clock. A *separation* is a time in which members are cut off, paused or
 * slow.
 *
 * Between two moments in sync, a record with k acknowledged backups outlives the loss of any k members, also during a
 * separation. The rule is lenient: it excuses more than it must, and never less.
 */

export const IN_SYNC_AFTER_MS = 3_000
/** While the mesh is in sync, all backups and clocks hear of a change within this time. */
const SPREAD_MS = 1_000

export interface Period {
  readonly fromMs: number
  toMs: number
}

interface InSyncPeriod extends Period {
  /** The number of live members, which limits the number of replicas. */
  readonly liveCount: number
}

interface Loss {
  readonly atMs: number
  /** More than one if their machine lost its power. */
  readonly members: number
  /** The number of machines before the loss, or of zones if there are several. */
  readonly hosts: number
}

interface Separation extends Period {
  /** The members of the larger side. Undefined if no side is larger, or if more has happened since. */
  largerSide: ReadonlySet<number> | undefined
}

/** A member was paused. */
export interface Hang extends Period {
  readonly member: number
  readonly withClocks: boolean
  /** In its own table, when the pause began. */
  readonly wasReplicaOf: (call: { readonly cache: string; readonly key: string; readonly backups?: number }) => boolean
}

interface Start {
  readonly atMs: number
  readonly hasRestoredFiles: () => boolean
}

export class Losses {
  readonly #losses: Loss[] = []
  readonly #leaves: { readonly atMs: number; readonly remaining: number }[] = []
  readonly #separations: Separation[] = []
  readonly #inSyncPeriods: InSyncPeriod[] = []
  readonly #overloads: (Period & { readonly member: number })[] = []
  readonly #hangs: Hang[] = []
  /** A new process has a wall clock of its own. */
  readonly #starts: Start[] = []

  /** Must be called often. `stableSinceMs` is Infinity while the view is not stable. */
  sample(nowMs: number, stableSinceMs: number, liveCount: number): void {
    if (nowMs - stableSinceMs < IN_SYNC_AFTER_MS) return
    const last = this.#inSyncPeriods.at(-1)
    // After a disturbance, a new period begins.
    if (last !== undefined && last.toMs >= stableSinceMs) last.toMs = nowMs
    else
      this.#inSyncPeriods.push({
        fromMs: Math.max(stableSinceMs + IN_SYNC_AFTER_MS, last?.toMs ?? 0),
        toMs: nowMs,
        liveCount
      })
  }

  /** A member has crashed, or has left without a complete handoff. */
  memberLost(nowMs: number): void {
    this.hostLost(nowMs, 1, Number.POSITIVE_INFINITY)
  }

  /** All members of a machine are lost. */
  hostLost(atMs: number, members: number, hosts: number): void {
    this.#losses.push({ atMs, members, hosts })
    this.#forgetLargerSide()
  }

  /** A member has left after a complete handoff. Fewer members may remain than there were replicas. */
  memberLeft(nowMs: number, remaining: number): void {
    this.#leaves.push({ atMs: nowMs, remaining })
  }

  memberStarted(atMs: number, hasRestoredFiles = (): boolean => false): void {
    this.#starts.push({ atMs, hasRestoredFiles })
    this.#forgetLargerSide()
  }

  /** Members are cut off, paused or slow from now on. */
  separationBegan(nowMs: number, largerSide?: ReadonlySet<number>): void {
    if (this.isSeparated) this.#forgetLargerSide()
    else this.#separations.push({ fromMs: nowMs, toMs: Number.POSITIVE_INFINITY, largerSide })
  }

  /** A member has turns of 150 ms or more from now on, until the separation ends. */
  overloadBegan(nowMs: number, member: number): void {
    this.#overloads.push({ member, fromMs: nowMs, toMs: Number.POSITIVE_INFINITY })
  }

  /** Without `member`, any member counts. */
  wasOverloaded(fromMs: number, toMs: number, member?: number): boolean {
    return this.#overloads.some(
      overload => overload.toMs >= fromMs && overload.fromMs <= toMs && overload.member === (member ?? overload.member)
    )
  }

  get hangs(): readonly Hang[] {
    return this.#hangs
  }

  hangBegan(hang: Omit<Hang, 'toMs'>): void {
    this.#hangs.push({ ...hang, toMs: Number.POSITIVE_INFINITY })
  }

  hangEnded(nowMs: number, member: number): void {
    for (const hang of this.#hangs) if (hang.member === member) hang.toMs = Math.min(hang.toMs, nowMs)
  }

  separationEnded(nowMs: number): void {
    for (const overload of this.#overloads) overload.toMs = Math.min(overload.toMs, nowMs)
    const last = this.#separations.at(-1)
    if (last !== undefined && this.isSeparated) last.toMs = nowMs
  }

  /** Separations in this time that lasted longer than `longMs`. */
  longSeparations(fromMs: number, toMs: number, longMs: number): readonly Separation[] {
    const overlapping = this.#separations.filter(separation => separation.toMs >= fromMs && separation.fromMs <= toMs)
    return overlapping.filter(separation => Math.min(separation.toMs, toMs) - separation.fromMs > longMs)
  }

  get isSeparated(): boolean {
    return this.#separations.at(-1)?.toMs === Number.POSITIVE_INFINITY
  }

  /** True if the mesh was in sync at any moment in this time. */
  wasInSync(fromMs: number, toMs: number): boolean {
    return this.#inSyncPeriods.some(period => period.toMs >= fromMs && period.fromMs <= toMs)
  }

  wasSeparated(fromMs: number, toMs: number): boolean {
    return this.#separations.some(separation => separation.toMs >= fromMs && separation.fromMs <= toMs)
  }

  wasMemberLost(fromMs: number, toMs: number): boolean {
    return this.#losses.some(({ atMs }) => atMs >= fromMs && atMs <= toMs)
  }

  /** The number of members that were lost or have left in that time. */
  goneCount(fromMs: number, toMs: number): number {
    const isWithin = ({ atMs }: { readonly atMs: number }): boolean => fromMs <= atMs && atMs <= toMs
    const lost = this.#losses.filter(isWithin).reduce((sum, { members }) => sum + members, 0)
    return lost + this.#leaves.filter(isWithin).length
  }

  /** True if a machine lost its power between the last moment in sync before `fromMs`, and `toMs`. */
  wasMachineLostSinceInSync(fromMs: number, toMs: number): boolean {
    const [inSyncMs] = this.#lastInSyncBefore(fromMs)
    return this.#losses.some(({ atMs, hosts }) => Number.isFinite(hosts) && atMs >= inSyncMs && atMs <= toMs)
  }

  /** True if a process that started after the last moment in sync before `ms` has restored its files. */
  wereFilesRestoredSinceInSync(ms: number): boolean {
    const [inSyncMs] = this.#lastInSyncBefore(ms)
    return this.#starts.some(({ atMs, hasRestoredFiles }) => atMs >= inSyncMs && hasRestoredFiles())
  }

  /**
   * True if all replicas of a change may be lost at `untilMs`. When it was acknowledged, the primary and `acked` of its
   * `backups` had it. `sinceMs` is the begin of the call, because the reply may arrive after all replicas are lost.
   */
  mayHaveLost({ sinceMs, untilMs, acked, backups }: AckedChange): boolean {
    let windowMs = sinceMs
    let allowed = acked
    let lost = 0
    for (const { atMs, members, hosts } of this.#losses) {
      if (atMs < sinceMs || atMs > untilMs) continue
      const [inSyncMs, liveCount] = this.#lastInSyncBefore(atMs)
      if (inSyncMs > windowMs + SPREAD_MS) [windowMs, allowed, lost] = [inSyncMs, Math.min(backups, liveCount - 1), 0]
      const remaining = this.#leaves
        .filter(leave => leave.atMs > windowMs && leave.atMs < atMs)
        .map(leave => leave.remaining)
      // Replicas are on different machines if there are enough machines, and all of them have their share.
      const hasNewcomer = this.#starts.some(start => start.atMs > inSyncMs - SPREAD_MS && start.atMs < atMs)
      const isSpread = hosts > backups && !hasNewcomer && !this.wasSeparated(inSyncMs, atMs)
      lost += isSpread ? 1 : members
      if (lost > Math.min(allowed, ...remaining.map(liveCount => liveCount - 1))) return true
    }
    return false
  }

  /**
   * True if the second of two changes surely has the higher version, wherever they were made. The mesh must have been
   * in sync between them. After that, there may have been a new member or a separation, but not both.
   */
  isOrdered(firstEndedMs: number, secondBeganMs: number): boolean {
    const [inSyncMs] = this.#lastInSyncBefore(secondBeganMs)
    if (inSyncMs < firstEndedMs + SPREAD_MS) return false
    const started = this.#starts.filter(({ atMs }) => atMs > inSyncMs && atMs < secondBeganMs)
    return started.length === 0 || !this.wasSeparated(inSyncMs, secondBeganMs)
  }

  #forgetLargerSide(): void {
    const last = this.#separations.at(-1)
    if (last !== undefined && this.isSeparated) last.largerSide = undefined
  }

  /** The last moment in sync, and the number of live members at that time. */
  #lastInSyncBefore(ms: number): readonly [number, number] {
    const period = this.#inSyncPeriods.findLast(({ fromMs }) => fromMs <= ms)
    return period === undefined ? [Number.NEGATIVE_INFINITY, 0] : [Math.min(period.toMs, ms), period.liveCount]
  }
}

export interface AckedChange {
  readonly sinceMs: number
  readonly untilMs: number
  /** The number of backups that had the change when it was acknowledged. */
  readonly acked: number
  readonly backups: number
}
