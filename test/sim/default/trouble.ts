/**
 * The faults of a run: members crash, leave, stop or are cut off, and recover. `losses.ts` is told of each fault, so
 * that checkers know which records may be lost.
 */
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster, CutKind } from '../../../lib/testing.ts'
import type { ClientCall } from '../checkers/checker.ts'
import { NarrowLinks } from '../faults/narrow-links.ts'
import { OVERLOADED_TURN_MS } from '../faults/overloads.ts'
import { Starvation } from '../faults/starvation.ts'
import { primaryOfKey, replicaTestOf } from '../inspect.ts'
import { type Knobs, machineOf, majorityOf, ZONES, zoneOf } from '../knobs.ts'
import type { Losses } from './losses.ts'

const CLOCK_JUMP_MS_MAX = 3_600_000
const WRONG_CLOCK_MS_MAX = 300_000
/** The `tombstoneTtl` of runs with `longSplits`. */
export const SHORT_TOMBSTONE_MS = 10_000
/** A replaced member is back within this time. */
const REPLACE_MS_MAX = 2_000
const FAST_RESTART_MS_MAX = 200
const CRITICAL_CRASH_EVERY_MS = 4_000
/** Others need about three seconds to declare a member dead. The write is given up after five. */
const LATE_WRITE_MS_MIN = 3_500
export const LATE_WRITE_MS_MAX = 6_000
/** A new primary begins without a member that is silent for 250 ms. Nobody suspects that member yet. */
const STALL_MS_MIN = 300
const STALL_MS_MAX = 900
/** A broken path lasts at least one to two times this long. */
const BROKEN_PATH_MS = 6_000
/** A join or a leave moves its keys within this time. */
const MOVE_MS = 1_000
/** The larger side of a split has taken over within this time. */
const TAKEN_OVER_MS = 5_000
const TURN_MS_MIN = 5
const TURN_MS_MAX = 500
/** An overload lasts at least one to two times this long. */
const OVERLOAD_MS = 6_000
/** A request and its reply take up to 2 ms each. */
export const ROUND_TRIP_MS = 5
/** The shop loads a page in this time. */
export const PAGE_MS = 20

export interface TroubleHooks {
  /** Views may change from now on. */
  disturb(): void
  /** A cut or a pause is about to break paths. They may have been open for only a moment, which is enough for a heartbeat. */
  pathsWillBreak(): void
  memberLeaves(id: string, index: number): void
  memberDied(index: number): void
  /** The member should update many keys now, so that a fault meets some of every group of replicas. */
  updateMany(index: number): void
}

export class Trouble {
  readonly starvation: Starvation
  readonly narrowLinks: NarrowLinks
  readonly #knobs: Knobs
  readonly #cluster: Cluster
  readonly #random: Random
  /** Separate sources of randomness keep the older faults of a seed as they were. */
  readonly #extraRandom: Random
  readonly #machineRandom: Random
  readonly #writerRandom: Random
  readonly #clockRandom: Random
  readonly #stallRandom: Random
  readonly #endRandom: Random
  readonly #overloadRandom: Random
  readonly #cutRandom: Random
  readonly #moveRandom: Random
  readonly #exitRandom: Random
  readonly #losses: Losses
  readonly #hooks: TroubleHooks
  #faults = 0
  #isRolling = false
  #crashedAtMs = 0
  /** Members that are leaving, and whose process still runs. */
  readonly #leaving = new Set<number>()
  /** The last time at which each member lost a link. */
  readonly #linkLostMs = new Map<number, number>()
  readonly #stalled = new Set<number>()
  #healNotBeforeMs = 0
  #isOver = false
  /** The end of the last separation (`losses.ts`). Infinity during one. */
  lastSeparatedMs = 0

