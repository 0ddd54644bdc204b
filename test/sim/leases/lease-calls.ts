/**
 * The application of the histories in `leases.ts`: all members read the same few keys and change them in every way. When a
 * change resolves, all members read its key in that very moment, because an outdated copy lasts only for milliseconds.
 */
import type { Cache, LoadingCache } from '../../../lib/api/cache.ts'
import { cacheDefinition } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { isMeshError } from '../../../lib/base/errors.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { BULK_FROM_BYTES } from '../../../lib/cluster/rpc/outbox.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Topology } from '../../../lib/cluster/topology/topology.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'
import { FreshReads, type Read, type Source } from '../checkers/fresh-reads.ts'
import { LinearizableReads } from '../checkers/linearizable-reads.ts'

/** The keys that change. None is a prefix of another. */
const KEYS = times(24, i => `k${String(i).padStart(2, '0')}`)
/** This many of them are in use at a time. */
const HOT_KEYS = 4
/** With `coldKeys`, the share of the steps at which the key that has been in use longest is replaced. */
const COLD_KEY_SHARE = 0.03
/** Nobody changes these keys of `loaded`. */
const STEADY_KEYS = ['s0', 's1', 's2', 's3']
/** With `evictions`, these keys of `loaded` displace the others. */
const FILLER_KEYS = times(60, i => `c${i}`)
/** With `tinyMemory`, a data member has room for about ten such values. */
const EVICTED_PADDING = 'x'.repeat(1_500)
const TAG_OF_ALL = 'all'
const GET_FROM_PRIMARY = 'get from the primary'
/** A change takes about this long to reach its backup. */
const IN_FLIGHT_MS = 4
const LOAD_MS_MAX = 10
/** A value that is sent to its holders, one that they must fetch, and one that takes the bulk lane. */
const PADDINGS = ['', 'x'.repeat(10_000), 'x'.repeat(BULK_FROM_BYTES)]

export const CHANGES = ['set', 'update', 'delete', 'invalidate', 'tag', 'clear', 'refresh', 'touch'] as const
type ChangeKind = (typeof CHANGES)[number]
type CacheName = 'plain' | 'loaded'

interface Row {
  readonly id: number
  readonly padding: string
}

export interface CallKnobs {
  readonly dataMembers: number
  /** Members of weight 0. */
  readonly keyless: number
  /** The kinds of changes that are made. */
  readonly changes: readonly ChangeKind[]
  /** Half of the invalidations, tags and clears are soft. */
  readonly soft: boolean
  /** Some values are too large to be sent to their holders, and some take the bulk lane. */
  readonly large: boolean
  /** The keys in use change now and then, so calls meet keys that have no value, no copy and no holder yet. */
  readonly coldKeys: boolean
  /** Members with an odd index use another version of the caches, and so do their successors in a rolling deploy. */
  readonly versions: boolean
  readonly values: 'copy' | 'frozen'
  /** Without near copies, more reads reach a primary, and are hedged to a backup. */
  readonly near: boolean
  /** A member without keys has room for about eight copies, and each table of holders for as many keys. */
  readonly tinyMemory: boolean
  /**
   * The cache with a loader has no stale window, and more keys than fit into `tinyMemory`. So it loads values without a
   * backup (replication.md P10).
   */
  readonly evictions: boolean
  /** No seed chooses this, because a backup may then answer with an old value beside a blocked primary. */
  readonly backupAcks?: 0
}

export interface EndedCall {
  readonly what: string
  readonly member: number
  readonly cache: CacheName
  /** An `update` or a `refresh` may wait for other callers, so it is no plain write. */
  readonly kind: 'read' | 'write' | 'other'
  readonly beganMs: number
  readonly error: Error | undefined
}

/** The key of a call, and who makes it. */
interface Target {
  readonly member: number
  readonly cache: CacheName
  readonly key: string
}

export class LeaseCalls {
  readonly fresh: FreshReads
  /** The members that make calls, unless they are blocked. */
  readonly callers = new Set<number>()
  /** The member whose event loop is blocked. */
  blocked: number | undefined
  /** The open calls of each process. */
  readonly open = new Map<Mesh, number>()
  count = 0
  loads = 0
  steadyLoads = 0
  /** The reads of a key that changes, after which its primary held it without a backup. */
  readsWithoutBackup = 0
  violation: Error | undefined
  /** Called with the primary of a key when a change of it has resolved, before all members read it. */
  onChanged: ((primary: number) => void) | undefined
  readonly #linearizable = new LinearizableReads()
  readonly #warmVersions = new Set<number>()
  readonly #t: Cluster
  readonly #knobs: CallKnobs
  readonly #random: Random
  readonly #judge: (call: EndedCall) => void
  #hotKeys = KEYS.slice(0, HOT_KEYS)
  #lastId = 0

