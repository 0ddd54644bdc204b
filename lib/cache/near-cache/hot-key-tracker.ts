/**
 * Finds the hot keys: the keys of this member that others read most. It needs 64 counters, however many keys there are.
 *
 *   read ─▶ is its partition read often in this window? ─ no ─▶ done, after one addition
 *             └─ yes ─▶ has the key a counter? ─ yes ─▶ count the read
 *                          └─ no ─▶ it gets one, if its partition was read more often than the key of the lightest one
 *
 * A key can be read often only if its partition is, and nearly all partitions are not. So nearly every read costs one
 * addition, and hashes no string. A counter never shows more reads than there were, so no key is hot by mistake.
 *
 * A key becomes hot at `HOT_PER_SECOND` reads, if that is also `HOT_TIMES` the mean of all keys. It stays hot down to
 * half of that, so that it does not change all the time.
 *
 * Reads of near copies count too. Their holders report them once in each window (`near-read-reporter.ts`).
 *
 * For the mean, the partitions that were read stand for the keys. In a large cache they are fewer, so fewer keys are
 * hot. The mean is taken of at least `KEYS_MIN` keys. Otherwise no key could be hot in a cache of three.
 *
 * Not promised: that the 64 counters belong to the 64 most read keys. Keys far above the rest have one.
 */

import { decodeKey, type Key } from '../../base/codec/keys.ts'
import type { CacheEventBus } from '../../base/observe/cache-events.ts'
import type { Cancel, Clock } from '../../base/ports/runtime.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import { cacheNameOf } from '../../cluster/topology/cache-definition.ts'
import type { Topology } from '../../cluster/topology/topology.ts'
import type { StoredRecord } from '../../store/record.ts'

/** The planned length of a window. `endWindow` gets the real one. */
export const WINDOW_MS = 500
export const COUNTERS_MAX = 64
export const HOT_PER_SECOND = 100
const HOT_TIMES = 8
const KEYS_MIN = 128
const HALF_LIFE_MS = 1_000
/** After this share of a hot key's reads, the keys of a partition are counted one by one. */
const COUNTED_SHARE = 1 / 4

/** A key with a counter. */
class KeyCounter {
  readonly partition: number
  readonly namespace: string
  readonly key: string
  /** The key was read no more often than this. Time lowers it. */
  weight: number
  isHot = false
  /** The size of the value that was read last. */
  bytes = 0
  /** Reads in this window. */
  reads = 0
  /** The rate of the windows before. */
  perSecond = 0

  constructor(partition: number, namespace: string, key: string, weight: number) {
    this.partition = partition
    this.namespace = namespace
    this.key = key
    this.weight = weight
  }
}

export class HeavyHitters {
  readonly #onHot: (key: Pick<KeyCounter, 'namespace' | 'key' | 'perSecond'>) => void
  #counters: KeyCounter[] = []
  /** Reads of each partition in this window. */
  readonly #partitionReads = new Uint32Array(PARTITIONS)
  /** 1 for each partition that had a key with a counter when the window began. Its keys are counted from the first read. */
  readonly #isCounted = new Uint8Array(PARTITIONS)
  #partitionsRead = 0
  #reads = 0
  #perSecond = 0
  #hotPerSecond = HOT_PER_SECOND

  constructor(onHot: (key: Pick<KeyCounter, 'namespace' | 'key' | 'perSecond'>) => void) {
    this.#onHot = onHot
  }

  /** No key has a counter, and nothing was read in this window. */
  get isCold(): boolean {
    return this.#reads === 0 && this.#counters.length === 0
  }

  /** The reads in one window that make a key hot. */
  get #hotReads(): number {
    return (this.#hotPerSecond * WINDOW_MS) / 1_000
  }

