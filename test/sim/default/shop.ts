/**
 * A small shop beside the other clients. It has pages that nobody has read, carts that many update, and wish lists that
 * are merged. It also prolongs sessions and counts visits.
 *
 * With `renewals`, it also has offers and their likes. Their values rise, and 0 is a new beginning. Calls that keep a value
 * give it a new version at the worst moments: during a clear, and while its primary leaves or hangs.
 */
import type { Cache, LoadingCache } from '../../../lib/api/cache.ts'
import type { Counter } from '../../../lib/api/counter.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'
import type { ShopCache, ShopValue } from '../checkers/checker.ts'
import { primaryOfKey } from '../inspect.ts'
import type { Knobs } from '../knobs.ts'
import { ackedOptions, usualAcks } from './caches.ts'
import type { Calls } from './calls.ts'
import { PAGE_MS, ROUND_TRIP_MS, type Trouble } from './trouble.ts'

const CARTS = 4
/** With five members, a tenth of the keys have the same two replicas. */
const MORE_CARTS = Array.from({ length: 30 }, (_, i) => `more-${i}`)
/** The TTL of a session that is not prolonged. */
const SESSION_MS = 6_000
const PROLONG_AFTER_MS_MAX = 4_000
const WRITE_EVERY_MS = 1
/** A new primary waits 1.5 s for the previous one (replication.md P3). With this much more, each stall outlasts that. */
const PREVIOUS_PRIMARY_MS = 1_300
const WRITES_MAX = 1_000
/** A soft clear of so many keys takes several slices. */
const MANY_OFFERS = 300
const WATCH_EVERY_MS = 0.5

type Offers = 'offers' | 'likes'

export function declareShop(mesh: Mesh, knobs: Knobs, sleep: (ms: number) => Promise<void>): void {
  const { backups, acks, renewals } = knobs
  const acked = ackedOptions(knobs)
  const load = (key: string): Promise<string> => sleep(PAGE_MS).then(() => `page ${key}`)
  const merge = (a: { value: number[] }, b: { value: number[] }) =>
    [...new Set([...a.value, ...b.value])].sort(byNumber)
  mesh.cache<string, string>('pages', { ttl: '1h', backups, load, ...usualAcks(knobs) })
  mesh.cache<number[]>('carts', { ttl: '1h', ...acked })
  mesh.cache<number[]>('wishes', { ttl: '1h', ...acked, merge })
  mesh.cache<number>('sessions', { ttl: SESSION_MS, ...acked })
  mesh.counter('visits', { ttl: '1h', backups: acked.backups, backupAcks: acks })
  if (!renewals) return
  const tags = (_: number, key: string): string[] => [key]
  const offers = { ttl: '1h', staleWhileRevalidate: '1h', backups: acked.backups, tags } as const
  mesh.cache<number, string>('offers', { ...offers, ...usualAcks(knobs) })
  likesOf(mesh, acked.backups)
}

function likesOf(mesh: Mesh, backups: number): Counter {
  return mesh.counter('likes', { ttl: '1h', backups })
}

export class Shop {
  readonly #knobs: Knobs
  readonly #cluster: Cluster
  readonly #random: Random
  readonly #calls: Calls
  readonly #prolongedSessions = new Set<string>()
  readonly #offers: [Offers, string][] = []
  readonly #trouble: Trouble
  #lastNumber = 0
  #hasMoreCarts = false

  constructor(knobs: Knobs, cluster: Cluster, random: Random, calls: Calls, trouble: Trouble) {
    this.#knobs = knobs
    this.#cluster = cluster
    this.#random = random
    this.#calls = calls
    this.#trouble = trouble
  }

