/**
 * Random histories of two or three regions, each with a mesh of its own, and one database. Their paths are cut, and members
 * crash, restart, leave and pause, one at a time in each region. Now and then all members of a region exit, and start
 * again, with their files or without.
 *
 * The application changes a row, and then tells the cache in one of the regions. When all faults have ended, no member may
 * answer with an older row. In a calm time, that holds as soon as the change can have arrived.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { orOurError } from '../../support/scenario.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { Excuses } from '../excuses.ts'
import { type History, played, type Run } from '../run.ts'
import { RegionCarts } from './region-carts.ts'
import { RegionDrafts } from './region-drafts.ts'
import { RegionNotes } from './region-notes.ts'

const KEYS = Array.from({ length: 24 }, (_, i) => `k${i}`)
const MEMBERS = 3
/** A crashed member is replaced, and its copies are made again. */
const RECOVERED_MS = 7_000
const SETTLED_MS = 12_000
const IDLE_MS = 3_000
/** In a calm time, a change reaches another region within this time, on top of the latency. */
const PROPAGATION_MS = 120
const CALL_MS_MAX = 5_000
/** The members of a region with files may exit this long after a change. The others must tell it first. */
const WRITTEN_MS = 1_300
/** The order of two writes in the cache and in the database is the same if they are this far apart. */
const WRITES_APART_MS = 500
/** A flood reaches half of all partitions, and few of its tombstones fit. */
const FLOOD_KEYS = Array.from({ length: 3_000 }, (_, i) => `x${i}`)
const FLOODED_BYTES = 64_000

export interface RegionKnobs {
  readonly regions: number
  readonly distanceMs: number
  readonly mode: 'invalidate' | 'fetch'
  readonly files: boolean
  /** One frame in a hundred is lost. */
  readonly loss: boolean
  readonly rounds: number
  /** The first round has no faults, unless frames are lost. */
  readonly beginsCalm: boolean
  /** The share of the rounds with faults in which all members of a region exit. */
  readonly ends: number
  /** Bursts of deletes push tombstones out before other regions have heard of them. */
  readonly floods: boolean
}

export function runRegions(seed: number, { knobs = {} }: { readonly knobs?: Partial<RegionKnobs> } = {}): Promise<Run> {
  return played(seed, new RegionHistory(seed, knobs))
}

class RegionHistory implements History {
  readonly excuses = new Excuses()
  readonly #t: Cluster
  readonly #random: Random
  readonly #carts: RegionCarts
  readonly #drafts: RegionDrafts
  readonly #notes: RegionNotes
  readonly #backupWaits: Random
  readonly #ends: Random
  readonly #knobs: RegionKnobs
  readonly #rows = new Map(KEYS.map(key => [key, 0]))
  readonly #changedMs = new Map<string, number>()
  /** Members that have not recovered from their last fault, by region. */
  readonly #weakUntilMs: number[] = []
  #paused: number | undefined
  #isCalm = true
  #calls = 0
  #loads = 0

  constructor(seed: number, knobs: Partial<RegionKnobs>) {
    const chosen = cluster(1, { seed }).random.fork('regions')
    this.#ends = chosen.fork('ends')
    this.#knobs = {
      regions: 2 + chosen.integer(2),
      distanceMs: 15 + chosen.integer(100),
      mode: chosen.integer(4) === 2 ? 'fetch' : 'invalidate',
      files: this.#ends.float() < 0.5,
      loss: chosen.float() < 0.3,
      rounds: 4,
      beginsCalm: true,
      ends: 0.6,
      floods: seed % 3 > 0,
      ...knobs
    }
    const files = this.#knobs.files ? { persist: 'cache' } : {}
    const t: Cluster = cluster(this.#knobs.regions * MEMBERS, {
      seed,
      // An application has no mesh before it is ready.
      start: mesh => {
        mesh.on('ready', () => this.#declare(mesh))
      },
      options: index => ({ region: `r${regionOf(index)}`, tombstoneTtl: '20s', ...files }),
      newIds: true,
      faults: { betweenRegionsMs: this.#knobs.distanceMs, loss: this.#knobs.loss ? 0.01 : 0 }
    })
    this.#t = t
    this.#random = chosen
    this.#drafts = new RegionDrafts(t)
    this.#notes = new RegionNotes(t, this.#knobs.regions, this.excuses)
    this.#backupWaits = chosen.fork('flushes')
    this.#carts = new RegionCarts(t, chosen.fork('carts'), this.#knobs.regions > 2)
  }

