/**
 * Random histories of a mesh whose processes exit, all at once or one after the other, and come back with their files.
 *
 * A change that was acknowledged and written to the disks must hold. So the value of a key is never older than the last
 * such change, and a deleted key stays deleted. The changes of the last moments before all processes exited may be lost.
 *
 * In some histories the disks are slow, or full. A full disk loses nothing, because another one has a copy. If all of them
 * are full, all values may be lost, but no older one comes back.
 *
 * In some histories the stores are well filled. The values and their backups fit into three members, but the values do not
 * fit into one. The mesh has capacity at each moment, so none of them may be lost, unless a member without files starts
 * first (`excuses.ts`).
 *
 * Some histories begin with old files. Their member is away while a cache is emptied, the tombstones expire, and a deploy
 * replaces all others. None of these values may come back (replication.md P7).
 *
 * Whatever the files have brought back, the replicas of each value must agree on it.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh } from '../../support/scenario.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { allBackupsExist } from '../checkers/replica-count.ts'
import { replicasConverge } from '../checkers/replicas-converge.ts'
import { Excuses } from '../excuses.ts'
import { storedKeysOf } from '../inspect.ts'
import { type History, played, type Run } from '../run.ts'

const KEYS = Array.from({ length: 16 }, (_, i) => `k${i}`)
const MEMBERS = 4
/** A change is on the disks by then. */
export const WRITTEN_MS = 1_300
/** By then all members are back, and agree. */
const SETTLED_MS = 9_000
/**
 * A call of a slow disk takes up to this time longer. A change waits for the frame before, for its own one, and for a
 * sync.
 */
const SLOW_MS_MAX = 1_500
const SLOW_CALLS = 4
/** The files fit at first, and not for long. */
const SMALL_DISK_BYTES = 4_000
const FILLED_SHARE = 1 / 3
const FILLED_MEMORY = '229kb'
const FILLING_KEYS = Array.from({ length: 120 }, (_, i) => `f${i}`)
const FILLING = 'x'.repeat(2_000)
/** Members with well-filled stores read their files for different times. */
const READ_MS_MAX = 60
const HEAD_START_MS = 500
const OLD_KEYS = Array.from({ length: 200 }, (_, i) => `o${i}`)
/** Each way removes the old values of a cache. */
const EMPTYINGS = {
  deleteMany: cache => cache.deleteMany(OLD_KEYS),
  tag: cache => cache.invalidateTag('old'),
  clear: cache => cache.clear(),
  expiry: cache =>
    cache.setMany(
      OLD_KEYS.map(key => [key, 'newer']),
      { ttl: '1s' }
    ),
  eviction: cache => cache.setMany(OLD_KEYS.map(key => [key, FILLING]))
} satisfies Record<string, (cache: Cache<string>) => Promise<unknown>>
type Emptying = keyof typeof EMPTYINGS

interface Change {
  /** Undefined for a delete. */
  readonly value: number | undefined
  readonly beganMs: number
  endedMs: number
  /** All processes have exited too soon after it. */
  mayBeLost: boolean
}

const DISKS = ['usual', 'slow', 'one full', 'all full'] as const

export interface DiskKnobs {
  /** Each round has some changes and one shutdown. */
  readonly rounds: number
  readonly disks: (typeof DISKS)[number]
  /** The stores are well filled. */
  readonly filled: boolean
  /** The history first empties a cache in this way, and brings old files back. */
  readonly emptiedBy: Emptying | false
  /** The emptied cache has so many backups. */
  readonly backups: number
  /** Each round kills all members, and member 0, which has the full disk, starts well before the others. */
  readonly headStart?: boolean
}

export function runRestarts(seed: number, { knobs = {} }: { readonly knobs?: Partial<DiskKnobs> } = {}): Promise<Run> {
  return played(seed, new RestartHistory(seed, knobs))
}

class RestartHistory implements History {
  readonly excuses = new Excuses()
  readonly #t: Cluster
  readonly #random: Random
  readonly #disks: Random
  readonly #knobs: DiskKnobs
  readonly #changes = new Map<string, Change[]>(KEYS.map(key => [key, []]))
  #lastValue = 0
  /** A member with a full disk has started alone in this round. */
  #hasServedWithoutFiles = false
  /** The filling keys that were evicted in this round. */
  readonly #evicted = new Set<string>()

