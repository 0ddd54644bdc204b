/**
 * Detects hot keys: the keys of this primary that other members read most. It is a heavy-hitters sketch with 64
 * counters, regardless of the number of keys.
 *
 *   read ─▶ is its partition read often in this window? ─ no ─▶ done, after one addition
 *             └─ yes ─▶ has the key a counter? ─ yes ─▶ count the read
 *                          └─ no ─▶ it gets one, if its partition was read more often than the key of the lightest one
 *
 * A key can be busy only if its partition is, and few partitions are. Most reads therefore cost one addition, and hash
 * no string, which would cost more than the rest of the primary's work. A counter never includes the reads of another
 * key.
 *
 * A key becomes hot at `HOT_PER_SECOND` reads, if that is also `HOT_TIMES` the mean of all keys. To avoid flapping, it
 * stays hot until its rate falls below half of that threshold. These limits are not options, because nobody could
 * choose good values.
 *
 * Reads of near copies count too, in the window in which their report arrives (`near-read-reporter.ts`). A holder
 * reports a key that it reads often in each window, and others every few seconds. So a key that many holders read at a
 * rate somewhat below the threshold can be hot for a while, if their reports coincide.
 *
 * The number of distinct keys is unknown, so the mean divides by the number of partitions that were read. In a large
 * cache that overestimates the mean, and fewer keys are hot. The divisor is at least `KEYS_MIN`, because otherwise no
 * key could be hot in a cache with three keys.
 *
 * The 64 counters are not guaranteed to belong to the 64 most read keys, but a key far above the rest has one.
 *
 * Backups do not share the reads of a hot key. Near copies take more reads off the primary, and are never stale,
 * whereas a backup may lag without a limit if writes do not wait for it. So with `near: false`, the primary serves all
 * reads.
 */

import { decodeKey, type Key } from '../../base/codec/keys.ts'
import type { CacheEventBus } from '../../base/observe/cache-events.ts'
import type { Cancel, Clock } from '../../base/ports/runtime.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import { cacheNameOf } from '../../cluster/topology/cache-definition.ts'
import type { Topology } from '../../cluster/topology/topology.ts'
import type { StoredRecord } from '../../store/record.ts'

/** The nominal length of a counting window. `endWindow` receives the measured one. */
export const WINDOW_MS = 500
export const COUNTERS_MAX = 64
export const HOT_PER_SECOND = 100
const HOT_TIMES = 8
const KEYS_MIN = 128
const HALF_LIFE_MS = 1_000
/** Once a partition has this share of the reads that make a key hot, its keys are counted individually. */
const COUNTED_SHARE = 1 / 4

class KeyCounter {
  readonly partition: number
  readonly namespace: string
  readonly key: string
  /**
   * An upper bound of the key's reads, which decays over time. The counter with the lowest weight is replaced first.
   */
  weight: number
  isHot = false
  /** The size of the value that was read last. */
  bytes = 0
  /** Reads in this window. */
  reads = 0
  /** The moving average of the read rate in earlier windows. */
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
  /**
   * 1 for each partition that had a key with a counter when the window began. Its keys are counted from the first read.
   */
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
    // The initial weight includes the reads of this call. A key that is read only from near copies arrives as one
    // reported batch, and could not win a counter otherwise.
    const counter = known ?? this.#allocateCounter(partition, namespace, key, before + reads - 1)
    if (counter === undefined) return
    counter.weight += known === undefined ? 1 : reads
    counter.reads += reads
    counter.bytes = bytes
    if (!counter.isHot && counter.reads >= this.#hotReads && this.#isFarAboveMean(counter)) this.#markHot(counter)
  }

  /** Compares the key with the mean of this window. The mean of earlier windows may come from a quiet hour. */
  #isFarAboveMean({ reads }: KeyCounter): boolean {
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
    this.#counters = this.#counters.filter(counter => this.#decayCounter(counter, seconds, decay))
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

  /** Updates the rate of a counter at the end of a window. Returns false if its weight has decayed to 0. */
  #decayCounter(counter: KeyCounter, seconds: number, decay: number): boolean {
    counter.perSecond = decayed(counter.perSecond, counter.reads / seconds, decay)
    counter.weight = Math.floor(counter.weight * decay)
    counter.reads = 0
    if (counter.isHot) counter.isHot = counter.perSecond >= this.#hotPerSecond / 2
    else if (counter.perSecond >= this.#hotPerSecond) this.#markHot(counter)
    return counter.weight > 0
  }

  #markHot(counter: KeyCounter): void {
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
  #allocateCounter(partition: number, namespace: string, key: string, weight: number): KeyCounter | undefined {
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

/** An exponential moving average. The first sample is taken as it is. */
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
  readonly cacheEvents: Pick<CacheEventBus, 'emit'>
}

/**
 * Tracks the keys of this primary that other members read most, remotely or from their near copies. Reads by this
 * process do not count.
 *
 * A timer ends each window, so counting a read needs no clock access. The timer stops when no keys are read.
 */
export class HotKeyTracker {
  readonly #deps: HotKeyTrackerDeps
  readonly #heavyHitters: HeavyHitters
  #cancelTimer: Cancel | undefined
  #windowStartedAtMs = 0

  constructor(deps: HotKeyTrackerDeps) {
    this.#deps = deps
    this.#heavyHitters = new HeavyHitters(({ namespace, key, perSecond }) =>
      deps.cacheEvents.emit('hot', namespace, { key, perSecond })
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