  get summary(): History['summary'] {
    const { steps, lastEvents } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash: this.#t.traceHash, steps, lastEvents, calls: this.#calls, originCalls: this.#loads, knobs }
  }

  #declare(mesh: Mesh): void {
    RegionCarts.declare(mesh)
    RegionDrafts.declare(mesh, this.#knobs.regions)
    const limit = this.#knobs.floods ? { maxBytes: FLOODED_BYTES } : {}
    mesh.cache('notes', { ...limit, ttl: '1d', regions: 'copy' })
    const load = async (key: string): Promise<number | undefined> => {
      this.#loads++
      const row = this.#rows.get(key)
      await this.#t.sleep(this.#random.integer(40))
      return row
    }
    mesh.cache('rows', {
      ...limit,
      ttl: '1d',
      load,
      regions: this.#knobs.mode,
      tags: (_, key) => [`t${Number(key.slice(1)) % 4}`]
    })
  }

  async play(): Promise<void> {
    await this.#t.run('5s')
    for (let round = 0; round < this.#knobs.rounds; round++) {
      this.#isCalm = round === 0 && this.#knobs.beginsCalm && !this.#knobs.loss
      for (let steps = 60 + this.#random.integer(60); steps > 0; steps--) {
        if (!this.#isCalm && this.#random.float() < 0.12) await this.#makeFault()
        else if (this.#random.float() < 0.4) await this.#change()
        else this.#read()
        if (steps % 4 === 0) this.#carts.add(this.#pick(this.#live()))
        if (steps % 20 === 1) await this.#addDraft()
        await this.#t.run(this.#random.integer(80))
      }
      if (!this.#isCalm && this.#ends.float() < this.#knobs.ends)
        await this.#endRegion(this.#ends.integer(this.#knobs.regions))
      await this.#endFaults()
      await this.#judge(round)
    }
    await expectHealthyEnd(this.#t)
  }

  // ── the applications ──

  async #change(): Promise<void> {
    const index = this.#pick(this.#live())
    const key = this.#pick(KEYS)
    if (this.#t.now - (this.#changedMs.get(key) ?? 0) < WRITES_APART_MS) return
    this.#calls++
    const roll = this.#random.float()
    const keys = roll < 0.9 ? [key] : KEYS.filter((_, i) => roll > 0.97 || i % 4 === Number(key.slice(1)) % 4)
    for (const one of keys) this.#rows.set(one, (this.#rows.get(one) as number) + 1)
    const rows = this.#rowsAt(index)
    const row = this.#rows.get(key) as number
    const change = async (): Promise<unknown> => {
      if (roll < 0.5) return rows.delete(key)
      if (roll < 0.8) return rows.set(key, row)
      if (roll < 0.9) return rows.set(key, row, { ttl: '2s' })
      return roll > 0.97 ? rows.clear() : rows.invalidateTag(`t${Number(key.slice(1)) % 4}`)
    }
    // An application tries again until it has told the cache.
    const tell = async (): Promise<void> => {
      for (let tries = 0; tries < 20; tries++) {
        const isDone = await change().then(
          () => true,
          () => false
        )
        if (isDone) return
      }
    }
    await this.#t.until(tell(), 60_000)
    // A member that pauses makes the change when it wakes.
    for (const one of keys) this.#changedMs.set(one, this.#t.now)
    if (this.#isCalm) await this.#expectPropagated(keys, regionOf(index))
    else if (this.#backupWaits.float() < 0.2) await this.#waitForBackups(index, key)
  }

  /** If `waitForBackups` says that all regions have heard of a change, no primary has an older value. */
  async #waitForBackups(by: number, key: string): Promise<void> {
    const waitForBackups = this.#rowsAt(by).waitForBackups({ regions: true, timeout: '3s' })
    const isDone = await this.#t.until(
      waitForBackups.then(
        () => true,
        () => false
      )
    )
    for (const index of isDone ? this.#live() : []) {
      const read = this.#rowsAt(index).getEntry(key, { from: 'primary' })
      // Errors are expected while members crash.
      const entry = await this.#t.until(read.catch(() => undefined))
      // If the reply of the primary is lost, a backup answers, which may be behind.
      if (entry !== undefined && entry.from !== 'backup' && entry.value !== this.#rows.get(key))
        throw new Error(`waitForBackups waits for all regions: member ${index} reads ${entry.value} for ${key}`)
    }
  }

  async #expectPropagated(keys: readonly string[], from: number): Promise<void> {
    const ways = keys.length === 1 && this.#followsUnacknowledged(keys[0] as string, from) ? 3 : 1
    await this.#t.run(ways * this.#knobs.distanceMs + PROPAGATION_MS)
    for (const index of this.#live()) {
      const key = this.#pick(keys)
      const value = await this.#t.until(this.#rowsAt(index).get(key))
      if (value !== this.#rows.get(key))
        throw new Error(
          `changes arrive in time: member ${index} reads ${value} for ${key}, which is ${this.#rows.get(key)}`
        )
    }
  }

  /** A partition has one part in flight at a time. So its last change may wait for the round trip of the one before. */
  #followsUnacknowledged(key: string, region: number): boolean {
    const namespace = namespaceOf('rows', 1)
    return membersOf(region).some(index => {
      const { store, topology } = this.#t.partsOf(index)
      const partition = store.record(namespace, encodeKey(key, 'rows'))?.partition
      if (partition === undefined || !topology.isPrimaryOf(partition)) return false
      return store.changeFeed?.isUnacknowledged(namespace, partition, store.lastPosition(partition) - 1) === true
    })
  }

  #addDraft(): Promise<void> {
    const index = this.#pick(this.#live())
    return this.#drafts.add(regionOf(index), index)
  }

  #read(): void {
    this.#calls++
    const key = this.#pick(KEYS)
    // Errors are expected while members crash.
    this.#rowsAt(this.#pick(this.#live()))
      .get(key)
      .catch(() => {})
  }

  // ── faults ──

  async #makeFault(): Promise<void> {
    if (this.#knobs.floods && this.#random.float() < 0.15) return this.#flood()
    const a = this.#random.integer(this.#knobs.regions)
    const b = this.#random.integer(this.#knobs.regions)
    await this.#pick([
      () => a !== b && this.#cut(a, b, 'cut'),
      () => a !== b && this.#cut(a, b, 'cutOneWay'),
      () => this.#heal(),
      () => this.#breakOne(a, index => this.#t.crash(index)),
      () => this.#breakOne(a, index => this.#t.crash(index)),
      () => this.#breakOne(a, index => this.#leave(index)),
      () => this.#breakOne(a, index => this.#t.pause(index)),
      () => a !== b && this.#t.disconnect(this.#pick(membersOf(a)), this.#pick(membersOf(b)))
    ])()
  }

