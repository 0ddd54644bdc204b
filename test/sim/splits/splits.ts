/**
 * Random splits between the replicas of one partition, which has keys with no backup, with one and with two. Members join
 * and leave during a split, and some change sides. The other histories spread their keys, and seldom get there.
 *
 * One change is made at a time. After each split, a key has the value of its last confirmed change, or of a failed one
 * since then. `isExcused` has the limits of that promise.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { mesh, orOurError } from '../../support/scenario.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { Excuses } from '../excuses.ts'
import { type History, played, type Run } from '../run.ts'

const MEMBERS = [0, 1, 2, 3, 4, 5]
/** The names tell the number of backups. */
const CACHES = ['none', 'one', 'two']
const SHORT_TOMBSTONE_TTL_MS = 20_000
const TOMBSTONES_END_MS = SHORT_TOMBSTONE_TTL_MS + 2_000
const SHORT_TTL_MS = 1_000
/** A value that is written this early in a split leaves a tombstone when it expires (deletes.md T1). */
const EARLY_IN_SPLIT_MS = 60_000

export interface SplitKnobs {
  /** The splits last longer than tombstones. Nobody clears then, because such a split may forget a clear. */
  readonly longSplits: boolean
  /** Some values disappear during the split: they expire, or lose their tag. */
  readonly shortLives: boolean
  /** Some members change sides before a split ends. */
  readonly newSides: boolean
  /** The first backups of the sides crash or pause just before a split ends. */
  readonly backupFaults: boolean
}

interface Key {
  readonly cache: string
  readonly key: string
  /** The values that the key may have. Undefined stands for a delete. */
  allowed: (number | undefined)[]
  exposure: Exposure
}

/** What has happened to a key since its last confirmed change, or since its last read if that was later. */
export interface Exposure {
  /** Set if that change is a value that expires during the split. */
  shortLived?: ShortLivedWrite | undefined
  /** A member that held the key was cut off from others, or has crashed or paused. */
  hasLostHolder?: boolean
  /** That change was made in a split, and members have changed sides since. */
  hasMetNewSides?: boolean
  /** That change was made in the current split. */
  isChangedInSplit?: boolean
  /** When a value of the same cache was first deleted or expired. */
  removalAtMs?: number
  /** The tombstone of that removal expired before the sides were in sync again. */
  hasMetForgottenRemoval?: boolean
}

interface ShortLivedWrite {
  readonly splitAgeMs: number
  /** The primary has started during the split. */
  readonly isAtNewcomer: boolean
  /** The primary had a value with a long TTL. */
  readonly hasReplaced: boolean
}

/** Whether a known limitation explains a read of `value`, which the key should not have after a split. */
export function isExcused(
  value: number | undefined,
  { cache, exposure }: Pick<Key, 'cache' | 'exposure'>,
  excuses: Excuses
): boolean {
  const { shortLived, hasLostHolder = false, hasMetNewSides = false, hasMetForgottenRemoval = false } = exposure
  if (value === undefined)
    return (
      excuses.accept('lost in a split without backups', cache === 'none' && hasLostHolder) ||
      excuses.accept('lost in a split that outlasted tombstones', hasMetForgottenRemoval)
    )
  return (
    excuses.accept(
      'expired in a split without a tombstone',
      shortLived !== undefined && leavesNoTombstone(shortLived)
    ) || excuses.accept('outdated after new sides without backups', cache === 'none' && hasMetNewSides)
  )
}

function leavesNoTombstone({ splitAgeMs, isAtNewcomer, hasReplaced }: ShortLivedWrite): boolean {
  return !hasReplaced && (isAtNewcomer || splitAgeMs > EARLY_IN_SPLIT_MS)
}

export function runSplits(seed: number, { knobs = {} }: { readonly knobs?: Partial<SplitKnobs> } = {}): Promise<Run> {
  return played(seed, new SplitHistory(seed, knobs))
}

class SplitHistory implements History {
  readonly excuses = new Excuses()
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: SplitKnobs
  readonly #partition: number
  readonly #keys: Key[]
  /** The members that have started during the current split. */
  readonly #newcomers = new Set<number>()
  #splitBeganMs = 0
  #calls = 0

