/**
 * The lifetime of a value: when it is fresh, when it is refreshed, and when it may be served stale.
 *
 *   stored ─ fresh ─▶ freshUntil ─ served, and refreshed ─▶ revalidateUntil ─ served if a load fails ─▶ expiry
 *               ▲ from aheadFrom on, a read starts a refresh
 *
 * Most values have only an expiry time. The others have a `Lifetime`, which is stored in front of their bytes, so it
 * takes no space in the rows of plain values. It travels with the value, so it also applies on a primary that has not
 * declared the cache.
 */
import { NO_TAGS } from '../base/codec/tags.ts'

/** All times are times of the mesh clock. */
export interface Lifetime {
  readonly freshUntilMs: number
  /** Until this time a stale value is served, and a read starts a refresh. */
  readonly revalidateUntilMs: number
  /** From then on, a read of the fresh value starts a refresh. `Infinity` means never. */
  readonly aheadFromMs: number
  /**
   * The latest expiry of the records that this one has replaced, or 0 if this one outlives them. A member on the other
   * side of a split may still hold such a record, so until this time this member must remember that a newer version
   * exists (deletes.md T1).
   */
  readonly supersedesUntilMs: number
  /** Encoded by `base/codec/tags.ts`. */
  readonly tags: Uint8Array
}

/** A lifetime before the value is stored: durations instead of times. */
export interface LifetimeTerms {
  readonly revalidateMs: number
  /** How long a stale value may be served after a load has failed. */
  readonly staleMs: number
  /** The last share of the TTL, in which a read starts a refresh. 0 means none. */
  readonly ahead: number
  readonly tags: Uint8Array
}

/** Terms that have the same effect as none. */
export const PLAIN_TERMS: LifetimeTerms = { revalidateMs: 0, staleMs: 0, ahead: 0, tags: NO_TAGS }

/** The TTL of a value that expires immediately. A TTL must be above 0, but adding this one does not change a time. */
export const ELAPSED_MS = Number.MIN_VALUE

/** In memory, a lifetime has three parts: the length of its tags, its times, and the tags. */
const TIMES_OFFSET = 2
const LIFETIME_BYTES_MIN = 34
/** Scratch space to convert times to and from bytes. A `DataView` for each record would be slower than the copy. */
const TIMES = new Float64Array(4)
const TIMES_BYTES = new Uint8Array(TIMES.buffer)

/** The times of a value that is stored. */
export interface Expiry {
  readonly expiresAtMs: number
  readonly lifetime: Lifetime | undefined
}

interface Expiring {
  readonly expiresAtMs: number
  readonly lifetime?: Lifetime | undefined
}

/** The times of a value that is stored now. */
export function expiryFrom(nowMs: number, ttlMs: number, terms: LifetimeTerms | undefined): Expiry {
  const freshUntilMs = nowMs + ttlMs
  if (terms === undefined || arePlain(terms)) return { expiresAtMs: freshUntilMs, lifetime: undefined }
  const { revalidateMs, staleMs, ahead, tags } = terms
  return {
    expiresAtMs: freshUntilMs + Math.max(revalidateMs, staleMs),
    lifetime: {
      freshUntilMs,
      revalidateUntilMs: freshUntilMs + revalidateMs,
      // A value that is fresh forever is never refreshed ahead.
      aheadFromMs:
        ahead > 0 && ttlMs < Number.POSITIVE_INFINITY ? freshUntilMs - ttlMs * ahead : Number.POSITIVE_INFINITY,
      supersedesUntilMs: 0,
      tags
    }
  }
}

export function arePlain({ revalidateMs, staleMs, ahead, tags }: LifetimeTerms): boolean {
  return revalidateMs === 0 && staleMs === 0 && ahead === 0 && tags.length === 0
}

/**
 * The times of a value with a new TTL. Its stale windows and tags are kept. Two things cannot be derived from a record,
 * and are taken from `ofCache`: the refresh-ahead share, and the windows of a value that is fresh forever.
 */
export function expiryWithTtl(value: Expiring, nowMs: number, ttlMs: number, ofCache = PLAIN_TERMS): Expiry {
  const { freshUntilMs, revalidateUntilMs, tags } = value.lifetime ?? plainLifetime(value.expiresAtMs)
  if (freshUntilMs === Number.POSITIVE_INFINITY) return expiryFrom(nowMs, ttlMs, { ...ofCache, tags })
  const revalidateMs = revalidateUntilMs - freshUntilMs
  const staleMs = value.expiresAtMs - freshUntilMs
  return expiryFrom(nowMs, ttlMs, { revalidateMs, staleMs, ahead: ofCache.ahead, tags })
}

/** How long a stale value may be served: during a refresh, and after a load has failed. */
export interface StaleWindows {
  readonly staleWhileRevalidateMs: number
  readonly staleIfErrorMs: number
}

/**
 * The times of a value that is marked stale now. Its stale windows begin now instead of at the end of its TTL. No
 * window ends later than before, and one that has already begun does not change.
 *
 * Returns undefined if the value may no longer be served. The windows of a value that is fresh forever cannot be
 * derived from its times, so `cacheWindows` is used for it.
 */
