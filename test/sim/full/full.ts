/**
 * One cache keeps the memory of all members full, and a small cache of sessions shares its partitions. Members come, go
 * and fail, one event at a time, while both caches get calls.
 *
 * Sessions are evicted only while they are the largest cache. So each session keeps its last value, and has its backup again before the next event.
 * The other histories cannot ask for that: under `pressure`, their checkers excuse the loss of any value.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh, orOurError, times } from '../../support/scenario.ts'
import { Violation } from '../checkers/checker.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { allBackupsExist } from '../checkers/replica-count.ts'
import { storedKeysOf } from '../inspect.ts'
import { WRITTEN_MS } from '../restarts/restarts.ts'
import { type History, played, type Run } from '../run.ts'
import { FullRows } from './full-rows.ts'

const EVENTS = ['join', 'leave', 'replace', 'double', 'crash', 'stall', 'cut', 'restartOne', 'restartAll'] as const
const SESSIONS = times(400, i => `session-${i}`)
const MEMORY_BYTES = 4_000_000
const MEMBERS_MAX = 8
const CALLS_EVERY_MS = 100
/** Primaries make room for a full backup only 30 s after a change of the members. */
const SETTLED_MS = 30_000
const CALLS_AFTER_MS = 5_000

export interface FullKnobs {
  readonly members: number
  readonly events: readonly (typeof EVENTS)[number][]
  /**
   * The members take turns on so many hosts. No seed chooses this: a member that is left alone on its host may lack
   * memory.
   */
  readonly hosts: number
  readonly persist: boolean
  readonly bulkBackups: number
  /** The mean size of a value in the full cache. */
  readonly bulkBytes: number
  /** The full cache gets so many writes ten times a second. */
  readonly bulkWrites: number
  /** Its keys are also overwritten, deleted and invalidated by tags. */
  readonly bulkChanges: boolean
  /** A third cache loads more rows than fit (`full-rows.ts`). */
  readonly loads: boolean
}

export function runFull(seed: number, { knobs = {} }: { readonly knobs?: Partial<FullKnobs> } = {}): Promise<Run> {
  return played(seed, new FullHistory(seed, knobs))
}

class FullHistory implements History {
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: FullKnobs
  readonly #rows: FullRows
  /** The values that a read may return: that of the last confirmed change, and those of failed ones since. */
  readonly #allowed = new Map<string, (number | undefined)[]>(SESSIONS.map(key => [key, [0]]))
  /** The sessions with a call under way. */
  readonly #busy = new Set<string>()
  /** These members get calls. The first one gets those for sessions, and has no fault of its own. */
  #serving: number[]
  #bulkKeys = 0
  #calls = 0

  constructor(seed: number, knobs: Partial<FullKnobs>) {
    this.#random = seededRandom(seed).fork('full')
    this.#knobs = {
      members: this.#pick([2, 3, 3, 4]),
      events: times(3, () => this.#pick(EVENTS)),
      persist: this.#pick([true, false]),
      bulkBackups: this.#pick([0, 1, 1, 1, 2]),
      bulkBytes: this.#pick([1_000, 4_000, 16_000]),
      bulkWrites: this.#pick([0, 3, 20]),
      bulkChanges: this.#pick([true, false]),
      loads: this.#pick([true, true, false]),
      hosts: MEMBERS_MAX,
      ...knobs
    }
    const { members, hosts, persist, events, bulkBackups } = this.#knobs
    const start = (member: Mesh): void => {
      member.cache('safe', { ttl: '1h', near: false })
      member.cache('bulk', { ttl: '1h', backups: bulkBackups })
      FullRows.declare(member, () => this.#rows)
    }
    const disk = (persist || events.includes('restartAll')) && { persist: 'cache' }
    const options = (index: number) => ({ memory: MEMORY_BYTES, host: `host-${index % hosts}`, ...disk })
    this.#t = cluster(MEMBERS_MAX, { seed, start, options, newIds: true })
    this.#rows = new FullRows(this.#t)
    this.#serving = times(members, index => index)
    for (const index of this.#unused()) this.#t.crash(index)
  }

  get summary(): History['summary'] {
    const { steps, lastEvents, traceHash } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash, steps, lastEvents, calls: this.#calls, originCalls: this.#rows.loads, knobs }
  }

  async play(): Promise<void> {
    await this.#t.run(SETTLED_MS)
    await this.#t.until(this.#sessions().setMany(SESSIONS.map(key => [key, 0])))
    for (const event of this.#knobs.events) {
      await this.#fill()
      await this.#judge(`before '${event}'`)
      this.#t.world.note(`event ${event}`)
      await this.#events[event](this.#pick(this.#serving.slice(1)))
      await this.#callFor(CALLS_AFTER_MS)
      await this.#t.run(SETTLED_MS)
      await this.#callFor(CALLS_AFTER_MS)
      await this.#judge(`after '${event}'`)
    }
    await expectHealthyEnd(this.#t)
  }

  // ── events ──

  readonly #events: Record<(typeof EVENTS)[number], (member: number) => Promise<void>> = {
    join: () => this.#start(this.#unused().slice(0, 1)),
    leave: async member => {
      await this.#leave([member])
      await this.#keepTwo()
    },
    replace: async member => {
      await this.#start(this.#unused().slice(0, 1))
      await this.#leave([member])
    },
    double: async () => {
      const old = this.#serving
      await this.#start(this.#unused().slice(0, old.length))
      await this.#leave(old)
    },
    crash: async member => {
      this.#crash([member])
      await this.#callFor(5_000)
      await this.#keepTwo()
    },
    stall: async member => {
      this.#stopCalls([member])
      this.#t.pause(member)
      await this.#callFor(this.#pick([2_000, 8_000]))
      this.#t.resume(member)
      this.#serving.push(member)
    },
    cut: async member => {
      this.#t.cut([member], this.#servingBut([member]))
      await this.#callFor(this.#pick([2_000, 8_000]))
      this.#t.heal()
    },
    restartOne: async member => {
      this.#crash([member])
      await this.#callFor(this.#pick([500, 5_000]))
      await this.#start([member])
    },
    restartAll: async () => {
      const all = this.#serving
      await this.#t.run(WRITTEN_MS)
      this.#crash(all)
      await this.#start(all)
    }
  }

  async #start(members: readonly number[]): Promise<void> {
    for (const member of members) this.#t.restart(member)
    this.#serving = [...this.#serving, ...members]
    await this.#callFor(this.#pick([1_000, 5_000]))
  }

  async #leave(members: readonly number[]): Promise<void> {
    this.#stopCalls(members)
    const left = Promise.all(members.map(member => mesh(this.#t, member).leave()))
    await this.#callFor(2_000)
    await this.#t.until(left)
    this.#crash(members)
  }

  #crash(members: readonly number[]): void {
    this.#stopCalls(members)
    for (const member of members) this.#t.crash(member)
  }

  async #keepTwo(): Promise<void> {
    if (this.#serving.length < 2) await this.#start(this.#unused().slice(0, 1))
  }

  #stopCalls(members: readonly number[]): void {
    this.#serving = this.#servingBut(members)
  }

  #servingBut(members: readonly number[]): number[] {
    return this.#serving.filter(member => !members.includes(member))
  }