  constructor(knobs: Knobs, cluster: Cluster, random: Random, losses: Losses, hooks: TroubleHooks) {
    this.#knobs = knobs
    this.#cluster = cluster
    this.#random = random
    this.#extraRandom = random.fork('more')
    this.#machineRandom = random.fork('machines')
    this.#writerRandom = random.fork('writers')
    this.#clockRandom = random.fork('clocks')
    this.#stallRandom = random.fork('stalls')
    this.#endRandom = random.fork('ends')
    this.#overloadRandom = random.fork('overloads')
    this.#cutRandom = random.fork('cuts')
    this.#moveRandom = random.fork('moves')
    this.#exitRandom = random.fork('exits')
    this.#losses = losses
    this.#hooks = hooks
    this.starvation = new Starvation(cluster, random.fork('starvation'), () => this.#separationBegan())
    this.narrowLinks = new NarrowLinks(cluster, random.fork('narrow'), () => this.#separationBegan())
  }

  /** Members are cut off, paused or slow, until the faults end. */
  get isSeparated(): boolean {
    return this.#losses.isSeparated
  }

  makeFault(): void {
    if (this.#makeMachineFault() || this.#jumpClockOrReplace()) return
    const member = this.#random.integer(this.#knobs.members)
    const roll = this.#random.float()
    // A leave does not count as a fault, because a healthy mesh must cope with it.
    if (this.#knobs.leave && roll < 0.2 && this.#cluster.isAlive(member)) return void this.#leave(member)
    const others = this.#all().filter(index => index !== member)
    if (this.#faults > 0 && roll < 0.6) return this.#endSomeFaults(member, others)
    this.#faults++
    if (this.#knobs.crash && roll < 0.7) this.#crashOrRestart(member)
    else this.#cutOrPause(roll, member, others)
  }

  /**
   * Ends all faults, unless one of them has to last longer. Some members stay dead, and the mesh must work without them.
   */
  endFaults(): void {
    if (this.#cluster.now < this.#healNotBeforeMs) return
    this.#endNow()
  }

  endAllFaults(): void {
    this.#isOver = true
    this.starvation.end()
    this.#healNotBeforeMs = 0
    this.#endNow()
  }

  /**
   * Crashes a member at a critical moment. Randomness alone would rarely hit these moments:
   *
   * - the primary of a key that has just acknowledged a change, or that gets an add
   * - a caller that loads a page for all others
   */
  crashAt(call: Pick<ClientCall, 'kind' | 'cache' | 'key' | 'member'>, isOver: boolean): void {
    const isAcked = isOver && call.cache === 'safe' && call.kind !== 'get' && call.key !== ''
    const isLoad = !isOver && call.kind === 'getOrSet' && call.cache === 'pages'
    const isUnderWay = !isOver && call.kind === 'add'
    if (!this.#knobs.crash || !(isAcked || isUnderWay || isLoad) || this.#extraRandom.float() > (isLoad ? 0.5 : 0.25))
      return
    if (this.#cluster.now < this.#crashedAtMs + CRITICAL_CRASH_EVERY_MS) return
    const victim = isLoad ? call.member : primaryOfKey(this.#cluster, call)
    if (victim === undefined || (victim === call.member && !isLoad)) return
    this.#crashedAtMs = this.#cluster.now
    const underWayMs = isLoad
      ? ROUND_TRIP_MS + this.#extraRandom.float() * PAGE_MS
      : this.#extraRandom.float() * ROUND_TRIP_MS
    const afterMs = isOver ? 0 : underWayMs
    void this.#cluster.sleep(afterMs).then(() => this.crash(victim))
  }

  /**
   * Stops a member that begins a change of a key of its own. The change is made, but none of its messages leaves the
   * process until the member wakes.
   */
  pauseWriter({ kind, cache, key, member }: Pick<ClientCall, 'kind' | 'cache' | 'key' | 'member'>): void {
    if (!this.#knobs.lateWrites || kind === 'get' || key === '' || this.isSeparated) return
    if (primaryOfKey(this.#cluster, { cache, key, member }) !== member || this.#writerRandom.float() > 0.1) return
    this.hang(member, true)
  }

  /** Stops a member until the others have taken over its keys. */
  hang(member: number, mayStopClocks = false): void {
    if (this.#isOver || this.isSeparated) return
    const asleepMs = LATE_WRITE_MS_MIN + this.#writerRandom.float() * (LATE_WRITE_MS_MAX - LATE_WRITE_MS_MIN)
    this.#pause(member, mayStopClocks)
    this.#healNotBeforeMs = this.#cluster.now + asleepMs
    this.#separationBegan()
    void this.#cluster.sleep(asleepMs).then(() => this.endFaults())
  }

  /** Stops a member for a moment. That may cost no record, so it does not count as a separation. */
  stall(member: number, moreMs = 0): void {
    if (!this.#knobs.stalls || this.#isOver || this.isSeparated || !this.#cluster.canReach(member, member)) return
    this.#suspend(member, false)
    this.#stalled.add(member)
    this.#hooks.disturb()
    const stallMs = STALL_MS_MIN + this.#stallRandom.float() * (STALL_MS_MAX - STALL_MS_MIN)
    void this.#cluster.sleep(stallMs + moreMs).then(() => {
      if (this.#stalled.delete(member)) this.#resume(member)
      this.#hooks.disturb()
    })
  }

  /** The member may have served a request although its reply is lost with the link. */
  loseLink(from: number, to: number): void {
    for (const member of [from, to]) this.#linkLostMs.set(member, this.#cluster.now)
    this.#cluster.disconnect(from, to)
  }

  /** True while a member is paused for a moment. */
  get isStalled(): boolean {
    return this.#stalled.size > 0
  }

  /** Kills a process. Its records are lost with it. */
  crash(member: number): void {
    if (!this.#cluster.isAlive(member)) return
    this.#hooks.disturb()
    this.#losses.memberLost(this.#cluster.now)
    if (this.#knobs.witness && this.#knobs.exits && this.#exitRandom.float() < 0.5) this.#exit(member)
    else this.#kill(member)
  }

  /** A virtual machine is paused for some time, and then goes on as if no time had passed. */
  stopMachine(): void {
    this.#suspend(this.#clockRandom.integer(this.#knobs.members), true)
    this.#separationBegan()
  }

  #endSomeFaults(member: number, others: readonly number[]): void {
    const roll = this.#endRandom.float()
    const isAnyPaused = this.#all().some(index => this.#cluster.isAlive(index) && !this.#cluster.canReach(index, index))
    if (!this.#knobs.partialEnds || !this.isSeparated || !isAnyPaused || roll < 0.3) return this.endFaults()
    if (roll < 0.5) this.#cluster.heal()
    else for (const index of this.#all()) this.#resume(index)
    if (roll > 0.6 && this.#knobs.split) this.#split(member, others)
    this.#separationBegan()
  }

  #endNow(): void {
    if (this.lastSeparatedMs > this.#cluster.now) this.lastSeparatedMs = this.#cluster.now
    this.#losses.separationEnded(this.#cluster.now)
    this.#faults = 0
    this.#cluster.heal()
    this.#hooks.disturb()
    for (const index of this.#all()) {
      this.#resume(index)
      if (this.#knobs.slowLoops && !this.starvation.waiting.includes(index)) this.#cluster.slow(index, 0)
      const isBack = this.#random.float() < 0.7 || this.#knobs.minMembers || this.#remaining().length === 0
      if (!this.#cluster.isAlive(index) && isBack) this.#start(index)
    }
    if (this.starvation.waiting.length > 0 || this.narrowLinks.areFull) this.#separationBegan()
  }

  #makeMachineFault(): boolean {
    const { members, powerLoss, brokenPaths, slowLoops } = this.#knobs
    const roll = this.#machineRandom.float()
    const member = this.#machineRandom.integer(members)
    if (powerLoss && roll < 0.15) this.#losePower(member)
    else if (brokenPaths && roll > 0.7) this.#breakPath(member)
    else if (slowLoops && roll > 0.5) this.#slowDown(member)
    else return false
    return true
  }

  /** At least one machine keeps its power, because somebody must notice the loss. */
  #losePower(member: number): void {
    const hostOf = (index: number): number => machineOf(index, this.#knobs)
    const live = this.#all().filter(index => this.#cluster.isAlive(index))
    const lost = live.filter(index => hostOf(index) === hostOf(member))
    if (lost.length === 0 || lost.length === live.length) return
    this.#faults++
    this.#hooks.disturb()
    // Copies are spread over zones if there are several. Beyond that, two of them may share a machine (placement.md S1).
    const hasZones = this.#knobs.zones && new Set(live.map(index => zoneOf(index, this.#knobs))).size > 1
    this.#losses.hostLost(this.#cluster.now, lost.length, hasZones ? ZONES : new Set(live.map(hostOf)).size)
    this.#cluster.losePower(member)
    for (const index of lost) {
      this.#leaving.delete(index)
      this.#hooks.memberDied(index)
    }
  }

  #pause(member: number, mayStopClocks = true): void {
    const withClocks = mayStopClocks && this.#knobs.stoppedClocks && this.#clockRandom.float() < 0.5
    const machine = this.#all().filter(index => machineOf(index, this.#knobs) === machineOf(member, this.#knobs))
    for (const index of this.#knobs.machinePauses ? machine : [member]) {
      this.#stalled.delete(index)
      this.#suspend(index, withClocks)
    }
  }

  #suspend(member: number, withClocks: boolean): void {
    const wasReplicaOf = replicaTestOf(this.#cluster, member)
    if (this.#cluster.isAlive(member))
      this.#losses.hangBegan({ member, withClocks, wasReplicaOf, fromMs: this.#cluster.now })
    this.#hooks.pathsWillBreak()
    this.#cluster.pause(member, { withClocks })
  }

  #resume(member: number): void {
    this.#losses.hangEnded(this.#cluster.now, member)
    this.#cluster.resume(member)
  }

  #breakPath(member: number): void {
    const other = (member + 1 + this.#machineRandom.integer(this.#knobs.members - 1)) % this.#knobs.members
    this.#cut([member], [other])
    this.#healNotBeforeMs = this.#cluster.now + BROKEN_PATH_MS * (1 + this.#machineRandom.float())
    this.#separationBegan()
  }

  #slowDown(member: number): void {
    const msPerTurn = TURN_MS_MIN * (TURN_MS_MAX / TURN_MS_MIN) ** this.#machineRandom.float()
    if (this.#knobs.overloads && this.#overloadRandom.float() < 0.5) this.#overload(member)
    else this.#slow(member, msPerTurn)
    this.#separationBegan()
  }

  #slow(member: number, msPerTurn: number): void {
    this.#cluster.slow(member, Math.round(msPerTurn))
    if (msPerTurn >= OVERLOADED_TURN_MS.min) this.#losses.overloadBegan(this.#cluster.now, member)
  }

  /** The member stays slow for long enough to become a straggler, and to meet other faults as one. */
  #overload(member: number): void {
    const { min, max } = OVERLOADED_TURN_MS
    this.#slow(member, min + this.#overloadRandom.float() * (max - min))
    const endsMs = this.#cluster.now + OVERLOAD_MS * (1 + this.#overloadRandom.float())
    this.#healNotBeforeMs = Math.max(this.#healNotBeforeMs, endsMs)
  }

  /** The separation lasts until all faults end. */
  #separationBegan(largerSide?: ReadonlySet<number>): void {
    this.#faults++
    this.#losses.separationBegan(this.#cluster.now, largerSide)
    this.lastSeparatedMs = Number.POSITIVE_INFINITY
    this.#hooks.disturb()
  }

  #jumpClockOrReplace(): boolean {
    const { clockJumps, rolling } = this.#knobs
    const roll = this.#extraRandom.float()
    const member = this.#extraRandom.integer(this.#knobs.members)
    if (clockJumps && roll < 0.15)
      this.#cluster.jumpClock(member, Math.round((this.#extraRandom.float() * 2 - 1) * CLOCK_JUMP_MS_MAX))
    else if (rolling && roll > 0.7 && this.#cluster.isAlive(member)) void this.#replace(member)
    else return false
    return true
  }

  #crashOrRestart(member: number): void {
    if (!this.#cluster.isAlive(member)) return this.#start(member)
    this.crash(member)
    if (!this.#knobs.restartAtOnce || this.#extraRandom.float() < 0.3) return
    void this.#cluster.sleep(this.#extraRandom.float() * FAST_RESTART_MS_MAX).then(() => {
      if (!this.#cluster.isAlive(member)) this.#start(member)
    })
  }

  #start(member: number): void {
    // If all others pause, the new process finds nobody, and begins an empty mesh.
    if (!this.#all().some(index => this.#cluster.canReach(index, index))) this.#losses.memberLost(this.#cluster.now)
    this.#leaving.delete(member)
    // A process that is cut off may make versions before it meets the others, and then its clock cannot go back.
    const isWrong = this.#knobs.wrongClocks && this.#clockRandom.float() < 0.5 && !this.isSeparated
    const clockAheadMs = (this.#clockRandom.float() * 2 - 1) * WRONG_CLOCK_MS_MAX
    this.#cluster.restart(member, isWrong ? { clockAheadMs } : {})
    const { membership } = this.#cluster.partsOf(member)
    // Only a process that has restored files takes the placement id of their owner.
    this.#losses.memberStarted(this.#cluster.now, () => membership.self.placementId !== '')
    this.#hooks.disturb()
    void this.#splitInMove(member)
    // A process has most to do when it starts.
    if (this.#knobs.slowLoops && !this.#isOver && this.#machineRandom.float() < 0.7) this.#slowDown(member)
  }

  /** Replaces one member at a time, like a rolling deploy. */
  async #replace(member: number): Promise<void> {
    if (this.#isRolling) return
    this.#isRolling = true
    const mesh = this.#cluster.meshes[member]
    await this.#leave(member)
    await this.#cluster.sleep(this.#extraRandom.float() * REPLACE_MS_MAX)
    this.#isRolling = false
    if (!this.#cluster.isAlive(member) && this.#cluster.meshes[member] === mesh) this.#start(member)
  }

  /** Lets a member leave, and then stops its process. If a fault disturbed the leave, the member counts as lost. */
  async #leave(member: number): Promise<void> {
    // A member leaves only once, and only if another one remains for the handoff, or enough of them (`minMembers`).
    const needed = this.#knobs.minMembers ? majorityOf(this.#knobs) : 1
    const others = this.#remaining().filter(index => index !== member)
    if (this.#leaving.has(member) || others.length < needed) return
    const beganMs = this.#cluster.now
    const mesh = this.#cluster.meshes[member] as Mesh
    // After a split, this member may not have found the others again.
    const isAlone = mesh.members.length < 2
    this.#leaving.add(member)
    this.#hooks.memberLeaves(mesh.id, member)
    this.#hooks.disturb()
    void this.#splitInMove(member)
    await mesh.leave()
    if (this.#cluster.meshes[member] !== mesh || !this.#cluster.isAlive(member)) return
    const { now } = this.#cluster
    const wasHeard = !isAlone && !this.#losses.wasSeparated(beganMs, now) && !this.#losses.wasMemberLost(beganMs, now)
    this.#hooks.disturb()
    // The others assume that a member has exited if it has left and has no link (replication.md P3).
    const hasLostLink = (this.#linkLostMs.get(member) ?? Number.NEGATIVE_INFINITY) >= beganMs
    if (!wasHeard || hasLostLink) this.#losses.memberLost(now)
    this.#kill(member)
    this.#losses.memberLeft(now, this.#remaining().length)
  }

  #kill(member: number): void {
    this.#leaving.delete(member)
    this.#cluster.crash(member)
    this.#hooks.memberDied(member)
  }

  #exit(member: number): void {
    this.#cluster.exit(member)
    this.#kill(member)
  }

  #remaining(): number[] {
    return this.#all().filter(index => this.#cluster.isAlive(index) && !this.#leaving.has(index))
  }

  #cutOrPause(roll: number, member: number, others: readonly number[]): void {
    const { split, oneWay, pause } = this.#knobs
    if (split && roll < 0.8) return this.#separationBegan(this.#split(member, others))
    if (oneWay && roll < 0.9) this.#cutOneWay([member], others.slice(0, 1), 'silent')
    else if (pause) this.#pause(member)
    else return
    this.#separationBegan()
  }

  /**
   * Cuts off two members, which are both replicas of some keys, while the earlier replicas may still have copies. The
   * split lasts until the other side has taken over, and has had time to use those.
   */
  async #splitInMove(mover: number): Promise<void> {
    const rest = this.#remaining()
    if (!this.#knobs.splitsInMoves || this.#isOver || rest.length < 3 || this.#moveRandom.float() < 0.5) return
    const draw = (): number => rest.splice(this.#moveRandom.integer(rest.length), 1)[0] as number
    const [first, second, outsider] = [draw(), draw(), draw()]
    this.#hooks.updateMany(outsider)
    if (this.#moveRandom.float() < 0.5) await this.#cluster.sleep(this.#moveRandom.float() * MOVE_MS)
    else await this.#whenPlacementChanges(mover)
    if (this.#isOver || this.isSeparated) return
    this.#healNotBeforeMs = this.#cluster.now + BROKEN_PATH_MS
    this.#separationBegan(this.#splitOff([first, second]))
    this.#hooks.updateMany(first)
    await this.#cluster.sleep(TAKEN_OVER_MS)
    if (!this.#isOver) this.#hooks.updateMany(outsider)
  }

  /** Resolves just after the member has taken its partitions or given them up, or after a second. */
  async #whenPlacementChanges(member: number): Promise<void> {
    const { topology } = this.#cluster.partsOf(member)
    const isPlaced = (): boolean => topology.table().has(topology.self)
    const wasPlaced = isPlaced()
    for (let ms = 0; ms < MOVE_MS && isPlaced() === wasPlaced; ms += ROUND_TRIP_MS)
      await this.#cluster.sleep(ROUND_TRIP_MS)
  }

  #split(member: number, others: readonly number[]): ReadonlySet<number> | undefined {
    const companions = this.#knobs.twoSplits ? others.filter(() => this.#extraRandom.float() < 0.4) : []
    return this.#splitOff([member, ...companions])
  }

  /** Returns the larger side, if there is one. */
  #splitOff(group: readonly number[]): ReadonlySet<number> | undefined {
    const sides = [group, this.#all().filter(index => !group.includes(index))] as const
    this.#cut(...sides)
    if (this.#knobs.longSplits && this.#extraRandom.float() < 0.7)
      this.#healNotBeforeMs = this.#cluster.now + SHORT_TOMBSTONE_MS * (0.8 + this.#extraRandom.float() * 0.6)
    const [a, b] = sides.map(side => side.filter(index => this.#cluster.isAlive(index)).length) as [number, number]
    return a === b ? undefined : new Set(a > b ? sides[0] : sides[1])
  }

  /**
   * Only a single member is ever refused by the others. A group would take them for exited, which is a known
   * limitation. Refusals in one direction and resets in the other are what a sidecar proxy causes while it is down.
   */
  #cut(a: readonly number[], b: readonly number[]): void {
    const kinds: readonly CutKind[] = a.length === 1 ? ['silent', 'reset', 'refuse', 'refuse'] : ['silent', 'reset']
    const kind = this.#knobs.rejectingCuts ? (kinds[this.#cutRandom.integer(kinds.length)] as CutKind) : 'silent'
    const isProxy = kind === 'refuse' && this.#cutRandom.float() < 0.5
    this.#cutOneWay(a, b, kind)
    this.#cutOneWay(b, a, isProxy ? 'reset' : kind)
  }

  #cutOneWay(from: readonly number[], to: readonly number[], kind: CutKind): void {
    this.#hooks.pathsWillBreak()
    this.#cluster.cutOneWay(from, to, kind)
  }

  #all(): number[] {
    return Array.from({ length: this.#knobs.members }, (_, i) => i)
  }
}
