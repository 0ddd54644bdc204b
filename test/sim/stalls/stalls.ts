/**
 * Members stall, and the others add items to lists. About when they wake, the network splits, and both sides go on
 * adding. The other histories end all faults at one moment, so nobody wakes behind a split there.
 *
 * An item that was confirmed before the split is in its list afterwards (requests.md Q8). Items from the split may be lost.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh, orOurError, times } from '../../support/scenario.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { GRACE_ENDS_MS, Starvation } from '../faults/starvation.ts'
import { type History, played, type Run } from '../run.ts'

const KEYS = times(60, i => `key-${i}`)
const DRAWS_MAX = 1_000

export interface StallKnobs {
  readonly members: number
  readonly backups: number
  /** The number of members that stall. */
  readonly stalled: number
  /** The time from the end of the stall to the split. Negative if the split is first. */
  readonly splitAfterMs: number
  /** One member does this during the split. */
  readonly next: 'nothing' | 'restart' | 'leave' | 'stall'
  /** Members wait for the CPU again and again (`starvation.ts`). No seed chooses this. */
  readonly starved: boolean
}

export function runStalls(seed: number, { knobs = {} }: { readonly knobs?: Partial<StallKnobs> } = {}): Promise<Run> {
  return played(seed, new StallHistory(seed, knobs))
}

class StallHistory implements History {
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: StallKnobs
  readonly #members: number[]
  /** The items that each list must keep. */
  readonly #confirmed = new Map(KEYS.map(key => [key, [] as number[]]))
  #calls = 0

  constructor(seed: number, knobs: Partial<StallKnobs>) {
    this.#random = cluster(1, { seed }).random.fork('stalls')
    const members = knobs.members ?? 2 + this.#random.integer(5)
    this.#knobs = {
      members,
      backups: this.#pick([1, 1, 2]),
      stalled: 1 + this.#random.integer(Math.floor(members / 2)),
      splitAfterMs: this.#pick([-5_000, -1_000, 0, 3, 10, 30, 100, 1_000]),
      next: this.#pick(['nothing', 'restart', 'leave', 'stall']),
      starved: false,
      ...knobs
    }
    this.#members = times(members, index => index)
    const start = (member: Cluster['meshes'][number]) =>
      member.cache('lists', { ttl: '1h', backups: this.#knobs.backups })
    this.#t = cluster(members, { seed, start, newIds: true })
  }

  get summary(): History['summary'] {
    const { steps, lastEvents } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash: this.#t.traceHash, steps, lastEvents, calls: this.#calls, originCalls: 0, knobs }
  }

  async play(): Promise<void> {
    const count = this.#knobs.stalled
    const stalled = this.#members.slice(0, count)
    const awake = this.#members.slice(count)
    await this.#t.run('3s')
    // The other half of the lists begins during the stall.
    await this.#add(this.#members, KEYS.slice(KEYS.length / 2), true)
    await this.#t.run('70s')
    const starvation = new Starvation(this.#t, this.#random.fork('starvation'))
    if (this.#knobs.starved) await this.#t.until(starvation.begin())
    for (const index of stalled) this.#t.pause(index)
    await this.#t.run(this.#pick(this.#knobs.starved ? ['5s', '15s', '45s'] : ['5s', '15s']))
    await this.#add(awake, KEYS, true)
    const sides = this.#sides(stalled)
    await this.#wakeAndSplit(stalled, sides)
    await this.#add(this.#members, KEYS, false)
    await this.#disturb(this.#pick(sides))
    for (let round = 0; round < 3; round++) await this.#add(this.#live(), KEYS, false)
    this.#t.heal()
    starvation.end()
    await this.#t.run(15_000 + (this.#knobs.starved ? GRACE_ENDS_MS : 0))
    await this.#judge()
    await expectHealthyEnd(this.#t)
  }

  /** Several members that stalled are never on the larger side together. They would trust each other. */
  #sides(stalled: readonly number[]): [number[], number[]] {
    for (let draws = 0; draws < DRAWS_MAX; draws++) {
      const one = this.#members.filter(() => this.#pick([true, false]))
      const other = this.#members.filter(index => !one.includes(index))
      const isFair = one.length === other.length || one.filter(index => stalled.includes(index)).length < 2
      if (one.length >= other.length && other.length > 0 && isFair) return [one, other]
    }
    throw new Error('No split fits these knobs. Use two members or more, and let at most half of them stall.')
  }

  async #wakeAndSplit(stalled: readonly number[], sides: [number[], number[]]): Promise<void> {
    const { splitAfterMs } = this.#knobs
    const wake = (): void => stalled.forEach(index => void this.#t.resume(index))
    const split = (): void => this.#t.cut(...sides)
    const [first, second] = splitAfterMs > 0 ? [wake, split] : [split, wake]
    first()
    await this.#t.run(Math.abs(splitAfterMs))
    second()
  }

  /** The last member of a side stays. A process that starts alone hears of no loss. */
  async #disturb(side: readonly number[]): Promise<void> {
    const { next } = this.#knobs
    const index = this.#pick(side)
    await this.#t.run(this.#pick(['1s', '5s']))
    if (next === 'nothing' || side.length < 2) return
    if (next === 'restart') this.#t.restart(index)
    else if (next === 'stall') this.#t.pause(index)
    else await this.#t.until(mesh(this.#t, index).leave()).then(() => this.#t.crash(index))
    await this.#t.run('5s')
    this.#t.resume(index)
  }

  async #add(members: readonly number[], keys: readonly string[], mustLast: boolean): Promise<void> {
    // During a grace, a backup that stalls keeps its place, and the value has no copy.
    const options = { backupAcks: mustLast && this.#knobs.starved ? 1 : 0 }
    const add = async (key: string): Promise<void> => {
      const item = this.#calls++
      const list = await orOurError(
        this.#lists(this.#pick(members)).update(key, now => [...(now ?? []), item], options)
      )
      if (mustLast && list !== undefined) this.#confirmed.get(key)?.push(item)
    }
    await this.#t.until(Promise.all(keys.map(add)))
    await this.#t.run('1s')
  }

  async #judge(): Promise<void> {
    const lists = await this.#t.until(this.#lists(this.#pick(this.#live())).getMany(KEYS))
    for (const [i, [key, items]] of [...this.#confirmed].entries())
      if (!items.every(item => lists[i]?.includes(item)))
        throw new Error(`nothing unseen is replaced: ${key} has the items ${lists[i]}, but ${items} were confirmed`)
  }

  #lists(index: number): Cache<number[]> {
    return mesh(this.#t, index).cache<number[]>('lists')
  }

  #live(): number[] {
    return this.#members.filter(index => this.#t.isAlive(index))
  }

  #pick<const T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
