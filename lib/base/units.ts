/**
 * Durations and sizes as people write them, like `'30s'` and `'64kb'`. They are converted once, where options come in.
 * All other code counts in milliseconds and bytes, and its names say so.
 *
 * The types of `Temporal` are described by their tags, so that the published types compile if `lib` lacks them.
 */
import { refuse } from './errors.ts'

/**
 * A number of milliseconds, a string with a unit, such as `'30s'`, or a `Temporal.Duration` without months and years.
 * A day has 24 hours.
 */
export type Duration =
  number | `${number}${'ms' | 's' | 'm' | 'h' | 'd'}` | { readonly [Symbol.toStringTag]: 'Temporal.Duration' }
/** Milliseconds since 1970, like `Date.now()`, or a `Temporal.Instant` or `Temporal.ZonedDateTime`. */
export type Timestamp = number | { readonly [Symbol.toStringTag]: 'Temporal.Instant' | 'Temporal.ZonedDateTime' }
/** A number of bytes, or a string with a unit, such as `'64mb'`. The units are powers of 1024. */
export type Bytes = number | `${number}${'b' | 'kb' | 'mb' | 'gb'}`

const MS_PER = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const
const BYTES_PER = { b: 1, kb: 1024, mb: 1024 ** 2, gb: 1024 ** 3 } as const

/** The longest wait of a timer. A duration that only sets an expiry may be longer. */
export const TIMER_MS_MAX = 2 ** 31 - 1

export function durationMs(
  value: unknown,
  name: string,
  min: 'zero' | 'positive' = 'positive',
  alternative = ''
): number {
  const ms = parse(tagOf(value) === 'Temporal.Duration' ? totalMs(value as Temporal.Duration, name) : value, MS_PER)
  if (ms !== undefined && (ms > 0 || min === 'zero')) return ms
  const expected = `a duration ${min === 'zero' ? 'of 0 or more' : 'above 0'}${alternative}`
  return refuse(name, expected, value, "Write milliseconds or a string like '500ms', '30s', '5m', '1h' or '7d'.")
}

export function ttlMs(value: unknown, name: string): number {
  return value === 'forever' ? Number.POSITIVE_INFINITY : durationMs(value, name, 'positive', ", or 'forever'")
}

export function timestampMs(value: unknown, name: string): number {
  if (typeof value === 'number' && !Number.isNaN(value)) return value
  const tag = tagOf(value)
  if (tag === 'Temporal.Instant' || tag === 'Temporal.ZonedDateTime')
    return (value as Temporal.Instant).epochMilliseconds
  const expected = 'milliseconds since 1970, a Temporal.Instant or a Temporal.ZonedDateTime'
  return refuse(name, expected, value, 'Write date.getTime() for a Date, and add a time zone to a plain date or time.')
}

export function byteCount(value: unknown, name: string): number {
  const bytes = parse(value, BYTES_PER)
  if (bytes !== undefined && bytes >= 1) return Math.floor(bytes)
  return refuse(name, 'a size above 0', value, "Write bytes or a string like '64kb', '256mb' or '1gb'.")
}

function tagOf(value: unknown): unknown {
  return typeof value === 'object' && value !== null && Symbol.toStringTag in value
    ? value[Symbol.toStringTag]
    : undefined
}

function totalMs(duration: Temporal.Duration, name: string): number {
  const { years, months, weeks, days } = duration
  if (years !== 0 || months !== 0)
    refuse(name, 'a duration without months or years', duration, 'Their length varies, so write it in days.')
  // `total` refuses weeks unless it is given a starting date.
  return duration.with({ weeks: 0, days: 7 * weeks + days }).total('milliseconds')
}

function parse(value: unknown, units: Readonly<Record<string, number>>): number | undefined {
  if (typeof value === 'number') return Number.isFinite(value) && value >= 0 ? value : undefined
  const match = typeof value === 'string' ? /^(\d+(?:\.\d+)?)([a-z]+)$/.exec(value) : null
  const unit = units[match?.[2] ?? '']
  return match === null || unit === undefined ? undefined : Number(match[1]) * unit
}