  #unused(): number[] {
    return times(MEMBERS_MAX, index => index).filter(index => !this.#serving.includes(index))
  }

  // ── calls ──

  /** Writes as much as all members can hold. */
  async #fill(): Promise<void> {
    const { bulkBytes, bulkBackups } = this.#knobs
    const bytes = MEMORY_BYTES * Math.max(1, this.#serving.length / (1 + bulkBackups))
    for (let step = 0; step < 20; step++) {
      await this.#t.until(this.#writeBulk(Math.ceil(bytes / bulkBytes / 20)))
      await this.#t.run(CALLS_EVERY_MS)
    }
    if (this.#knobs.loads) await this.#rows.fill(this.#serving)
  }

  async #callFor(durationMs: number): Promise<void> {
    for (let ms = 0; ms < durationMs; ms += CALLS_EVERY_MS) {
      void this.#writeBulk(this.#knobs.bulkWrites)
      if (this.#knobs.bulkChanges) void orOurError(this.#changeBulk())
      if (this.#knobs.loads) this.#rows.step(this.#serving)
      void this.#changeSession(this.#pick(SESSIONS))
      await this.#t.run(CALLS_EVERY_MS)
    }
  }

  #writeBulk(count: number): Promise<unknown> {
    return orOurError(this.#bulk().setMany(times(count, () => [`${this.#bulkKeys++}`, this.#bulkValue()])))
  }

  #changeBulk(): Promise<unknown> {
    const key = `${this.#bulkKeys - this.#random.integer(500)}`
    const roll = this.#random.float()
    if (roll < 0.03) return this.#bulk().invalidateTag('changed')
    return roll < 0.5 ? this.#bulk().delete(key) : this.#bulk().set(key, this.#bulkValue(), { tags: ['changed'] })
  }

  #bulkValue(): Uint8Array {
    return new Uint8Array(this.#random.integer(2 * this.#knobs.bulkBytes))
  }

  async #changeSession(key: string): Promise<void> {
    if (this.#busy.has(key)) return
    this.#busy.add(key)
    const value = ++this.#calls % 5 === 0 ? undefined : this.#calls
    this.#allowed.get(key)?.push(value)
    const change = value === undefined ? this.#sessions().delete(key) : this.#sessions().set(key, value)
    await orOurError(change.then(() => this.#allowed.set(key, [value])))
    this.#busy.delete(key)
  }

  // ── checks ──

  async #judge(when: string): Promise<void> {
    await this.#t.run('2s')
    const values = await this.#t.until(this.#sessions().getMany(SESSIONS))
    for (const [i, [key, allowed]] of [...this.#allowed].entries())
      if (!allowed.includes(values[i]))
        throw new Violation('a small cache keeps its values', `${when}, ${key} is ${values[i]}, expected ${allowed}`)
    const storedKeys = storedKeysOf(this.#t, this.#serving, { safe: SESSIONS })
    allBackupsExist({ pressure: false }).recordsSettled?.({ storedKeys })
    if (this.#knobs.loads) await this.#rows.judge(this.#serving, when)
  }

  #sessions(): Cache<number> {
    return mesh(this.#t, this.#serving[0] as number).cache<number>('safe')
  }

  #bulk(): Cache<Uint8Array> {
    return mesh(this.#t, this.#pick(this.#serving)).cache<Uint8Array>('bulk')
  }

  #pick<const T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
