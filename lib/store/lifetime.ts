/**
 * The lifetime of a value: when it is fresh, when it is refreshed, and when it may be answered stale.
 *
 *   stored ─ fresh ─▶ freshUntil ─ answered, and refreshed ─▶ revalidateUntil ─ answered if a load fails ─▶ expiry
 *               ▲ from aheadFrom on, a read starts a refresh
 *
 * Most values have a time of expiry and nothing else. All others have a `Lifetime`, which lies in front of their bytes.
 * So it takes no memory in the rows of plain values. A primary that has not declared the cache obeys it too.
 */
import { NO_TAGS } from '../base/codec/tags.ts'

/** All times are times of the mesh clock. */
export interface Lifetime {
  readonly freshUntilMs: number
  /** Until then a stale value is answered, and a read starts a refresh. */
  readonly revalidateUntilMs: number
  /** From then on, a read of the fresh value starts a refresh. `Infinity` means never. */
  readonly aheadFromMs: number
  /**
   * This record supersedes older ones until this time, the latest expiry of those that it has replaced. It is 0 if this
   * record expires later. A member behind a split may still hold one of them. So this member must remember until then
   * that there is a newer version (rule T1).
   */
  readonly supersedesUntilMs: number
  /** Encoded by `base/codec/tags.ts`. */
  readonly tags: Uint8Array
}

/** A lifetime before the value is stored: durations instead of times. */
export interface LifetimeTerms {
  readonly revalidateMs: number
  /** How long a stale value may be answered after a load has failed. */
  readonly staleMs: number
  /** The last share of the TTL, in which a read starts a refresh. 0 means none. */
  readonly ahead: number
  readonly tags: Uint8Array
}

/** Terms that have the same effect as none. */
export const PLAIN_TERMS: LifetimeTerms = { revalidateMs: 0, staleMs: 0, ahead: 0, tags: NO_TAGS }

/** A TTL must be above 0. This one adds nothing to a time, so the value has expired even if the clock does not advance. */
export const ELAPSED_MS = Number.MIN_VALUE

/** In memory, a lifetime has three parts: the length of its tags, its times, and the tags. */
const TIMES_OFFSET = 2
const LIFETIME_BYTES_MIN = 34
/** The times on their way to and from bytes. A `DataView` for each record would take longer than the copy. */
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
      // A value that is fresh forever has no last share.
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
 * The same value with a new TTL. Its stale windows and tags stay. A value that is fresh forever gets the windows
 * `ofCache`. The share for a refresh is always that of the cache, because a record does not show it.
 */
export function expiryWithTtl(value: Expiring, nowMs: number, ttlMs: number, ofCache = PLAIN_TERMS): Expiry {
  const { freshUntilMs, revalidateUntilMs, tags } = value.lifetime ?? plainLifetime(value.expiresAtMs)
  if (freshUntilMs === Number.POSITIVE_INFINITY) return expiryFrom(nowMs, ttlMs, { ...ofCache, tags })
  const revalidateMs = revalidateUntilMs - freshUntilMs
  const staleMs = value.expiresAtMs - freshUntilMs
  return expiryFrom(nowMs, ttlMs, { revalidateMs, staleMs, ahead: ofCache.ahead, tags })
}

/** How long a stale value may be answered: while another one is loaded, and after a load has failed. */
export interface StaleWindows {
  readonly staleWhileRevalidateMs: number
  readonly staleIfErrorMs: number
}

/**
 * The times of the same value if it is stale from now on. Its windows begin now instead of at the end of its TTL. So
 * none of them ends later than before, and a window that has begun does not change.
 *
 * The result is undefined if the value may not be answered any more. A value that is fresh forever does not show how
 * long its windows are. In this case they are `cacheWindows`.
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
