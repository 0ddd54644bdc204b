/**
 * `update`: read the value, call `fn`, and write the result if no other write came first. Otherwise try again.
 *
 *   read v1 ─▶ fn ─▶ compareAndSet(v1) ─▶ done
 *      ▲                    │ another write came first
 *      └─ queue or pause ◀──┘
 *
 * Only one of several concurrent callers succeeds in each round. After a conflict, the updates of that key in this
 * process therefore queue, and new ones join the queue. Updates that write nothing can run concurrently, so the first
 * such update closes the queue to new ones.
 *
 * Conflicts with other processes remain possible. Retries use exponential backoff with jitter, so that the same callers
 * do not collide again. After 32 attempts the call fails, because such a contended key needs another design.
 */
import { awaited, orAborted, pause, unlessAborted, within } from '../../base/async.ts'
import type { Key } from '../../base/codec/keys.ts'
import { MeshError } from '../../base/errors.ts'
import type { Clock, Random } from '../../base/ports/runtime.ts'
import type { WaitLimits } from '../../cache/client/read-coalescer.ts'
import type { Version } from '../../cluster/topology/cache-definition.ts'
import type { CallOptions } from '../call-options.ts'

const TRIES_MAX = 32
const PAUSE_MS_MAX = 100
/** Maximum time that one update holds up the queue, because `fn` may hang. */
const TURN_MS_MAX = 5_000
const QUEUED_MS_MAX = 30_000
/**
 * An update reserves a quarter of its timeout, up to this time, for its own attempt. Otherwise a long queue would make
 * all attempts fail.
 */
const TRY_RESERVE_MS_MAX = 250
const QUEUED_MAX = 16_384

/** The updates of one key that take turns. */
export interface WaitingUpdates {
  count: number
  /** New updates join only an open queue. After a conflict, an update joins in any case, so a key has one queue. */
  isOpen: boolean
  /** The end of the last turn. */
  end: Promise<void> | undefined
}

/** Where an update finds the queue of its key. */
export interface UpdateQueue {
  readonly byKey: Map<string, WaitingUpdates>
  readonly encodedKey: string
}

export interface UpdateTerms {
  readonly cache: string
  readonly key: Key
  readonly fn: (now: unknown) => unknown
  readonly steps: {
    readonly queue: UpdateQueue
    read(limits: WaitLimits): Promise<{ value: unknown; version: Version; from?: string } | undefined>
    compareAndSet(expected: Version | null, next: unknown, limits: CallOptions): Promise<Version | false>
  }
  /** The time for all tries, with their pauses and the calls of `fn`. */
  readonly timeoutMs: number | undefined
  readonly signal: AbortSignal | undefined
}

interface UpdateDeps {
  readonly clock: Clock
  readonly random: Random
}

/** The place of one update in the queue of its key. */
class QueuedUpdate {
  readonly #queue: UpdateQueue
  readonly #cache: string
  #onDone: (() => void) | undefined

  constructor(queue: UpdateQueue, cache: string) {
    this.#cache = cache
    this.#queue = queue
  }

