/**
 * A simulated mesh of many members with data, and the events of its life: a crash, a join, the loss of a zone, a deploy.
 * Members read all the time. After each event, all keys are read again.
 *
 * `test/scenario/membership/large-mesh.test.ts` plays the events with few members,
 * and`npm run bench -- scale` with hundreds.
 */
import type { Cache } from '../../lib/api/cache.ts'
import type { Mesh } from '../../lib/api/mesh.ts'
import type { Random } from '../../lib/base/ports/runtime.ts'
import { type Cluster, cluster } from '../../lib/testing.ts'

const KEYS = 2_000
const ZONES = 3
const SEEDS = [0, 1, 2]
const READ_EVERY_MS = 5
/** A real process reads all messages that have come during its last turn, and then makes one table for them. */
const TURN_MS = 5
const LOOK_EVERY_MS = 100
const SETTLE_MS_MAX = 60_000
const REST_MS = 10_000
/** Each new link begins with a view sync, and these take turns. */
const SYNC_EVERY_MS = 100
/** The first member crashes this long after all have started. */
const FIRST_CRASH_MS = 7_000
/** A deploy replaces the members in so many waves. Kubernetes replaces a quarter at a time. */
const WAVES = 4

/** In the order in which they happen. Each one needs those before it. */
export const EVENTS = ['start', 'crash', 'rest', 'join', 'zone lost', 'zone back', 'deploy'] as const
export type EventName = (typeof EVENTS)[number]

/** All that callers have noticed of an event. It should be nothing. */
export interface Harm {
  readonly failedReads: readonly string[]
  /** Stored keys that the origin was asked for. */
  readonly originCalls: readonly string[]
}

/** The sums of all members. */
export interface Work {
  readonly virtualMs: number
  readonly frames: number
  readonly bytes: number
  readonly tables: number
}

export class LargeMesh {
  readonly t: Cluster
  readonly #size: number
  readonly #random: Random
  readonly #startedMs: number
  /** Members that get calls, as from a load balancer. */
  readonly #serving = new Set<number>()
  readonly #keys = Array.from({ length: KEYS }, (_, i) => `key-${i}`)
  readonly #reads = new Set<Promise<void>>()
  readonly #sent = { frames: 0, bytes: 0 }
  #harm = { failedReads: [] as string[], originCalls: [] as string[] }

