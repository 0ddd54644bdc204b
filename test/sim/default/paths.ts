/**
 * Records which members can reach each other, and since when. So checkers know which values a read had to find, and
 * when members were split. Several small faults together may be a split too.
 */
import type { Cluster } from '../../../lib/testing.ts'
import type { Period } from './losses.ts'

/** The groups of members that can reach each other, from `fromMs` on. */
interface Reachability {
  readonly fromMs: number
  readonly live: string
  /** The members that each live member can reach, as text and as a map. */
  readonly reached: string
  readonly reachedBy: ReadonlyMap<number, readonly number[]>
  /** All members reach each other, or there are two groups without a path between them. */
  readonly isClean: boolean
  readonly isWhole: boolean
}

export class Paths {
  readonly #cluster: () => Cluster
  readonly #isWaiting: (index: number) => boolean
  readonly #brokenAtMs = new Map<string, number>()
  readonly #splits: Period[] = []
  readonly #reachabilities: Reachability[] = []
  /** How many live members each running one could not reach, at each sample with any. */
  readonly #unreachable = new Map<number, { readonly atMs: number; readonly count: number }[]>()
  /** When each member last reached each other one, directly or through a third one. */
  readonly #reachedMs = new Map<number, Map<number, number>>()

  /** `isWaiting`: the member waits for the CPU or for a full link. No path to it is open, as if it were paused. */
  constructor(cluster: () => Cluster, isWaiting = (_index: number): boolean => false) {
    this.#cluster = cluster
    this.#isWaiting = isWaiting
  }

  /** Must be called often, and after each death of a member. */
  sample(): void {
    const { meshes, now } = this.#cluster()
    for (const [one] of meshes.entries())
      for (const [other] of meshes.entries())
        if (!this.#isOpen(one, other)) this.#brokenAtMs.set(`${one} ${other}`, now)
    this.noteReached()
    const reachability = this.#reachabilityNow()
    if (reachability.reached !== this.#reachabilities.at(-1)?.reached) this.#reachabilities.push(reachability)
    this.#noteUnreachable(reachability)
    const last = this.#splits.at(-1)
    const isOpen = last?.toMs === Number.POSITIVE_INFINITY
    if (this.#isSplit() && !isOpen) this.#splits.push({ fromMs: now, toMs: Number.POSITIVE_INFINITY })
    else if (last !== undefined && isOpen && !this.#isSplit()) last.toMs = now
  }

  #noteUnreachable({ fromMs, reachedBy }: Reachability): void {
    for (const [one, reached] of reachedBy) {
      const count = reachedBy.size - reached.length
      if (count > 0 && this.#cluster().canReach(one, one))
        this.#unreachable.getOrInsert(one, []).push({ atMs: fromMs, count })
    }
  }

  /** Records only who reaches whom at this moment. */
  noteReached(): void {
    for (const one of this.#cluster().meshes.keys()) this.#lastReachedBy(one)
  }

  /**
   * Infinity while the two cannot reach each other, or one of them is not ready. If both are the same member, the
   * result tells since when it has been ready.
   */
  openSinceMs(one: number, other: number): number {
    if (!this.#isOpen(one, other)) return Number.POSITIVE_INFINITY
    return this.#brokenAtMs.get(`${one} ${other}`) ?? 0
  }

  /** Since then, the member has reached so many members, itself included. It may never have reached them at one time. */
  lastWithMs(one: number, members: number): number {
    const latestFirst = [...this.#lastReachedBy(one).values()].sort((a, b) => b - a)
    return latestFirst[members - 1] ?? 0
  }

  /** Since then, no member has been within reach of both of these, so they are on two sides. */
  apartSinceMs(one: number, other: number): number {
    const ofOther = this.#lastReachedBy(other)
    return Math.max(0, ...[...this.#lastReachedBy(one)].map(([third, ms]) => Math.min(ms, ofOther.get(third) ?? 0)))
  }

  /** The members that this one has reached after that time, itself included. */
  sideOf(one: number, sinceMs: number): number[] {
    return [...this.#lastReachedBy(one)].filter(([, ms]) => ms > sinceMs).map(([other]) => other)
  }

  #lastReachedBy(one: number): ReadonlyMap<number, number> {
    const reachedMs = this.#reachedMs.get(one) ?? new Map<number, number>()
    for (const other of this.#reachedFrom(one)) reachedMs.set(other, this.#cluster().now)
    this.#reachedMs.set(one, reachedMs)
    return reachedMs
  }

  /** Times in which some running members could not reach the others, not even through a third one. */
  get splits(): readonly Period[] {
    return this.#splits
  }

  /** True if there was at most one split since then, and no member joined, left or changed its side. */
  wasOneCleanSplit(sinceMs: number): boolean {
    const before = this.#reachabilities.findLastIndex(({ fromMs }) => fromMs <= sinceMs)
    const since = this.#reachabilities.slice(Math.max(0, before))
    const isSame = since.every(({ isClean, live }) => isClean && live === since[0]?.live)
    return isSame && since.filter(({ isWhole }) => !isWhole).length <= 1
  }

  /** True if all live members reached each other directly during that time. */
  wasWhole(fromMs: number, toMs: number): boolean {
    const before = this.#reachabilities.findLastIndex(reachability => reachability.fromMs <= fromMs)
    return this.#reachabilities.slice(Math.max(0, before)).every(each => each.isWhole || each.fromMs > toMs)
  }

  /** The most live members to which this one had no direct path at once, while it was running in that time. */
  mostUnreachable(one: number, fromMs: number, toMs: number): number {
    const samples = this.#unreachable.get(one) ?? []
    return Math.max(0, ...samples.filter(({ atMs }) => fromMs <= atMs && atMs <= toMs).map(({ count }) => count))
  }

  /** True if the two had a direct path at that time. */
  couldReach(one: number, other: number, atMs: number): boolean {
    const reachability = this.#reachabilities.findLast(({ fromMs }) => fromMs <= atMs)
    return reachability?.reachedBy.get(one)?.includes(other) === true
  }

  #isOpen(one: number, other: number): boolean {
    const isReady = [one, other].every(index => this.#cluster().meshes[index]?.state === 'ready')
    return isReady && this.#cluster().canReach(one, other) && ![one, other].some(this.#isWaiting)
  }

  #reachabilityNow(): Reachability {
    const { now } = this.#cluster()
    // A paused member is a group of its own.
    const canReach = (one: number, other: number): boolean => one === other || this.#cluster().canReach(one, other)
    const live = [...this.#cluster().meshes.keys()].filter(one => this.#cluster().isAlive(one))
    const reached = live.map(one => live.filter(other => canReach(one, other)))
    const groups = new Map(reached.map(group => [group.join(), group.length]))
    const counted = [...groups.values()].reduce((sum, length) => sum + length, 0)
    return {
      fromMs: now,
      live: live.join(),
      reached: reached.join(' '),
      reachedBy: new Map(live.map((one, i) => [one, reached[i] as number[]])),
      // A member in two groups is counted twice.
      isClean: counted === live.length && groups.size <= 2,
      isWhole: groups.size <= 1
    }
  }

  #isSplit(): boolean {
    const running = [...this.#cluster().meshes.keys()].filter(one => this.#cluster().canReach(one, one))
    return running[0] !== undefined && this.#reachedFrom(running[0]).size < running.length
  }

  /** All members that this one reaches, also through others. */
  #reachedFrom(one: number): ReadonlySet<number> {
    const reached = new Set([one])
    for (const a of reached)
      for (const b of this.#cluster().meshes.keys()) if (this.#cluster().canReach(a, b)) reached.add(b)
    return reached
  }
}
