/**
 * Short histories that provoke stale reads (near-cache.md N1 to N4). `lease-calls.ts` makes the calls, and
 * `checkers/fresh-reads.ts` judges each read. A history has at most one fault:
 *
 * - None. No read is stale, no call fails, no write waits for a lease, and near copies answer many reads.
 *   That also holds while members block (`blocks.ts`) and links are slow (`slow-links.ts`), except that a write waits.
 * - A member without keys fails. The same holds, also for its own reads. If it is frozen, writes wait for one lease, once.
 *   If its thread confirms for it, they do not wait at all.
 * - The lanes to a member without keys are full, so it gets no invalidations. No read is stale, but writes wait or fail.
 * - Keys move as planned: a member joins and gains its weight, or loses it and leaves, or a rolling deploy replaces all
 *   data members. No read is stale and no call fails, also with blocks and slow links.
 * - The members are busy, so each newcomer serves first and takes its keys later. The same holds. In a deploy, the old
 *   members often leave before that.
 * - Members are overloaded (`overloads.ts`), also while keys move. No read is stale, but writes wait. No call fails,
 *   except a change that meets long turns together with a move or a block (`checkers/overdue-changes.ts`).
 * - A member with keys fails. Only a near copy may lag, by one lease. No read with a loader fails, and a frozen primary
 *   causes no load of a key that has a backup. In a busy mesh, a crash comes while a newcomer serves first.
 */
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { type Cluster, cluster, type MemberOptions } from '../../../lib/testing.ts'
import { pairWithThread } from '../../support/data-thread.ts'
import { refuseInvalidations } from '../../support/full-lane.ts'
import { mesh, times } from '../../support/scenario.ts'
import { READ_LEASE_MS, Violation } from '../checkers/checker.ts'
import { type Circumstances, isOverdueChangeExcused } from '../checkers/overdue-changes.ts'
import { Excuses } from '../excuses.ts'
import { Overloads } from '../faults/overloads.ts'
import { type History, played, type Run } from '../run.ts'
import { Blocks } from './blocks.ts'
import { type CallKnobs, CHANGES, type EndedCall, LeaseCalls } from './lease-calls.ts'
import { SlowLinks } from './slow-links.ts'

/** `suspend`: the machine sleeps, so only the wall clock shows the pause. */
const HOLDER_FAULTS = ['freeze holder', 'suspend holder', 'crash holder', 'deploy holder', 'full lanes'] as const
const PRIMARY_FAULTS = ['freeze primary', 'crash primary', 'lose link'] as const
/** In a `warm join` and a deploy, the member makes no calls while its weight changes. */
const MOVES = ['join', 'warm join', 'leave', 'deploy primary', 'rolling deploy'] as const
type Fault = 'none' | (typeof HOLDER_FAULTS)[number] | (typeof PRIMARY_FAULTS)[number] | (typeof MOVES)[number]
const BUSY_FAULTS: readonly Fault[] = ['join', 'warm join', 'deploy primary', 'rolling deploy', 'crash primary']

