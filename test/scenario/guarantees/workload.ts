/**
 * The application behind the table of guarantees: sessions, counters, tagged pages, mixed TTLs, a full cache and a cache
 * with a loader. It calls the mesh while a test injects a fault, and keeps a history of each key. Afterwards it reports
 * everything that a user could complain about. It excuses nothing: the row of the table does that.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { isMeshError, type MeshError } from '../../../lib/base/errors.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { counterNamespaceOf, namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysOfFirstPartitions } from '../../support/placed.ts'
import { mesh, times } from '../../support/scenario.ts'

/**
 * Replication works by partition, so what matters is how many keys and calls share one. All keys lie in 32 partitions,
 * and each of these is as busy as with 41,000 keys per cache in all 4,096.
 */
export const BUSY_PARTITIONS = 32
const KEYS_PER_CACHE = 320
const TICK_MS = 100
/** How long each member reads every millisecond after a fault begins or ends, or a view changes. */
const CLOSE_READING_MS = 300
/** The pause between two changes of a key. It is longer than any network delay, so "the later change" is unambiguous. */
const REST_MS = 200
/** Each counter starts here, so a lower count has restarted. */
const FIRST_COUNT = 1_000

const CACHES = {
  /** As `cachemesh/session` declares it. */
  sessions: { ttl: '1d', near: false },
  /** Each value has a tag of its own. */
  pages: { ttl: '1h' },
  /** Lasting values beside values that live for 2 s. */
  mixed: { ttl: '1h' },
  /** It evicts all the time, so a missing value is no loss. */
  full: { ttl: '1h', maxBytes: '5kb' }
} as const

type CacheName = keyof typeof CACHES
/** `load` is a `get` with a loader. */
type Operation = 'load' | 'get' | 'set' | 'touch' | 'delete' | 'invalidateTag' | 'add'

export interface Call {
  readonly operation: Operation
  /** The index of the calling member. */
  readonly by: number
  readonly startMs: number
  /** The partition of its key. Undefined for a `load` and a tag. */
  readonly partition?: number
  /** The primary and the backup of that partition when the call began. */
  readonly replicas?: readonly string[]
  /** The key of a `load`. */
  readonly product?: string
  /** A `get` has found a value that was confirmed before it began. */
  isHit?: boolean
  /** Undefined while the call is pending, and forever if its process has died. */
  endMs?: number
  error?: MeshError
}

/** A call that changes a key. `value` is what it leaves in the end: undefined after a delete or a short TTL. */
export interface Change extends Call {
  readonly value: number | undefined
}

interface History {
  readonly namespace: string
  readonly key: string
  readonly changes: Change[]
}

export interface Damage {
  /**
   * - `lost`: a value is missing, or a count lacks confirmed adds
   * - `outdated`: a value is there although a later write has replaced it
   * - `undeleted`: a value is there although it was deleted, or its tag was invalidated
   * - `restarted`: a counter has begun again at 0
   * - `overcounted`: a count is higher than all adds together
   */
  readonly kind: 'lost' | 'outdated' | 'undeleted' | 'restarted' | 'overcounted'
  readonly cache: CacheName | 'counts'
  readonly key: string
  readonly found: number | undefined
  /** The changes of the key since the workload began. */
  readonly changes: readonly Change[]
}

export interface WrongRead extends Damage {
  readonly read: Call
}

export function declareCaches(member: Mesh): void {
  for (const [name, options] of Object.entries(CACHES)) member.cache(name, { ...options, regions: 'copy' })
  declareProducts(member, id => id)
}

export function declareProducts(member: Mesh, load: (id: string) => unknown): void {
  member.cache('products', { ttl: '5s', load })
}