  constructor(size: number, seed: number) {
    const load = (key: string): string => {
      this.#harm.originCalls.push(key)
      return valueAt(key)
    }
    this.t = cluster(size, {
      seed,
      seeds: SEEDS,
      options: index => ({ zone: `zone-${index % ZONES}` }),
      start: (mesh, index) => {
        mesh.cache('products', { ttl: '1h', load })
        mesh.on('ready', () => this.#serving.add(index))
      }
    })
    this.#size = size
    for (let index = 0; index < size; index++) this.#takeTurns(index)
    this.#random = this.t.random.fork('callers')
    this.#startedMs = this.t.now
    const { network } = this.t
    const send = network.send.bind(network)
    network.send = (from, link, lane, frame) => {
      this.#sent.frames++
      this.#sent.bytes += frame.length
      return send(from, link, lane, frame)
    }
  }

  /** All work since the start. */
  get work(): Work {
    return { virtualMs: this.t.now - this.#startedMs, ...this.#sent, tables: this.t.tablesMade }
  }

  /** Lets the time pass that comes before an event. */
  approach(event: EventName): Promise<void> {
    if (event === 'crash') return this.t.world.run(Math.max(0, FIRST_CRASH_MS - this.work.virtualMs))
    return this.t.world.run(event === 'rest' ? this.#size * SYNC_EVERY_MS : 0)
  }

  /** Resolves when all members agree again, and all values have their backups. */
  async play(event: EventName): Promise<void> {
    const all = Array.from({ length: this.#size }, (_, index) => index)
    const victim = this.#size - 1
    const zone = all.filter(index => index % ZONES === ZONES - 1)
    switch (event) {
      case 'start':
        return this.#start()
      case 'crash':
        return this.#whileReading(() => this.#end([victim], index => this.t.crash(index)))
      case 'rest':
        return this.t.world.run(REST_MS)
      case 'join':
        return this.#whileReading(() => this.#restart([victim]))
      case 'zone lost':
        return this.#whileReading(() => this.#end(zone, index => this.t.losePower(index)))
      case 'zone back':
        return this.#whileReading(() => this.#restart(zone))
      case 'deploy':
        return this.#whileReading(async () => {
          for (let wave = 0; wave < WAVES; wave++) await this.#replace(all.filter(index => index % WAVES === wave))
        })
    }
  }

  /** Reads all keys, and returns the harm since the last call. A lost value shows as a call of the origin. */
  async harm(): Promise<Harm> {
    await this.t.until(Promise.all(this.#keys.map(key => this.#read(key))))
    const harm = this.#harm
    this.#harm = { failedReads: [], originCalls: [] }
    return harm
  }

  /** The values are written as soon as the first member is ready, while others still join. */
  async #start(): Promise<void> {
    await this.#until(() => this.#serving.size > 0, 'no member is ready')
    await this.t.until(Promise.all(this.#keys.map(key => this.#cacheOf(this.#anyServing()).set(key, valueAt(key)))))
    await this.#untilSettled()
  }

  async #end(members: readonly number[], end: (index: number) => void): Promise<void> {
    for (const index of members) {
      this.#serving.delete(index)
      end(index)
    }
    await this.#untilSettled()
  }

  async #restart(members: readonly number[]): Promise<void> {
    for (const index of members) {
      this.t.restart(index)
      this.#takeTurns(index)
    }
    await this.#untilSettled()
  }

  #takeTurns(index: number): void {
    this.t.slow(index, TURN_MS, { isStarved: true })
  }

  async #replace(members: readonly number[]): Promise<void> {
    for (const index of members) this.#serving.delete(index)
    await this.t.until(Promise.all(members.map(index => this.#meshOf(index).leave())))
    await this.#restart(members)
  }

  async #whileReading(happen: () => Promise<void>): Promise<void> {
    let isOver = false
    const read = (): void => {
      if (isOver) return
      const reading = this.#read(this.#keys[this.#random.integer(KEYS)] as string)
      this.#reads.add(reading)
      void reading.then(() => this.#reads.delete(reading))
      this.t.world.after(READ_EVERY_MS, undefined, read)
    }
    this.t.world.after(READ_EVERY_MS, undefined, read)
    await happen()
    isOver = true
    await this.t.until(Promise.all(this.#reads))
  }

  async #read(key: string): Promise<void> {
    const found = await this.#cacheOf(this.#anyServing())
      .get(key)
      .catch((error: unknown) => error)
    if (found !== valueAt(key)) this.#harm.failedReads.push(`${key}: ${found}`)
  }

  #untilSettled(): Promise<void> {
    return this.#until(() => this.#isSettled(), 'the members do not agree, or copies are missing')
  }

  async #until(isDone: () => boolean, failure: string): Promise<void> {
    const endMs = this.t.now + SETTLE_MS_MAX
    while (!isDone()) {
      if (this.t.now > endMs) throw new Error(`After ${SETTLE_MS_MAX} ms, ${failure}.`)
      await this.t.world.run(LOOK_EVERY_MS)
    }
  }

  #isSettled(): boolean {
    const live = this.t.meshes.flatMap((_, index) => (this.t.isAlive(index) ? [index] : []))
    const views = live.map(index => this.t.partsOf(index).membership.view)
    const members = views[0]?.present() ?? []
    const hasAll = members.length === live.length && members.every(({ weight }) => weight === 1)
    if (!hasAll || this.#serving.size < live.length || new Set(views.map(view => view.stateHash)).size > 1) return false
    const stats = live.map(index => this.#meshOf(index).stats())
    return stats.every(
      ({ partitionsSyncing, partitionsWithoutBackup }) => partitionsSyncing + partitionsWithoutBackup === 0
    )
  }

  #anyServing(): number {
    return [...this.#serving][this.#random.integer(this.#serving.size)] as number
  }

  #meshOf(index: number): Mesh {
    return this.t.meshes[index] as Mesh
  }

  #cacheOf(index: number): Cache<string> {
    return this.#meshOf(index).cache<string>('products')
  }
}

function valueAt(key: string): string {
  return key.padEnd(200, '.')
}