/** A member is more patient with the others in its first 5 s, and would ask no backup. */
const FORM_MS = 6_000
/** A member does not count as busy in the first 15 s after the mesh has formed. */
const BECOME_BUSY_MS = 12_000
/** A newcomer in a busy mesh takes its keys after about this time. */
const SERVE_FIRST_MS = 20_000
/** The fault of a holder hits the first member without keys. */
const THREAD_OF_VICTIM = 0
const WAIT_MS_MAX = 10_000
const PAUSE_MS_MAX = 40
const DISTURBED_MS = 3_000
/** Overloads go on for at least this long. */
const OVERLOADS_MS = 12_000
/** A move begins within this time after the first overload, so before or after its member has become a straggler. */
const MOVE_AFTER_OVERLOAD_MS_MAX = 4_000
/** A straggler recovers after 5 s without a hiccup at the latest, and then tells its peers. */
const RECOVERY_MS = 6_000
/** A quarter of the members may be stragglers, so two of them need a mesh of this size. */
const MEMBERS_FOR_TWO_STRAGGLERS = 8
/** The tables of the members differ for some milliseconds after a change of weight, so calls are most frequent then. */
const BURST = { ms: 250, pauseMsMax: 6, changeShare: 0.3 }
/** The time between the steps of a rolling deploy. The holders revalidate their copies meanwhile. */
const DEPLOY_PAUSE_MS_MAX = 1_000
/** A fault lasts for seconds. Fewer calls keep its history cheap. */
const FAULT_PAUSE_MS_MAX = 250
/** A write that waits for no lease takes a few round trips. */
const WRITE_MS_MAX = READ_LEASE_MS / 4
/** While keys move, it may also wait for their transfer. */
const MOVING_WRITE_MS_MAX = READ_LEASE_MS / 2
/** Of the reads that near copies and other members answer. The keys change far more often than in an application. */
const NEAR_SHARE_MIN = 0.25

export interface LeaseKnobs extends CallKnobs {
  readonly fault: Fault
  /** How long a member is frozen, or its lanes are full. After 3 s, the others declare it dead. */
  readonly frozenMs: number
  /**
   * As with `thread: true`: the data members declare no cache and make no call. Each one confirms the invalidations of one
   * member without keys, until either of the two restarts.
   */
  readonly threads: boolean
  /** The share of the steps that change a key. */
  readonly changeShare: number
  readonly delayMsMax: number
  /** The length of a turn in the event loops of half of the members. */
  readonly turnMs: number
  /** The share of broadcasts that are lost. */
  readonly lostGossip: number
  /** Once, nobody calls for about one lease. */
  readonly lull: boolean
  /** Members block for 25 to 500 ms, again and again. Histories in which a member fails have no blocks. */
  readonly blocks: boolean
  /** The blocks last over 60 ms. No seed combines that with slow links, because the two add up to a fault. */
  readonly longBlocks: boolean
  /** Single links are slow for a while, in the same kinds of histories. */
  readonly slowLinks: boolean
  /**
   * Blocks and slow links begin only when a weight changes. Members that meet them all the time become patient, and hedge
   * fewer reads.
   */
  readonly calmUntilMove: boolean
  /** Members have turns of 0.15 to 1 s. As with long blocks, no seed combines that with slow links or with a failure. */
  readonly overloads: boolean
  /** The number of members that are overloaded at a time. */
  readonly overloadedMembers: number
  /** The members use 90 % of a core. Only histories in which a member joins or crashes choose it. */
  readonly busy: boolean
}

export function runLeases(seed: number, { knobs = {} }: { readonly knobs?: Partial<LeaseKnobs> } = {}): Promise<Run> {
  return played(seed, new LeaseHistory(seed, knobs))
}

function chooseKnobs(random: Random, given: Partial<LeaseKnobs>): LeaseKnobs {
  const pick = <const T>(list: readonly T[]): T => list[random.integer(list.length)] as T
  const half = (): boolean => pick([true, false])
  const faults: Fault[] = ['none', 'none', pick(HOLDER_FAULTS), pick(PRIMARY_FAULTS), pick(MOVES), pick(MOVES)]
  const { fault, threads, tinyMemory } = {
    fault: pick(given.overloads ? faults.filter(isHarmless) : faults),
    threads: pick([true, false, false]),
    tinyMemory: pick([true, false, false, false]),
    ...given
  }
  const changes = CHANGES.filter(kind => half() || kind === 'set')
  const isHealthy = isHarmless(fault)
  const { slowLinks = half() && isHealthy && !given.overloads } = given
  return {
    fault,
    frozenMs: pick([300, 1_500, 2_500, 4_500]),
    dataMembers: 2 + random.integer(3),
    keyless: Math.max(random.integer(3), threads ? 2 : isOfHolder(fault) ? 1 : 0),
    threads,
    changes,
    changeShare: pick([0.05, 0.1, 0.2]),
    soft: half(),
    large: pick([true, false]) && !tinyMemory,
    coldKeys: half(),
    near: pick([true, true, true, false]) || isOfHolder(fault),
    versions: pick([true, false, false]),
    values: pick(['copy', 'frozen']),
    delayMsMax: pick([1, 4, 12]),
    turnMs: pick([0, 0, 3, 15]),
    lostGossip: pick([0, 0.3, 1]),
    tinyMemory,
    lull: half(),
    blocks: half() && isHealthy,
    longBlocks: pick([true, true, true, false]) && !slowLinks,
    slowLinks,
    calmUntilMove: half() && isMove(fault),
    evictions: tinyMemory && fault === 'none',
    busy: random.fork('busy').float() < 0.5 && BUSY_FAULTS.includes(fault),
    ...chooseOverloads(random.fork('overloads'), isHealthy && !slowLinks, given),
    ...given
  }
}