export function softened(
  { expiresAtMs, lifetime }: Expiring,
  nowMs: number,
  cacheWindows?: StaleWindows
): Expiry | undefined {
  if (lifetime === undefined) return undefined
  const { freshUntilMs, revalidateUntilMs, aheadFromMs } = lifetime
  const isFreshForever = freshUntilMs === Number.POSITIVE_INFINITY
  const revalidateMs = isFreshForever ? (cacheWindows?.staleWhileRevalidateMs ?? 0) : revalidateUntilMs - freshUntilMs
  const staleMs = isFreshForever
    ? Math.max(revalidateMs, cacheWindows?.staleIfErrorMs ?? 0)
    : expiresAtMs - freshUntilMs
  const staleFromMs = Math.min(nowMs, freshUntilMs)
  const endsAtMs = Math.min(expiresAtMs, staleFromMs + staleMs)
  if (endsAtMs <= nowMs) return undefined
  return {
    expiresAtMs: endsAtMs,
    lifetime: {
      ...lifetime,
      freshUntilMs: staleFromMs,
      revalidateUntilMs: Math.min(revalidateUntilMs, staleFromMs + revalidateMs),
      aheadFromMs: staleFromMs - durationBetween(aheadFromMs, freshUntilMs),
      supersedesUntilMs: 0
    }
  }
}

/** The same times, with the tags of `terms`. */
export function expiryWithTags({ expiresAtMs, lifetime }: Expiring, terms?: LifetimeTerms | undefined): Expiry {
  if (terms === undefined || (lifetime === undefined && terms.tags.length === 0)) return { expiresAtMs, lifetime }
  return { expiresAtMs, lifetime: { ...(lifetime ?? plainLifetime(expiresAtMs)), tags: terms.tags } }
}

/** A lifetime that has the same effect as none. */
export function plainLifetime(expiresAtMs: number): Lifetime {
  return {
    freshUntilMs: expiresAtMs,
    revalidateUntilMs: expiresAtMs,
    aheadFromMs: Number.POSITIVE_INFINITY,
    supersedesUntilMs: 0,
    tags: NO_TAGS
  }
}

/**
 * The `supersedesUntilMs` of a record that replaces another one and expires at `nextExpiresAtMs`. It is 0 if none is
 * needed.
 */
export function supersedesUntilOf(replaced: Expiring | undefined, nextExpiresAtMs: number): number {
  if (replaced === undefined) return 0
  const untilMs = Math.max(replaced.expiresAtMs, replaced.lifetime?.supersedesUntilMs ?? 0)
  return untilMs > nextExpiresAtMs ? untilMs : 0
}

/** The same times with another `supersedesUntilMs`. A value without a lifetime gets one only if it needs it. */
export function withSupersedesUntil(kept: Expiry, supersedesUntilMs: number): Expiry {
  const { expiresAtMs, lifetime } = kept
  if ((lifetime?.supersedesUntilMs ?? 0) === supersedesUntilMs) return kept
  return { expiresAtMs, lifetime: { ...(lifetime ?? plainLifetime(expiresAtMs)), supersedesUntilMs } }
}

/** Both times may be `Infinity`. */
function durationBetween(fromMs: number, untilMs: number): number {
  return untilMs === fromMs ? 0 : untilMs - fromMs
}

export function freshUntil({ expiresAtMs, lifetime }: Expiring): number {
  return lifetime === undefined ? expiresAtMs : lifetime.freshUntilMs
}

/** The value is fresh, and it is too early for a refresh. */
export function isPlainlyFresh({ freshUntilMs, aheadFromMs }: Lifetime, nowMs: number): boolean {
  return nowMs < freshUntilMs && nowMs < aheadFromMs
}

export function lifetimeBytes(lifetime: Lifetime | undefined): number {
  return lifetime === undefined ? 0 : LIFETIME_BYTES_MIN + lifetime.tags.length
}

/** Writes as many bytes as `lifetimeBytes` returns. The value belongs behind them. */
export function writeLifetime(lifetime: Lifetime, to: Uint8Array, at: number): void {
  const { freshUntilMs, revalidateUntilMs, aheadFromMs, supersedesUntilMs, tags } = lifetime
  to[at] = tags.length >>> 8
  to[at + 1] = tags.length & 0xff
  TIMES[0] = freshUntilMs
  TIMES[1] = revalidateUntilMs
  TIMES[2] = aheadFromMs
  TIMES[3] = supersedesUntilMs
  to.set(TIMES_BYTES, at + TIMES_OFFSET)
  if (tags.length > 0) to.set(tags, at + LIFETIME_BYTES_MIN)
}

/** The times in the order of `writeLifetime`. The next call of either function overwrites them. */
function timesIn(joined: Uint8Array): readonly [number, number, number, number] {
  for (let i = 0; i < TIMES_BYTES.length; i++) TIMES_BYTES[i] = joined[TIMES_OFFSET + i] as number
  return TIMES as never
}

function valueOffsetIn(joined: Uint8Array): number {
  return LIFETIME_BYTES_MIN + ((joined[0] as number) << 8) + (joined[1] as number)
}

/** Only `supersedesUntilMs`, for code that looks through many records. */
export function supersedesUntilIn(joined: Uint8Array): number {
  return timesIn(joined)[3]
}

/** The tags alone, as a view. */
export function tagsIn(joined: Uint8Array): Uint8Array {
  return joined.subarray(LIFETIME_BYTES_MIN, valueOffsetIn(joined))
}

/** Reads a lifetime and the value behind it. The value is a view. */
export function splitLifetime(joined: Uint8Array): { lifetime: Lifetime; value: Uint8Array } {
  const times = timesIn(joined)
  const valueAt = valueOffsetIn(joined)
  const lifetime = {
    freshUntilMs: times[0],
    revalidateUntilMs: times[1],
    aheadFromMs: times[2],
    supersedesUntilMs: times[3],
    // A copy: the lifetime may be used for longer than the memory of the store is valid.
    tags: valueAt === LIFETIME_BYTES_MIN ? NO_TAGS : joined.slice(LIFETIME_BYTES_MIN, valueAt)
  }
  return { lifetime, value: joined.subarray(valueAt) }
}