  callSomething(): void {
    const roll = this.#random.float()
    const member = this.#random.integer(this.#knobs.members)
    if (!this.#knobs.shop || !this.#isServing(member)) return
    if (roll < 0.15) void this.#readPage(member)
    else if (roll < 0.3) this.#addTo('carts', member)
    else if (roll < 0.38) this.#addTo('wishes', member)
    else if (roll < 0.45) this.#visit(member)
    else if (roll < 0.5) void this.#prolongSession(member)
    else if (roll < 0.6 && this.#knobs.renewals) void this.#clearOffer(member)
    else if (roll < 0.61 && this.#knobs.renewals && this.#knobs.lateWrites)
      this.#calls.runUnjudged(this.#softenMany(member))
  }

  /**
   * A member that leaves writes a key of its own until it is no longer primary, and then pauses. So the new primary
   * may lack the last value, when another member renews the key.
   */
  async writeUntilHandover(member: number): Promise<void> {
    if (!this.#knobs.shop || !this.#knobs.renewals) return
    const mesh = this.#cluster.meshes[member]
    const isRunning = (): boolean => this.#cluster.meshes[member] === mesh && this.#cluster.canReach(member, member)
    const key = Array.from({ length: 20 }, () => this.#newKey()).find(each => this.#isOwn(each, member))
    if (key === undefined || !isRunning()) return
    this.#offers.push(['offers', key])
    for (let wrote = 1; this.#isOwn(key, member); wrote++) {
      await this.#setOffer('offers', key, member, wrote)
      await this.#cluster.sleep(WRITE_EVERY_MS)
      if (!isRunning() || wrote === WRITES_MAX) return
    }
    this.#trouble.stall(member, PREVIOUS_PRIMARY_MS)
    await this.#cluster.sleep(ROUND_TRIP_MS)
    this.#renew('offers', key)
  }

  /** Adds an item to each of many carts, which are used only around the splits of the knob `splitsInMoves`. */
  addToMoreCarts(member: number): void {
    if (!this.#knobs.shop || !this.#isServing(member)) return
    this.#hasMoreCarts = true
    for (const key of MORE_CARTS) this.#addTo('carts', member, key)
  }

  /** Reads all data of the shop, each key at one of the live members. */
  finalValues(live: readonly number[]): Promise<ShopValue[]> {
    if (!this.#knobs.shop) return Promise.resolve([])
    const carts = Array.from({ length: CARTS }, (_, i) => `${i}`)
    const keys: [ShopCache, string][] = [
      ...carts.flatMap(key => [['carts', key] as [ShopCache, string], ['wishes', key] as [ShopCache, string]]),
      ...(this.#hasMoreCarts ? MORE_CARTS : []).map(key => ['carts', key] as [ShopCache, string]),
      ...[...this.#prolongedSessions].map(key => ['sessions', key] as [ShopCache, string]),
      ['visits', 'all'],
      ...this.#offers
    ]
    return Promise.all(
      keys.map(async ([cache, key], i) => {
        const member = live[i % live.length] as number
        const value = await (cache === 'visits' ? this.#visits(member) : this.#handleOf(cache, member)).get(key)
        return { cache, key, member, value }
      })
    )
  }

  /** Reads a new page at two members. No member has it, so it must be loaded despite all faults. */
  async #readPage(member: number): Promise<void> {
    const key = `${++this.#lastNumber}`
    const load = (): Promise<string> => this.#cluster.sleep(PAGE_MS).then(() => `page ${key}`)
    this.#calls.run({ kind: 'getOrSet', cache: 'pages', key, member }, async () => {
      await this.#cacheOf<string>('pages', member).getOrSet(key, load)
      return {}
    })
    // By now, the first one loads it for both.
    await this.#cluster.sleep(ROUND_TRIP_MS)
    const other = (member + 1) % this.#knobs.members
    if (!this.#isServing(other)) return
    this.#calls.run({ kind: 'get', cache: 'pages', key, member: other }, async () => {
      await this.#cacheOf<string>('pages', other).get(key)
      return {}
    })
  }

  #addTo(cache: 'carts' | 'wishes', member: number, key = `${this.#random.integer(CARTS)}`): void {
    const wrote = ++this.#lastNumber
    this.#calls.run({ kind: 'update', cache, key, member, wrote, ...this.#backupFields }, async () => {
      await this.#cacheOf<number[]>(cache, member).update(key, now => [...(now ?? []), wrote])
      return {}
    })
  }

  #visit(member: number): void {
    this.#calls.run({ kind: 'add', cache: 'visits', key: 'all', member, ...this.#backupFields }, async () => ({
      value: (await this.#visits(member).add('all')).value
    }))
  }

