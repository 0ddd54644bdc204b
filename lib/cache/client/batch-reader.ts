/**
 * Reads many keys with one request to each primary, all at the same time.
 *
 * These requests return stored values only. A key gets a single read if it has to be loaded, has moved, or has a large
 * value. The same holds if its primary cannot be reached. So all promises of a single read hold for many keys too, and
 * each load is shared with other callers. An overloaded member is asked for the remaining keys after a pause. It gets
 * no single reads, because a thousand of them would not help it. A call with a loader turns to them when its time is
 * over (requests.md Q4).
 *
 * If a call with a loader lacks only a few keys, it skips these requests. A missing key then takes one round trip
 * instead of two.
 *
 * If a primary is silent, its keys get single reads too, which ask the backups and load in time.
 */

import { pause, unlessAborted } from '../../base/async.ts'
import { uncompressedLength } from '../../base/codec/compression.ts'
import type { Key } from '../../base/codec/keys.ts'
import { Undecodable } from '../../base/codec/values.ts'
import { MeshError } from '../../base/errors.ts'
import { getOrMake } from '../../base/get-or-make.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { CallFailed, type Slowness } from '../../cluster/rpc/client.ts'
import { KEYS_MAX, type MessageOf, type Reply } from '../../cluster/rpc/messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { NearEntry } from '../near-cache/near-cache.ts'
import type { NearCacheManager } from '../near-cache/near-cache-manager.ts'
import type { Primary } from '../primary/primary.ts'
import { BatchLoadLimiter } from './batch-load-limiter.ts'
import { type Names, notInTime, OVERLOADED_PAUSE_MS, overloaded, unexpected } from './call-errors.ts'
import type { CallTracker } from './call-tracker.ts'
import { TIMEOUT_FACTOR } from './pending-read.ts'
import {
  decodeAnswer,
  type From,
  type NearFirstReader,
  type ReadCoalescer,
  timedOut,
  type WaitLimits
} from './read-coalescer.ts'
import type { MonotonicReads, ReadOptions, ReadRequest, Stored } from './read-request.ts'

/** Single reads under way at the same time. A member accepts many more, so there is capacity for other callers. */
const SINGLE_READS_MAX = 4_096
/** The same for large values, if the caller has limited the bytes of all values. */
const LARGE_READS_MAX = 4
/**
 * Up to this many single reads cost about as much as one request to each primary. Any of them may return a large value,
 * so the same limit applies.
 */
const FEW_KEYS_MAX = LARGE_READS_MAX
/** An item of a few bytes may become an object of some hundred. */
const ITEM_BYTES = 32

export interface BatchReaderDeps extends Pick<Context, 'clock' | 'client' | 'topology' | 'timeoutMs'> {
  readonly primary: Pick<Primary, 'isAbsent'>
  readonly readCoalescer: Pick<ReadCoalescer, 'read' | 'readHere' | 'loadInstead'>
  readonly near: Pick<NearCacheManager, 'granted'>
  readonly monotonicReads: MonotonicReads
  readonly callTracker: CallTracker
}

/**
 * The bytes that all values of a call may have together. A value that exceeds the budget is dropped, and the call
 * fails.
 */
export class ValueBudget {
  readonly #bytesMax: number
  #bytes = 0

  constructor(bytesMax = Number.POSITIVE_INFINITY) {
    this.#bytesMax = bytesMax
  }

  get largeReadsMax(): number {
    return this.#bytesMax === Number.POSITIVE_INFINITY ? SINGLE_READS_MAX : LARGE_READS_MAX
  }

  take(bytes: number): boolean {
    this.#bytes += bytes
    return !this.isOver
  }