  constructor(seed: number, knobs: Partial<SplitKnobs>) {
    this.#random = cluster(1, { seed }).random.fork('splits')
    const chosen = { longSplits: this.#oneIn(3), newSides: this.#oneIn(4), backupFaults: this.#oneIn(2) }
    this.#knobs = { ...chosen, shortLives: this.#oneIn(2), ...knobs }
    this.#partition = this.#random.integer(100)
    this.#keys = CACHES.flatMap(cache =>
      keysOfOnePartition('sim', cache, 4, this.#partition).map(key => ({
        cache,
        key,
        allowed: [undefined],
        exposure: {}
      }))
    )
    this.#t = cluster(MEMBERS.length, {
      seed,
      start: member => CACHES.map((name, backups) => member.cache(name, { ttl: '1h', backups, backupAcks: 0 })),
      options: { tombstoneTtl: this.#tombstoneTtlMs },
      newIds: true
    })
  }

  get #tombstoneTtlMs(): number {
    return this.#knobs.longSplits ? SHORT_TOMBSTONE_TTL_MS : 3_600_000
  }

  get summary(): History['summary'] {
    const { steps, lastEvents } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash: this.#t.traceHash, steps, lastEvents, calls: this.#calls, originCalls: 0, knobs }
  }

  async play(): Promise<void> {
    await this.#t.run('3s')
    // Newcomers take the places of these members. With their new ids, some of them rank first.
    for (let leaves = this.#pick([0, 0, 1, 2]); leaves > 0; leaves--) await this.#leave()
    for (const key of this.#keys) await this.#change([key], this.#calls, this.#cache(key).set(key.key, this.#calls))
    for (const round of [1, 2]) {
      await this.#split()
      await this.#heal()
      for (const key of this.#keys) await this.#judge(key, round)
    }
    // A new table brings all followers in sync. So only later changes show whether one stays behind.
    await this.#changeSome()
    if (this.#knobs.longSplits) await this.#t.run(TOMBSTONES_END_MS)
    await expectHealthyEnd(this.#t)
  }

  async #split(): Promise<void> {
    // Most splits part the second backup from the replicas before it, and give it followers.
    const aimed = this.#oneIn(4) ? [] : this.#ranks().slice(0, 3)
    let side = MEMBERS.filter(index => (aimed.includes(index) ? index !== aimed[2] : this.#oneIn(4)))
    this.#newcomers.clear()
    this.#splitBeganMs = this.#t.world.nowMs
    for (const key of this.#keys) key.exposure = {}
    await this.#cut(side)
    for (let steps = this.#random.integer(4); steps > 0; steps--) {
      await this.#changeSome()
      await (this.#oneIn(3) ? this.#leave() : this.#join(side))
    }
    await this.#changeSome()
    side = MEMBERS.filter(index => side.includes(index) !== this.#oneIn(3))
    if (this.#knobs.newSides) await this.#cut(side)
    if (this.#knobs.longSplits) await this.#t.run(TOMBSTONES_END_MS)
    await this.#changeSome()
  }

  #cut(side: readonly number[]): Promise<void> {
    const others = MEMBERS.filter(index => !side.includes(index))
    this.#t.heal()
    this.#t.cut(side, others)
    for (const { exposure } of this.#keys) exposure.hasMetNewSides = exposure.isChangedInSplit === true
    const isSplit = [side, others].every(members => members.some(index => this.#t.isAlive(index)))
    if (isSplit) this.#exposeKeysOf(this.#live())
    return this.#t.run('8s')
  }

  async #heal(): Promise<void> {
    const backups = new Set(this.#live().flatMap(index => this.#ranks(index).slice(1, 2)))
    for (const index of this.#knobs.backupFaults ? backups : []) {
      this.#exposeKeysOf([index])
      if (this.#live().length > 4 && this.#oneIn(2)) this.#t.crash(index)
      else this.#t.pause(index)
    }
    this.#t.heal()
    await this.#t.run('8s')
    for (const index of this.#live()) this.#t.resume(index)
    for (const { exposure } of this.#keys)
      exposure.hasMetForgottenRemoval = this.#t.now - (exposure.removalAtMs ?? this.#t.now) >= this.#tombstoneTtlMs
    await this.#t.run('8s')
    // The backups must have the right values too.
    if (this.#live().length > 3 && this.#oneIn(3)) {
      const primary = this.#ranks()[0] as number
      this.#exposeKeysOf([primary])
      this.#t.crash(primary)
    }
    await this.#t.run('5s')
  }

  #exposeKeysOf(members: readonly number[]): void {
    for (const { cache, key, exposure } of this.#keys) {
      const holds = (index: number) => this.#t.partsOf(index).store.record(namespaceOf(cache, 1), encodeKey(key, cache))
      if (members.some(holds)) exposure.hasLostHolder = true
    }
  }

  /** Nobody starts alone on a side. Its own clock would decide which change is the later one. */
  async #join(side: readonly number[]): Promise<void> {
    const hasPeer = (index: number) => this.#live().some(peer => side.includes(peer) === side.includes(index))
    const ended = MEMBERS.filter(index => !this.#t.isAlive(index) && hasPeer(index))
    if (ended.length > 0) {
      const index = this.#pick(ended)
      this.#t.restart(index)
      this.#newcomers.add(index)
    }
    await this.#t.run('5s')
  }

  /** The last member of a side stays, because nobody could take its values. */
  async #leave(): Promise<void> {
    const ranks = this.#ranks().slice(0, 2)
    if (ranks.length < 2) return
    const index = this.#pick(ranks)
    await this.#t.until(mesh(this.#t, index).leave())
    this.#t.crash(index)
    await this.#t.run('1s')
  }

  async #changeSome(): Promise<void> {
    const { longSplits, shortLives } = this.#knobs
    for (let changes = this.#random.integer(12); changes > 0; changes--) {
      const key = this.#pick(this.#keys)
      const cache = this.#cache(key)
      const all = this.#keys.filter(other => other.cache === key.cache)
      if (shortLives && this.#oneIn(4)) await this.#setAndEnd(key)
      else if (!this.#oneIn(3)) await this.#change([key], this.#calls, cache.set(key.key, this.#calls))
      else if (!longSplits && this.#oneIn(6)) await this.#change(all, undefined, cache.clear())
      else await this.#change([key], undefined, cache.delete(key.key))
    }
  }

  async #setAndEnd(key: Key): Promise<void> {
    const member = this.#pick(this.#live())
    const cache = this.#cache(key, member)
    if (this.#knobs.longSplits || !this.#oneIn(3)) {
      const write = this.#shortLivedWrite(key, member)
      return this.#change([key], undefined, cache.set(key.key, this.#calls, { ttl: SHORT_TTL_MS }), write)
    }
    const tag = `tag${this.#calls}`
    const invalidated = cache.set(key.key, this.#calls, { tags: [tag] }).then(() => cache.invalidateTag(tag))
    return this.#change([key], undefined, invalidated)
  }

  #shortLivedWrite({ cache, key }: Key, by: number): ShortLivedWrite {
    const primary = this.#ranks(by)[0] as number
    const { store, meshClock } = this.#t.partsOf(primary)
    const replaced = store.record(namespaceOf(cache, 1), encodeKey(key, cache))
    return {
      splitAgeMs: this.#t.world.nowMs - this.#splitBeganMs,
      isAtNewcomer: this.#newcomers.has(primary),
      hasReplaced: replaced?.kind === 'value' && replaced.expiresAtMs > meshClock.now() + SHORT_TTL_MS
    }
  }

  async #change(
    keys: readonly Key[],
    value: number | undefined,
    call: Promise<unknown>,
    shortLived?: ShortLivedWrite
  ): Promise<void> {
    this.#calls++
    const isConfirmed = await this.#t.until(orOurError(call.then(() => true)))
    for (const key of keys) {
      key.allowed = isConfirmed ? [value] : [...key.allowed, value]
      if (isConfirmed) key.exposure = { shortLived, isChangedInSplit: true }
    }
    if (value === undefined)
      for (const { cache, exposure } of this.#keys) if (cache === keys[0]?.cache) exposure.removalAtMs ??= this.#t.now
    await this.#t.run(200)
  }

  async #judge(key: Key, round: number): Promise<void> {
    const value = await this.#t.until(this.#cache(key).get(key.key))
    const promise = value === undefined ? 'values survive a split' : 'no old value comes back'
    if (!key.allowed.includes(value) && !isExcused(value, key, this.excuses))
      throw new Error(`${promise}: after split ${round}, a member reads ${value} for ${JSON.stringify(key)}`)
    key.allowed = [value]
  }

  /** The replicas in the view of this member, or of any. */
  #ranks(by = this.#pick(this.#live())): number[] {
    const ids = this.#t.partsOf(by).topology.replicasOf(this.#partition)
    return ids.map(id => this.#t.meshes.findIndex(member => member.id === id))
  }

  #cache({ cache }: Key, by = this.#pick(this.#live())): Cache<number> {
    return mesh(this.#t, by).cache<number>(cache)
  }

  #live(): number[] {
    return MEMBERS.filter(index => this.#t.isAlive(index))
  }

  #oneIn(count: number): boolean {
    return this.#random.integer(count) === 0
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}