  #cut(a: number, b: number, how: 'cut' | 'cutOneWay'): void {
    this.#t[how](membersOf(a), membersOf(b))
    this.#notes.cut(a, b)
  }

  #heal(): void {
    this.#t.heal()
    this.#notes.healed()
  }

  async #flood(): Promise<void> {
    const index = this.#pick(this.#live())
    const name = this.#pick(['notes', 'rows'])
    // Errors are expected while members crash.
    await this.#t.until(orOurError((this.#t.meshes[index] as Mesh).cache(name).deleteMany(FLOOD_KEYS)))
    if (name === 'notes') this.#notes.flooded(regionOf(index))
  }

  async #breakOne(region: number, fault: (index: number) => unknown): Promise<void> {
    const isWeak = (this.#weakUntilMs[region] ?? 0) > this.#t.now
    if (isWeak || this.#paused !== undefined) return
    this.#weakUntilMs[region] = Number.POSITIVE_INFINITY
    const index = this.#pick(membersOf(region))
    await fault(index)
    this.#paused = index
    this.#t.world.after(1_000 + this.#random.integer(4_000), undefined, () => this.#mend(index))
  }

  #mend(index: number): void {
    this.#paused = undefined
    this.#t.resume(index)
    if (!this.#t.isAlive(index)) this.#t.restart(index)
    this.#weakUntilMs[regionOf(index)] = this.#t.now + RECOVERED_MS
  }

  async #leave(index: number): Promise<void> {
    await this.#t.until((this.#t.meshes[index] as Mesh).leave())
    this.#t.crash(index)
  }

  /** The others go on, and so do the applications of the region as soon as it is back. */
  async #endRegion(region: number): Promise<void> {
    const members = membersOf(region)
    while (this.#paused !== undefined || (this.#weakUntilMs[region] ?? 0) > this.#t.now) await this.#t.run(500)
    // A member that has started during a cut may not be ready yet.
    const ready = this.#live().filter(index => members.includes(index))
    await this.#notes.add(region, ready[this.#ends.integer(ready.length)] as number)
    if (this.#knobs.files) await this.#t.run(WRITTEN_MS)
    else await this.#tellAll(region)
    for (const index of members) this.#t.crash(index)
    if (!this.#knobs.files) this.#drafts.forget(region)
    await this.#changeFor(this.#ends.integer(4_000))
    for (const index of members) {
      this.#t.restart(index)
      await this.#t.run(this.#ends.integer(500))
    }
    await this.#changeFor(this.#ends.integer(4_000))
  }

  /** Without files, changes that no other region has heard of are lost when the region stops. */
  async #tellAll(region: number): Promise<void> {
    this.#heal()
    // Calls that wait may still make a change.
    await this.#t.run(CALL_MS_MAX)
    const isTold = (): Promise<boolean> =>
      this.#t.until(
        this.#rowsAt(membersOf(region)[0] as number)
          .waitForBackups({ regions: true })
          .then(
            () => true,
            () => false
          )
      )
    while (!(await isTold())) await this.#t.run(500)
  }

  async #changeFor(ms: number): Promise<void> {
    for (const endMs = this.#t.now + ms; this.#t.now < endMs; await this.#t.run(this.#ends.integer(200))) {
      await this.#change()
      this.#carts.add(this.#pick(this.#live()))
    }
  }

  async #endFaults(): Promise<void> {
    while (this.#paused !== undefined) await this.#t.run(500)
    this.#heal()
    await this.#t.run(SETTLED_MS)
  }

  // ── the end of a round ──

  async #judge(round: number): Promise<void> {
    for (const mesh of this.#t.meshes) {
      const ids = mesh.members.map(({ id }) => id).sort()
      const own = membersOf(regionOf(this.#t.meshes.indexOf(mesh))).map(index => this.#t.meshes[index]?.id)
      if (ids.join() !== own.join()) throw new Error(`views stay in their region: ${mesh.id} sees ${ids}`)
    }
    for (const key of KEYS) {
      const values = await this.#t.until(Promise.all(this.#live().map(index => this.#rowsAt(index).get(key))))
      const row = this.#rows.get(key)
      if (values.some(value => value !== row))
        throw new Error(`regions converge: in round ${round}, members read ${values} for ${key}, which is ${row}`)
    }
    await this.#carts.judge(this.#live())
    await this.#notes.judge(this.#live().map(index => ({ region: regionOf(index), index })))
    // A change may be told twice (regions.md R2), and not again and again.
    if ((await this.#sentWhileIdle()) > 0 && (await this.#sentWhileIdle()) > 0)
      throw new Error('no change goes in circles: some were sent again and again in an idle time')
    await this.#drafts.judge()
  }

  async #sentWhileIdle(): Promise<number> {
    const before = this.#sent()
    await this.#t.run(IDLE_MS)
    return this.#sent() - before
  }

  #sent(): number {
    return this.#t.meshes.reduce((sum, mesh) => sum + mesh.stats().regionChangesSentTotal, 0)
  }

  #rowsAt(index: number): Cache<number> {
    return this.#t.meshes[index]?.cache<number>('rows') as Cache<number>
  }

  #live(): number[] {
    const isServing = (index: number): boolean =>
      this.#t.isAlive(index) && index !== this.#paused && this.#t.meshes[index]?.state === 'ready'
    return this.#t.meshes.map((_, index) => index).filter(isServing)
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}

function regionOf(index: number): number {
  return Math.floor(index / MEMBERS)
}

function membersOf(region: number): number[] {
  return Array.from({ length: MEMBERS }, (_, i) => region * MEMBERS + i)
}
