/**
 * One member departs, and another one has a short fault at about the same time. Or a deploy replaces all data members.
 * The applications of all others go on calling. The other histories accept most failed calls, because they have worse
 * faults.
 *
 * No call fails, no key is missing, and each `add` and each push counts once. A second region hears of each change, and is heard. If
 * the members of a deploy leave, no call is slow and no stored key is loaded. While a member leaves, each read of its
 * keys finds the last write. That holds although the member has a short fault just when it gives its partitions up.
 *
 * A `rolling` deploy is paced only by `ready`, as on Kubernetes, and its members have stores that take seconds to send.
 */
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { replaceInTurn } from '../../support/rolling-deploy.ts'
import { keysOf, mesh, times, watch } from '../../support/scenario.ts'
import { Violation } from '../checkers/checker.ts'
import { type History, played, type Run } from '../run.ts'

const KEYS = times(60, i => `key-${i}`)
const LISTS = KEYS.slice(0, 4)
/** Backups get only the new end of a list with more than 8 KB. */
const FIRST_ITEM = 'x'.repeat(10_000)
/** A member does not count as busy in the first 15 s after the mesh has formed. */
const BECOME_BUSY_MS = 12_000
const DEPARTS_AT_MS = 500
const CALLS_END_MS = 5_000
const DEPLOY_MS_MAX = 20_000
const FAULT_MS_MIN = 20
const FAULT_MS_MAX = 1_000
const ORIGIN_MS = 10
/** Copies of whole partitions begin 300 ms after each new table, and a `waitForBackups` waits for them. */
const GRACEFUL_CALL_MS_MAX = 1_000
/** The values of a killed member have backups again. */
const COPIED_MS = 1_000
const ROLLING_SHARE = 0.25
/** With a low `transferRate`, a few megabytes take as long as gigabytes do with the default. */
const ROLLING_BYTES_PER_S = 256 * 1024
const BALLAST_KEYS = times(500, i => `ballast-${i}`)
const ROLLING_MS_MAX = 120_000
const FAR_MEMBERS = 2
const FOLLOWED_KEYS = 4
/** A silent contact is replaced by then. Steady changes must not keep an earlier one from being told again. */
const REGION_WATCH_MS = 4_000
const REGION_LAG_MS_MAX = 2_000

export interface DepartureKnobs {
  /** With two data members, calls may fail: one stalls or its clock jumps, and then it loses the other (requests.md Q8). */
  readonly members: number
  readonly departure: 'crash' | 'powerLoss' | 'hang' | 'leave'
  /** A new process takes its place at once. */
  readonly isReplaced: boolean
  /** `unaware`: the member notices the departure late. `cut`: it does not reach another one that stays. */
  readonly fault: 'stall' | 'slowLoop' | 'lostLink' | 'unaware' | 'cut' | 'clockJump'
  /** Negative if the fault is first. */
  readonly faultAfterMs: number
  readonly faultMs: number
  /** The first member has no keys. */
  readonly hasClient: boolean
  /** The order in which a deploy replaces members. They leave or crash, and no member that stays has a fault. */
  readonly deploy: 'none' | 'newFirst' | 'oldFirst' | 'together' | 'rolling'
  /** In a rolling deploy, the time that a member needs to send its store. */
  readonly transferMs: number
  /** So many members are replaced at once, if they leave. One member always runs. */
  readonly atOnce: number
  /** The members of a second region have contacts that depart. */
  readonly hasRegion: boolean
  /** The fault of a member that leaves, between it and another one. `cutAndLost`: their dials fail too. */
  readonly leaveFault: 'none' | 'stall' | 'lostLink' | 'cut' | 'cutAndLost'
  /** The members use 90 % of a core, so a new one serves first, until a member departs. */
  readonly busy: boolean
}

type Call = (member: Mesh, key: string) => Promise<unknown>

function declare(member: Mesh, origin: () => Promise<void>): void {
  member.cache('kept', { ttl: '1h', regions: false })
  // The handover alone must carry the last write to the next primary.
  member.cache('followed', { ttl: '1h', regions: false, backupAcks: 0 })
  member.cache('lists', { ttl: '1h', regions: false })
  member.cache('ballast', { ttl: '1h', regions: false, near: false })
  member.cache('copied', { ttl: '1h', regions: 'copy' })
  member.cache('cleared', { ttl: '1h', staleWhileRevalidate: '1m', load: () => origin().then(() => 1) })
  member.cache('through', { ttl: '1h', writer: origin })
  member.cache('behind', { ttl: '1h', writer: origin, writeBehind: true })
}