  takeItemsOf(value: unknown): void {
    if (this.#bytesMax === Number.POSITIVE_INFINITY) return
    if (Array.isArray(value)) this.#bytes += value.length * ITEM_BYTES
    else if (value instanceof Map || value instanceof Set) this.#bytes += value.size * ITEM_BYTES
  }

  get isOver(): boolean {
    return this.#bytes > this.#bytesMax
  }

  check(cache: string): void {
    if (!this.isOver) return
    throw new MeshError(
      'ERR_MESH_VALUE_TOO_LARGE',
      `The values of one getMany of cache '${cache}' have more than ${this.#bytesMax} bytes together, if each item of a list, set or map counts ${ITEM_BYTES} more. Ask for fewer keys, or raise maxBytes.`,
      { cache }
    )
  }
}

/** The result for one key. Undefined if it has no value. */
export type KeyResult = { readonly value: unknown } | { readonly error: unknown } | undefined

/** Throws the error of the key. */
export function valueIn(found: KeyResult): unknown {
  if (found !== undefined && 'error' in found) throw found.error
  return found?.value
}

/** `absent`: the primary has no value. `alone` and `large`: the key needs a single read. */
type KeyState = KeyResult | 'absent' | 'alone' | 'large'

/** With `needsBytes: false`, the value of a key is whether it has one. */
export interface ManyRequest extends ReadOptions, WaitLimits {
  readonly definition: CacheDefinition
  readonly keys: readonly Key[]
  readonly encodedKeys: readonly string[]
  readonly from: From
  readonly nearFirstReader: NearFirstReader
  /** False if the call only uses near entries, and makes none. */
  readonly keepsNear: boolean
  readonly budget: ValueBudget
}

/** The index of a key in its call, and its partition. So the key is hashed only once. */
interface PlacedKey {
  readonly index: number
  readonly partition: number
}

type KeysByPrimary = Map<PeerId, PlacedKey[]>

/** The keys of a call that one request asks for. */
interface Asked {
  readonly primary: PeerId
  readonly keys: readonly PlacedKey[]
  readonly beganMs: number
  /** The number of keys that have their answer. */
  answered: number
}

export class BatchReader {
  readonly #deps: BatchReaderDeps
  /** By the namespace of a declared cache. */
  readonly #loadShares = new Map<string, BatchLoadLimiter>()

  constructor(deps: BatchReaderDeps) {
    this.#deps = deps
  }

  /**
   * Returns the results in the order of the keys. It fails with the reason of the signal, or if the values exceed the
   * budget. If all values are in this process, it needs no promise.
   */
  read(request: ManyRequest): KeyResult[] | Promise<KeyResult[]> {
    request.signal?.throwIfAborted()
    const found = new Array<KeyState>(request.encodedKeys.length).fill('alone')
    const remote = this.#readInProcess(request, found)
    if (found.every(state => typeof state === 'object' && 'value' in state)) {
      request.budget.check(request.definition.name)
      return found as KeyResult[]
    }
    const shares = this.#sharesOf(request)
    const read = () => this.#readRest(request, found, remote, shares)
    return this.#deps.callTracker.track(shares === undefined ? read() : shares.duringCall(read))
  }

  /** Undefined if the call loads no keys one by one. */
  #sharesOf({ loader, definition }: ManyRequest): BatchLoadLimiter | undefined {
    if (loader === undefined || loader.loadMany !== undefined) return undefined
    if (!this.#loadShares.has(definition.namespace)) this.#loadShares.set(definition.namespace, new BatchLoadLimiter())
    return this.#loadShares.get(definition.namespace)
  }

  async #readRest(
    request: ManyRequest,
    found: KeyState[],
    remote: KeysByPrimary,
    limiter: BatchLoadLimiter | undefined
  ): Promise<KeyResult[]> {
    const { definition, encodedKeys, budget, signal } = request
    if (!prefersSingleReads(request, found, limiter))
      await unlessAborted(signal, () => Promise.all(this.#askPrimaries(request, found, remote)))
    const hasCapacity = (index: number, running: number): boolean =>
      running < (found[index] === 'large' ? budget.largeReadsMax : SINGLE_READS_MAX) &&
      (limiter?.hasCapacity(encodedKeys[index] as string, running, definition.loadConcurrency) ?? true)
    const readAlone = async (index: number): Promise<void> => {
      budget.check(definition.name)
      limiter?.count(encodedKeys[index] as string, 1)
      try {
        found[index] = await this.#readAlone(request, index, undecodableIn(found[index]))
      } finally {
        limiter?.count(encodedKeys[index] as string, -1)
      }
    }
    const loads = request.loader !== undefined
    const inState = (wanted: KeyState) => indexesOf(found, state => state === wanted)
    // Stale and large values must not wait for loads.
    await readEach(inState('large').concat(inState('alone'), loads ? inState('absent') : []), hasCapacity, readAlone)
    if (loads) await readEach(indexesOf(found, undecodableIn), hasCapacity, readAlone)
    signal?.throwIfAborted()
    budget.check(definition.name)
    return found.map(state => {
      if (typeof state !== 'string') return state
      definition.counters.reads.miss++
      return undefined
    })
  }

  async #readAlone(request: ManyRequest, index: number, undecodable: Undecodable | undefined): Promise<KeyState> {
    const { from, timeoutMs, beganMs } = request
    const single = singleRead(request, index)
    if (timeoutMs !== undefined && this.#deps.clock.monotonic() >= beganMs + timeoutMs)
      return { error: timedOut(single, timeoutMs) }
    const { readCoalescer } = this.#deps
    const ask = () =>
      request.keepsNear ? request.nearFirstReader.read(single, request, from) : readCoalescer.read(single, request)
    const read = undecodable ? readCoalescer.loadInstead(undecodable, single, request) : ask()
    const result = await read.catch((error: unknown) => ({ error }))
    return result === undefined || 'error' in result ? result : taken(request, index, result)
  }

  /** Notes the values that are in this process, and returns the keys that other members have to be asked for. */
  #readInProcess(request: ManyRequest, found: KeyState[]): KeysByPrimary {
    const { definition, encodedKeys, nearFirstReader } = request
    const { topology } = this.#deps
    const remote: KeysByPrimary = new Map()
    for (const [index, encodedKey] of encodedKeys.entries()) {
      const near = nearFirstReader.nearEntry(definition, encodedKey, request.from)
      if (near !== undefined) {
        found[index] = taken(request, index, near)
        continue
      }
      const partition = topology.partitionOf(definition.namespace, encodedKey)
      const primary = topology.primaryOf(partition)
      if (primary === topology.self) found[index] = this.#readHere(request, index)
      else if (primary !== undefined) getOrMake(remote, primary, () => []).push({ index, partition })
    }
    return remote
  }

  #readHere(request: ManyRequest, index: number): KeyState {
    const { readCoalescer, primary, topology } = this.#deps
    const { definition, encodedKeys, nearFirstReader } = request
    const encodedKey = encodedKeys[index] as string
    const found = (request.keepsNear ? nearFirstReader : readCoalescer).readHere(definition, encodedKey)
    if (found !== undefined) return taken(request, index, found)
    return topology.isCertain() && primary.isAbsent(definition.namespace, encodedKey) ? 'absent' : 'alone'
  }