export class Workload {
  /** The members that get requests, as from a load balancer. */
  readonly serving: Set<number>
  calls: Call[] = []
  /** The reads of sessions that returned a wrong result while the workload ran. */
  readonly wrongReads: WrongRead[] = []
  readonly #t: Cluster
  readonly #random: Random
  readonly #histories = {
    sessions: historiesOf(namespaceOf('sessions', 1)),
    pages: historiesOf(namespaceOf('pages', 1)),
    mixed: historiesOf(namespaceOf('mixed', 1)),
    full: historiesOf(namespaceOf('full', 1)),
    counts: historiesOf(counterNamespaceOf('counts'))
  }
  /** Each region has its own counters. Only these members, those of the first region, use them. */
  readonly #counting: readonly number[]
  #serial = 0
  #isRunning = false
  #readsCloselyUntilMs = 0

  constructor(t: Cluster) {
    this.#t = t
    this.#random = t.random.fork('workload')
    const all = times(t.meshes.length, i => i)
    this.serving = new Set(all)
    this.#counting = all.slice(0, mesh(t, 0).members.length)
  }

  /** Gives every other key a value, and every counter a count. Then the calls begin. */
  async start(): Promise<void> {
    const writes: Promise<unknown>[] = this.#histories.counts.map(({ key }) => this.#counter(0).add(key, FIRST_COUNT))
    for (const name of cacheNames())
      for (const history of this.#histories[name].filter((_, i) => i % 2 === 0))
        writes.push(this.#set(0, name, history))
    await this.#t.until(Promise.all(writes))
    this.#isRunning = true
    void this.#keepCalling()
    void this.#keepReading()
  }

  /** Sends 50 requests within 5 ms. So a fault that follows at once finds writes in each stage of their replication. */
  async burst(): Promise<void> {
    for (let ms = 0; ms < 5; ms++) {
      for (let i = 0; i < 10; i++) this.#request(this.#pick([...this.serving]))
      await this.#t.run(1)
    }
  }

  /** Call it when a fault begins or ends. The windows in which a member answers wrongly last only milliseconds. */
  readClosely(): void {
    this.#readsCloselyUntilMs = this.#t.now + CLOSE_READING_MS
  }

  /** These members get no more requests. Nobody waits for their pending calls, so those do not count as slow or failed. */
  takeOut(...members: number[]): void {
    for (const index of members) this.serving.delete(index)
    this.calls = this.calls.filter(({ by, endMs }) => endMs !== undefined || !members.includes(by))
  }

  stop(): void {
    this.#isRunning = false
  }

  /** Reads all keys through one member, and compares them with their histories. */
  async damageSeenBy(index: number): Promise<Damage[]> {
    const damage: (Damage | undefined)[] = []
    for (const name of cacheNames()) {
      const histories = this.#histories[name]
      const values = await this.#t.until(this.#cache(index, name).getMany(histories.map(({ key }) => key)))
      damage.push(...histories.map((history, i) => damageOfValue(name, history, values[i], this.#t.now)))
    }
    if (this.#counting.includes(index)) {
      const histories = this.#histories.counts
      const counts = await this.#t.until(Promise.all(histories.map(({ key }) => this.#counter(index).get(key))))
      damage.push(...histories.map((history, i) => damageOfCount(history, counts[i] as number)))
    }
    return damage.filter(each => each !== undefined)
  }

  async #keepCalling(): Promise<void> {
    while (this.#isRunning) {
      if (this.serving.size > 0) this.#request(this.#pick([...this.serving]))
      await this.#t.sleep(TICK_MS)
    }
  }

  /** Members notice the beginning and the end of a fault seconds later, so a change of their views counts like either. */
  async #keepReading(): Promise<void> {
    for (let viewsBefore = this.#views(); this.#isRunning; await this.#t.sleep(1)) {
      const views = this.#views()
      if (views !== viewsBefore) this.readClosely()
      viewsBefore = views
      if (this.#t.now < this.#readsCloselyUntilMs) for (const by of this.serving) void this.#readSession(by)
    }
  }

  /** A number that changes with the view of any serving member. */
  #views(): number {
    let sum = 0
    for (const index of this.serving) sum += this.#t.partsOf(index).membership.view.hash
    return sum
  }

  /** One request of a user, which makes a call to each cache. */
  #request(by: number): void {
    const product = `${this.#random.integer(KEYS_PER_CACHE)}`
    void this.#track({ ...this.#call('load', by), product }, mesh(this.#t, by).cache('products').get(product))
    void this.#readSession(by)
    this.#changeSession(by)
    this.#changePage(by)
    void this.#set(by, 'mixed', this.#idle('mixed'), this.#random.integer(2) === 0 ? '2s' : undefined)
    void this.#set(by, 'full', this.#idle('full'))
    if (this.#counting.includes(by)) this.#count(by)
  }

  async #readSession(by: number): Promise<void> {
    const history = this.#pick(this.#histories.sessions)
    const call = this.#call('get', by, history)
    const found = await this.#track(call, this.#cache(by, 'sessions').get(history.key))
    call.isHit = found !== undefined && isConfirmed(history, found, call.startMs)
    const damage = call.error ? undefined : damageOfValue('sessions', history, found, call.startMs)
    if (damage) this.wrongReads.push({ ...damage, read: call })
  }

  #changeSession(by: number): void {
    const history = this.#idle('sessions')
    const sessions = this.#cache(by, 'sessions')
    const dice = this.#random.integer(4)
    if (dice === 0) void this.#set(by, 'sessions', history)
    else if (dice === 1) void this.#change('delete', by, history, undefined, sessions.delete(history.key))
    else void this.#track(this.#call('touch', by, history), sessions.touch(history.key, '1d', { backupAcks: 0 }))
  }

  #changePage(by: number): void {
    const history = this.#idle('pages')
    if (this.#random.integer(4) > 0) void this.#set(by, 'pages', history)
    else void this.#change('invalidateTag', by, history, undefined, this.#cache(by, 'pages').invalidateTag(history.key))
  }

  #count(by: number): void {
    const history = this.#pick(this.#histories.counts)
    void this.#change('add', by, history, 1, this.#counter(by).add(history.key))
  }

  #set(by: number, name: CacheName, history: History, shortTtl?: '2s'): Promise<unknown> {
    const value = ++this.#serial
    const options = { ...(shortTtl && { ttl: shortTtl }), ...(name === 'pages' && { tags: [history.key] }) }
    const write = this.#cache(by, name).set(history.key, value, options)
    return this.#change('set', by, history, shortTtl ? undefined : value, write)
  }

  #change(operation: Operation, by: number, history: History, value: Change['value'], result: Promise<unknown>) {
    const change = { ...this.#call(operation, by, history), value }
    history.changes.push(change)
    return this.#track(change, result)
  }

  #call(operation: Operation, by: number, history?: History): Call {
    const call = { operation, by, startMs: this.#t.now }
    if (history === undefined || operation === 'invalidateTag') return call
    const { namespace, key } = history
    const { topology } = this.#t.partsOf(by)
    const partition = topology.partitionOf(namespace, encodeKey(key, namespace))
    return { ...call, partition, replicas: topology.replicasOf(partition, 1) }
  }

  async #track<T>(call: Call, result: Promise<T>): Promise<T | undefined> {
    this.calls.push(call)
    try {
      return await result
    } catch (error) {
      if (!isMeshError(error)) throw error
      call.error = error
      return undefined
    } finally {
      call.endMs = this.#t.now
    }
  }

  /** A key that nobody is changing. */
  #idle(name: CacheName): History {
    const isOver = ({ endMs = Number.POSITIVE_INFINITY }: Change): boolean => endMs + REST_MS <= this.#t.now
    return this.#pick(this.#histories[name].filter(({ changes }) => changes.every(isOver)))
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }

  #cache(index: number, name: CacheName): Cache<number> {
    return mesh(this.#t, index).cache<number>(name)
  }

  #counter(index: number) {
    return mesh(this.#t, index).counter('counts', { ttl: '1d' })
  }
}