  constructor(seed: number, knobs: Partial<DiskKnobs>) {
    const random = cluster(1, { seed }).random.fork('filled')
    const filled = knobs.filled ?? random.float() < FILLED_SHARE
    const way = this.#pick(Object.keys(EMPTYINGS) as Emptying[], random)
    const backups = knobs.backups ?? this.#pick([2, 1, 0, 1, 2], random)
    const emptiedBy = knobs.emptiedBy ?? (!filled && random.float() < 0.5 && way)
    this.#t = cluster(MEMBERS, {
      seed,
      start: mesh => {
        mesh.cache<number>('things', { ttl: '1h', tags: value => [`t${value % 3}`] })
        if (filled) mesh.cache('filling', { ttl: '1h' })
        if (emptiedBy) mesh.cache('emptied', { ttl: '1h', backups, maxBytes: '50kb', tags: () => ['old'] })
        if (emptiedBy) mesh.cache('neighbours', { ttl: '1h', backups: 0 })
      },
      options: {
        persist: 'cache',
        ...(filled && { memory: FILLED_MEMORY }),
        ...(emptiedBy && { tombstoneTtl: '30s' })
      },
      newIds: true
    })
    this.#random = this.#t.random.fork('restarts')
    this.#disks = this.#t.random.fork('disks')
    const disks = this.#pick(filled ? DISKS.filter(kind => kind !== 'all full') : DISKS, this.#disks)
    this.#knobs = { rounds: 5, disks: emptiedBy ? 'usual' : disks, filled, emptiedBy, backups, ...knobs }
    const full = { usual: 0, slow: 0, 'one full': 1, 'all full': MEMBERS }[this.#knobs.disks]
    for (let index = 0; index < full; index++) this.#t.diskOf(index).bytesMax = SMALL_DISK_BYTES
  }

  get summary(): History['summary'] {
    const { steps, lastEvents } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash: this.#t.traceHash, steps, lastEvents, calls: this.#lastValue, originCalls: 0, knobs }
  }

  async play(): Promise<void> {
    await this.#t.run('3s')
    if (this.#knobs.filled) await this.#fill()
    if (this.#knobs.emptiedBy) await this.#bringOldFiles(this.#knobs.emptiedBy)
    for (let round = 0; round < this.#knobs.rounds; round++) {
      await this.#write()
      this.#hasServedWithoutFiles = false
      this.#evicted.clear()
      await this.#shutDown()
      await this.#t.run(SETTLED_MS)
      await this.#judge(round)
      if (this.#knobs.filled) await this.#judgeFilling(round)
    }
    // A member with a slow disk may still be reading its files.
    if (this.#knobs.filled || this.#knobs.disks === 'slow') await this.#t.run(SETTLED_MS)
    this.#judgeReplicas({ things: KEYS })
    await expectHealthyEnd(this.#t, { badDisks: this.#knobs.disks !== 'usual' })
  }

  async #fill(): Promise<void> {
    await this.#t.until(this.#filling().setMany(FILLING_KEYS.map(key => [key, FILLING])))
    await this.#t.run(WRITTEN_MS)
  }

  async #write(): Promise<void> {
    this.#slowDisks(SLOW_MS_MAX)
    for (let changes = this.#random.integer(80); changes > 0; changes--) {
      const roll = this.#random.float()
      const key = this.#pick(KEYS)
      const things = this.#things(this.#pick(this.#live()))
      if (roll < 0.7) {
        const value = ++this.#lastValue
        await this.#change([key], value, () => things.set(key, value))
      } else if (roll < 0.95) await this.#change([key], undefined, () => things.delete(key))
      else await this.#change(KEYS, undefined, () => things.clear())
      await this.#t.run(this.#random.integer(100))
    }
    // Now and then, the last changes are on the disks too.
    if (this.#random.float() < 0.5) await this.#t.run(this.#writtenMs)
  }

  #slowDisks(msMax: number): void {
    for (let index = 0; index < MEMBERS && this.#knobs.disks === 'slow'; index++)
      this.#t.diskOf(index).delayMs = this.#disks.float() * msMax
  }

  get #writtenMs(): number {
    return WRITTEN_MS + (this.#knobs.disks === 'slow' ? SLOW_CALLS * SLOW_MS_MAX : 0)
  }

  async #change(keys: readonly string[], value: number | undefined, make: () => Promise<unknown>): Promise<void> {
    const change = { value, beganMs: this.#t.now, endedMs: Number.POSITIVE_INFINITY, mayBeLost: false }
    for (const key of keys) this.#changesOf(key).push(change)
    await this.#t.until(make())
    change.endedMs = this.#t.now
  }

  // ── shutdowns ──

  #shutDown(): Promise<void> {
    const killAll = (): Promise<void> => this.#endAll(index => this.#t.crash(index))
    if (this.#knobs.headStart) return killAll()
    return this.#pick([
      killAll,
      killAll,
      () => this.#endAll(index => this.#t.losePower(index)),
      () => this.#leaveAll(),
      () => this.#replaceOne()
    ])()
  }

  async #endAll(end: (index: number) => void): Promise<void> {
    for (const index of this.#order()) {
      end(index)
      await this.#t.run(this.#random.integer(50))
    }
    this.#mayLose()
    await this.#t.run(this.#random.integer(3_000))
    await this.#startAll()
  }

  #mayLose(): void {
    const { now } = this.#t
    for (const changes of this.#changes.values()) {
      for (const change of changes) if (now - change.endedMs < this.#writtenMs) change.mayBeLost = true
      // Without files, each key is like one whose delete may be lost.
      if (this.#knobs.disks === 'all full')
        changes.push({ value: undefined, beganMs: now, endedMs: now, mayBeLost: true })
    }
  }

  async #startAll(): Promise<void> {
    const { filled, headStart } = this.#knobs
    // After 5 s, the first members begin without the others. Then they have no capacity for well-filled stores.
    const spreadMs = this.#pick([0, 0, 500, filled ? 1_200 : 3_000])
    this.#slowDisks(0)
    for (let index = 0; index < MEMBERS && filled; index++)
      this.#t.diskOf(index).delayMs = this.#disks.float() * READ_MS_MAX
    if (headStart) await this.#start(0, HEAD_START_MS)
    for (const index of this.#order())
      if (!this.#t.isAlive(index)) await this.#start(index, this.#random.integer(spreadMs + 1))
  }

  async #start(index: number, pauseMs: number): Promise<void> {
    this.#t.restart(index)
    if (this.#knobs.filled) this.#watchStart(index)
    await this.#t.run(pauseMs)
  }

  #watchStart(index: number): void {
    const member = mesh(this.#t, index)
    member.cache('filling').on('evict', ({ key }) => this.#evicted.add(key))
    member.on('ready', () => {
      const isAlone = this.#t.partsOf(index).topology.members().length === 1
      if (isAlone && this.#t.diskOf(index).bytesMax === SMALL_DISK_BYTES) this.#hasServedWithoutFiles = true
    })
  }

  /**
   * Members leave in turn. With well-filled stores they leave together, because the last one has no capacity for all
   * values.
   */
  async #leaveAll(): Promise<void> {
    const order = this.#order()
    for (const group of this.#knobs.filled ? [order] : order.map(index => [index])) {
      await this.#t.until(Promise.all(group.map(index => (this.#t.meshes[index] as Mesh).leave())))
      for (const index of group) this.#t.crash(index)
    }
    // A member does not wait long for a slow disk before it exits.
    if (this.#knobs.disks === 'slow' || this.#knobs.disks === 'all full') this.#mayLose()
    await this.#startAll()
  }

  /** The mesh goes on, so the files of this member are void. */
  async #replaceOne(): Promise<void> {
    const index = this.#random.integer(MEMBERS)
    this.#t.crash(index)
    await this.#t.run(4_000)
    await this.#write()
    this.#t.restart(index)
  }

  async #bringOldFiles(emptiedBy: Emptying): Promise<void> {
    const t = this.#t
    const [away, ...others] = this.#order() as [number, ...number[]]
    const emptied = (): Cache<string> => (t.meshes[this.#pick(others)] as Mesh).cache<string>('emptied')
    await t.until(emptied().setMany(OLD_KEYS.map(key => [key, 'old'])))
    // Some of the partitions keep records that need no backup.
    const neighbours = Array.from({ length: 1_000 }, (_, i) => [`n${i}`, i] as const)
    await t.until((t.meshes[away] as Mesh).cache('neighbours').setMany(neighbours))
    await t.until((t.meshes[away] as Mesh).leave())
    await t.until<unknown>(EMPTYINGS[emptiedBy](emptied()))
    // The tombstones expire during the deploy, or before it.
    await t.run(this.#pick([25_000, 120_000]))
    for (const rest = [...others]; rest.length > 0;) {
      const group = rest.splice(0, this.#pick([1, 2]))
      const isKilled = group.length <= this.#knobs.backups && this.#random.float() < 0.5
      if (!isKilled) await t.until(Promise.all(group.map(index => (t.meshes[index] as Mesh).leave())))
      for (const index of group) t.restart(index)
      await t.run(4_000)
    }
    await this.#endAll(index => t.crash(index))
    await t.run(SETTLED_MS)
    const back = (await t.until(emptied().getMany(OLD_KEYS))).filter(value => value === 'old').length
    if (back > 0) throw new Error(`old files have brought ${back} values back after ${emptiedBy}`)
    this.#judgeReplicas({ emptied: OLD_KEYS })
  }

  // ── the end of a round ──

  async #judge(round: number): Promise<void> {
    for (const key of KEYS) {
      const reads = Array.from({ length: MEMBERS }, (_, index) => this.#things(index).get(key))
      const values = await this.#t.until(Promise.all(reads))
      for (const value of values) if (!this.#isAllowed(key, value)) throw new Error(this.#report(round, key, values))
    }
  }

  async #judgeFilling(round: number): Promise<void> {
    const values = await this.#t.until(this.#filling().getMany(FILLING_KEYS))
    const lost = FILLING_KEYS.filter((_, index) => values[index] !== FILLING)
    if (lost.length === 0) return
    const hadFaults = this.#hasServedWithoutFiles && lost.every(key => this.#evicted.has(key))
    if (!this.excuses.accept('evicted after a start without files', hadFaults))
      throw new Error(
        `round ${round}: ${lost.length} of ${FILLING_KEYS.length} values are lost, although the mesh has capacity`
      )
    await this.#fill()
  }

  /** Tombstones do not count, because each replica removes them at its own time. */
  #judgeReplicas(keys: Record<string, readonly string[]>): void {
    const storedKeys = storedKeysOf(this.#t, this.#live(), keys).map(stored => ({
      ...stored,
      records: new Map([...stored.records].filter(([, { kind }]) => kind === 'value'))
    }))
    for (const checker of [replicasConverge, allBackupsExist])
      checker({ pressure: this.#knobs.filled }).recordsSettled?.({ storedKeys })
  }

  #isAllowed(key: string, value: number | undefined): boolean {
    const changes = this.#changesOf(key)
    const last = changes.findLastIndex(change => !change.mayBeLost)
    const allowed = changes.slice(Math.max(0, last)).map(change => change.value)
    return last < 0 ? value === undefined || allowed.includes(value) : allowed.includes(value)
  }

  #report(round: number, key: string, values: readonly unknown[]): string {
    const changes = this.#changesOf(key).map(
      ({ value, endedMs, mayBeLost }) =>
        `${value ?? 'deleted'} at ${endedMs.toFixed()}${mayBeLost ? ' (may be lost)' : ''}`
    )
    return `round ${round}: members read ${values.join(', ')} for ${key}, which was ${changes.slice(-6).join(', ')}`
  }

  #changesOf(key: string): Change[] {
    return this.#changes.get(key) as Change[]
  }

  #things(index: number): Cache<number> {
    return this.#t.meshes[index]?.cache<number>('things') as Cache<number>
  }

  #filling(): Cache<string> {
    return this.#t.meshes[0]?.cache<string>('filling') as Cache<string>
  }

  #live(): number[] {
    return Array.from({ length: MEMBERS }, (_, i) => i).filter(index => this.#t.isAlive(index))
  }

  /** All members in random order. */
  #order(): number[] {
    const indices = Array.from({ length: MEMBERS }, (_, i) => [this.#random.float(), i] as const)
    return indices.sort(([a], [b]) => a - b).map(([, index]) => index)
  }

  #pick<T>(list: readonly T[], random = this.#random): T {
    return list[random.integer(list.length)] as T
  }
}