  #askPrimaries(request: ManyRequest, found: KeyState[], remote: KeysByPrimary): Promise<void>[] {
    const { clock, topology } = this.#deps
    const { timeoutMs = Number.POSITIVE_INFINITY } = request
    const untilMs = clock.monotonic() + Math.min(timeoutMs, this.#deps.timeoutMs * TIMEOUT_FACTOR)
    const calls: Promise<void>[] = []
    for (const [primary, placed] of remote) {
      if (!(needsPrimary(request) ? topology.isReachable(primary) : topology.isHealthy(primary))) continue
      for (let from = 0; from < placed.length; from += KEYS_MAX)
        calls.push(this.#ask(primary, placed.slice(from, from + KEYS_MAX), request, found, untilMs))
    }
    return calls
  }

  #ask(
    primary: PeerId,
    placed: readonly PlacedKey[],
    request: ManyRequest,
    found: KeyState[],
    untilMs: number
  ): Promise<void> {
    const { client, clock } = this.#deps
    const isPrimaryNeeded = needsPrimary(request)
    const asked = { primary, keys: placed, beganMs: clock.monotonic(), answered: 0 }
    // No other member has the values, so this request gets the time of all attempts of a single read.
    const leftMs = untilMs - asked.beganMs
    const timeoutMs = isPrimaryNeeded ? leftMs : Math.min(this.#deps.timeoutMs, leftMs)
    const { definition, encodedKeys, budget, needsBytes = true } = request
    const { namespace, counters } = definition
    const takePart = (part: MessageOf<'found'>): void => this.#takePart(part, asked, request, found)
    const keys = placed.map(({ index }) => encodedKeys[index] as string)
    const keepsCopy = request.keepsNear && request.nearFirstReader.asking(definition, keys, request.from)
    const askForRest = () => this.#ask(primary, placed.slice(asked.answered), request, found, untilMs)
    return new Promise(resolve => {
      const onSlow = (why: Slowness): void => {
        if (why === 'slow' || isPrimaryNeeded) return
        client.cancel(call)
        resolve()
      }
      const terms = { timeoutMs, untilMs, onPart: takePart, onSlow }
      const call = client.begin(primary, { type: 'readMany', namespace, keys, keepsCopy, needsBytes }, terms, reply => {
        if (request.signal?.aborted === true) return resolve()
        // The next request needs time for its answer too.
        const hasTime = untilMs - clock.monotonic() > 2 * OVERLOADED_PAUSE_MS
        if (reply.type === 'overloaded' && hasTime) return resolve(pause(clock, OVERLOADED_PAUSE_MS).then(askForRest))
        if (reply.type === 'found') {
          takePart(reply)
          // Keys without an answer get single reads if the time is over.
          const hasRest = asked.answered > 0 && asked.answered < placed.length
          if (hasRest && hasTime && !budget.isOver) return resolve(askForRest())
        } else if (request.loader === undefined) {
          const error = errorOf(this.#deps.topology, definition, reply, primary, isPrimaryNeeded)
          const failed = error === undefined ? [] : placed.slice(asked.answered)
          for (const { index } of failed) found[index] = { error }
          counters.reads.failed += failed.length
        }
        resolve()
      })
    })
  }

  #takePart(part: MessageOf<'found'>, asked: Asked, request: ManyRequest, found: KeyState[]): void {
    const { monotonicReads, near } = this.#deps
    const { namespace, backups, counters } = request.definition
    for (let place = 0, begin = 0, nearPlace = 0; place < part.states.length; place++) {
      const key = asked.keys[asked.answered++]
      if (key === undefined) return
      const { index, partition } = key
      const state = part.states[place]
      if (state === 'absent' || state === 'large') found[index] = state
      if (state !== 'value' && state !== 'negative') continue
      const bytes = part.bytes.subarray(begin, part.ends[place] ?? begin)
      begin += bytes.length
      const negative = state === 'negative'
      const stamp = part.stamps[place] ?? 0
      const encodedKey = request.encodedKeys[index] as string
      counters.reads.primary++
      monotonicReads.seen(partition, backups, stamp)
      const terms = part.near.at(nearPlace)
      if (terms?.place === place) {
        nearPlace++
        const { expiresAtMs, tags, readLease } = terms
        const read = { primary: asked.primary, readLease, beganMs: asked.beganMs }
        near.granted(read, { namespace, key: encodedKey, partition }, { bytes, negative, stamp, expiresAtMs, tags })
      }
      found[index] = taken(request, index, { bytes, negative })
    }
  }
}

/**
 * Whether to skip the requests for stored values. All single reads must be able to begin at once. Otherwise a key that is
 * stored could wait for the load of another one.
 */
function prefersSingleReads(
  { loader, definition }: ManyRequest,
  found: readonly KeyState[],
  limiter: BatchLoadLimiter | undefined
): boolean {
  if (loader === undefined) return false
  const unanswered = indexesOf(found, state => typeof state === 'string').length
  return unanswered <= FEW_KEYS_MAX && (limiter?.hasCapacityForAll(unanswered, definition.loadConcurrency) ?? true)
}

function singleRead(request: ManyRequest, index: number): ReadRequest {
  const { definition, keys, encodedKeys, mode, freshness, loader, needsBytes } = request
  const key = keys[index] as Key
  const encodedKey = encodedKeys[index] as string
  return { definition, key, encodedKey, mode, freshness, loader, needsBytes }
}

/** False if a backup may have the values, or this process may load them. */
function needsPrimary({ definition, loader }: ManyRequest): boolean {
  return definition.backups === 0 && loader === undefined
}

/**
 * Decodes a value at once, because its bytes lie in a frame or in the store. A value that exceeds the budget is
 * dropped. The call fails later, when its requests have completed.
 */
function taken(
  { definition, keys, needsBytes, budget }: ManyRequest,
  index: number,
  stored: Stored | NearEntry
): KeyState {
  if (needsBytes === false) return { value: !stored.negative }
  if (!budget.take(uncompressedLength(stored.bytes))) return 'absent'
  try {
    const value = decodeAnswer(definition, keys[index] as Key, stored)
    budget.takeItemsOf(value)
    return { value }
  } catch (error) {
    return { error }
  }
}

function indexesOf(states: readonly KeyState[], isWanted: (state: KeyState) => unknown): number[] {
  const indexes: number[] = []
  for (let index = 0; index < states.length; index++) if (isWanted(states[index])) indexes.push(index)
  return indexes
}

function undecodableIn(state: KeyState): Undecodable | undefined {
  const error = typeof state === 'object' && 'error' in state ? state.error : undefined
  return error instanceof Undecodable ? error : undefined
}

/** Undefined if the keys may get single reads. An overloaded member must not get one request for each key instead. */
function errorOf(
  names: Names,
  definition: CacheDefinition,
  end: Reply | CallFailed,
  primary: PeerId,
  isPrimaryNeeded: boolean
): MeshError | undefined {
  if (!(end instanceof CallFailed)) return unexpected(definition, end)
  if (end.type === 'overloaded') return overloaded(definition, primary)
  return end.type === 'timeout' && isPrimaryNeeded ? notInTime(names, definition, primary) : undefined
}

/** Reads the keys in their order. At least one read is always under way. */
function readEach(
  indexes: readonly number[],
  hasCapacity: (index: number, running: number) => boolean,
  read: (index: number) => Promise<void>
): Promise<void> {
  return new Promise<void>((resolve, reject) => {
    let next = 0
    let running = 0
    const beginNext = (): void => {
      while (next < indexes.length && (running === 0 || hasCapacity(indexes[next] as number, running))) {
        running++
        read(indexes[next++] as number).then(() => {
          running--
          beginNext()
        }, reject)
      }
      if (running === 0) resolve()
    }
    beginNext()
  })
}