  /** `judge` throws if a call may not end as it did. Freshness is judged here. */
  constructor(t: Cluster, knobs: CallKnobs, judge: (call: EndedCall) => void) {
    this.#t = t
    this.#knobs = knobs
    this.#random = t.random.fork('calls')
    this.#judge = judge
    this.fresh = new FreshReads(() => t.now)
  }

  /** With `staleIfError`, a soft invalidation keeps the value. No load fails, so no read may return it. */
  declareCaches(member: number): void {
    const { values, near, backupAcks, evictions } = this.#knobs
    const acks = backupAcks === undefined ? {} : { backupAcks }
    const tags = (_: Row, key: string): string[] => (KEYS.includes(key) ? [key, TAG_OF_ALL] : [])
    const common = {
      ttl: '1h',
      version: this.#versionOf(member),
      values,
      tags,
      ...(!near && { near }),
      ...acks
    } as const
    const load = (key: string): Promise<Row> => this.#load(key, member)
    const staleWindow = evictions ? {} : ({ staleIfError: '1m' } as const)
    mesh(this.#t, member).cache<Row>('plain', common)
    mesh(this.#t, member).cache<Row, string>('loaded', { ...common, ...staleWindow, load })
  }

  /** Loads the keys that never change, in each version that a caller uses. One that joins later may bring another. */
  async warm(): Promise<void> {
    for (const member of this.callers) await this.#cacheOf({ member, cache: 'loaded' }).getMany(STEADY_KEYS)
    for (const member of this.callers) this.#warmVersions.add(this.#versionOf(member))
  }

  /** Reads the filler keys twice, so that the cache has to load evicted values again. */
  async fill(): Promise<void> {
    for (const key of [...FILLER_KEYS, ...FILLER_KEYS])
      for (const member of this.callers) await this.#cacheOf({ member, cache: 'loaded' }).get(key)
  }

  /** Makes one change, or two reads. */
  step(changeShare: number): void {
    const callers = this.#runningCallers()
    if (callers.length === 0) return
    if (this.#knobs.coldKeys && this.#random.float() < COLD_KEY_SHARE) this.#useColdKey()
    const target = { member: this.#pick(callers), cache: this.#pickCache(), key: this.#pick(this.#hotKeys) }
    if (this.#random.float() < changeShare) return void this.#changeAmidReads(target)
    this.#read(target)
    this.#read({ member: this.#pick(callers), cache: 'loaded', key: this.#pick([...this.#hotKeys, ...STEADY_KEYS]) })
    if (this.#knobs.evictions) this.#read({ member: target.member, cache: 'loaded', key: this.#pick(FILLER_KEYS) })
  }

  /** Does nothing if the member makes no calls at present. */
  readAll(member: number): void {
    if (!this.#runningCallers().includes(member)) return
    for (const cache of ['plain', 'loaded'] as const)
      for (const key of this.#hotKeys) this.#read({ member, cache, key })
  }

  #runningCallers(): number[] {
    return [...this.callers].filter(member => member !== this.blocked)
  }

  #useColdKey(): void {
    const next = (KEYS.indexOf(this.#hotKeys.at(-1) as string) + 1) % KEYS.length
    this.#hotKeys = [...this.#hotKeys.slice(1), KEYS[next] as string]
  }

  // ── reads ──

  #read(target: Target): void {
    const cache = this.#cacheOf(target)
    const { key } = target
    const roll = this.#random.float()
    const keys = this.#hotKeys
    if (roll < 0.1) this.#judgeRead('getMany', target, keys, () => cache.getMany(keys))
    else if (roll < 0.25)
      this.#judgeRead('getOrSet', target, [key], async () => [
        await cache.getOrSet(key, () => this.#load(key, target.member))
      ])
    else if (roll < 0.3) this.#judgeRead('peek', target, [key], async () => [cache.peek(key)])
    else this.#judgeRead('get', target, [key], async () => [await cache.get(key)])
  }

  /** While a change is in flight, its primary reads the key, and then another member. The second must not go back. */
  async #readFromPrimaryTwice(target: Target): Promise<void> {
    for (const member of [this.#primaryOf(target), this.#pick(this.#runningCallers())]) {
      await this.#t.sleep(this.#random.float() * IN_FLIGHT_MS)
      if (!this.#runningCallers().includes(member)) continue
      const read = async () => [await this.#cacheOf({ ...target, member }).get(target.key, { from: 'primary' })]
      this.#judgeRead(GET_FROM_PRIMARY, { ...target, member }, [target.key], read)
    }
  }

  #judgeRead(method: string, target: Target, keys: string[], read: () => Promise<(Row | undefined)[]>): void {
    void this.#call(method, 'read', target, async what => {
      const began = this.fresh.now()
      const nearReads = (): number => this.#cacheOf(target).stats().reads.near
      const nearReadsBefore = nearReads()
      const reading = read()
      // A near copy answers synchronously. If it answers one key of a `getMany`, that counts for all.
      const source: Source = nearReads() > nearReadsBefore ? 'near copy' : 'other'
      const rows = await reading
      const mayMiss = method === 'peek' || target.cache === 'loaded' || this.#knobs.tinyMemory
      for (const [i, row] of rows.entries()) {
        const name = nameOf(target.cache, this.#versionOf(target.member), keys[i] as string)
        if (row !== undefined) this.fresh.read({ name, what, began, source }, row.id)
        else if (!mayMiss) this.fresh.missed({ name, what, began, source })
        if (method === GET_FROM_PRIMARY) this.#judgeOrder({ name, what, began, source }, row?.id)
      }
      if (this.#knobs.evictions && this.#hasNoBackup(target)) this.readsWithoutBackup++
      return rows.map(row => row?.id)
    })
  }

  /** The promise holds in a healthy mesh. */
  #judgeOrder(read: Read, value: number | undefined): void {
    if (this.fresh.hasHadFault) return
    this.#linearizable.read(read, value, this.fresh.now())
    if (value !== undefined) this.#linearizable.stored(value, this.fresh.now())
  }

  async #load(key: string, member: number): Promise<Row> {
    const row = this.#newRow()
    this.loads++
    // A read that is still open when its member has left can only call the loader (requests.md Q4).
    const hasLeft = this.#t.partsOf(member).topology.state === 'left'
    if (STEADY_KEYS.includes(key) && this.#warmVersions.has(this.#versionOf(member)) && !hasLeft) this.steadyLoads++
    this.fresh.exists(row.id)
    this.#t.world.note(`load ${row.id} of ${key}`)
    await this.#t.sleep(this.#random.float() * LOAD_MS_MAX)
    return row
  }

  // ── changes ──

  async #changeAmidReads(target: Target): Promise<void> {
    const count = this.#pick([1, 1, 2])
    for (let i = 0; i < count && this.#runningCallers().includes(target.member); i++) {
      const kind = this.#pick(this.#knobs.changes)
      const changed: Target = kind === 'refresh' ? { ...target, cache: 'loaded' } : target
      if (changed.cache === 'plain') void this.#readFromPrimaryTwice(changed)
      await this.#change(kind, changed)
      this.onChanged?.(this.#primaryOf(changed))
      for (const member of this.#runningCallers()) this.#read({ ...changed, member })
    }
  }

  #change(kind: ChangeKind, target: Target): Promise<void> {
    if (kind === 'set' || kind === 'update') return this.#write(kind, target)
    if (kind === 'refresh') return this.#refresh(target)
    if (kind === 'touch') return this.#touch(target)
    const cache = this.#cacheOf(target)
    const { key } = target
    const soft = this.#knobs.soft && kind !== 'delete' && this.#pick([true, false])
    const isForAll = (kind === 'clear' || kind === 'tag') && this.#pick([true, false])
    const drop = {
      delete: () => cache.delete(key),
      invalidate: () => cache.invalidate(key, { soft }),
      tag: () => cache.invalidateTag(isForAll ? TAG_OF_ALL : key, { soft }),
      clear: () => cache.clear({ prefix: isForAll ? 'k' : key, soft })
    }[kind]
    const names = (isForAll ? KEYS : [key]).flatMap(each => [1, 2].map(version => nameOf(target.cache, version, each)))
    return this.#call(`${soft ? 'soft ' : ''}${kind}${isForAll ? ' of all' : ''}`, 'write', target, async what => {
      const { order } = this.fresh.now()
      const removalResolved = this.fresh.removalBegan(names)
      await drop()
      removalResolved()
      this.fresh.changed(names, { what, order, sparesUpdates: soft })
    })
  }

  /** In a cache with a loader, a write drops the key in the other version (T8). */
  #write(kind: 'set' | 'update', target: Target): Promise<void> {
    const { key, member } = target
    const versions = target.cache === 'loaded' ? [1, 2] : [this.#versionOf(member)]
    const names = versions.map(version => nameOf(target.cache, version, key))
    return this.#call(kind, kind === 'set' ? 'write' : 'other', target, async what => {
      const { order } = this.fresh.now()
      const { id } = await (kind === 'set' ? this.#set(target) : this.#update(target))
      this.fresh.exists(id)
      this.#linearizable.stored(id, this.fresh.now())
      this.fresh.changed(names, { what, order, value: id })
      return id
    })
  }

  async #set(target: Target): Promise<Row> {
    const row = this.#newRow()
    await this.#cacheOf(target).set(target.key, row)
    return row
  }

  /** Each attempt has a value of its own, because it may have another base. */
  async #update(target: Target): Promise<Row> {
    const updated = await this.#cacheOf(target).update(target.key, base => {
      const row = this.#newRow()
      if (base !== undefined) this.fresh.derived(row.id, base.id)
      return row
    })
    return updated as Row
  }

  /**
   * A touch outdates nothing, but must not bring an old value back. One that shortens the TTL can undo a running
   * `refresh`, as documented, so a history has only one of the two.
   */
  #touch(target: Target): Promise<void> {
    const ttl = this.#knobs.changes.includes('refresh') ? '2h' : this.#pick(['10m', '2h'])
    return this.#call(`touch for ${ttl}`, 'write', target, () => this.#cacheOf(target).touch(target.key, ttl))
  }

  /** A refresh may join a running load. So it outdates only what was there before that load. */
  #refresh(target: Target): Promise<void> {
    return this.#call('refresh', 'other', target, async what => {
      const { order } = this.fresh.now()
      const { id } = await (this.#cacheOf(target) as unknown as LoadingCache<Row>).refresh(target.key)
      const name = nameOf(target.cache, this.#versionOf(target.member), target.key)
      this.fresh.changed([name], { what, order: Math.min(order, this.fresh.exists(id)), sparesUpdates: true })
      return id
    })
  }

  // ── all calls ──

  /** Never rejects. It keeps the first violation, which would be lost in a call that nobody awaits. */
  async #call(method: string, kind: EndedCall['kind'], target: Target, work: (what: string) => Promise<unknown>) {
    const { member, cache, key } = target
    const what = `${method} ${cache}/${key} by member ${member}`
    const process = mesh(this.#t, member)
    const beganMs = this.#t.now
    this.count++
    this.open.set(process, (this.open.get(process) ?? 0) + 1)
    let error: Error | undefined
    const result = await work(what).catch((thrown: Error) => {
      error = thrown
    })
    this.open.set(process, (this.open.get(process) as number) - 1)
    this.#t.world.note(`${what} from ${beganMs.toFixed(3)}: ${error ?? result}`)
    try {
      if (error !== undefined && !isMeshError(error)) throw error
      this.#judge({ what, member, cache, kind, beganMs, error })
    } catch (violation) {
      this.violation ??= violation as Error
    }
  }

  #newRow(): Row {
    const padding = this.#knobs.evictions ? EVICTED_PADDING : ''
    return { id: ++this.#lastId, padding: this.#knobs.large ? this.#pick(PADDINGS) : padding }
  }

  #versionOf(member: number): number {
    const { versions, dataMembers, keyless } = this.#knobs
    return versions ? 1 + ((member % (dataMembers + keyless)) % 2) : 1
  }

  #cacheOf({ member, cache }: Omit<Target, 'key'>): Cache<Row> {
    return mesh(this.#t, member).cache<Row>(cache)
  }

  #primaryOf({ member, cache, key }: Target): number {
    const { topology } = this.#t.partsOf(member)
    const primary = topology.primaryOf(partitionOf(topology, cache, key))
    return this.#t.meshes.findIndex(({ id }) => id === primary)
  }

  #hasNoBackup(target: Target): boolean {
    const { member, cache, key } = target
    const primary = this.#primaryOf(target)
    if (!KEYS.includes(key) || primary === -1) return false
    const namespace = namespaceOf(cache, this.#versionOf(member))
    return this.#t.partsOf(primary).store.record(namespace, encodeKey(key, cache))?.backups === 0
  }

  #pickCache(): CacheName {
    return this.#pick(['plain', 'loaded'])
  }

  #pick<const T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}

function partitionOf(topology: Topology, cache: CacheName, key: string): number {
  return topology.partitionOf(cacheDefinition(cache, { ttl: '1h', version: 1 }).namespace, encodeKey(key, cache))
}

function nameOf(cache: CacheName, version: number, key: string): string {
  return `${cache}@${version}/${key}`
}