const keptOf = (member: Mesh) => member.cache<number>('kept')
const listsOf = (member: Mesh) => member.cache('lists')
const ballastOf = (member: Mesh) => member.cache('ballast')
const hitsOf = (member: Mesh) => member.counter('hits', { ttl: '1h', backupAcks: 1 })

const CALLS: Readonly<Record<string, Call>> = {
  get: async (member, key) => {
    if ((await keptOf(member).get(key)) === undefined) throw new Error('It found no value.')
  },
  load: (member, key) => member.cache('cleared').get(key),
  set: (member, key) => keptOf(member).set(key, 2),
  'asynchronous set': (member, key) => keptOf(member).set(key, 2, { backupAcks: 0 }),
  update: (member, key) => keptOf(member).update(key, () => 3),
  touch: (member, key) => keptOf(member).touch(key, '1h'),
  delete: (member, key) => member.cache('cleared').delete(key),
  add: (member, key) => member.counter('visits', { ttl: '1h' }).add(key),
  'write-through': (member, key) => member.cache('through').set(key, 1),
  'write-behind': (member, key) => member.cache('behind').set(key, 1)
}

const CALLS_OF_ALL_KEYS: Readonly<Record<string, Call>> = {
  getMany: member => keptOf(member).getMany(KEYS),
  size: async member => {
    const size = await keptOf(member).size()
    if (size !== KEYS.length) throw new Error(`It found ${size} of ${KEYS.length} keys.`)
  },
  clear: member => member.cache('cleared').clear(),
  'soft clear': member => member.cache('cleared').clear({ soft: true })
}

export function runDepartures(seed: number, { knobs = {} }: { knobs?: Partial<DepartureKnobs> } = {}): Promise<Run> {
  return played(seed, new DepartureHistory(seed, knobs))
}

class DepartureHistory implements History {
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: DepartureKnobs
  /** The last member departs. */
  readonly #last: number
  /** The members whose applications take requests, in this region and in the other one. */
  readonly #callers: Set<number>
  readonly #far: readonly number[]
  readonly #calls: { readonly index: number; readonly ended: Promise<unknown> }[] = []
  readonly #added = new Map<string, number>()
  readonly #pushed = new Map(LISTS.map(key => [key, [FIRST_ITEM]]))
  readonly #copied = new Set<string>()
  #violation: Violation | undefined