/** Two members are overloaded in a quarter of the histories. Half of those are large enough for two stragglers. */
function chooseOverloads(random: Random, isPossible: boolean, given: Partial<LeaseKnobs>) {
  const { overloads, overloadedMembers } = {
    overloads: random.float() < 0.75 && isPossible,
    overloadedMembers: random.float() < 0.25 ? 2 : 1,
    ...given
  }
  const isLarge = overloads && overloadedMembers === 2 && random.float() < 0.5
  return { overloads, overloadedMembers, ...(isLarge && { dataMembers: MEMBERS_FOR_TWO_STRAGGLERS }) }
}

function isHarmless(fault: Fault): boolean {
  return fault === 'none' || isMove(fault)
}

function isOfHolder(fault: Fault): boolean {
  return HOLDER_FAULTS.some(each => each === fault)
}

function isOfPrimary(fault: Fault): boolean {
  return PRIMARY_FAULTS.some(each => each === fault)
}

function isMove(fault: Fault): boolean {
  return MOVES.some(each => each === fault)
}

class LeaseHistory implements History {
  readonly excuses = new Excuses()
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: LeaseKnobs
  readonly #calls: LeaseCalls
  /** The data members, those without keys, and the newcomers of a rolling deploy or of a crash in a busy mesh. */
  readonly #members: number[]
  /** The member that the fault hits. */
  readonly #victim: number
  #blocks: Blocks | undefined
  #slowLinks: SlowLinks | undefined
  #overloads: Overloads | undefined
  /** The placement that each live member had at the last look. */
  #placements = ''
  #keysMovedMs = Number.NEGATIVE_INFINITY
  #faultBeganMs = Number.POSITIVE_INFINITY
  #faultEndedMs = Number.POSITIVE_INFINITY