  /** Opens a session, and prolongs it at any member before it expires. */
  async #prolongSession(opener: number): Promise<void> {
    const key = `${++this.#lastNumber}`
    const afterMs = this.#random.float() * PROLONG_AFTER_MS_MAX
    const member = this.#random.integer(this.#knobs.members)
    let isLoggedIn = false
    this.#calls.runUnjudged(
      this.#cacheOf<number>('sessions', opener)
        .set(key, 1)
        .then(() => {
          isLoggedIn = true
        })
    )
    await this.#cluster.sleep(afterMs)
    if (!isLoggedIn || !this.#isServing(member)) return
    this.#calls.run({ kind: 'touch', cache: 'sessions', key, member, ...this.#backupFields }, async () => {
      const isThere = await this.#cacheOf<number>('sessions', member).touch(key, '1h')
      if (isThere) this.#prolongedSessions.add(key)
      return { isThere }
    })
  }

  /** Clears a new key, while others renew it. Its primary may pause meanwhile (deletes.md T4). */
  async #clearOffer(member: number): Promise<void> {
    const cache = this.#random.float() < 0.25 ? 'likes' : 'offers'
    const key = this.#newKey()
    const mesh = this.#cluster.meshes[member]
    if (!(await this.#setOffer(cache, key, member, 1))) return
    this.#offers.push([cache, key])
    const primary = primaryOfKey(this.#cluster, { cache, key, member })
    if (primary !== undefined && primary !== member && this.#random.float() < 0.1) this.#trouble.stall(primary)
    void this.#cluster.sleep(this.#random.float() * 2 * ROUND_TRIP_MS).then(() => this.#renew(cache, key))
    await this.#cluster.sleep(ROUND_TRIP_MS / 2)
    if (this.#cluster.meshes[member] !== mesh || !this.#isServing(member)) return
    const byTag = cache === 'offers' && this.#random.float() < 0.5
    this.#calls.run({ kind: 'delete', cache, key, member, wrote: 2, ...this.#backupFields, acks: 'all' }, async () => {
      if (byTag) await this.#cacheOf(cache, member).invalidateTag(key, { timeout: '1s' })
      else await this.#handleOf(cache, member).clear({ prefix: key, timeout: '1s' })
      return {}
    })
  }

  /** A member hangs between two slices of a soft clear. Another one writes a key that is still to come. */
  async #softenMany(member: number): Promise<void> {
    const prefix = this.#newKey()
    const keys = Array.from({ length: MANY_OFFERS * this.#knobs.members }, (_, i) => prefix + i).filter(key =>
      this.#isOwn(key, member)
    )
    const offers = this.#cacheOf<number>('offers', member)
    await offers.setMany(keys.map(key => [key, 1]))
    this.#calls.runUnjudged(offers.clear({ prefix, soft: true }))
    const isFresh = (key: string): boolean => offers.peek(key) !== undefined
    for (let ms = 0; ms < ROUND_TRIP_MS * 2 && keys.every(isFresh); ms += WATCH_EVERY_MS)
      await this.#cluster.sleep(WATCH_EVERY_MS)
    const key = keys.find(isFresh)
    const other = (member + 1) % this.#knobs.members
    if (key === undefined || !this.#isServing(member) || !this.#isServing(other)) return
    this.#trouble.hang(member)
    this.#offers.push(['offers', key])
    await this.#setOffer('offers', key, other, 2, 1)
  }

  /** Returns whether the write has resolved. */
  async #setOffer(cache: Offers, key: string, member: number, wrote: number, acks = 0): Promise<boolean> {
    let isWritten = false
    await this.#calls.run({ kind: 'set', cache, key, member, wrote, ...this.#backupFields, acks }, async () => {
      await this.#handleOf(cache, member).set(key, wrote, { backupAcks: acks })
      isWritten = true
      return {}
    })
    return isWritten
  }

  /** Any member makes a call that keeps the value, and gives it a new version. */
  #renew(cache: Offers, key: string): void {
    const serving = [...this.#cluster.meshes.keys()].filter(member => this.#isServing(member))
    const member = serving[this.#random.integer(serving.length)]
    if (member === undefined) return
    if (cache === 'likes') return this.#calls.runUnjudged(this.#likes(member).add(key, 0))
    const offers = this.#cacheOf<number>(cache, member)
    const renewals = [
      // Only a shorter TTL needs a new version.
      () => offers.touch(key, '30m'),
      () => offers.delete(key, { soft: true }),
      () => offers.clear({ prefix: key, soft: true }),
      () => offers.update(key, now => now ?? 0)
    ]
    this.#calls.runUnjudged((renewals[this.#random.integer(renewals.length)] as () => Promise<unknown>)())
  }

  #isOwn(key: string, member: number): boolean {
    return primaryOfKey(this.#cluster, { cache: 'offers', key, member }) === member
  }

  /** No such key is the prefix of another one. */
  #newKey(): string {
    return `${++this.#lastNumber}:`
  }

  /** Applications call a member that is ready, and not one that is leaving. */
  #isServing(member: number): boolean {
    return this.#cluster.isAlive(member) && this.#cluster.meshes[member]?.state === 'ready'
  }

  get #backupFields(): { acks: 1 | 'all'; backups: number } {
    const { backups, acks } = this.#knobs
    return { acks, backups: Math.max(1, backups) }
  }

  #visits(member: number) {
    const { acks: backupAcks, backups } = this.#backupFields
    return (this.#cluster.meshes[member] as Mesh).counter('visits', { ttl: '1h', backups, backupAcks })
  }

  #likes(member: number): Counter {
    return likesOf(this.#cluster.meshes[member] as Mesh, this.#backupFields.backups)
  }

  #handleOf(cache: ShopCache, member: number): Counter | Cache<number> {
    return cache === 'likes' ? this.#likes(member) : this.#cacheOf(cache, member)
  }

  #cacheOf<V>(cache: ShopCache, member: number): Cache<V> {
    return (this.#cluster.meshes[member] as Mesh).cache(cache) as Cache<V> & LoadingCache<V>
  }
}

function byNumber(a: number, b: number): number {
  return a - b
}
