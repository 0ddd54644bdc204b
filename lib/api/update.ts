/**
 * `update`: read the value, call `fn`, and write the result if no other write came first. Otherwise try again.
 *
 *   read v1 ─▶ fn ─▶ compareAndSet(v1) ─▶ done
 *      ▲                    │ another write came first
 *      └─ first at once, ◀──┘
 *         then after a pause
 *
 * A failed comparison means that another write has succeeded. So of many callers that update one key, one succeeds in
 * each round. The pauses grow and are random, because otherwise the same callers would collide again. After 32 tries
 * the call fails, because a key with so many writers needs another design.
 */
import { awaited, pause } from '../base/async.ts'
import { MeshError } from '../base/errors.ts'
import type { Key } from '../codec/keys.ts'
import type { Clock, Random } from '../ports/runtime.ts'
import type { Version } from '../topology/cache-definition.ts'
import type { CallOptions } from './call-options.ts'

const TRIES_MAX = 32
const PAUSE_MS_MAX = 100

export interface UpdateTerms {
  readonly cache: string
  readonly key: Key
  readonly fn: (now: unknown) => unknown
  readonly steps: {
    read(limits: CallOptions): Promise<{ value: unknown; version: Version; from?: string } | undefined>
    compareAndSet(expected: Version | null, next: unknown, limits: CallOptions): Promise<Version | false>
  }
  /** The time for all tries, with their pauses and the calls of `fn`. */
  readonly timeoutMs: number | undefined
  readonly signal: AbortSignal | undefined
}

export async function updateInTries(
  { clock, random }: { clock: Clock; random: Random },
  { cache, key, fn, steps, timeoutMs, signal }: UpdateTerms
): Promise<unknown> {
  const endMs = timeoutMs === undefined ? undefined : clock.monotonic() + timeoutMs
  const limits = (): CallOptions => ({ signal, timeout: leftMsUntil(endMs, clock, cache) })
  let isAlwaysLoaded = true
  for (let tries = 0; tries < TRIES_MAX; tries++) {
    // The second try comes without a pause, because one conflict is seldom followed by another.
    if (tries > 1) await awaited(pause(clock, random.float() * Math.min(2 ** tries, PAUSE_MS_MAX)))
    const entry = await steps.read(limits())
    isAlwaysLoaded &&= entry?.from === 'load'
    const next = await fn(entry?.value)
    signal?.throwIfAborted()
    if (next === undefined) return entry?.value
    const version = await steps.compareAndSet(entry?.version ?? null, next, limits())
    if (version !== false) return next
  }
  const message = isAlwaysLoaded
    ? `The cache '${cache}' did not keep the loaded row in any of ${TRIES_MAX} tries of an update, so it had no version to compare. Nothing was changed. The row may be over maxValueBytes, have too short a ttl, get store(false) from its loader, or be deleted all the time. Let the cache keep it, or write it with set.`
    : `Other writes came first in all ${TRIES_MAX} tries of an update of cache '${cache}'. Nothing was changed. Try again, or use several keys or a counter for a value with so many writers.`
  throw new MeshError('ERR_MESH_CONFLICT', message, { cache, key: String(key) })
}

function leftMsUntil(endMs: number | undefined, clock: Clock, cache: string): number | undefined {
  if (endMs === undefined) return undefined
  const leftMs = endMs - clock.monotonic()
  if (leftMs > 0) return leftMs
  throw new MeshError(
    'ERR_MESH_TIMEOUT',
    `An update of cache '${cache}' did not end within its timeout, and nothing was changed. Raise timeout, or make its function faster.`,
    { cache }
  )
}