export function describeCall({ operation, by, startMs, endMs, error }: Call): string {
  const end = endMs === undefined ? 'pending' : `${Math.round(endMs - startMs)} ms`
  return `${operation} by ${by} at ${Math.round(startMs)} (${end}${error ? `, ${error.code}` : ''})`
}

export function describeDamage({ kind, cache, key, found, changes }: Damage): string {
  return `${kind}: ${cache} ${key} is ${found} after ${changes.map(describeCall).join(', ')}`
}

function cacheNames(): CacheName[] {
  return Object.keys(CACHES) as CacheName[]
}

function historiesOf(namespace: string): History[] {
  const keys = keysOfFirstPartitions('sim', namespace, KEYS_PER_CACHE, BUSY_PARTITIONS)
  return keys.map(key => ({ namespace, key, changes: [] }))
}

/** Follows "When a call fails" of the guarantees. A write without enough backups was made, but a fault can undo it. */
function outcomeOf({ endMs, error }: Call): 'made' | 'unknown' | 'refused' {
  if (endMs === undefined || error?.outcome === 'unknown' || error?.code === 'ERR_MESH_BACKUPS') return 'unknown'
  return error === undefined || error.code === 'ERR_MESH_PARTIAL' ? 'made' : 'refused'
}

function isConfirmed({ changes }: History, value: number, byMs: number): boolean {
  return changes.some(change => change.value === value && change.endMs !== undefined && change.endMs < byMs)
}

/** A read that began at `readMs` must find the last change that was made before, or any later one. */
function damageOfValue(cache: CacheName, history: History, found: number | undefined, readMs: number) {
  const changes = history.changes.filter(change => outcomeOf(change) !== 'refused')
  const last = changes.findLast(change => outcomeOf(change) === 'made' && (change.endMs as number) < readMs)
  const later = last === undefined ? changes : changes.slice(changes.indexOf(last) + 1)
  if (found === last?.value || later.some(({ value }) => value === found)) return undefined
  if (found === undefined && cache === 'full') return undefined
  const kind = found === undefined ? 'lost' : last?.operation === 'set' ? 'outdated' : 'undeleted'
  return { kind, cache, key: history.key, found, changes } satisfies Damage
}

function damageOfCount({ key, changes: all }: History, found: number): Damage | undefined {
  const changes = all.filter(add => outcomeOf(add) !== 'refused')
  const made = changes.filter(add => outcomeOf(add) === 'made')
  const damage = { cache: 'counts', key, found, changes } as const
  if (found < FIRST_COUNT) return { kind: 'restarted', ...damage }
  if (found < FIRST_COUNT + made.length) return { kind: 'lost', ...damage }
  if (found > FIRST_COUNT + changes.length) return { kind: 'overcounted', ...damage }
  return undefined
}
