/**
 * Random histories in which all members leave while their callers write. Some of them wait for the origin, and outlast the
 * others. Their successors start at any time, so they may meet only a part of the old members (replication.md P6).
 *
 * A successor may miss values. But it reads no value that a confirmed write has replaced, and the origin gets each
 * confirmed `update`.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh, orOurError, times } from '../../support/scenario.ts'
import { Violation } from '../checkers/checker.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { type History, played, type Run } from '../run.ts'

const KEYS = times(12, i => `k${i}`)
const ROWS = times(4, i => `row${i}`)
const WRITES = ['set', 'set', 'set', 'set', 'set', 'delete', 'invalidateTag'] as const
const WRITES_BEFORE_MS = 100
const SLOW_LOAD_MS = 2_000
const SETTLED_MS = 9_000

export interface ShutdownKnobs {
  readonly size: number
  readonly successors: number
  readonly backups: number
  /** All members begin to leave within this time. */
  readonly leaveSpanMs: number
  /** The same for the starts of their successors. */
  readonly startSpanMs: number
  readonly delayMsMax: number
  /** A member may be blocked for up to this time while it leaves. */
  readonly blockMsMax: number
}

export function runShutdowns(seed: number, options: { readonly knobs?: Partial<ShutdownKnobs> } = {}): Promise<Run> {
  return played(seed, new ShutdownHistory(seed, options.knobs))
}

class ShutdownHistory implements History {
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: ShutdownKnobs
  readonly #origin = new Map<string, number[]>()
  /** The old members whose callers still write. */
  #serving: number[]
  #calls = 0

