/**
 * Random histories of one host whose processes share the folder of `persist`. One generation of processes replaces the
 * other. If they overlap, the new ones miss the files of the old ones, and take orphaned files or none (persistence.md D3, D5).
 *
 * Each generation overwrites, deletes or clears all values of the one before. No read may return one of these, not even
 * during a start. When a generation has started, it must have all values of the one before.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'
import { Violation } from '../checkers/checker.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { WRITTEN_MS } from '../restarts/restarts.ts'
import { type History, played, type Run } from '../run.ts'

const KEYS = times(40, i => `k${i}`)
const SIZE_MAX = 3
/** About the time that a process needs to find the others, and to read its files. */
const START_MS = 200
const READS_AFTER_MS = [0, 300, 600]
const SLOW_LOAD_MS = 1_500
/** By then all members agree, and all backups exist. */
const SETTLED_MS = 9_000
/** The old processes leave while the new ones start, or when those are ready. Or they are killed before. */
const ENDS = ['during', 'during', 'after', 'killed'] as const

export interface OverlapKnobs {
  readonly generations: number
  /** The numbers of processes that a generation may have. */
  readonly sizes: readonly number[]
  readonly ends: readonly (typeof ENDS)[number][]
  /** A process may be blocked for up to this time while it or another one starts or leaves. */
  readonly blockMsMax: number
  /** The history begins with orphaned files of an earlier mesh. */
  readonly oldFiles: boolean
}

export function runOverlaps(seed: number, options: { readonly knobs?: Partial<OverlapKnobs> } = {}): Promise<Run> {
  return played(seed, new OverlapHistory(seed, options.knobs))
}

class OverlapHistory implements History {
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: OverlapKnobs
  /** The value of a key is the generation that has written it. */
  #values = new Map<string, number>()
  #members: readonly number[] = []
  #calls = 0