  constructor(seed: number, given: Partial<LeaseKnobs>) {
    this.#random = cluster(1, { seed }).random.fork('leases')
    this.#knobs = chooseKnobs(this.#random, given)
    const { fault, dataMembers, keyless, tinyMemory, delayMsMax, lostGossip, busy } = this.#knobs
    const successors = fault === 'rolling deploy' ? dataMembers : Number(busy && fault === 'crash primary')
    this.#members = times(dataMembers + keyless + successors, index => index)
    this.#victim = isOfHolder(fault) ? dataMembers : this.#random.integer(dataMembers)
    const options = (index: number): MemberOptions => ({
      weight: this.#hasKeys(index) ? 1 : 0,
      ...(tinyMemory && { memory: this.#hasKeys(index) ? '20kb' : '2kb' })
    })
    const faults = { delayMsMax, gossipLoss: lostGossip, gossipDuplication: 0.1, bytesPerSecond: 20_000_000 }
    this.#t = cluster(this.#members.length, { seed, options, faults, newIds: true })
    if (this.#knobs.threads)
      for (let thread = 0; thread < Math.min(dataMembers, keyless); thread++)
        pairWithThread(this.#t, dataMembers + thread, thread)
    this.#calls = new LeaseCalls(this.#t, this.#knobs, call => this.#judge(call))
  }

  get summary(): History['summary'] {
    const { steps, lastEvents } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    const { count, loads } = this.#calls
    return { traceHash: this.#t.traceHash, steps, lastEvents, calls: count, originCalls: loads, knobs }
  }

  async play(): Promise<void> {
    const { fault, turnMs, lull, blocks, slowLinks, overloads, evictions, dataMembers, keyless } = this.#knobs
    for (const successor of this.#members.slice(dataMembers + keyless)) this.#t.crash(successor)
    if (fault.endsWith('join')) this.#t.crash(this.#victim)
    for (const index of this.#members.filter(each => this.#isApplication(each) && this.#t.isAlive(each))) {
      this.#calls.declareCaches(index)
      this.#calls.callers.add(index)
    }
    await this.#t.run(FORM_MS)
    if (this.#knobs.busy) await this.#becomeBusy()
    await this.#t.until(this.#calls.warm())
    if (evictions) await this.#t.until(this.#calls.fill())
    for (const index of this.#members) if (this.#random.float() < 0.5) this.#t.slow(index, turnMs)
    await this.#callFor(300)
    if (lull) await this.#t.run(READ_LEASE_MS * (0.7 + 0.5 * this.#random.float()))
    await this.#callFor(fault === 'none' ? 700 : 100)
    this.#beginDisturbances()
    if (overloads) await this.#playOverloads()
    else if (fault !== 'none') await this.#playFault(fault)
    else if (blocks || slowLinks) await this.#callFor(DISTURBED_MS)
    this.#calls.onChanged = undefined
    await this.#finishCalls()
    if (fault === 'none' && !overloads) this.#expectNearReads()
    if (evictions) this.#expectValuesWithoutBackups()
    else if (!this.#mayLoadStoredKeys() && this.#calls.steadyLoads > 0)
      throw new Violation('a stored key is not loaded', `${this.#calls.steadyLoads} loads of keys that never changed`)
  }

  async #becomeBusy(): Promise<void> {
    for (const index of this.#members) this.#t.useCpu(index, 0.9)
    await this.#t.run(BECOME_BUSY_MS)
  }

  #hasKeys(index: number): boolean {
    const { dataMembers, keyless } = this.#knobs
    return index < dataMembers || index >= dataMembers + keyless
  }

  #isApplication(index: number): boolean {
    return !this.#knobs.threads || !this.#hasKeys(index)
  }

  /** Most pauses are shorter than a round trip. */
  async #callFor(ms: number): Promise<void> {
    for (const untilMs = this.#t.now + ms; this.#t.now < untilMs;) {
      this.#step(this.#knobs.changeShare)
      const isLateInFault = this.#t.now > this.#faultBeganMs + 100
      await this.#run(this.#random.float() ** 3 * (isLateInFault ? FAULT_PAUSE_MS_MAX : PAUSE_MS_MAX))
    }
  }

  #step(changeShare: number): void {
    if (!this.#knobs.calmUntilMove) {
      this.#blocks?.step()
      this.#slowLinks?.step()
    }
    this.#calls.step(changeShare)
  }

  async #run(ms: number): Promise<void> {
    await this.#t.run(ms)
    if (this.#calls.violation !== undefined) throw this.#calls.violation
    this.#noteMovingKeys()
  }

  #noteMovingKeys(): void {
    const live = this.#members.filter(index => this.#t.isAlive(index)).map(index => this.#t.partsOf(index))
    const placements = live.map(({ topology }) => topology.viewHash()).join()
    const isSyncing = live.some(({ replicator }) => replicator.syncing > 0)
    if (placements !== this.#placements || isSyncing) this.#keysMovedMs = this.#t.now
    this.#placements = placements
  }

  async #finishCalls(): Promise<void> {
    const live = this.#members.filter(index => this.#t.isAlive(index))
    for (const untilMs = this.#t.now + WAIT_MS_MAX; live.some(index => this.#hasOpenCalls(index)); await this.#run(50))
      if (this.#t.now > untilMs) throw new Violation('everything settles', 'a call has not come back')
  }

  #hasOpenCalls(index: number): boolean {
    return (this.#calls.open.get(mesh(this.#t, index)) ?? 0) > 0
  }

  // ── disturbances that are no fault ──

  #beginDisturbances(): void {
    const { blocks, longBlocks, slowLinks, calmUntilMove } = this.#knobs
    if (slowLinks) this.#slowLinks = new SlowLinks(this.#t)
    if (blocks) this.#blocks = new Blocks(this.#t, this.#calls, { areLong: longBlocks })
    if (!calmUntilMove) this.#calls.onChanged = primary => this.#blocks?.changeResolved(primary)
  }

  /**
   * Aims calls and disturbances at the moment at which this member announces that it gains or loses its weight. Resolves
   * at that moment.
   */
  #aimAtChangeOfWeight(index: number, change: 'gain' | 'loss'): Promise<void> {
    const { world } = this.#t
    const member = mesh(this.#t, index)
    return new Promise(resolve => {
      world.onStep = () => {
        const hasWeight = member.members.some(({ self, weight }) => self && weight > 0)
        if (hasWeight !== (change === 'gain')) return
        world.onStep = undefined
        world.note(`${member.id} announces the ${change} of its weight`)
        this.#slowLinks?.weightAnnounced(index)
        this.#blocks?.weightAnnounced()
        void this.#burst()
        resolve()
      }
    })
  }

  async #burst(): Promise<void> {
    for (const untilMs = this.#t.now + BURST.ms; this.#t.now < untilMs;) {
      await this.#t.sleep(this.#random.float() * BURST.pauseMsMax)
      this.#step(BURST.changeShare)
    }
  }

  // ── faults ──

  async #playOverloads(): Promise<void> {
    const { fault, overloadedMembers } = this.#knobs
    const untilMs = this.#t.now + OVERLOADS_MS
    this.#overloads = new Overloads(this.#t, overloadedMembers)
    void this.#overloads.repeat()
    await this.#callFor(this.#random.float() * MOVE_AFTER_OVERLOAD_MS_MAX)
    if (fault !== 'none') await this.#playFault(fault)
    await this.#callFor(untilMs - this.#t.now)
    this.#overloads.end()
    // Long blocks that follow each other make a straggler too.
    this.#blocks?.end()
    await this.#callFor(RECOVERY_MS)
    this.#expectNoStraggler()
  }

  async #playFault(fault: Exclude<Fault, 'none'>): Promise<void> {
    const mayLag = isOfPrimary(fault)
    if (fault === 'crash primary' && this.#knobs.busy) await this.#beginSlowJoin()
    if (mayLag) this.#calls.fresh.faultBegan()
    this.#faultBeganMs = this.#t.now
    if (fault === 'lose link') this.#loseLink()
    else if (fault === 'full lanes') await this.#fillLanes()
    else if (fault.endsWith('join')) await this.#join(this.#victim, fault === 'warm join')
    else if (fault === 'leave') await this.#leave(this.#victim)
    else if (fault === 'rolling deploy') await this.#replaceAll()
    else if (fault.startsWith('crash')) this.#crash()
    else if (fault.startsWith('deploy')) await this.#deploy()
    else await this.#freeze(fault === 'suspend holder')
    this.#faultEndedMs = this.#t.now
    await this.#callFor(isOfHolder(fault) ? WRITE_MS_MAX : 1_000)
    if (isOfHolder(fault)) return
    if (mayLag) this.#calls.fresh.faultEnded()
    await this.#callFor(READ_LEASE_MS + 300)
  }

  /** The member calls once it is ready, which is before it has its weight unless it waits for its refill. */
  async #join(index: number, isWarm: boolean, { awaitsWeight = true } = {}): Promise<void> {
    const isApplication = this.#isApplication(index)
    this.#t.restart(index)
    if (isApplication) this.#calls.declareCaches(index)
    const announced = this.#hasKeys(index) ? this.#aimAtChangeOfWeight(index, 'gain') : Promise.resolve()
    const ready = mesh(this.#t, index).ready({ warm: isWarm ? 1 : 0 })
    await this.#callUntil(ready.then(() => isApplication && this.#calls.callers.add(index)))
    this.#calls.readAll(index)
    if (awaitsWeight) await this.#callUntil(announced, WAIT_MS_MAX + SERVE_FIRST_MS)
  }

  /** Ends while the newcomer still serves first. */
  async #beginSlowJoin(): Promise<void> {
    await this.#join(this.#members.length - 1, this.#random.float() < 0.5, { awaitsWeight: false })
    await this.#callFor((this.#random.float() * SERVE_FIRST_MS) / 4)
  }

  async #leave(index: number): Promise<void> {
    await this.#callWhile(() => this.#calls.blocked === index)
    if (this.#hasKeys(index)) void this.#aimAtChangeOfWeight(index, 'loss')
    const leaving = mesh(this.#t, index).leave()
    await this.#callUntil(leaving.then(() => this.#calls.callers.delete(index)))
  }

  #loseLink(): void {
    const others = this.#members.filter(index => index !== this.#victim)
    this.#t.disconnect(this.#victim, others[this.#random.integer(others.length)] as number)
  }

  async #fillLanes(): Promise<void> {
    const { dataMembers, frozenMs, threads } = this.#knobs
    const recipient = threads ? THREAD_OF_VICTIM : this.#victim
    const ends = times(dataMembers, primary => refuseInvalidations(this.#t, primary, recipient))
    await this.#callFor(frozenMs)
    for (const end of ends) end()
  }

  #crash(): void {
    this.#calls.callers.delete(this.#victim)
    this.#t.crash(this.#victim)
  }

  async #deploy(): Promise<void> {
    this.#calls.callers.delete(this.#victim)
    await this.#leave(this.#victim)
    await this.#join(this.#victim, true)
  }

  /** Each successor starts before its predecessor leaves, and that one finishes its requests first, as the guide says. */
  async #replaceAll(): Promise<void> {
    const { dataMembers, keyless, busy } = this.#knobs
    for (let old = 0; old < dataMembers; old++) {
      const awaitsWeight = !busy || this.#random.float() < 0.2
      await this.#join(dataMembers + keyless + old, this.#random.float() < 0.5, { awaitsWeight })
      await this.#callFor(this.#random.float() * DEPLOY_PAUSE_MS_MAX)
      this.#calls.callers.delete(old)
      await this.#callWhile(() => this.#hasOpenCalls(old))
      await this.#leave(old)
      this.#t.crash(old)
      await this.#callFor(this.#random.float() * DEPLOY_PAUSE_MS_MAX)
    }
  }