  /** Returns the end of the turn before this one, if the update must wait for that. */
  take(clock: Clock, hasLost: boolean, endMs = Number.POSITIVE_INFINITY): Promise<void> | undefined {
    const { byKey, encodedKey } = this.#queue
    if (this.#onDone !== undefined || !(hasLost || byKey.get(encodedKey)?.isOpen)) return undefined
    const waiting = byKey.get(encodedKey) ?? { count: 0, isOpen: true, end: undefined }
    if (waiting.count >= QUEUED_MAX) throw tooManyUpdates(this.#cache)
    byKey.set(encodedKey, waiting)
    waiting.count++
    waiting.isOpen = true
    const before = waiting.end
    const done = new Promise<void>(resolve => {
      this.#onDone = resolve
    })
    // An update that gives up early keeps its place. Otherwise its successor would overtake all earlier updates.
    waiting.end = Promise.resolve(before).then(async () => {
      await within(clock, Math.max(0, Math.min(TURN_MS_MAX, endMs - clock.monotonic())), done)
      if (--waiting.count === 0) byKey.delete(encodedKey)
    })
    return before
  }

  /** New updates no longer join the queue. Those in it keep their order. */
  closeQueue(): void {
    const waiting = this.#queue.byKey.get(this.#queue.encodedKey)
    if (waiting !== undefined && this.#onDone !== undefined) waiting.isOpen = false
  }

  leave(): void {
    this.#onDone?.()
  }
}

export function updateInTries(deps: UpdateDeps, terms: UpdateTerms): Promise<unknown> {
  const place = new QueuedUpdate(terms.steps.queue, terms.cache)
  // Without a timeout, a function that hangs must not keep the process alive.
  const wait = terms.timeoutMs === undefined ? orAborted : unlessAborted
  return wait(terms.signal, () => tryUntilWritten(deps, terms, place)).finally(() => place.leave())
}

async function tryUntilWritten(
  { clock, random }: UpdateDeps,
  { cache, key, fn, steps, timeoutMs, signal }: UpdateTerms,
  place: QueuedUpdate
): Promise<unknown> {
  const beganMs = clock.monotonic()
  const endMs = timeoutMs === undefined ? undefined : beganMs + timeoutMs
  const leftMs = (): number | undefined => leftMsUntil(endMs, clock, cache)
  let isAlwaysLoaded = true
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    signal?.throwIfAborted()
    const turn = place.take(clock, tries > 0, endMs)
    if (turn !== undefined) await awaited(untilTurn(clock, turn, cache, leftMs()))
    // The first retry needs no pause, because a conflict is seldom followed by another.
    if (tries > 1) await awaited(pause(clock, random.float() * Math.min(2 ** tries, PAUSE_MS_MAX)))
    if (endMs !== undefined && clock.monotonic() >= endMs) throw tooSlow(cache)
    const entry = await steps.read({ signal, timeoutMs, beganMs })
    isAlwaysLoaded &&= entry?.from === 'load'
    const result = fn(entry?.value)
    const next = await (endMs === undefined ? result : resultUntil(endMs, clock, cache, result))
    signal?.throwIfAborted()
    if (next === undefined) {
      place.closeQueue()
      return entry?.value
    }
    const version = await steps.compareAndSet(entry?.version ?? null, next, { signal, timeout: leftMs() })
    if (version !== false) return next
  }
  const message = isAlwaysLoaded
    ? `The cache '${cache}' did not keep the loaded row in any of ${TRIES_MAX} tries of an update, so it had no version to compare. Nothing was changed. The row may be over maxValueBytes, have too short a ttl, get store(false) from its loader, be within its holdOff, or be deleted all the time. Let the cache keep it, or write it with set.`
    : `Other writes came first in all ${TRIES_MAX} tries of an update of cache '${cache}'. Nothing was changed. Try again, or use several keys or a counter for a value with so many callers.`
  throw new MeshError('ERR_MESH_CONFLICT', message, { cache, key: String(key) })
}

async function untilTurn(clock: Clock, turn: Promise<void>, cache: string, leftMs: number | undefined): Promise<void> {
  const waitMs = leftMs === undefined ? QUEUED_MS_MAX : leftMs - Math.min(leftMs / 4, TRY_RESERVE_MS_MAX)
  const hasCome = turn.then(() => true)
  if (await within(clock, waitMs, hasCome)) return
  throw new MeshError(
    'ERR_MESH_TIMEOUT',
    `An update of cache '${cache}' has waited ${Math.round(waitMs)} ms for earlier updates of its key, and nothing was changed. Make their functions faster, or use several keys.`,
    { cache }
  )
}

/** The function itself goes on after the timeout, but its result is not written. */
async function resultUntil(endMs: number, clock: Clock, cache: string, result: unknown): Promise<unknown> {
  if (typeof (result as PromiseLike<unknown> | undefined)?.then !== 'function') return result
  const inTime = await within(clock, Math.max(0, endMs - clock.monotonic()), Promise.all([result]))
  if (inTime === undefined) throw tooSlow(cache)
  return inTime[0]
}

function tooManyUpdates(cache: string): MeshError {
  const text = `${QUEUED_MAX} updates of one key of cache '${cache}' wait already, and nothing was changed. Send fewer at a time, or use a counter.`
  return new MeshError('ERR_MESH_OVERLOADED', text, { cache })
}

function leftMsUntil(endMs: number | undefined, clock: Clock, cache: string): number | undefined {
  if (endMs === undefined) return undefined
  const leftMs = endMs - clock.monotonic()
  if (leftMs > 0) return leftMs
  throw tooSlow(cache)
}

function tooSlow(cache: string): MeshError {
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `An update of cache '${cache}' did not complete within its timeout, and nothing was changed. Raise timeout, or make its function faster.`,
    { cache }
  )
}