  constructor(seed: number, knobs: Partial<DepartureKnobs>) {
    this.#random = cluster(1, { seed }).random.fork('departures')
    const rolling = this.#random.fork('rolling')
    const order = seed % 2 === 1 ? 'none' : this.#pick(['newFirst', 'oldFirst', 'together'])
    const deploy = knobs.deploy ?? (order !== 'none' && rolling.float() < ROLLING_SHARE ? 'rolling' : order)
    this.#knobs = {
      members: 4 + this.#random.integer(3),
      departure: this.#pick(deploy === 'none' ? ['crash', 'powerLoss', 'hang', 'leave'] : ['crash', 'leave', 'leave']),
      isReplaced: this.#pick([true, false]),
      fault: this.#pick(['stall', 'slowLoop', 'lostLink', 'unaware', 'cut', 'clockJump']),
      faultAfterMs: this.#random.integer(this.#pick([50, 500, 4_000])) - this.#pick([10, 200]),
      faultMs: Math.round(FAULT_MS_MIN * (FAULT_MS_MAX / FAULT_MS_MIN) ** this.#random.float()),
      hasClient: this.#pick([true, false]),
      deploy,
      atOnce: this.#pick([1, 2, 6]),
      hasRegion: this.#pick([true, false, false]),
      leaveFault: this.#pick(['none', 'stall', 'lostLink', 'cut', 'cutAndLost']),
      busy: this.#random.fork('busy').float() < 0.5,
      transferMs: 500 + rolling.integer(8_000),
      ...knobs
    }
    const { members, hasClient, hasRegion } = this.#knobs
    // The successors of a deploy have addresses of their own.
    const near = deploy === 'none' ? members : 2 * members
    this.#last = members - 1
    this.#callers = new Set(times(deploy === 'none' ? this.#last : members, index => index))
    this.#far = times(hasRegion ? FAR_MEMBERS : 0, i => near + i)
    this.#t = cluster(near + this.#far.length, {
      seed,
      newIds: true,
      faults: { betweenRegionsMs: 40 },
      start: member => declare(member, () => this.#t.sleep(ORIGIN_MS)),
      options: index => ({
        ...(index === 0 && hasClient && { weight: 0 }),
        ...(deploy === 'rolling' && { transferRate: ROLLING_BYTES_PER_S }),
        ...(hasRegion && { region: index < near ? 'near' : 'far' })
      })
    })
    for (let spare = members; spare < near; spare++) this.#t.crash(spare)
  }

  get summary(): History['summary'] {
    const { steps, lastEvents } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash: this.#t.traceHash, steps, lastEvents, calls: this.#calls.length, originCalls: 0, knobs }
  }

  async play(): Promise<void> {
    const t = this.#t
    await t.run('6s')
    if (this.#knobs.busy) await this.#becomeBusy()
    await t.until(keptOf(mesh(t, 0)).setMany(KEYS.map(key => [key, 1])))
    for (const key of LISTS) await t.until(listsOf(mesh(t, 0)).apply(key, 'RPUSH', FIRST_ITEM))
    if (this.#isRolling) await t.until(this.#addBallast())
    await t.run('1s')
    const trouble = watch(
      t,
      t.sleep(DEPARTS_AT_MS).then(() => (this.#knobs.deploy === 'none' ? this.#depart() : this.#deploy()))
    )
    if (this.#knobs.deploy === 'none')
      void t.sleep(DEPARTS_AT_MS + this.#knobs.faultAfterMs).then(() => this.#disturb())
    const endMs = t.now + CALLS_END_MS
    const latestMs = endMs + (this.#isRolling ? ROLLING_MS_MAX : DEPLOY_MS_MAX)
    const isDeploying = (): boolean => trouble.state === 'pending' && t.now < latestMs
    const gapMsMax = this.#isRolling ? 150 : 30
    for (; t.now < endMs || isDeploying(); await t.run(this.#random.integer(gapMsMax))) this.#callAny()
    if (this.#far.length > 0) await this.#expectRegionsInSync()
    await t.until(Promise.all([trouble.promise, ...this.#calls.map(({ ended }) => ended)]), '10s')
    if (this.#far.length > 0) await t.run(REGION_LAG_MS_MAX)
    await t.until(this.#judge())
    if (this.#violation !== undefined) throw this.#violation
  }

  async #becomeBusy(): Promise<void> {
    for (let index = 0; index < this.#knobs.members; index++) this.#t.useCpu(index, 0.9)
    await this.#t.run(BECOME_BUSY_MS)
  }

  get #isRolling(): boolean {
    return this.#knobs.deploy === 'rolling'
  }

  /** Each value is stored twice. */
  async #addBallast(): Promise<void> {
    const { members, hasClient, transferMs } = this.#knobs
    const totalBytes = ((members - Number(hasClient)) * ROLLING_BYTES_PER_S * transferMs) / 1_000 / 2
    const value = new Uint8Array(totalBytes / BALLAST_KEYS.length)
    await ballastOf(mesh(this.#t, 0)).setMany(BALLAST_KEYS.map(key => [key, value]))
  }

  async #expectRegionsInSync(): Promise<void> {
    const t = this.#t
    for (const endMs = t.now + REGION_WATCH_MS; t.now < endMs; await t.run(100))
      this.#call('change', member => this.#change(member), this.#far)
    const lagMs = Math.max(...[...this.#callers, ...this.#far].map(index => mesh(t, index).stats().regionLagMs))
    if (lagMs > REGION_LAG_MS_MAX) this.#broke('regions hear of all changes', `one lags by ${lagMs} ms`)
  }

  async #judge(): Promise<void> {
    const near = mesh(this.#t, this.#pick([...this.#callers]))
    const lost = this.#isRolling ? BALLAST_KEYS.length - (await ballastOf(near).size()) : 0
    if (lost > 0) this.#broke('a deploy loses no value', `${lost} of ${BALLAST_KEYS.length} are missing`)
    for (const [key, added] of this.#added) {
      const count = await hitsOf(near).get(key)
      if (count !== added) this.#broke('each add counts once', `${key} has ${count} of ${added}`)
    }
    for (const [key, pushed] of this.#pushed) {
      const items = (await listsOf(near).apply(key, 'LRANGE', 0, -1)).map(String)
      if (`${items.sort()}` !== `${pushed.sort()}`) this.#broke('each push counts once', `${key} differs`)
    }
    for (const member of [near, ...this.#far.map(index => mesh(this.#t, index))]) {
      const wrong = new Set(this.#copied)
      for await (const key of member.cache('copied').keys()) if (!wrong.delete(key)) wrong.add(key)
      if (wrong.size > 0) this.#broke('regions hear of all changes', `${member.id} is wrong about ${[...wrong]}`)
    }
  }

  async #deploy(): Promise<void> {
    const { members, hasClient, deploy, departure, atOnce } = this.#knobs
    const old = [...this.#callers].slice(hasClient ? 1 : 0)
    if (this.#isRolling) return this.#deployRolling(old)
    const size = departure === 'leave' ? Math.min(atOnce, old.length - (deploy === 'newFirst' ? 0 : 1)) : 1
    while (old.length > 0) {
      const batch = old.splice(0, size)
      const start = () => Promise.all(batch.map(index => this.#start(members + index)))
      const stop = () => Promise.all(batch.map(index => this.#stop(index)))
      if (deploy === 'together') await Promise.all([start(), stop()])
      else await (deploy === 'newFirst' ? start().then(stop) : stop().then(start))
    }
  }

  /** Two processes that exit at the same time lose values at any load, so those are replaced one by one. */
  #deployRolling(old: readonly number[]): Promise<void> {
    const { members, busy, atOnce } = this.#knobs
    return replaceInTurn(this.#t, {
      pairs: old.map(index => [index, members + index]),
      surge: this.#isGraceful ? atOnce : 1,
      cpu: busy ? 0.9 : 0,
      serve: index => this.#callers.add(index),
      stop: index => this.#stop(index)
    })
  }

  async #start(index: number): Promise<void> {
    await this.#t.sleep(this.#random.integer(100))
    this.#t.restart(index)
    await new Promise(resolve => mesh(this.#t, index).on('ready', resolve))
    this.#callers.add(index)
  }

  /** The application finishes its requests first, as the guide says. */
  async #stop(index: number): Promise<void> {
    await this.#t.sleep(this.#random.integer(100))
    this.#callers.delete(index)
    await Promise.all(this.#calls.filter(call => call.index === index).map(({ ended }) => ended))
    if (this.#isGraceful) await this.#leave(index)
    this.#t.crash(index)
    if (!this.#isGraceful) await this.#t.sleep(COPIED_MS)
  }

  get #isGraceful(): boolean {
    return this.#knobs.deploy !== 'none' && this.#knobs.departure === 'leave'
  }

  async #depart(): Promise<void> {
    const t = this.#t
    const last = this.#last
    const { departure, isReplaced } = this.#knobs
    if (departure === 'hang') {
      t.pause(last)
      return t.sleep(2_000 + this.#random.integer(4_000)).then(() => t.resume(last))
    }
    if (departure === 'powerLoss') return t.losePower(last)
    if (departure === 'leave') await this.#leave(last)
    t.crash(last)
    if (isReplaced) t.restart(last)
  }

  async #leave(index: number): Promise<void> {
    const t = this.#t
    const leaver = mesh(this.#t, index)
    const keys = keysOf(t, index, FOLLOWED_KEYS, { cache: 'followed', by: index })
    const followed = keys.map(key => this.#follow(key, () => leaver.state !== 'left'))
    const [{ remaining }] = await Promise.all([leaver.leave(), this.#disturbLeaver(index), ...followed])
    if (remaining.records > 0) this.#broke('a leave hands everything over', `${leaver.id} keeps ${remaining.records}`)
  }

  /** Writes and reads the key in turns. A backup may answer with an older value, but never to the member that wrote. */
  async #follow(key: string, goesOn: () => boolean): Promise<void> {
    const writeAndRead: Call = async member => {
      const cache = member.cache<number>('followed')
      const written = this.#t.now
      await cache.set(key, written)
      const read = await (this.#random.float() < 0.5 ? cache.get(key) : cache.update(key, old => old ?? 0))
      if (read === undefined || read < written) this.#broke('reads go forward', `${key} is ${read} after ${written}`)
    }
    while (goesOn()) await Promise.all([this.#call('write and read', writeAndRead), this.#t.sleep(1)])
  }

  async #disturbLeaver(index: number): Promise<void> {
    const t = this.#t
    const { leaveFault, faultMs } = this.#knobs
    while (!t.partsOf(index).topology.isLeaving() && mesh(t, index).state !== 'left') await t.sleep(1)
    await t.sleep(this.#random.integer(this.#pick([1, 10])))
    const other = this.#pick([...this.#callers])
    if (leaveFault === 'stall') t.pause(index)
    if (leaveFault === 'cut' || leaveFault === 'cutAndLost') t.cut([index], [other])
    if (leaveFault === 'lostLink' || leaveFault === 'cutAndLost') t.disconnect(index, other)
    await t.sleep(faultMs)
    t.heal()
    t.resume(index)
  }

  async #disturb(): Promise<void> {
    const t = this.#t
    const { fault, faultMs } = this.#knobs
    const one = this.#random.integer(this.#last)
    const other = (one + 1 + this.#random.integer(this.#last - 1)) % this.#last
    if (fault === 'lostLink') return t.disconnect(one, other)
    if (fault === 'clockJump') return t.jumpClock(one, this.#pick([-100, 100]) * faultMs)
    if (fault === 'stall') t.pause(one)
    else if (fault === 'slowLoop') t.slow(one, Math.ceil(faultMs / 10))
    else t.cut([one], [fault === 'cut' ? other : this.#last])
    await t.sleep(faultMs)
    t.heal()
    t.resume(one)
    t.slow(one, 0)
  }

  #callAny(): void {
    const roll = this.#random.float()
    if (roll < 0.1) this.#call(...this.#pick(Object.entries(CALLS_OF_ALL_KEYS)))
    else if (roll < 0.65) this.#call(...this.#pick(Object.entries(CALLS)))
    else if (roll < 0.8) this.#call('acknowledged push', member => this.#push(member))
    else if (roll < 0.9 || !this.#isGraceful) this.#call('acknowledged add', (member, key) => this.#add(member, key))
    else if (roll < 0.93) this.#call('waitForBackups', member => keptOf(member).waitForBackups())
    else this.#call('getOrSet', (member, key) => keptOf(member).getOrSet(key, () => this.#loaded(key)))
    if (this.#far.length === 0) return
    if (roll < 0.1) this.#call('clear', member => member.cache('cleared').clear(), this.#far)
    else if (roll < 0.4) this.#call('load', (member, key) => member.cache('cleared').get(key), this.#far)
    this.#call('change', member => this.#change(member), this.#pick([this.#far, [...this.#callers]]))
  }

  async #add(member: Mesh, key: string): Promise<void> {
    this.#added.set(key, (this.#added.get(key) ?? 0) + 1)
    await hitsOf(member).add(key)
  }

  async #push(member: Mesh): Promise<void> {
    const key = this.#pick(LISTS)
    const item = `item-${this.#calls.length}`
    this.#pushed.get(key)?.push(item)
    await listsOf(member).apply(key, 'RPUSH', item)
  }

  #loaded(key: string): number {
    this.#broke('no stored key is loaded', `${key} at ${this.#t.now}`)
    return 1
  }

  /** Each key is set once and deleted once at most. So no later change hides one that was not told. */
  async #change(member: Mesh): Promise<void> {
    const [oldest] = this.#copied
    if (oldest !== undefined && this.#copied.size > 50 && this.#random.float() < 0.3) {
      this.#copied.delete(oldest)
      return void (await member.cache('copied').delete(oldest))
    }
    const key = `${this.#calls.length}`
    await member.cache('copied').set(key, 1)
    this.#copied.add(key)
  }

  #call(name: string, call: Call, callers: readonly number[] = [...this.#callers]): Promise<unknown> | undefined {
    const t = this.#t
    const index = this.#pick(callers)
    const key = this.#pick(KEYS)
    const beganMs = this.#t.now
    if (!t.canReach(index, index)) return undefined
    const what = (): string => `the ${name} of ${key} by member ${index} from ${beganMs} to ${t.now}`
    // This call waits for the copies to new backups, which take as long as the stores of a rolling deploy do.
    const copyMs = name === 'waitForBackups' && this.#isRolling ? this.#knobs.transferMs : 0
    const slowMs = GRACEFUL_CALL_MS_MAX + copyMs + (this.#knobs.leaveFault === 'none' ? 0 : 2 * this.#knobs.faultMs)
    const ended = call(mesh(t, index), key).then(
      () => this.#isGraceful && t.now - beganMs > slowMs && this.#broke('no call is slow', what()),
      (error: Error) => this.#broke('no call fails', `${what()}: ${error.message}`)
    )
    this.#calls.push({ index, ended })
    return ended
  }

  #broke(promise: string, what: string): void {
    this.#violation ??= new Violation(promise, what)
  }

  #pick<const T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
