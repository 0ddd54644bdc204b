/**
 * `warm`: goes through many keys at a given rate, and loads the missing ones. At the origin, loads that callers wait
 * for go first. The keys may be a long stream, because only a few of them are in memory at a time.
 */

import { orAborted, pause, unlessAborted } from '../../base/async.ts'
import type { Key } from '../../base/codec/keys.ts'
import { isMeshError, MeshError, refuse } from '../../base/errors.ts'
import type { Runtime } from '../../cluster/rpc/runtime.ts'
import type { Topology } from '../../cluster/topology/topology.ts'
import { checkIterable } from '../call-options.ts'

/** Maximum number of keys that one call checks or loads at the same time. */
const AT_ONCE_MAX = 64
/** The same limit for all `warm` calls of one cache together. Each gets an equal share, and at least one key. */
const ALL_AT_ONCE_MAX = 256
const PROGRESS_EVERY_MS = 100
const DEFAULT_RATE = 1_000
/**
 * Maximum delay that the rate limiter catches up on. It covers late timers but not a longer stall, after which the
 * origin would get all missed keys at once. The calls of one cache share this time. Otherwise each long turn would
 * cause the next one.
 */
const CATCH_UP_MS_MAX = 100

/** How many keys `warm` has processed, by outcome. */
export interface WarmResult {
  /** Keys that were loaded. The cache may not have kept each result, for example one that is too large. */
  readonly loaded: number
  /** Keys that needed no load, because they have a fresh value or the key filter denies them. */
  readonly present: number
  /** Keys whose load has failed. */
  readonly failed: number
}

export interface WarmUpDeps extends Pick<Runtime, 'clock' | 'log'> {
  readonly topology: Pick<Topology, 'dataMembers'>
}

export interface WarmUpTerms {
  readonly cache: string
  readonly keys: Iterable<Key> | AsyncIterable<Key>
  readonly rate: number
  /** Further loads would only wait for the origin, and fail if that takes long. */
  readonly loadsMax: number
  /** The number of running `warm` calls of this cache, including this one. */
  readonly calls: () => number
  readonly signal: AbortSignal | undefined
  /** Returns true if the key was loaded, and false if it needed no load. */
  readonly warm: (key: Key) => Promise<boolean>
  readonly onProgress: (progress: WarmResult & { readonly done: boolean }) => void
}

export async function warmUp({ clock, log, topology }: WarmUpDeps, terms: WarmUpTerms): Promise<WarmResult> {
  const { cache, keys, rate, loadsMax, calls, signal, warm, onProgress } = terms
  const counts = { loaded: 0, present: 0, failed: 0 }
  const running = new Set<Promise<void>>()
  let dueAtMs = clock.monotonic()
  let reportedAtMs = dueAtMs
  let fatalError: unknown
  const checkGoing = (): void => {
    signal?.throwIfAborted()
    if (fatalError !== undefined) throw fatalError
  }
  const warmOne = async (key: Key): Promise<void> => {
    try {
      if (await warm(key)) counts.loaded++
      else counts.present++
    } catch (error) {
      counts.failed++
      // A failed load does not stop the others. An invalid key does, and so does a member that has left.
      if (isMeshError(error, 'ERR_MESH_KEY') || isMeshError(error, 'ERR_MESH_LEFT')) fatalError ??= error
      // Without a data member, each further key would wait for its timeout too.
      else if (isMeshError(error, 'ERR_MESH_UNAVAILABLE') && topology.dataMembers().length === 0)
        fatalError ??= noDataMember(cache)
    }
    if (clock.monotonic() - reportedAtMs < PROGRESS_EVERY_MS) return
    reportedAtMs = clock.monotonic()
    onProgress({ ...counts, done: false })
  }
  checkIterable(keys, 'warm', cache)
  const source = iteratorOf(keys)
  try {
    for (;;) {
      const { done, value } = await orAborted(signal, async () => source.next())
      if (done === true) break
      checkGoing()
      const waitMs = dueAtMs - clock.monotonic()
      dueAtMs = Math.max(dueAtMs, clock.monotonic() - CATCH_UP_MS_MAX / calls()) + 1_000 / rate
      if (waitMs > 0) await unlessAborted(signal, () => pause(clock, waitMs))
      const work = warmOne(value).finally(() => running.delete(work))
      running.add(work)
      while (running.size >= Math.min(AT_ONCE_MAX, loadsMax, ALL_AT_ONCE_MAX / calls())) await Promise.race(running)
    }
  } catch (reason) {
    // The stream is closed, because it may hold a connection. The call does not wait for that, because the stream may
    // hang. It fails with the first error, and an error of the closing is logged.
    void (async () => source.return?.())().catch((err: unknown) => {
      log.warn({ err, cache, code: 'CACHEMESH_WARM_STREAM' }, `the stream of keys to warm '${cache}' failed to close`)
    })
    throw reason
  }
  await Promise.all(running)
  checkGoing()
  onProgress({ ...counts, done: true })
  return counts
}

export function warmRate(rate: unknown, cache: string): number {
  if (rate === undefined) return DEFAULT_RATE
  if (typeof rate === 'number' && Number.isFinite(rate) && rate > 0) return rate
  const advice = 'Write cache.warm(keys, { rate: 200 }).'
  return refuse(`rate of warm of cache '${cache}'`, 'a number of keys a second above 0', rate, advice, cache)
}

function noDataMember(cache: string): MeshError {
  return new MeshError(
    'ERR_MESH_UNAVAILABLE',
    `No member with keys is here, so warm of cache '${cache}' has stopped. Start a process with a weight above 0, and call warm again.`,
    { cache }
  )
}

function iteratorOf(keys: WarmUpTerms['keys']): Iterator<Key> | AsyncIterator<Key> {
  return Symbol.asyncIterator in keys ? keys[Symbol.asyncIterator]() : keys[Symbol.iterator]()
}