  /** Counts reads of a key. `bytes` is the size of its value. */
  count(partition: number, namespace: string, key: string, bytes: number, reads: number): void {
    this.#reads += reads
    const before = this.#partitionReads[partition] as number
    if (before === 0) this.#partitionsRead++
    this.#partitionReads[partition] = before + reads
    if (before + reads <= this.#hotReads * COUNTED_SHARE && this.#isCounted[partition] === 0) return
    const known = this.#counterOf(partition, namespace, key)
    // Reported reads came before this call. A key that is read from copies has no others to win a counter with.
    const counter = known ?? this.#begin(partition, namespace, key, before + reads - 1)
    if (counter === undefined) return
    counter.weight += known === undefined ? 1 : reads
    counter.reads += reads
    counter.bytes = bytes
    if (!counter.isHot && counter.reads >= this.#hotReads && this.#standsOut(counter)) this.#becomeHot(counter)
  }

  /** Compares the key with the mean of this window. The mean of earlier windows may come from a quiet hour. */
  #standsOut({ reads }: KeyCounter): boolean {
    return reads * Math.max(this.#partitionsRead, KEYS_MIN) >= this.#reads * HOT_TIMES
  }

  /** Ends a window, and computes the rates. */
  endWindow(passedMs: number): void {
    const seconds = Math.max(passedMs, 1) / 1_000
    const decay = 0.5 ** ((seconds * 1_000) / HALF_LIFE_MS)
    this.#perSecond = decayed(this.#perSecond, this.#reads / seconds, decay)
    const meanPerSecond = this.#perSecond / Math.max(this.#partitionsRead, KEYS_MIN)
    this.#hotPerSecond = Math.max(HOT_PER_SECOND, HOT_TIMES * meanPerSecond)
    this.#reads = 0
    this.#partitionsRead = 0
    this.#partitionReads.fill(0)
    this.#counters = this.#counters.filter(counter => this.#turnCounter(counter, seconds, decay))
    this.#isCounted.fill(0)
    for (const { partition } of this.#counters) this.#isCounted[partition] = 1
  }

  /** All keys with a counter. The most read key is first. */
  top(): readonly Readonly<KeyCounter>[] {
    return [...this.#counters].sort((a, b) => b.perSecond - a.perSecond)
  }

  get hot(): number {
    return this.#counters.filter(({ isHot }) => isHot).length
  }

  /** Returns false if the key was not read for long. */
  #turnCounter(counter: KeyCounter, seconds: number, decay: number): boolean {
    counter.perSecond = decayed(counter.perSecond, counter.reads / seconds, decay)
    counter.weight = Math.floor(counter.weight * decay)
    counter.reads = 0
    if (counter.isHot) counter.isHot = counter.perSecond >= this.#hotPerSecond / 2
    else if (counter.perSecond >= this.#hotPerSecond) this.#becomeHot(counter)
    return counter.weight > 0
  }

  #becomeHot(counter: KeyCounter): void {
    counter.isHot = true
    const { namespace, key } = counter
    // The rate covers earlier windows only, and may still be 0.
    const perSecond = Math.max(counter.perSecond, (counter.reads * 1_000) / WINDOW_MS)
    this.#onHot({ namespace, key, perSecond })
  }

  #counterOf(partition: number, namespace: string, key: string): KeyCounter | undefined {
    for (const counter of this.#counters)
      if (counter.partition === partition && counter.key === key && counter.namespace === namespace) return counter
    return undefined
  }

  /** Gives the key a counter. If none is free, it takes the lightest one. */
  #begin(partition: number, namespace: string, key: string, weight: number): KeyCounter | undefined {
    if (this.#counters.length === COUNTERS_MAX) {
      const lightest = this.#counters.reduce((least, each) => (each.weight < least.weight ? each : least))
      if (lightest.weight >= weight) return undefined
      this.#counters.splice(this.#counters.indexOf(lightest), 1)
    }
    const counter = new KeyCounter(partition, namespace, key, weight)
    this.#counters.push(counter)
    return counter
  }
}

/** The mean of the rates, in which older ones count less. The first rate counts in full. */
function decayed(before: number, now: number, decay: number): number {
  return before === 0 ? now : before * decay + now * (1 - decay)
}

/** A key that other members read often. */
export interface HotKey {
  /** The name of its cache. */
  readonly cache: string
  /** The key, as the application wrote it. */
  readonly key: Key
  /** How often other members read it per second. */
  readonly perSecond: number
  /** The same rate in bytes. */
  readonly bytesPerSecond: number
}

export interface HotKeyTrackerDeps {
  readonly topology: Pick<Topology, 'isPrimaryOf'>
  readonly clock: Clock
  readonly cacheEvents: Pick<CacheEventBus, 'tell'>
}

/**
 * The keys of this member that other members read most, from here or from their near copies. Reads of this process do
 * not count.
 *
 * A timer ends the windows. It runs only while keys are read, and a read does not look at the clock.
 */
export class HotKeyTracker {
  readonly #deps: HotKeyTrackerDeps
  readonly #heavyHitters: HeavyHitters
  #cancelTimer: Cancel | undefined
  #windowStartedAtMs = 0

  constructor(deps: HotKeyTrackerDeps) {
    this.#deps = deps
    this.#heavyHitters = new HeavyHitters(({ namespace, key, perSecond }) =>
      deps.cacheEvents.tell('hot', namespace, { key, perSecond })
    )
  }

  stop(): void {
    this.#cancelTimer?.()
  }

  /** Counts reads of another member. */
  count({ partition, namespace, key, bytes }: StoredRecord, reads: number): void {
    if (this.#cancelTimer === undefined) this.#startWindow()
    this.#heavyHitters.count(partition, namespace, key, bytes.length, reads)
  }

  get size(): number {
    return this.#heavyHitters.hot
  }

  /** The most read key is first. */
  list(): HotKey[] {
    return this.#heavyHitters
      .top()
      .filter(({ partition, perSecond }) => perSecond > 0 && this.#deps.topology.isPrimaryOf(partition))
      .map(hotKeyOf)
      .filter(hot => hot !== undefined)
  }

  #startWindow(): void {
    const { clock } = this.#deps
    this.#windowStartedAtMs = clock.monotonic()
    this.#cancelTimer = clock.after(WINDOW_MS, () => {
      this.#heavyHitters.endWindow(clock.monotonic() - this.#windowStartedAtMs)
      this.#cancelTimer = undefined
      if (!this.#heavyHitters.isCold) this.#startWindow()
    })
  }
}

/** Undefined for a key that cannot be decoded. No member of this release writes one. */
function hotKeyOf({ namespace, key, perSecond, bytes }: Readonly<KeyCounter>): HotKey | undefined {
  try {
    return { cache: cacheNameOf(namespace), key: decodeKey(key), perSecond, bytesPerSecond: perSecond * bytes }
  } catch {
    return undefined
  }
}