  constructor(seed: number, knobs: Partial<ShutdownKnobs> | undefined) {
    this.#random = seededRandom(seed).fork('shutdowns')
    this.#knobs = {
      size: this.#pick([2, 2, 3, 4]),
      successors: this.#pick([1, 2]),
      backups: this.#pick([0, 1, 1, 2]),
      leaveSpanMs: this.#pick([0, 20, 200, 800]),
      startSpanMs: this.#pick([100, 1_000, 2_500]),
      delayMsMax: this.#pick([2, 2, 30]),
      blockMsMax: this.#pick([0, 0, 1_000]),
      ...knobs
    }
    const { size, successors, delayMsMax } = this.#knobs
    this.#serving = times(size, index => index)
    const start = (member: Mesh): void => this.#declareCaches(member)
    this.#t = cluster(size + successors, { seed, start, faults: { delayMsMax }, newIds: true })
  }

  get summary(): History['summary'] {
    const { steps, lastEvents, traceHash } = this.#t.world
    return { traceHash, steps, lastEvents, calls: this.#calls, originCalls: 0, knobs: JSON.stringify(this.#knobs) }
  }

  async play(): Promise<void> {
    const t = this.#t
    const { size, successors } = this.#knobs
    const later = times(successors, i => size + i)
    for (const index of later) t.crash(index)
    await t.run('5s')
    const writing = Promise.all(KEYS.map(key => this.#keepWriting(key)))
    const updating = Promise.all(ROWS.map(row => this.#keepUpdating(row)))
    await t.run(WRITES_BEFORE_MS)
    await t.until(Promise.all([...times(size, index => this.#leave(index)), ...later.map(index => this.#start(index))]))
    await t.until(this.#checkValues(size, await t.until(writing)))
    await t.until(this.#checkRows(size, await t.until(updating)))
    await expectHealthyEnd(t)
  }

  #declareCaches(member: Mesh): void {
    const options = { ttl: '1h', near: false, backups: this.#knobs.backups } as const
    const writer = async (row: string, items: number[] | undefined): Promise<void> => {
      await this.#sleepUpTo(50)
      this.#origin.set(row, items ?? [])
    }
    // The members then leave with writes that their backups still lack.
    member.cache('plain', { ...options, backupAcks: 0 })
    member.cache('rows', { ...options, writeBehind: true, load: (row: string) => this.#origin.get(row), writer })
  }

  /** Returns the values that the key may have: that of its last confirmed write, and those of failed writes. */
  async #keepWriting(key: string): Promise<unknown[]> {
    const failed: unknown[] = []
    let confirmed: unknown
    for (; this.#serving.length > 0; await this.#sleepUpTo(10)) {
      const index = this.#pick(this.#serving)
      const write = this.#pick(WRITES)
      const number = ++this.#calls
      const calls = {
        set: () => this.#cacheOf(index, 'plain').set(key, number, { tags: [key] }),
        delete: () => this.#cacheOf(index, 'plain').delete(key),
        invalidateTag: () => mesh(this.#t, index).invalidateTag(key)
      }
      const value = write === 'set' ? number : undefined
      const isConfirmed = await orOurError(calls[write]().then(() => true))
      this.#t.world.note(`${write} ${number} of ${key} by ${index} ${isConfirmed ? 'is confirmed' : 'has failed'}`)
      if (isConfirmed) confirmed = value
      else failed.push(value)
    }
    return [confirmed, ...failed]
  }

  /** Returns the items whose `update` was confirmed. */
  async #keepUpdating(row: string): Promise<number[]> {
    const confirmed: number[] = []
    for (; this.#serving.length > 0; await this.#sleepUpTo(10)) {
      const item = ++this.#calls
      if (await orOurError(this.#append(this.#pick(this.#serving), row, item))) confirmed.push(item)
    }
    return confirmed
  }

  #append(index: number, row: string, item: number): Promise<unknown> {
    return this.#cacheOf<number[]>(index, 'rows').update(row, (items = []) => [...items, item])
  }

  async #leave(index: number): Promise<void> {
    const t = this.#t
    const member = mesh(this.#t, index)
    const loadMs = this.#pick([0, SLOW_LOAD_MS])
    const load = member.cache('slow', { ttl: '1s' }).getOrSet(member.id, () => t.sleep(loadMs).then(() => 'row'))
    await t.sleep(WRITES_BEFORE_MS + this.#random.float() * this.#knobs.leaveSpanMs)
    t.world.note(`leave ${index}`)
    this.#serving = this.#serving.filter(other => other !== index)
    await Promise.all([orOurError(load), member.leave(), this.#mayBlock(index)])
    await t.sleep(1)
    t.crash(index)
  }

  async #mayBlock(index: number): Promise<void> {
    if (this.#knobs.blockMsMax === 0 || this.#random.float() < 0.5) return
    await this.#sleepUpTo(100)
    this.#t.pause(index)
    await this.#sleepUpTo(this.#knobs.blockMsMax)
    this.#t.resume(index)
  }

  async #start(index: number): Promise<void> {
    await this.#t.sleep(WRITES_BEFORE_MS + this.#random.float() * this.#knobs.startSpanMs)
    this.#t.restart(index, { clockAheadMs: 0 })
    await new Promise(resolve => mesh(this.#t, index).on('ready', resolve))
  }

  async #checkValues(index: number, allowed: readonly unknown[][]): Promise<void> {
    const found = await this.#cacheOf(index, 'plain').getMany(KEYS)
    for (const [at, values] of allowed.entries()) {
      if (found[at] === undefined || values.includes(found[at])) continue
      throw new Violation('no old value comes back', `${KEYS[at]} has ${found[at]}, expected ${values[0]}`)
    }
  }

  /** An `update` of an old copy would overwrite the newer row. */
  async #checkRows(index: number, confirmed: readonly number[][]): Promise<void> {
    await Promise.all(ROWS.map(row => this.#append(index, row, 0)))
    await this.#t.sleep(SETTLED_MS)
    for (const [at, row] of ROWS.entries()) {
      const lost = confirmed[at]?.find(item => !this.#origin.get(row)?.includes(item))
      if (lost !== undefined) throw new Violation('the origin gets each update', `${row} lacks ${lost}`)
    }
  }

  #cacheOf<V>(index: number, name: string): Cache<V> {
    return mesh(this.#t, index).cache<V>(name)
  }

  #sleepUpTo(ms: number): Promise<void> {
    return this.#t.sleep(this.#random.float() * ms)
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