  async #callUntil(work: Promise<unknown>, msMax = WAIT_MS_MAX): Promise<void> {
    let isOver = false
    const ended = work.finally(() => {
      isOver = true
    })
    await this.#callWhile(() => !isOver, msMax)
    await this.#t.until(ended)
  }

  async #callWhile(isWaiting: () => boolean, msMax = WAIT_MS_MAX): Promise<void> {
    for (const untilMs = this.#t.now + msMax; isWaiting() && this.#t.now < untilMs;) await this.#callFor(50)
  }

  /** The member reads as soon as it wakes, before it has seen any message or timer. */
  async #freeze(withClocks: boolean): Promise<void> {
    const t = this.#t
    const victim = this.#victim
    const beganMs = this.#t.now
    const wasCaller = this.#calls.callers.delete(victim)
    t.pause(victim, { withClocks })
    await this.#callFor(this.#knobs.frozenMs)
    if (withClocks) t.jumpClock(victim, t.now - beganMs)
    t.resume(victim)
    if (!wasCaller) return
    this.#calls.callers.add(victim)
    this.#calls.readAll(victim)
  }

  // ── checks besides freshness ──

  #judge(call: EndedCall): void {
    const { what, member, cache, kind, beganMs, error } = call
    const { fault, threads } = this.#knobs
    const endedMs = this.#t.now
    const isAfterFault = endedMs >= this.#faultBeganMs
    const stopsVictim = !fault.endsWith('join') && fault !== 'rolling deploy'
    if (isAfterFault && stopsVictim && member === this.#victim && beganMs <= this.#faultEndedMs) return
    if (error !== undefined && isOverdueChangeExcused(call, this.#circumstancesSince(beganMs), this.excuses)) return
    const mayFail = isAfterFault && (isOfPrimary(fault) || (fault === 'full lanes' && kind !== 'read'))
    if (error !== undefined && (!mayFail || (kind === 'read' && cache === 'loaded')))
      throw new Violation('no call fails', `${what}, begun at ${beganMs}, got ${error.message}`)
    if (kind !== 'write' || mayFail) return
    const isFrozen = isAfterFault && !threads && (fault === 'freeze holder' || fault === 'suspend holder')
    const waitsUntilMs = isFrozen
      ? Math.max(beganMs, this.#faultBeganMs + READ_LEASE_MS)
      : this.#disturbedUntilMs(beganMs)
    if (endedMs > waitsUntilMs + (isAfterFault && isMove(fault) ? MOVING_WRITE_MS_MAX : WRITE_MS_MAX))
      throw new Violation(
        isFrozen ? 'a frozen holder delays writes once' : 'no write waits for a lease',
        `${what} took from ${beganMs} to ${endedMs}`
      )
  }

  #circumstancesSince(beganMs: number): Circumstances {
    return {
      endedMs: this.#t.now,
      longestTurnMs: this.#overloads?.longestTurnMsSince(beganMs) ?? 0,
      haveKeysMoved: this.#keysMovedMs > beganMs,
      blockedMs: this.#blocks?.blockedMsSince(beganMs) ?? 0
    }
  }

  /** A write that began then may wait for an overloaded member, and for all blocks. */
  #disturbedUntilMs(beganMs: number): number {
    const sinceMs = Math.max(beganMs, this.#overloads?.lastMs ?? beganMs)
    return sinceMs + (this.#blocks?.blockedMsSince(sinceMs) ?? 0)
  }

  /**
   * While keys move, a primary may have no backup that can answer. A block of over 150 ms then causes a load (Q4). The
   * backup of an overloaded primary may lag behind what a reader has seen, and then does not answer either (Q6).
   */
  #mayLoadStoredKeys(): boolean {
    const { fault, blocks, longBlocks, overloads } = this.#knobs
    return fault === 'crash primary' || overloads || (isMove(fault) && blocks && longBlocks)
  }

  #expectNoStraggler(): void {
    for (const observer of this.#t.meshes.filter((_, index) => this.#t.isAlive(index))) {
      const straggler = observer.members.find(member => member.straggler)
      if (straggler !== undefined)
        throw new Violation('a straggler recovers', `${observer.id} still avoids ${straggler.id} at ${this.#t.now}`)
    }
  }

  #expectValuesWithoutBackups(): void {
    if (this.#calls.readsWithoutBackup === 0)
      throw new Violation('a cache that lacks memory loads without backups', 'each key that changes had a backup')
  }

  /** Without copies, no read would be stale either. */
  #expectNearReads(): void {
    const stats = [...this.#calls.callers].map(index => mesh(this.#t, index).stats())
    const near = stats.reduce((sum, { readsNearTotal }) => sum + readsNearTotal, 0)
    const remote = stats.reduce((sum, { readsPrimaryTotal }) => sum + readsPrimaryTotal, 0)
    if (this.#knobs.near && !this.#knobs.tinyMemory && near < NEAR_SHARE_MIN * (near + remote))
      throw new Violation('copies answer reads', `near copies answered ${near} reads, and other members ${remote}`)
  }
}