  constructor(seed: number, knobs: Partial<OverlapKnobs> | undefined) {
    this.#random = seededRandom(seed).fork('overlaps')
    const sizes = this.#pick([[1], [2], [3], [1, 2], [2, 3]])
    const blockMsMax = this.#pick([0, 500, 1_500])
    this.#knobs = { generations: 5, sizes, ends: ENDS, blockMsMax, oldFiles: seed % 2 === 0, ...knobs }
    this.#t = cluster(2 * SIZE_MAX, {
      seed,
      start: member => member.cache('safe', { ttl: '1h', near: false }),
      options: { host: 'one', persist: 'cache' },
      newIds: true
    })
  }

  get summary(): History['summary'] {
    const { steps, lastEvents, traceHash } = this.#t.world
    return { traceHash, steps, lastEvents, calls: this.#calls, originCalls: 0, knobs: JSON.stringify(this.#knobs) }
  }

  async play(): Promise<void> {
    const t = this.#t
    if (this.#knobs.oldFiles) await this.#leaveOldFiles()
    for (const index of t.meshes.keys()) t.crash(index)
    for (let generation = 1; generation <= this.#knobs.generations; generation++) {
      await t.until(this.#replaceAll(generation))
      await t.run('2s')
      await t.until(this.#read(this.#pick(this.#members), { mayMiss: false }))
      await t.until(this.#change(generation))
      await t.run(this.#pick([WRITTEN_MS, SETTLED_MS]))
    }
    await t.run(SETTLED_MS)
    await expectHealthyEnd(t)
  }

  /** All but one process leave, one after the other. Then the last one changes all values. */
  async #leaveOldFiles(): Promise<void> {
    const t = this.#t
    this.#members = [0]
    for (const index of t.meshes.keys()) t.restart(index, { clockAheadMs: 0 })
    await t.run('3s')
    await t.until(this.#change(-1))
    for (const index of t.meshes.keys()) if (index > 0) await t.until(this.#leave(index))
    await t.until(this.#change(0))
    await t.run(this.#pick([SETTLED_MS, 70_000]))
  }

  async #replaceAll(generation: number): Promise<void> {
    const t = this.#t
    const old = this.#members
    const end = this.#pick(this.#knobs.ends)
    this.#members = times(this.#pick(this.#knobs.sizes), i => (generation % 2) * SIZE_MAX + i)
    t.world.note(`generation ${generation}: ${this.#members} replace ${old}, ${end}`)
    if (end === 'killed') for (const index of old) t.crash(index)
    const spanMs = this.#pick([60, 200, 600, 2_400])
    const starts = Promise.all(this.#members.map(index => this.#start(index, this.#random.float() * spanMs)))
    const leaving = end === 'after' ? starts : t.sleep(this.#random.float() * (spanMs + START_MS))
    const leaves = old.filter(index => t.isAlive(index)).map(index => leaving.then(() => this.#leave(index)))
    await Promise.all([starts, ...leaves])
  }

  async #start(index: number, afterMs: number): Promise<void> {
    await this.#t.sleep(afterMs)
    this.#t.restart(index, { clockAheadMs: 0 })
    const ready = new Promise(resolve => mesh(this.#t, index).on('ready', resolve))
    await Promise.all([ready, this.#mayBlock(index), this.#readAtTakeover(index)])
  }

  async #leave(index: number): Promise<void> {
    const t = this.#t
    const member = mesh(this.#t, index)
    const loadMs = this.#pick([0, 0, 0, SLOW_LOAD_MS])
    const load = member.cache('slow', { ttl: '1s' }).getOrSet(member.id, () => t.sleep(loadMs).then(() => 'row'))
    await t.sleep(5 + this.#random.float() * 5)
    t.world.note(`leave ${index}`)
    await Promise.all([load, member.leave(), this.#mayBlock(index)])
    await t.sleep(1)
    t.crash(index)
  }

  /** The member asks the others for their logs when it takes its weight. That is the worst moment for them to block. */
  async #readAtTakeover(index: number): Promise<void> {
    const t = this.#t
    while (t.partsOf(index).membership.self.weight === 0) await t.sleep(1)
    const others = [...t.meshes.keys()].filter(other => other !== index && t.isAlive(other))
    const reads = READS_AFTER_MS.map(ms => t.sleep(ms).then(() => this.#read(index, { mayMiss: true })))
    await Promise.all([...reads, ...others.map(other => this.#mayBlock(other, 0))])
  }

  async #mayBlock(index: number, afterMs = this.#random.float() * START_MS): Promise<void> {
    if (this.#knobs.blockMsMax === 0 || this.#random.float() < 0.5) return
    await this.#t.sleep(afterMs)
    this.#t.pause(index)
    await this.#t.sleep(this.#random.float() * this.#knobs.blockMsMax)
    this.#t.resume(index)
  }

  async #change(generation: number): Promise<void> {
    const cache = this.#cacheOf(this.#pick(this.#members))
    this.#values = new Map(KEYS.filter(() => this.#random.float() < 0.7).map(key => [key, generation]))
    await (this.#random.float() < 0.3 ? cache.clear() : cache.deleteMany(KEYS.filter(key => !this.#values.has(key))))
    await cache.setMany([...this.#values])
    this.#calls += 2
  }

  async #read(index: number, { mayMiss }: { mayMiss: boolean }): Promise<void> {
    this.#calls++
    const found = await this.#cacheOf(index).getMany(KEYS)
    for (const [at, key] of KEYS.entries()) {
      const value = found[at]
      const expected = this.#values.get(key)
      if (value === expected || (value === undefined && mayMiss)) continue
      throw new Violation(
        value === undefined ? 'a deploy loses nothing' : 'no old value comes back',
        `member ${index} reads ${value} for ${key} ${mayMiss ? 'during' : 'after'} the start, expected ${expected}`
      )
    }
  }

  #cacheOf(index: number): Cache<number> {
    return mesh(this.#t, index).cache<number>('safe')
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
