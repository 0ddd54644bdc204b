/** The applications of a run: they call the members, and checkers judge the results. */

import type { Cache, LoadingCache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { PartialError } from '../../../lib/base/errors.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'
import type { CacheName, ClientCall } from '../checkers/checker.ts'
import { primaryOfKey } from '../inspect.ts'
import type { Knobs } from '../knobs.ts'
import { type BulkValue, bulkKey, bulkValue, counterOf, KEYS, stockOf, TAG_OF_ALL, tagOf } from './caches.ts'
import { type Calls, GAVE_UP } from './calls.ts'
import type { Origin } from './origin.ts'
import type { Trouble } from './trouble.ts'

/** Clients begin a new counter each time this has passed. So a fault spoils only one counter. */
const COUNTER_MS = 5_000
const BULK_BATCH = 4
/** No message takes so little time. */
const AT_ONCE_MS = 0.1

export class Clients {
  readonly #knobs: Knobs
  readonly #cluster: Cluster
  readonly #origin: Origin
  readonly #random: Random
  /** Decides whether callers give up. Separate sources of randomness keep the older choices of a seed as they were. */
  readonly #patienceRandom: Random
  readonly #extraRandom: Random
  readonly #nearRandom: Random
  readonly #tagRandom: Random
  readonly #calls: Calls
  readonly #trouble: Trouble
  #lastWritten = 0

  constructor(
    knobs: Knobs,
    cluster: Cluster,
    origin: Origin,
    randoms: { readonly workload: Random; readonly callers: Random },
    calls: Calls,
    trouble: Trouble
  ) {
    this.#knobs = knobs
    this.#cluster = cluster
    this.#origin = origin
    this.#random = randoms.workload
    this.#patienceRandom = randoms.callers
    this.#extraRandom = randoms.callers.fork('copies')
    this.#nearRandom = randoms.callers.fork('near')
    this.#tagRandom = randoms.callers.fork('tags')
    this.#calls = calls
    this.#trouble = trouble
  }

  callSomething(): void {
    const key = KEYS[this.#random.integer(KEYS.length)] as string
    const member = this.#random.integer(this.#knobs.members)
    const roll = this.#random.float()
    const times = this.#random.float() < 0.2 ? 5 : 1
    if (!this.#cluster.isAlive(member)) return
    if (this.#knobs.lostLinks && this.#random.float() < 0.06) this.#loseLink(member)
    if (this.#knobs.near && this.#nearRandom.float() < 0.35) return this.#useNearCache(member, key)
    if (this.#knobs.copies && this.#extraRandom.float() < 0.5) return this.#useBackedUpCache(member, key)
    if (this.#knobs.bulk && this.#extraRandom.float() < 0.2) return this.#setBulk(member)
    if (this.#makeRareCall(member, key)) return
    if (this.#knobs.deletes && roll < 0.12) return this.#invalidate(member, key)
    if (this.#knobs.sets && roll < 0.3) return void this.#set(member, 'plain', key)
    if (this.#knobs.many && times > 1) return this.#getMany(member, roll < 0.5 ? 'plain' : 'loaded')
    for (let i = 0; i < times; i++) {
      if (roll < 0.5) this.#get(member, 'plain', key)
      else if (this.#knobs.callerLoads && roll < 0.75) this.#getOrSet(member, key)
      else this.#get(member, 'loaded', key)
    }
  }

  /** Reads a key after all faults. The origin is healthy from now on. */
  async finalRead(member: number, cache: CacheName, key: string): Promise<Partial<ClientCall>> {
    this.#origin.isHealthy = true
    const read = async (): Promise<Partial<ClientCall>> => {
      if (cache === 'loaded') return { value: await this.#cacheOf(member, cache).get(key) }
      const { value, version } = (await this.#cacheOf(member, cache).getEntry(key)) ?? {}
      return version === undefined ? {} : { value: value as number, version }
    }
    const result = read()
    this.#calls.run({ kind: 'get', cache, key, member }, () => result)
    return result
  }

  /** Makes one of the rarer calls. Returns false if the knobs and the random draw choose none. */
  #makeRareCall(member: number, key: string): boolean {
    const { compares, counts, clears } = this.#knobs
    const roll = this.#random.float()
    if (compares && roll < 0.15) this.#compareAndSet(member, 'guarded', key)
    else if (compares && roll < 0.18) this.#touch(member, key)
    else if (counts && roll > 0.75) this.#count(member)
    else if (clears && roll > 0.72) this.#clear(member, key)
    else if (clears && roll > 0.7) this.#keys(member)
    else return false
    return true
  }

  #useBackedUpCache(member: number, key: string): void {
    const cache = this.#extraRandom.float() < 0.5 ? 'safe' : 'copied'
    const roll = this.#extraRandom.float()
    if (roll < 0.3) this.#set(member, cache, key)
    else if (roll < 0.37) this.#delete(member, cache, key)
    else if (roll < 0.48) this.#compareAndSet(member, cache, key)
    else if (roll < 0.52) this.#waitForBackups(member, cache)
    else this.#getEntry(member, cache, key)
  }

  #loseLink(member: number): void {
    const other = this.#random.integer(this.#knobs.members)
    if (other !== member && this.#cluster.isAlive(other)) this.#trouble.loseLink(other, member)
  }

  #compareAndSet(member: number, cache: 'guarded' | 'safe' | 'copied', key: string): void {
    const handle = this.#cacheOf(member, cache)
    const wrote = ++this.#lastWritten
    const compare = async (): Promise<void> => {
      const expected = (await handle.getEntry(key))?.version ?? null
      this.#calls.run(
        { kind: 'compareAndSet', cache, key, member, expected, wrote, ...this.#backupFields(cache) },
        async () => {
          const version = await handle.compareAndSet(key, expected, wrote)
          return version === false ? {} : { version }
        }
      )
    }
    // If the read fails, there is no version to compare with.
    this.#calls.runUnjudged(compare())
  }

  #touch(member: number, key: string): void {
    this.#calls.runUnjudged(this.#cacheOf(member, 'plain').touch(key, '2h'))
  }

  #count(member: number): void {
    const key = `c${Math.floor(this.#cluster.now / COUNTER_MS)}`
    const call = { cache: 'hits', key, member } as const
    const read = () => this.#calls.run({ ...call, kind: 'count' }, () => this.#readCount(member, key))
    const add = () => this.#calls.run({ ...call, kind: 'add' }, async () => ({ value: await this.#add(member, key) }))
    const addAndRead = async (): Promise<void> => {
      await add()
      this.#loseLinkToPrimary(key, member)
      await read()
    }
    const roll = this.#random.float()
    void (roll < 0.2 ? read() : roll < 0.7 ? add() : addAndRead())
  }

  /** The next read goes to a backup, which may lack the last add. */
  #loseLinkToPrimary(key: string, member: number): void {
    const { lostLinks, commands } = this.#knobs
    const primary = primaryOfKey(this.#cluster, { cache: commands ? 'stock' : 'hits', key, member })
    if (lostLinks && primary !== undefined && primary !== member) this.#trouble.loseLink(member, primary)
  }

  async #add(member: number, key: string): Promise<number> {
    const mesh = this.#cluster.meshes[member] as Mesh
    if (this.#knobs.commands) return stockOf(mesh, this.#knobs).apply(key, 'INCR')
    return (await counterOf(mesh, this.#knobs).add(key)).value
  }

  async #readCount(member: number, key: string): Promise<Partial<ClientCall>> {
    const mesh = this.#cluster.meshes[member] as Mesh
    if (!this.#knobs.commands) return { value: await counterOf(mesh, this.#knobs).get(key) }
    const entry = await stockOf(mesh, this.#knobs).getEntry(key)
    return entry === undefined ? { value: 0 } : { value: Number(entry.value), ...sourceOf(entry.from) }
  }

  /**
   * Clears a cache, which counts as a delete of each key. In the loaded cache, a row of the origin changes first. Later
   * reads must see at least the present rows.
   */
  #clear(member: number, key: string): void {
    const cache = this.#random.float() < 0.5 ? 'loaded' : 'plain'
    if (cache === 'loaded') this.#origin.update(key)
    // All keys begin with this prefix.
    const prefix = this.#random.float() < 0.5 ? { prefix: 'k' } : {}
    const byTag = cache === 'loaded' && this.#choosesTag()
    const rows = KEYS.map(each => this.#origin.row(each))
    const backups = { ...this.#backupFields(cache), acks: 'all' } as const
    let cleared: Promise<void> | undefined
    KEYS.forEach((each, i) => {
      const wrote = cache === 'loaded' ? { wrote: rows[i] as number } : {}
      this.#calls.run({ kind: 'delete', cache, key: each, member, isClear: true, ...wrote, ...backups }, async () => {
        const handle = this.#cacheOf(member, cache)
        cleared ??= byTag ? handle.invalidateTag(TAG_OF_ALL) : handle.clear(prefix)
        await cleared
        return {}
      })
    })
  }

  #keys(member: number): void {
    this.#calls.run({ kind: 'keys', cache: 'plain', key: '', member }, async () => {
      const listed: string[] = []
      for await (const key of this.#cacheOf(member, 'plain').keys()) listed.push(key)
      return { listed }
    })
  }

  #get(member: number, cache: 'loaded' | 'plain', key: string): void {
    this.#calls.run({ kind: 'get', cache, key, member }, async () => {
      const [value, source] = withSource(this.#cacheOf(member, cache), handle => handle.get(key, this.#callerOptions()))
      return { value: await value, ...source }
    })
  }

  /** Writes seldom and reads often, also several times at once. */
  #useNearCache(member: number, key: string): void {
    const roll = this.#nearRandom.float()
    if (roll < 0.15) return void this.#changeNear(member, key, roll < 0.12)
    const times = 1 + this.#nearRandom.integer(4)
    for (let i = 0; i < times; i++) this.#getEntry(member, 'near', key)
  }

  /** An invalidation arrives within milliseconds. So only a read right after the change finds a copy that has stayed. */
  async #changeNear(member: number, key: string, isSet: boolean): Promise<void> {
    await this.#getEntry(member, 'near', key)
    await (isSet ? this.#set(member, 'near', key) : this.#delete(member, 'near', key))
    await this.#cluster.sleep(AT_ONCE_MS)
    await this.#getEntry(member, 'near', key)
  }

  #getEntry(member: number, cache: 'safe' | 'copied' | 'near', key: string): Promise<void> {
    const { backups } = this.#backupFields(cache)
    return this.#calls.run({ kind: 'get', cache, key, member, backups }, async () => {
      const entry = await this.#cacheOf(member, cache).getEntry(key)
      if (entry === undefined) return {}
      return { value: entry.value, version: entry.version, ...sourceOf(entry.from) }
    })
  }

  /** Some callers give up, a few of them before the load begins. */
  #callerOptions(): { signal?: AbortSignal } {
    if (!this.#knobs.aborts || this.#patienceRandom.float() < 0.6) return {}
    const caller = new AbortController()
    const afterMs =
      this.#patienceRandom.float() < 0.3 ? this.#patienceRandom.float() * 4 : this.#patienceRandom.float() * 600
    void this.#cluster.sleep(afterMs).then(() => caller.abort(new Error(GAVE_UP)))
    return { signal: caller.signal }
  }

  /** Reads all keys in one call. Checkers judge each key like a `get`. */
  #getMany(member: number, cache: 'loaded' | 'plain'): void {
    const [values, source] = withSource(this.#cacheOf(member, cache), handle => handle.getMany(KEYS))
    for (const [index, key] of KEYS.entries())
      this.#calls.run({ kind: 'get', cache, key, member, isPart: true }, async () => ({
        value: await resultAt(values, index),
        ...source
      }))
  }

  #getOrSet(member: number, key: string): void {
    const askedMs = this.#cluster.now
    this.#calls.run({ kind: 'getOrSet', cache: 'loaded', key, member }, async () => {
      const [value, source] = withSource(this.#cacheOf(member, 'loaded'), handle =>
        handle.getOrSet(
          key,
          ({ signal }) => this.#origin.load(key, member, signal, { isLeased: true, askedMs }),
          this.#callerOptions()
        )
      )
      return { value: await value, ...source }
    })
  }

  #set(member: number, cache: 'plain' | 'safe' | 'copied' | 'near', key: string): Promise<void> {
    const wrote = ++this.#lastWritten
    return this.#calls.run({ kind: 'set', cache, key, member, wrote, ...this.#backupFields(cache) }, async () => ({
      version: await this.#cacheOf(member, cache).set(key, wrote)
    }))
  }

  /** Writes values that take up memory, some of them with a short TTL. Nobody reads them. */
  #setBulk(member: number): void {
    const cache = this.#cacheOf<BulkValue>(member, 'bulk')
    for (let i = 0; i < BULK_BATCH; i++) {
      const key = bulkKey(this.#extraRandom)
      const ttl = this.#extraRandom.float() < 0.3 ? ({ ttl: '5s' } as const) : {}
      if (this.#extraRandom.float() < 0.1) this.#calls.runUnjudged(cache.delete(key))
      else this.#calls.runUnjudged(cache.set(key, bulkValue(this.#extraRandom, this.#knobs), ttl))
    }
  }

  /** Changes a row of the origin and then deletes the key, as applications do. */
  #invalidate(member: number, key: string): void {
    const wrote = this.#origin.update(key)
    this.#delete(member, 'loaded', key, wrote)
  }

  #delete(member: number, cache: 'loaded' | 'safe' | 'copied' | 'near', key: string, wrote?: number): Promise<void> {
    const row = wrote === undefined ? {} : { wrote }
    const byTag = (cache === 'loaded' || cache === 'near') && this.#choosesTag()
    const backups = { ...this.#backupFields(cache), acks: 'all' } as const
    return this.#calls.run({ kind: 'delete', cache, key, member, ...row, ...backups }, async () => {
      const handle = this.#cacheOf(member, cache)
      if (byTag) await handle.invalidateTag(tagOf(key))
      else await handle.delete(key)
      return {}
    })
  }

  #choosesTag(): boolean {
    return this.#knobs.tags && this.#tagRandom.float() < 0.5
  }

  /** When `waitForBackups` has succeeded, a backup has all earlier writes of this member. */
  #waitForBackups(member: number, cache: 'safe' | 'copied'): void {
    this.#calls.run({ kind: 'waitForBackups', cache, key: '', member, acks: 1 }, async () => {
      await this.#cacheOf(member, cache).waitForBackups({ backupAcks: 1, timeout: '2s' })
      return {}
    })
  }

  #backupFields(cache: CacheName): { acks: 1 | 'all' | 0; backups: number } {
    const { backups, acks, defaultAcks } = this.#knobs
    return cache === 'safe' ? { backups: Math.max(1, backups), acks } : { backups, acks: defaultAcks ? 'all' : 0 }
  }

  #cacheOf<V = number>(member: number, cache: CacheName): Cache<V> {
    return (this.#cluster.meshes[member] as Mesh).cache(cache) as Cache<V> & LoadingCache<V>
  }
}

function sourceOf(from: string): Partial<ClientCall> {
  return from === 'backup' ? { isCopy: true } : from === 'near' ? { isNear: true } : {}
}

/** Begins a read that does not tell its source. A near copy answers at once, so the counter of the cache shows it. */
function withSource<T>(cache: Cache<number>, read: (cache: Cache<number>) => T): [T, Partial<ClientCall>] {
  const before = cache.stats().reads.near
  const result = read(cache)
  return [result, cache.stats().reads.near > before ? { isNear: true } : {}]
}

async function resultAt(results: Promise<(number | undefined)[]>, index: number): Promise<number | undefined> {
  try {
    return (await results)[index]
  } catch (error) {
    if (!(error instanceof PartialError)) throw error
    if (error.errors.has(index)) throw error.errors.get(index)
    return error.values[index] as number | undefined
  }
}
