/**
 * One member departs, and another one has a short fault at about the same time. The applications
 * of all others go on calling. The other histories accept most failed calls, because they have worse faults.
 *
 * No call fails, and no key is missing.
 */
import type { Mesh } from '../../lib/api/mesh.ts'
import type { Random } from '../../lib/ports/runtime.ts'
import { type Cluster, cluster } from '../../lib/testing.ts'
import { mesh, times } from '../scenario/story.ts'
import { Violation } from './checkers/checker.ts'
import { type History, played, type Run } from './run.ts'

const KEYS = times(60, i => `key-${i}`)
const DEPARTS_AT_MS = 500
const CALLS_END_MS = 5_000
const FAULT_MS_MIN = 20
const FAULT_MS_MAX = 1_000
const ORIGIN_MS = 10

export interface DepartureKnobs {
  /** With fewer than three data members, calls may fail: one departure then looks like an even split (PROTOCOL Q8). */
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
}

type Call = (member: Mesh, key: string) => Promise<unknown>

function declare(member: Mesh, origin: () => Promise<void>): void {
  member.cache('kept', { ttl: '1h' })
  member.cache('cleared', { ttl: '1h', staleWhileRevalidate: '1m', load: () => origin().then(() => 1) })
  member.cache('through', { ttl: '1h', store: origin })
  member.cache('behind', { ttl: '1h', store: origin, writeBehind: true })
}

const keptOf = (member: Mesh) => member.cache<number>('kept')

const CALLS: Readonly<Record<string, Call>> = {
  get: async (member, key) => {
    if ((await keptOf(member).get(key)) === undefined) throw new Error('It found no value.')
  },
  load: (member, key) => member.cache('cleared').get(key),
  set: (member, key) => keptOf(member).set(key, 2),
  'acknowledged set': (member, key) => keptOf(member).set(key, 2, { backupAcks: 1 }),
  update: (member, key) => keptOf(member).update(key, () => 3),
  touch: (member, key) => keptOf(member).touch(key, '1h'),
  delete: (member, key) => member.cache('cleared').delete(key),
  add: (member, key) => member.counter('hits', { ttl: '1h' }).add(key),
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
  readonly #calls: Promise<unknown>[] = []
  #violation: Violation | undefined

  constructor(seed: number, knobs: Partial<DepartureKnobs>) {
    this.#random = cluster(1, { seed }).random.fork('departures')
    this.#knobs = {
      members: 4 + this.#random.integer(3),
      departure: this.#pick(['crash', 'powerLoss', 'hang', 'leave']),
      isReplaced: this.#pick([true, false]),
      fault: this.#pick(['stall', 'slowLoop', 'lostLink', 'unaware', 'cut', 'clockJump']),
      faultAfterMs: this.#random.integer(this.#pick([50, 500, 4_000])) - this.#pick([10, 200]),
      faultMs: Math.round(FAULT_MS_MIN * (FAULT_MS_MAX / FAULT_MS_MIN) ** this.#random.float()),
      hasClient: this.#pick([true, false]),
      ...knobs
    }
    this.#last = this.#knobs.members - 1
    this.#t = cluster(this.#knobs.members, {
      ...{ seed, newIds: true },
      start: member => declare(member, () => this.#t.sleep(ORIGIN_MS)),
      options: index => (index === 0 && this.#knobs.hasClient ? { weight: 0 } : {})
    })
  }

  get summary(): History['summary'] {
    const { steps, lastEvents } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash: this.#t.traceHash, steps, lastEvents, calls: this.#calls.length, originCalls: 0, knobs }
  }

  async play(): Promise<void> {
    const t = this.#t
    await t.run('6s')
    await t.until(keptOf(mesh(t, 0)).setMany(KEYS.map(key => [key, 1])))
    await t.run('1s')
    void t.sleep(DEPARTS_AT_MS).then(() => this.#depart())
    void t.sleep(DEPARTS_AT_MS + this.#knobs.faultAfterMs).then(() => this.#disturb())
    for (const endMs = t.now + CALLS_END_MS; t.now < endMs; await t.run(this.#random.integer(30))) this.#call()
    await t.until(Promise.all(this.#calls))
    if (this.#violation !== undefined) throw this.#violation
  }

  async #depart(): Promise<void> {
    const [t, last, { departure, isReplaced }] = [this.#t, this.#last, this.#knobs]
    if (departure === 'hang') {
      t.pause(last)
      return t.sleep(2_000 + this.#random.integer(4_000)).then(() => t.resume(last))
    }
    if (departure === 'powerLoss') return t.losePower(last)
    if (departure === 'leave') await mesh(t, last).leave()
    t.crash(last)
    if (isReplaced) t.restart(last)
  }

  async #disturb(): Promise<void> {
    const [t, { fault, faultMs }] = [this.#t, this.#knobs]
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

  #call(): void {
    const [name, call] = this.#pick(Object.entries(this.#random.float() < 0.1 ? CALLS_OF_ALL_KEYS : CALLS))
    const [index, key, beganMs] = [this.#random.integer(this.#last), this.#pick(KEYS), this.#t.now]
    if (!this.#t.canReach(index, index)) return
    const failed = (error: Error): void => {
      const what = `the ${name} of ${key} by member ${index} from ${beganMs} to ${this.#t.now}`
      this.#violation ??= new Violation('no call fails', `${what}: ${error.message}`)
    }
    this.#calls.push(call(mesh(this.#t, index), key).catch(failed))
  }

  #pick<const T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
